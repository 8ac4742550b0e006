"""Describes the environment variables that are not settings of a node.

tests/unit/project/test_reference.py fails if the source names a variable that no page has.
"""

from sos.testing._shared_node import _CONFLICTING_VARIABLES

_OPENID = (
    *("CONFIG_URL", "CLIENT_ID", "CLIENT_SECRET", "SCOPES", "CLAIM_NAME", "CLAIM_PREFIX"),
    *("ROLE_POLICY", "DISPLAY_NAME", "ENABLE"),
)
_MINIO_SECRETS = ("ROOT_USER", "ROOT_PASSWORD", "ACCESS_KEY", "SECRET_KEY", "KMS_SECRET_KEY")

# Names are separated by spaces. Links start at the configuration page.
OTHER_VARIABLES = {
    "SOS_CONFIG": "The TOML file, as with `--config`.",
    "SOS_ADMIN_CA": "The PEM certificates that commands trust on the admin port.",
    "LATEST_REVISION": "Set by the Helm chart, for `sos helm provision`.",
    "SOS_CONFIRM": "`off` skips the [optional questions](command-line.md#confirmation).",
    "SOS_BACKUP_PASSPHRASE SOS_BACKUP_PASSPHRASE_FILE": (
        "The passphrase of [backups](../operating/backup.md), or a file that holds it."
    ),
    "SOS_OIDC_CLIENT_SECRET SOS_OIDC_CLIENT_SECRET_FILE": (
        "The client secret for `sos issuer`, or a file that holds it."
    ),
    "SOS_ACCEPT_LOSS SOS_ACCEPT_LOST_SETTINGS SOS_IGNORE_MINIO_WRITES": (
        "The same as those flags of [`sos minio server`](command-line.md#sos-minio-server)."
    ),
    "AWS_PROFILE AWS_DEFAULT_PROFILE AWS_CONFIG_FILE AWS_SHARED_CREDENTIALS_FILE": (
        "The AWS profile, and its files. See also the variables for "
        "[other S3 stores](../operating/migration.md#connecting-to-other-s3-stores)."
    ),
    "AWS_ENDPOINT_URL_STS AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN AWS_ROLE_SESSION_NAME": (
        "The [role of a profile](command-line.md#profiles-and-roles), and where to assume it."
    ),
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": (
        "If `true`, commands [ignore the endpoints](command-line.md#profiles-and-roles) of AWS "
        "variables and profiles."
    ),
    "HOME USERPROFILE": "Where commands look for `.aws/`.",
    "HTTP_PROXY HTTPS_PROXY NO_PROXY": "The proxy for other S3 stores. Lower-case names win.",
    "SSL_CERT_FILE": "Replaces the system's file of certificate authorities.",
    "TMPDIR": "The place of temporary files, as in a backup.",
    "NO_COLOR TERM": "Any `NO_COLOR`, or `TERM=dumb`, turns off colors in the log and in "
    "`sos status`.",
    "FORCE_COLOR COLUMNS": "`sos status` uses colors also in a pipe, and this width on a terminal.",
    "NOTIFY_SOCKET": "Set by systemd. The node reports there that it is ready.",
    "JOURNAL_STREAM": "Set by systemd. Log lines that go to systemd's journal get their priority.",
    "PYTHONIOENCODING": "Overrides the encoding of the output on Windows.",
    "MALLOC_ARENA_MAX": "Nodes and tools that copy data set it to 1 to save memory, unless you do.",
    " ".join(_CONFLICTING_VARIABLES): "The [pytest plugin](python-api.md#variables) unsets these.",
    " ".join(f"MINIO_{name}_FILE" for name in _MINIO_SECRETS): (
        "Files with the secrets of [MinIO mode](minio-server.md), whose page has its other "
        "variables."
    ),
    " ".join(f"MINIO_IDENTITY_OPENID_{name}" for name in _OPENID): "Single sign-on in MinIO mode.",
    " ".join(f"MINIO_NOTIFY_WEBHOOK_{name}" for name in ("ENABLE", "ENDPOINT", "AUTH_TOKEN")): (
        "A webhook in MinIO mode. A suffix gives its name."
    ),
    " ".join(f"MINIO_NOTIFY_{kind}_ENABLE" for kind in ("KAFKA", "NATS", "AMQP")): (
        "A [queue](minio-server.md#queues) in MinIO mode, with the variables that describe it."
    ),
    "MINIO_DATA_DIR": "Where commands look for the node in a container with Bitnami's layout.",
    "MINIO_API_ROOT_ACCESS": "`off` is refused, because SOS cannot disable the root key.",
    "MINIO_CONFIG MINIO_INTERFACE": "A new store refuses these, and an existing one warns.",
    "MINIO_STORAGE_CLASS_STANDARD MINIO_STORAGE_CLASS_RRS": (
        "Ignored with a warning. Use `sos cluster set erasure`."
    ),
    "MINIO_IDENTITY_OPENID_CLAIM_USERINFO MINIO_UPDATE_MINISIGN_PUBKEY": "SOS needs neither.",
}
