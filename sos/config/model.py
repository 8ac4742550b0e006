"""Every setting of a node, each declared once as an annotated field. Pure.

To add a setting, add a field with an ``Option`` and a default to its section, and read it where it
is needed. Then run scripts/reference.py to update docs/reference/configuration.md. A field without
a default is either required or computed in ``sos.config.assembly``.

Only the code that wires a process together receives the whole ``Config``. Components receive the
values that they need.
"""

# Annotations are read at run time, so this module does not postpone their evaluation.
import hashlib
from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Struct

from sos.base import limits
from sos.base.disk_health import CHECKPOINT_SYNC_S, HUNG_S
from sos.base.names.kms_key import DEFAULT_KMS_KEY
from sos.base.text.redaction import repr_without
from sos.config import parsers
from sos.config.parsers import Seed, one_of
from sos.config.settings import Option, declared_settings
from sos.net.address import ADMIN_DEFAULT, Address

DOMAIN_FLAG: Final = "--s3-domain"
_REPORTED_CHARS_MAX: Final = 200
_S3_DEFAULT: Final = Address(host="127.0.0.1", port=9000)


class NodeConfig(Struct, frozen=True, kw_only=True):
    """The identity, the node-to-node addresses and the resources of this node."""

    data: Annotated[
        str,
        Option(
            "--data",
            parsers.DIRECTORY,
            "The node's data directory. The argument DIR also accepts several drives.",
            default_text="required",
        ),
    ]
    blob_dirs: Annotated[
        tuple[str, ...],
        Option(
            "--blob-dir",
            parsers.DIRECTORY_LIST,
            "A directory for blobs on another disk. Repeat the flag for each disk. New blobs are "
            "spread by free space.",
            default_text="blobs in the data directory",
        ),
    ] = ()
    name: Annotated[
        str,
        Option(
            "--name",
            parsers.NODE_NAME,
            "The node's name: 1 to 32 characters of a-z, 0-9 and -. A new node with --seeds or "
            "--join needs one.",
            default_text="the name in the data directory, else n1",
        ),
    ]
    # A cluster of one lists only this node. A node that has only ``join`` lists none.
    seeds: Annotated[
        tuple[Seed, ...],
        Option(
            "--seeds",
            parsers.SEED_LIST,
            "The name and node address of every founding member.",
            default_text="a cluster of one",
        ),
    ] = ()
    join: Annotated[
        tuple[Address, ...],
        Option("--join", parsers.JOIN_LIST, "Node addresses of an existing cluster to join."),
    ] = ()
    role: Annotated[
        str,
        Option(
            "--role",
            one_of("voter", "storage"),
            "The role with which a new node joins. A `storage` node serves S3 and stores blobs, "
            "but does not vote. Later, only `sos member promote` and `demote` change the role.",
        ),
    ] = "voter"
    listen: Annotated[
        Address,
        Option(
            "--listen",
            parsers.LISTENER,
            "The address of the node (Raft) port. The port must be outside 32768-60999.",
            default_text="this node's seed address, else 127.0.0.1:9300",
        ),
    ]
    # The address that peers dial: ``listen`` if it names a host, else the entry in ``seeds``.
    address: Address
    blob_listen: Annotated[
        Address,
        Option(
            "--blob-listen",
            parsers.LISTENER,
            "The address of the blob port, which carries replicas between nodes.",
            default_text="node port + 1",
        ),
    ]
    gateways: Annotated[
        int,
        Option(
            "--gateways",
            parsers.GATEWAY_COUNT,
            "The number of S3 gateway processes, 1 to 64. CPU affinity, a cgroup quota, "
            "little memory and other seeds on loopback lower the default.",
            default_text="one per usable CPU, at most 4",
        ),
    ]
    single_process: Annotated[
        bool,
        Option(
            "--single-process",
            parsers.BOOLEAN,
            "Run the node in one process, which needs less memory and uses one CPU. It opens no "
            "node or blob port, so it cannot be part of a cluster or use several drives.",
            default_text="false on Linux, else true",
        ),
    ] = False
    memory_bytes: Annotated[
        int,
        Option(
            "--memory-bytes",
            parsers.SIZE,
            "The memory budget of all processes of the node, such as 1GiB. A value above the "
            "default is lowered to it, with a warning.",
            default_text="the machine's or cgroup's limit",
        ),
    ] = 4 * limits.GIB
    journal_bytes: Annotated[
        int,
        Option(
            "--journal-bytes",
            parsers.JOURNAL_SIZE,
            "How much of the Raft log the node retains, from 64MiB to 8GiB and at most an eighth "
            "of its disk. A member that has missed more needs a catalog snapshot.",
        ),
    ] = limits.JOURNAL_KEPT_BYTES_MIN
    scrub_bytes_s: Annotated[
        int,
        Option(
            "--scrub-bytes-s",
            parsers.RATE,
            "The most bytes per second that the background scrub reads.",
        ),
    ] = limits.SCRUB_BYTES_S
    zone: Annotated[
        str,
        Option(
            "--zone",
            parsers.ZONE,
            "The node's failure domain, such as a rack or a room. With a number of replicas, a "
            "blob's replicas go to different zones where possible.",
            default_text="a zone of its own",
        ),
    ] = ""
    resync_bytes_s: Annotated[
        int,
        Option(
            "--resync-bytes-s",
            parsers.RESYNC_RATE,
            "Maximum bytes per second that each gateway sends and receives for resync, including "
            "the catalog snapshots that it serves. At least 1MiB. The rate drops to a quarter "
            "while the node's disk is behind.",
        ),
    ] = limits.RESYNC_BYTES_S
    tls: Annotated[
        str,
        Option(
            "--node-tls",
            one_of("on", "off"),
            "With `on`, nodes use mutual TLS, and the cluster requires it once every member does. "
            "Until then, `off` opts out, for a trusted network.",
        ),
    ] = "on"
    tls_ca: Annotated[
        str,
        Option(
            "--node-tls-ca",
            parsers.FILE,
            "The PEM certificates of the authorities that issue node certificates.",
            default_text="derived from the cluster key",
        ),
    ] = ""
    tls_cert: Annotated[
        str,
        Option(
            "--node-tls-cert",
            parsers.FILE,
            "This node's PEM certificate chain, for server and client authentication.",
            default_text="derived from the cluster key",
        ),
    ] = ""
    tls_key: Annotated[
        str,
        Option("--node-tls-key", parsers.FILE, "That certificate's unencrypted PEM private key."),
    ] = ""
    allow_two_drives: Annotated[
        bool,
        Option(
            "--allow-two-drives",
            parsers.BOOLEAN,
            "Let a single node grow to just two drives. If either fails, reads and writes stop.",
        ),
    ] = False
    allow_shared_disks: Annotated[
        bool,
        Option(
            "--allow-shared-disks",
            parsers.BOOLEAN,
            "Do not report drives that share a physical disk as a problem, as in a test set-up. "
            "They still count as one disk.",
        ),
    ] = False
    let_disks_sleep: Annotated[
        bool,
        Option(
            "--let-disks-sleep",
            parsers.BOOLEAN,
            "Check an idle disk about once a day instead of every 5 s, so that it can spin down. "
            "Its failure is then noticed that much later, or at its next use.",
        ),
    ] = False
    https: Annotated[
        bool,
        Option(
            "--https",
            parsers.BOOLEAN,
            "Serve S3 and the console over HTTPS with a generated certificate. Clients must trust "
            "DIR/tls/ca.crt. A port that is given its own certificate keeps it.",
        ),
    ] = False
    https_names: Annotated[
        tuple[str, ...],
        Option(
            "--https-names",
            parsers.HOST_LIST,
            "Names and addresses for the generated certificate, besides this machine's.",
        ),
    ] = ()


