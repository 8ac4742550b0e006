"""Observes the defaults of the settings, and each name under which a setting takes effect."""

import json
import re
import tempfile
import tomllib
from pathlib import Path

from sos.config.model import SETTINGS as DECLARED_SETTINGS
from tests.support.cluster.nodes import CLUSTER_KEY, MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.release.interface.declarations import output_of
from tests.support.release.interface.facts import JSON_TYPES
from tests.support.s3.tls import make_signed_certificate

SECRETS = {
    "root_access_key": ROOT_ACCESS_KEY,
    "root_secret_key": ROOT_SECRET_KEY,
    "cluster_key": CLUSTER_KEY,
    "master_key": MASTER_KEY,
    "admin_token": "test-admin-token-0123456789-0123456789",
}
# Flag, variable, TOML key, and a value other than the default.
SETTINGS = (
    ("--data", "SOS_DATA", "node.data", "{directory}/data"),
    ("--name", "SOS_NAME", "node.name", "n7"),
    ("--seeds", "SOS_SEEDS", "node.seeds", "n7=127.0.0.1:7001"),
    ("--join", "SOS_JOIN", "node.join", "127.0.0.1:7011"),
    ("--listen", "SOS_LISTEN", "node.listen", "127.0.0.1:7003"),
    ("--blob-listen", "SOS_BLOB_LISTEN", "node.blob_listen", "127.0.0.1:7005"),
    ("--gateways", "SOS_GATEWAYS", "node.gateways", 5),
    ("--memory-bytes", "SOS_MEMORY_BYTES", "node.memory_bytes", 300_000_000),
    ("--scrub-bytes-s", "SOS_SCRUB_BYTES_S", "node.scrub_bytes_s", 5_000_000),
    ("--s3", "SOS_S3", "s3.listen", "127.0.0.1:7007"),
    ("--region", "SOS_REGION", "s3.region", "eu-west-1"),
    ("--s3-any-region", "SOS_S3_ANY_REGION", "s3.any_region", False),
    ("--s3-domain", "SOS_S3_DOMAIN", "s3.domain", "s3.example.com"),
    ("--s3-compat", "SOS_S3_COMPAT", "s3.compat", "minio"),
    ("--s3-superset", "SOS_S3_SUPERSET", "s3.superset", True),
    ("--s3-new-bucket-acl", "SOS_S3_NEW_BUCKET_ACL", "s3.new_bucket_acl", "open"),
    ("--s3-sigv2", "SOS_S3_SIGV2", "s3.sigv2", False),
    ("--trusted-proxies", "SOS_TRUSTED_PROXIES", "s3.trusted_proxies", "10.0.0.0/8"),
    ("--s3-tls-cert", "SOS_S3_TLS_CERT", "s3.tls_cert", "{cert}"),
    ("--s3-tls-key", "SOS_S3_TLS_KEY", "s3.tls_key", "{key}"),
    ("--admin", "SOS_ADMIN", "admin.listen", "127.0.0.1:7009"),
    ("--membership-admit", "SOS_MEMBERSHIP_ADMIT", "membership.admit", "manual"),
    ("--log-level", "SOS_LOG_LEVEL", "log.level", "debug"),
    ("--log-format", "SOS_LOG_FORMAT", "log.format", "text"),
    ("--blob-dir", "SOS_BLOB_DIR", "node.blob_dirs", "{directory}/disk"),
    ("--role", "SOS_ROLE", "node.role", "storage"),
    ("--zone", "SOS_ZONE", "node.zone", "rack-7"),
    ("--journal-bytes", "SOS_JOURNAL_BYTES", "node.journal_bytes", 100_000_000),
    ("--resync-bytes-s", "SOS_RESYNC_BYTES_S", "node.resync_bytes_s", 7_000_000),
    ("--node-tls", "SOS_NODE_TLS", "node.tls", "off"),
    ("--node-tls-ca", "SOS_NODE_TLS_CA", "node.tls_ca", "{ca}"),
    ("--node-tls-cert", "SOS_NODE_TLS_CERT", "node.tls_cert", "{cert}"),
    ("--node-tls-key", "SOS_NODE_TLS_KEY", "node.tls_key", "{key}"),
    ("--https", "SOS_HTTPS", "node.https", True),
    ("--https-names", "SOS_HTTPS_NAMES", "node.https_names", "sos.example.com"),
    ("--buckets", "SOS_BUCKETS", "s3.buckets", "first,second"),
    ("--s3-public-url", "SOS_S3_PUBLIC_URL", "s3.public_url", "https://s3.example.com"),
    ("--s3-iam-api", "SOS_S3_IAM_API", "s3.iam_api", False),
    ("--admin-tls-cert", "SOS_ADMIN_TLS_CERT", "admin.tls_cert", "{cert}"),
    ("--admin-tls-key", "SOS_ADMIN_TLS_KEY", "admin.tls_key", "{key}"),
    ("--admin-auth", "SOS_ADMIN_AUTH", "admin.auth", "all"),
    ("--console-http", "SOS_CONSOLE_HTTP", "admin.console_http", True),
    ("--single-process", "SOS_SINGLE_PROCESS", "node.single_process", True),
    ("--allow-two-drives", "SOS_ALLOW_TWO_DRIVES", "node.allow_two_drives", True),
    ("--allow-shared-disks", "SOS_ALLOW_SHARED_DISKS", "node.allow_shared_disks", True),
    ("--let-disks-sleep", "SOS_LET_DISKS_SLEEP", "node.let_disks_sleep", True),
    ("--website", "SOS_WEBSITE", "s3.website", "127.0.0.1:7013"),
    ("--website-domain", "SOS_WEBSITE_DOMAIN", "s3.website_domain", "sites.example.com"),
    (
        "--master-key-command",
        "SOS_MASTER_KEY_COMMAND",
        "secrets.master_key_command",
        "cat {directory}/master_key",
    ),
    (None, "SOS_TLS_KEY_PASSWORD", "secrets.tls_key_password", "test-key-password"),
    *((None, f"SOS_{name.upper()}", f"secrets.{name}", text) for name, text in SECRETS.items()),
    *(
        (
            f"--{name.replace('_', '-')}-file",
            f"SOS_{name.upper()}_FILE",
            f"secrets.{name}_file",
            f"{{directory}}/{name}",
        )
        for name in SECRETS
    ),
)
# Each round leaves out settings that exclude others, or that change the defaults of others.
LEFT_OUT_BY_ROUND = (
    {
        *("node.join", "node.role", "node.tls", "node.https", "node.https_names"),
        *("membership.admit", "s3.region", "s3.compat", "node.single_process"),
        *(f"secrets.{name}_file" for name in SECRETS),
        "secrets.master_key_command",
    },
    {
        *("node.single_process", "node.seeds", "node.tls_ca", "node.tls_cert", "node.tls_key"),
        *("admin.tls_cert", "admin.tls_key", "s3.any_region", "s3.superset", "s3.new_bucket_acl"),
        *(f"secrets.{name}" for name in SECRETS),
        "secrets.master_key_command",
    },
    {key for _, _, key, _ in SETTINGS}
    - {"node.data", "node.single_process", "secrets.master_key_command"},
)
MACHINE_DEFAULTS = ("node.data", "node.gateways", "node.memory_bytes")