class S3Config(Struct, frozen=True, kw_only=True):
    """The S3 port, and the choices that change its responses.

    docs/reference/s3-compatibility.md describes their effects.
    """

    listen: Annotated[
        Address, Option("--s3", parsers.HTTP_LISTENER, "The address of the S3 port.")
    ] = _S3_DEFAULT
    region: Annotated[str, Option("--region", parsers.REGION, "The cluster's region.")] = (
        "us-east-1"
    )
    buckets: Annotated[
        tuple[str, ...],
        Option(
            "--buckets",
            parsers.BUCKET_LIST,
            "Create these buckets at each start, unless they exist.",
        ),
    ] = ()
    domain: Annotated[
        str,
        Option(
            DOMAIN_FLAG,
            parsers.DOMAIN,
            "Also serve each bucket as BUCKET.DOMAIN. Commas separate several domains.",
            is_compared=True,
        ),
    ] = ""
    superset: Annotated[
        bool,
        Option(
            "--s3-superset",
            parsers.BOOLEAN,
            "Also accept requests that the RFCs allow and AWS refuses.",
            default_text="false; true with --s3-compat minio",
            is_compared=True,
        ),
    ]
    new_bucket_acl: Annotated[
        str,
        Option(
            "--s3-new-bucket-acl",
            one_of("enforced", "ignored", "open"),
            "With `enforced`, a new bucket has ACLs disabled and blocks public access. With "
            "`ignored`, it accepts public ACLs, but only a policy makes it public. With `open`, "
            "public ACLs take effect too.",
            default_text="enforced; ignored with --s3-compat minio",
            is_compared=True,
        ),
    ]
    any_region: Annotated[
        bool,
        Option(
            "--s3-any-region",
            parsers.BOOLEAN,
            "Accept signatures for any region.",
            default_text="true unless the region is set",
            is_compared=True,
        ),
    ] = True
    compat: Annotated[
        str,
        Option(
            "--s3-compat",
            one_of("aws", "minio"),
            "The store to follow where they differ: `aws` or `minio`.",
            is_compared=True,
        ),
    ] = "aws"
    sigv2: Annotated[
        bool, Option("--s3-sigv2", parsers.BOOLEAN, "Accept Signature Version 2.", is_compared=True)
    ] = True
    public_url: Annotated[
        str,
        Option(
            "--s3-public-url",
            parsers.PUBLIC_URL,
            "The S3 address in links that the console shares, such as https://s3.example.com.",
            default_text="derived from --s3 and the console's host",
        ),
    ] = ""
    trusted_proxies: Annotated[
        tuple[str, ...],
        Option(
            "--trusted-proxies",
            parsers.NETWORK_LIST,
            "IP addresses or CIDR networks whose Forwarded and X-Forwarded-* headers are trusted.",
            is_compared=True,
        ),
    ] = ()
    iam_api: Annotated[
        bool,
        Option(
            "--s3-iam-api",
            parsers.BOOLEAN,
            "Serve the IAM API and the identity calls of `mc admin` on the S3 port.",
            is_compared=True,
        ),
    ] = True
    anonymous_kms: Annotated[
        bool,
        Option(
            "--s3-anonymous-kms",
            parsers.BOOLEAN,
            "In MinIO mode, let public grants cover `aws:kms` objects even if the store has run "
            "in AWS mode.",
            is_compared=True,
        ),
    ] = False
    tls_cert: Annotated[
        str,
        Option(
            "--s3-tls-cert",
            parsers.FILE,
            "A PEM certificate chain. Turns on HTTPS for the S3 port.",
        ),
    ] = ""
    tls_key: Annotated[
        str, Option("--s3-tls-key", parsers.FILE, "The certificate's PEM private key.")
    ] = ""
    website: Annotated[
        Address | None,
        Option(
            "--website",
            parsers.HTTP_LISTENER,
            "The address of a port that serves buckets as websites, with the S3 port's TLS.",
            default_text="off",
        ),
    ] = None
    website_domain: Annotated[
        str,
        Option(
            "--website-domain",
            parsers.DOMAIN,
            "Serve each website as BUCKET.DOMAIN, besides the host that equals the bucket's name. "
            "Commas separate several domains.",
        ),
    ] = ""
    # Only `sos minio server` sets the remaining fields. A restore can also leave the origins.
    console_url: str = ""  # Where a browser at the root is sent.
    cors_origins: tuple[str, ...] = ("*",)  # Patterns, for buckets without CORS rules.
    serves_metrics: bool = False  # Anyone may read the metrics at MinIO's paths.
    kms_key_names: tuple[str, ...] = DEFAULT_KMS_KEY.names  # The current name is the last.

    @property
    def domains(self) -> tuple[str, ...]:
        return tuple(filter(None, self.domain.split(",")))

    @property
    def website_domains(self) -> tuple[str, ...]:
        return tuple(filter(None, self.website_domain.split(",")))


class AdminConfig(Struct, frozen=True, kw_only=True):
    """The admin port, which also serves the console."""

    listen: Annotated[
        Address, Option("--admin", parsers.ADMIN_LISTENER, "The address of the admin port.")
    ] = ADMIN_DEFAULT
    tls_cert: Annotated[
        str,
        Option(
            "--admin-tls-cert",
            parsers.FILE,
            "A PEM certificate chain. Turns on HTTPS for the admin port and the console.",
        ),
    ] = ""
    tls_key: Annotated[
        str,
        Option("--admin-tls-key", parsers.FILE, "The certificate's PEM private key."),
    ] = ""
    auth: Annotated[
        str,
        Option(
            "--admin-auth",
            one_of("default", "all"),
            "With `all`, reading /status, /metrics and /scrub needs a key or the admin token. "
            "The probes stay open.",
        ),
    ] = "default"
    console_http: Annotated[
        bool,
        Option(
            "--console-http",
            parsers.BOOLEAN,
            "Allow console sign-in over plain HTTP from any address and under any host name, as "
            "through a container's published port. Secret keys then travel unencrypted.",
        ),
    ] = False


class Secrets(Struct, frozen=True, kw_only=True):
    """Keys. They never appear in output, on a command line or in a child's environment."""

    tls_key_password: Annotated[
        str,
        Option(
            "--tls-key-password",
            parsers.ROOT_SECRET,
            "The password of an encrypted private key of the S3 or admin port.",
            is_secret=True,
        ),
    ] = ""
    root_access_key: Annotated[
        str,
        Option(
            "--root-access-key",
            parsers.TEXT,
            "The root access key.",
            default_text="generated",
            is_secret=True,
        ),
    ] = ""
    root_secret_key: Annotated[
        str,
        Option(
            "--root-secret-key",
            parsers.ROOT_SECRET,
            "The root secret: at least 8 printable characters.",
            default_text="generated",
            is_secret=True,
        ),
    ] = ""
    # The loader copies the content of these files into the two fields above.
    root_access_key_file: Annotated[
        str,
        Option(
            "--root-access-key-file",
            parsers.FILE,
            "A file with the root access key, instead of SOS_ROOT_ACCESS_KEY.",
        ),
    ] = ""
    root_secret_key_file: Annotated[
        str,
        Option(
            "--root-secret-key-file",
            parsers.FILE,
            "A file with the root secret, instead of SOS_ROOT_SECRET_KEY.",
        ),
    ] = ""
    cluster_key: Annotated[
        str,
        Option(
            "--cluster-key",
            parsers.CLUSTER_KEY,
            "The secret that all nodes share: at least 16 characters.",
            is_secret=True,
        ),
    ] = ""
    # The loader copies the content of this file into ``cluster_key``.
    cluster_key_file: Annotated[
        str,
        Option(
            "--cluster-key-file",
            parsers.FILE,
            "A file with the secret that all nodes share, instead of SOS_CLUSTER_KEY.",
        ),
    ] = ""
    master_key: Annotated[
        str,
        Option(
            "--master-key",
            parsers.TEXT,
            "The key for encryption at rest: 64 hex digits, the same on all nodes. During a "
            "rotation, several keys separated by commas.",
            is_secret=True,
        ),
    ] = ""
    # The loader copies the keys in this file into ``master_key``.
    master_key_file: Annotated[
        str,
        Option(
            "--master-key-file",
            parsers.FILE,
            "A file with the master keys, one on each line, instead of SOS_MASTER_KEY. It is "
            "reloaded when it changes.",
        ),
    ] = ""
    # The loader copies the keys that this prints into ``master_key``. An argument may be a token.
    master_key_command: Annotated[
        str,
        Option(
            "--master-key-command",
            parsers.COMMAND,
            "A program, with its arguments, that prints the master keys, instead of "
            "SOS_MASTER_KEY. It runs without a shell, at the start and for "
            "`sos master-key rotate`.",
        ),
    ] = ""
    admin_token: Annotated[
        str,
        Option(
            "--admin-token",
            parsers.TOKEN,
            "The bearer token for `sos member may-stop`, and for the status and metrics under "
            "--admin-auth all: at least 16 characters.",
            is_secret=True,
        ),
    ] = ""
    # The loader copies the content of this file into ``admin_token``.
    admin_token_file: Annotated[
        str,
        Option(
            "--admin-token-file",
            parsers.FILE,
            "A file with the admin token, instead of SOS_ADMIN_TOKEN.",
        ),
    ] = ""

    __repr__ = repr_without(
        "tls_key_password",
        "root_access_key",
        "root_secret_key",
        "cluster_key",
        "master_key",
        "master_key_command",
        "admin_token",
    )