def setting_facts():
    yield from (f"declared setting {one.key}" for one in DECLARED_SETTINGS if one.is_documented)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for key, value in _effective("--data", directory / "data", "--name=n1").items():
            shown = JSON_TYPES[type(value)] if key in MACHINE_DEFAULTS else json.dumps(value)
            yield f"default {key} = {shown}"
        paths = _write_files(directory)
        for left_out in LEFT_OUT_BY_ROUND:
            rows = [
                (flag, variable, key, json.dumps(value).format(**paths))
                for flag, variable, key, value in SETTINGS
                if key not in left_out
            ]
            yield from _effect_facts(rows, directory / "sos.toml")


def _write_files(directory):
    (directory / "disk").mkdir()
    for name, text in SECRETS.items():
        (directory / name).write_text(text)
    ca, cert, key = make_signed_certificate(directory, "s3.example.com")
    return {"directory": directory, "ca": ca, "cert": cert, "key": key}


def _effect_facts(rows, file):
    file.write_text("".join(f"{key} = {text}\n" for _, _, key, text in rows))
    flags = [word for flag, _, _, text in rows if flag for word in (flag, text.strip('"'))]
    variables = {variable: text.strip('"') for _, variable, _, text in rows}
    secrets = {variable: variables[variable] for flag, variable, _, _ in rows if not flag}
    by_flag = _effective(*flags, variables=secrets)
    by_variable = _effective(variables=variables)
    by_file = _effective("--config", file)
    for flag, variable, key, text in rows:
        shown = key.removesuffix("_file").removesuffix("_command")
        expected = "set" if key.startswith("secrets.") else json.loads(text)
        for name, found in ((flag, by_flag), (variable, by_variable), ("TOML", by_file)):
            if name and found.get(shown) in (expected, [expected]):
                yield f"setting {key} from {name}"
    if _effective(variables={"SOS_CONFIG": str(file)}) == by_file:
        yield "setting file from SOS_CONFIG"


def _effective(*flags, variables=None):
    text = output_of("config", "check", *flags, variables=variables)
    tables = tomllib.loads(text)
    found = {f"{table}.{key}": value for table in tables for key, value in tables[table].items()}
    secrets = re.findall(r"^# (\w+): (set|not set)", text, re.MULTILINE)
    return found | {f"secrets.{name}": state for name, state in secrets}