class MembershipConfig(Struct, frozen=True, kw_only=True):
    admit: Annotated[
        str,
        Option(
            "--membership-admit",
            one_of("auto", "manual"),
            "With `auto`, a node started with --join requests membership itself. With `manual`, "
            "it waits for `sos member add`.",
        ),
    ] = "auto"


class LogConfig(Struct, frozen=True, kw_only=True):
    level: Annotated[
        str,
        Option(
            "--log-level",
            parsers.LOG_LEVEL,
            "The lowest level to log: `debug`, `info`, `warning` (or `warn`), or `error`.",
        ),
    ] = "info"
    format: Annotated[
        str,
        Option(
            "--log-format",
            one_of("auto", "text", "json"),
            "The format of log lines. With `auto`, a terminal gets `text`, and anything else "
            "gets `json`.",
        ),
    ] = "auto"


class TestConfig(Struct, frozen=True, kw_only=True):
    """Settings for tests. Any value other than the default needs ``SOS_TEST_MODE=1``."""

    __test__ = False  # Otherwise pytest would collect this class.

    enabled: Annotated[
        bool, Option("--test-mode", parsers.BOOLEAN, "Allow the other test settings.")
    ] = False
    dial: Annotated[
        tuple[Seed, ...],
        Option(
            "--dial",
            parsers.DIAL_LIST,
            "Dial these peers at another node address, such as that of a proxy that simulates "
            "partitions.",
        ),
    ] = ()
    blob_dial: Annotated[
        tuple[Seed, ...],
        Option("--blob-dial", parsers.DIAL_LIST, "Dial these peers at another blob address."),
    ] = ()
    failpoints: Annotated[
        str, Option("--failpoints", parsers.TEXT, "The failpoints to arm (sos.base.failpoints).")
    ] = ""
    orphan_age_s: Annotated[
        float,
        Option(
            "--test-orphan-age-s",
            parsers.SECONDS,
            "The age at which GC removes an uncommitted blob.",
        ),
    ] = limits.ORPHAN_AGE_S_MIN
    sweep_period_s: Annotated[
        float, Option("--test-sweep-period-s", parsers.SECONDS, "The interval between GC sweeps.")
    ] = 60.0
    unlink_delay_s: Annotated[
        float,
        Option(
            "--test-unlink-delay-s", parsers.SECONDS, "How long the file of a deleted blob is kept."
        ),
    ] = limits.UNLINK_DELAY_S
    compare_period_s: Annotated[
        float,
        Option(
            "--test-compare-period-s",
            parsers.SECONDS,
            "The interval between full comparisons of a member's files with the catalog.",
        ),
    ] = limits.COMPARE_PERIOD_S
    downgrade_window_s: Annotated[
        float,
        Option(
            "--test-downgrade-window-s",
            parsers.SECONDS,
            "How long the leader keeps the old feature level after an upgrade.",
        ),
    ] = limits.DOWNGRADE_WINDOW_S
    compaction_settle_s: Annotated[
        float,
        Option(
            "--test-compaction-settle-s",
            parsers.SECONDS,
            "How long the catalog's size must be steady before an automatic compaction.",
        ),
    ] = 60.0
    journal_kept_bytes: Annotated[
        int,
        Option("--test-journal-kept-bytes", parsers.SIZE, "How much of the log compaction keeps."),
    ] = limits.JOURNAL_KEPT_BYTES_MIN
    journal_segment_bytes: Annotated[
        int, Option("--test-journal-segment-bytes", parsers.SIZE, "The size of a journal segment.")
    ] = limits.JOURNAL_SEGMENT_BYTES
    dedupe_entries: Annotated[
        int,
        Option(
            "--test-dedupe-entries",
            parsers.SIZE,
            "For how many log entries a result or a deleted blob's record is kept. Must be equal "
            "on all nodes.",
        ),
    ] = limits.DEDUPE_ENTRIES
    disk_reserve_bytes: Annotated[
        int,
        Option(
            "--test-disk-reserve-bytes",
            parsers.SIZE,
            "The free space below which new writes are refused.",
        ),
    ] = limits.DISK_RESERVE_BYTES
    wiped_away_s: Annotated[
        float,
        Option(
            "--test-wiped-away-s",
            parsers.SECONDS,
            "How long the old incarnation of a wiped member must be absent before it is replaced.",
        ),
    ] = 10.0
    alone_s: Annotated[
        float,
        Option(
            "--test-alone-s",
            parsers.SECONDS,
            "How long the empty first seed waits to be dialed before it forms a cluster. Members "
            "dial a missing peer at least every two seconds.",
        ),
    ] = 3.0
    disk_calm_s: Annotated[
        float,
        Option(
            "--test-disk-calm-s",
            parsers.SECONDS,
            "A second disk error within this time keeps the node down for this time.",
        ),
    ] = 600.0
    disk_hung_s: Annotated[
        float,
        Option(
            "--test-disk-hung-s",
            parsers.SECONDS,
            "A blob disk that does not respond for this time counts as failed.",
        ),
    ] = HUNG_S
    stopped_reader_s: Annotated[
        float,
        Option(
            "--test-stopped-reader-s",
            parsers.SECONDS,
            "How long a gateway may stay suspended before it is killed.",
        ),
    ] = 30.0
    slow_sync_s: Annotated[
        float,
        Option(
            "--test-slow-sync-s",
            parsers.SECONDS,
            "The catalog uses checkpoints while syncs take at least this long.",
        ),
    ] = CHECKPOINT_SYNC_S
    clock_file: Annotated[
        str,
        Option(
            "--test-clock-file",
            parsers.TEXT,
            "A file with the offset of this node's wall clock, in seconds.",
        ),
    ] = ""


class DeclaredWebhook(Struct, frozen=True, kw_only=True):
    """A webhook that a node registers at its start."""

    name: str
    origin: str
    url: str
    token: str | None
    is_mandatory: bool = False  # An AMQP event that reaches no queue is repeated, not skipped.

    __repr__ = repr_without("url", "token")


# The tag of a provider that a ``DeclaredIssuer`` has made.
ISSUER_TAG: Final = "MINIO_IDENTITY_OPENID_CONFIG_URL"


class DeclaredIssuer(Struct, frozen=True, kw_only=True):
    """An OpenID Connect issuer that a node registers at its start."""

    config_url: str
    client_id: str
    client_secret: str
    scopes: tuple[str, ...]
    policy_claim: str
    role_policies: tuple[str, ...]  # If there are any, everyone gets these instead of the claim's.
    display_name: str

    __repr__ = repr_without("client_secret")


class OverlookedAuthority(Struct, frozen=True, kw_only=True):
    """A service, such as LDAP, that controlled MinIO's keys without the conversion noticing."""

    variable: str
    spares_root: bool  # MinIO still accepted the root's service accounts.


class Provisioning(Struct, frozen=True, kw_only=True):
    """What a node writes to the catalog before it serves S3, besides its configured root pair."""

    buckets: dict[str, str]  # The policy, or "", with which each missing bucket is created.
    encrypts_by_default: bool | None  # None keeps the cluster's setting.
    webhooks: tuple[DeclaredWebhook, ...]
    volumes: tuple[str, ...] = ()  # Each folder in these directories becomes a bucket,
    kept_folders: tuple[str, ...] = ()  # except those with these names.
    issuers: tuple[DeclaredIssuer, ...] = ()
    kept_webhooks: tuple[str, ...] = ()  # Their variables are invalid, so they stay as they are.
    applies_issuers: bool = False  # An existing store has opted in to ``issuers``.
    overlooked: OverlookedAuthority | None = None  # Only `sos doctor` uses this.
    # The keys of MinIO's stored configuration that apply, as ``without_secrets`` returns them. Only
    # a backup uses this.
    stored_settings: dict[str, str] = {}


class DriveConfig(Struct, frozen=True, kw_only=True):
    """A node's place among the drives of one machine, which share the S3 and admin addresses."""

    index: int
    count: int
    admin: Address  # An additional admin address that always leads to this node.
    has_banner: bool


class Config(Struct, frozen=True, kw_only=True):
    """The effective configuration of one node. Each section is a table of the TOML file."""

    node: NodeConfig
    s3: S3Config
    admin: AdminConfig
    secrets: Secrets
    membership: MembershipConfig = MembershipConfig()
    log: LogConfig
    test: TestConfig
    warnings: tuple[str, ...] = ()  # The supervisor logs these when the node starts.
    # The given --memory-bytes, if ``node.memory_bytes`` had to be lowered to the real memory.
    requested_memory_bytes: int | None = None
    demo_directory: str = ""  # Set only by `sos demo`, whose control socket is in it.
    provisioning: Provisioning | None = None  # Set only by `sos minio server`.
    is_converting: bool = False  # Set only for the store into which a MinIO volume is copied.
    dual_stack_ports: tuple[int, ...] = ()  # On these ports, 0.0.0.0 includes IPv6.
    # Further certificate and key files of the S3 and admin ports, chosen by the requested name.
    other_certificates: tuple[tuple[str, str], ...] = ()
    # PEM texts from MinIO's folder CAs, which the node trusts beside the system's authorities.
    authorities: tuple[str, ...] = ()
    drive: DriveConfig | None = None  # Set only with several drives.
    hosts: tuple[Seed, ...] = ()  # Every node, if the URLs of `sos minio server` list several.

    __repr__ = repr_without("authorities")

    @property
    def has_generated_key(self) -> bool:
        """Whether the hosts generate their cluster key and deliver it to each other."""
        return bool(self.hosts) and not self.secrets.cluster_key


SETTINGS: Final = tuple(declared_settings(Config))
_COMPARED: Final = tuple(setting for setting in SETTINGS if setting.option.is_compared)
assert all(setting.section == "s3" for setting in _COMPARED)


def secret_variables(environment: Iterable[str]) -> tuple[str, ...]:
    """The names of the variables that no child process may inherit."""
    own = (setting.variable for setting in SETTINGS if setting.option.is_secret)
    return (*own, *(name for name in environment if name.startswith("MINIO_")))


def compared_settings(s3: S3Config) -> dict[str, str]:
    """The settings that should be equal on all members, by flag, as this node reports them.

    They change responses to clients but are not replicated, so `sos doctor` compares them.
    """
    flags = {setting.option.flag: _reported(getattr(s3, setting.name)) for setting in _COMPARED}
    return flags | {"the KMS key's name": ",".join(s3.kms_key_names)[-_REPORTED_CHARS_MAX:]}


def _reported(setting_value: object) -> str:
    """A canonical text. Peers drop long values, so a long list of networks becomes a digest."""
    if isinstance(setting_value, bool):
        return "true" if setting_value else "false"
    if not isinstance(setting_value, tuple):
        return str(setting_value)
    networks = sorted(set(setting_value))
    text = ",".join(networks)
    if len(text) <= _REPORTED_CHARS_MAX:
        return text
    return f"{len(networks)} networks ({hashlib.sha256(text.encode()).hexdigest()[:12]})"
