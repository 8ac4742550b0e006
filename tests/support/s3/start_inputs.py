"""The flags, variables and drives from which the test of `sos minio plan` draws its starts."""

import base64
import json
import os
import random
import re
from enum import Enum, auto
from typing import NamedTuple

from sos.cli import minio_variables as variables
from sos.cli.minio import other_flags, translation
from sos.cli.minio.server import server
from sos.config import minio_settings as settings
from sos.config.model import SETTINGS
from tests.support.s3.tls import make_certificate

CANARY = "hunter2"  # Every secret has this text, or is KMS_KEY.
USER = "plan-root"
PASSWORDS = (f"{CANARY}-first", f"{CANARY}-second")
REGION = "eu-1"
KMS_KEY = base64.b64encode(bytes(range(32))).decode()
_NONSENSE = "?, ?"
# MinIO's variables override these, and the test's own ports must stay.
_FIXED = {*translation._SOURCES, "SOS_DATA", "SOS_LOG_LEVEL", "SOS_LOG_FORMAT", "SOS_ADMIN_AUTH"}
_FIXED |= {"SOS_CONSOLE_HTTP", "SOS_LISTEN", "SOS_GATEWAYS", "SOS_SINGLE_PROCESS"}
# A start refuses any two of one set without reading either.
_ADMIN_TOKEN_SOURCES = {"SOS_ADMIN_TOKEN", "SOS_ADMIN_TOKEN_FILE"}
_MASTER_KEY_SOURCES = {"MINIO_KMS_SECRET_KEY", "SOS_MASTER_KEY_FILE", "SOS_MASTER_KEY_COMMAND"}
# One name for each pattern of the variables that are refused, or ignored with advice.
_PROTECTING = ("KMS_KES_API_KEY", "SSE_MASTER_KEY", "POLICY_PLUGIN_URL", "AUDIT_KAFKA_ENABLE")
_PROTECTING += ("NOTIFY_WEBHOOK_CLIENT_KEY_X", "WORM")
_ADVISED = ("IDENTITY_OPENID_REDIRECT_URI", "IDENTITY_TLS_SKIP_VERIFY", "NOTIFY_MQTT_QOS", "LOG_X")
_ADVISED += ("IDENTITY_LDAP_SERVER_INSECURE",)


class Kind(Enum):
    VALID = auto()  # It is valid by itself. The drives or another input may still contradict it.
    IGNORED = auto()
    INVALID = auto()


class Input(NamedTuple):
    """Two inputs with the same ``subject`` exclude each other."""

    kind: Kind
    subject: str  # The plan must name an input that is not valid by this text.
    flags: tuple[str, ...] = ()
    variables: tuple[tuple[str, str], ...] = ()  # An empty value removes the variable.


def _minio(kind, subject, **values):
    return Input(kind, subject, (), tuple((f"MINIO_{name}", text) for name, text in values.items()))


def unrepresented():
    """Return the declared patterns of variables that no input matches."""
    patterns = {*settings._PROTECTIONS, *variables._ALTERNATIVES}
    names = (*_PROTECTING, *_ADVISED)
    return {pattern for pattern in patterns if not any(re.match(pattern, name) for name in names)}


def _declared_flags():
    for name in other_flags._SWITCHES:
        yield Input(Kind.IGNORED, f"--{name} ", (f"--{name}",))
    for name in other_flags._IGNORED:
        yield Input(Kind.IGNORED, f"--{name} ", (f"-{name}=1",))
    for name in other_flags._REFUSED:
        yield Input(Kind.INVALID, f"--{name} ", (f"--{name}", "x"))
    for option in server.params:
        if getattr(option, "is_flag", False) and not option.hidden:
            yield Input(Kind.VALID, option.opts[0], (option.opts[0],))


def _declared_settings(files):
    for setting in SETTINGS:
        name = setting.variable
        if not setting.is_documented or name in _FIXED or "_TLS_" in name or "_ROOT_" in name:
            continue
        if isinstance(setting.default, bool):
            yield Input(Kind.VALID, name, (), ((name, str(not setting.default)),))
        if setting.option.format.is_path and not setting.option.format.is_list:
            yield Input(Kind.INVALID, "absent-file", (), ((name, str(files / "absent-file")),))
        try:
            setting.option.format.parse(_NONSENSE)
        except ValueError:
            yield Input(Kind.INVALID, name, (), ((name, _NONSENSE),))


def _written(files, unused_port, console_port):
    valid, ignored, invalid = Kind
    url = f"http://127.0.0.1:{unused_port}"
    for name, text in (("password", PASSWORDS[0]), ("key", f"key:{KMS_KEY}")):
        (files / name).write_text(f"{text}\n")
    (files / "env").write_text("MINIO_SCANNER_SPEED=slow\nMINIO_API_CORS_ALLOW_ORIGIN=https://a\n")
    for name in ("certs", "misnamed", "no-certs"):
        (files / name).mkdir()
    for name, path in zip(
        ("public.crt", "private.key"), make_certificate(files / "misnamed"), strict=True
    ):
        (files / "certs" / name).symlink_to(path)
    login = "MINIO_ROOT_PASSWORD"
    no_login = {"ROOT_USER": "", "ROOT_PASSWORD": ""}
    issuer = {
        "IDENTITY_OPENID_CONFIG_URL": f"{url}/.well-known/openid-configuration",
        "IDENTITY_OPENID_CLIENT_ID": "storage",
        "IDENTITY_OPENID_CLIENT_SECRET": CANARY,
    }
    webhook = {"NOTIFY_WEBHOOK_ENDPOINT_A": url, "NOTIFY_WEBHOOK_AUTH_TOKEN_A": CANARY}
    return [
        _minio(valid, login, ROOT_PASSWORD=PASSWORDS[1]),
        _minio(valid, login, ROOT_PASSWORD="", ROOT_PASSWORD_FILE=str(files / "password")),
        _minio(valid, login, ACCESS_KEY=USER, SECRET_KEY=PASSWORDS[0], **no_login),
        _minio(ignored, login, ROOT_PASSWORD_FILE=str(files / "typo")),
        _minio(invalid, login, **no_login),
        _minio(invalid, login, ROOT_PASSWORD=""),
        _minio(invalid, login, ROOT_PASSWORD=CANARY),
        _minio(invalid, login, ROOT_PASSWORD="", ROOT_PASSWORD_FILE=str(files / "typo")),
        _minio(valid, "MINIO_KMS_SECRET_KEY", KMS_SECRET_KEY=f"key:{KMS_KEY}"),
        _minio(valid, "MINIO_KMS_SECRET_KEY", KMS_SECRET_KEY_FILE=str(files / "key")),
        _minio(invalid, "MINIO_KMS_SECRET_KEY", KMS_SECRET_KEY=f"key:{CANARY}"),
        _minio(invalid, "MINIO_KMS_SECRET_KEY", KMS_AUTO_ENCRYPTION="on"),
        _minio(valid, "MINIO_SITE_REGION", SITE_REGION=REGION),
        _minio(ignored, "MINIO_SITE_REGION", SITE_REGION="eu.west"),
        _minio(ignored, "MINIO_SERVER_URL", SERVER_URL=f"http://user:{CANARY}@127.0.0.1:1"),
        _minio(valid, "MINIO_DEFAULT_BUCKETS", DEFAULT_BUCKETS="texts:download,site:public"),
        _minio(valid, "MINIO_DEFAULT_BUCKETS", DEFAULT_BUCKETS="site"),
        _minio(ignored, "MINIO_DEFAULT_BUCKETS", DEFAULT_BUCKETS="site:pubic"),
        _minio(valid, "OPENID", **issuer),
        _minio(valid, "OPENID", **issuer, APPLY_OPENID="on"),
        _minio(ignored, "OPENID", **issuer | {"IDENTITY_OPENID_CLIENT_ID": ""}),
        _minio(valid, "WEBHOOK", **webhook, NOTIFY_WEBHOOK_ENABLE_A="on"),
        _minio(ignored, "WEBHOOK", **webhook),
        _minio(valid, "MINIO_PROMETHEUS_AUTH_TYPE", PROMETHEUS_AUTH_TYPE="public"),
        _minio(invalid, "MINIO_BROWSER", BROWSER="of"),
        _minio(invalid, "MINIO_API_ROOT_ACCESS", API_ROOT_ACCESS="off"),
        _minio(ignored, "MINIO_SCANNER_SPEED", CONFIG_ENV_FILE=str(files / "env")),
        _minio(invalid, "MINIO_CONFIG_ENV_FILE", CONFIG_ENV_FILE=str(files / "certs")),
        _minio(ignored, "--log-dir ", OPTS="--log-dir x --quiet"),
        _minio(invalid, "MINIO_OPTS", OPTS="--no-such-flag"),
        *(_minio(invalid, f"MINIO_{name}", **{name: CANARY}) for name in _PROTECTING),
        *(_minio(ignored, f"MINIO_{name}", **{name: CANARY}) for name in _ADVISED),
        Input(valid, "--certs-dir", ("--certs-dir", str(files / "certs"))),
        Input(ignored, "--certs-dir", ("-S", str(files / "no-certs"))),
        Input(invalid, "--certs-dir", ("--certs-dir", str(files / "misnamed"))),
        Input(ignored, "--config-dir", ("-C", str(files))),
        Input(valid, "--console-address", ("--console-address", f"127.0.0.1:{console_port}")),
        Input(invalid, "--address", ("--address", "127.0.0.1:99999")),
        Input(invalid, "SOS_GATEWAY", (), (("SOS_GATEWAY", "1"),)),
        Input(invalid, "SOS_ACCEPT_LOSS", (), (("SOS_ACCEPT_LOSS", "perhaps"),)),
        Input(valid, "SOS_ADMIN_TOKEN", (), (("SOS_ADMIN_TOKEN", CANARY * 5),)),
        Input(invalid, "cluster key", (), (("SOS_CLUSTER_KEY", CANARY),)),
    ]


class Pool:
    """Draws inputs. A third of them come from SOS's declarations."""

    def __init__(self, files, seed, *, unused_port, console_port):
        files.mkdir()
        self.random = random.Random(f"inputs {seed}")
        self._written = _written(files, unused_port, console_port)
        self._declared = [*_declared_flags(), *_declared_settings(files)]

    def draw(self, **counts):
        """Return inputs that set no variable twice, with a count for each name of a ``Kind``."""
        drawn = []
        for kind in Kind:
            for _ in range(counts.get(kind.name.lower(), 0)):
                source = self.random.choice((self._written, self._written, self._declared))
                taken = {
                    name for other in drawn for name in (other.subject, *dict(other.variables))
                }
                for alternatives in (_MASTER_KEY_SOURCES, _ADMIN_TOKEN_SOURCES):
                    if taken & alternatives:
                        taken |= alternatives
                drawn.append(
                    self.random.choice(
                        [
                            candidate
                            for candidate in source
                            if candidate.kind is kind
                            and taken.isdisjoint((candidate.subject, *dict(candidate.variables)))
                        ]
                    )
                )
        return drawn


def write_files(root, files):
    """Write the files of a MinIO that stopped long ago."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        os.utime(root / name, (1e9, 1e9))
    return root


def fs_volume(path, *, loses_setting=False):
    """Write a volume in FS mode, which needs no MinIO."""
    files = {".minio.sys/format.json": '{"version": "1", "format": "fs"}', "texts/a.txt": "a"}
    if loses_setting:
        rule = "<LifecycleConfiguration><Rule><Unknown/></Rule></LifecycleConfiguration>"
        files[".minio.sys/buckets/texts/lifecycle.xml"] = rule
    return write_files(path, files)


def erasure_volume(paths):
    """Write the drives of an erasure set without buckets."""
    ids = [f"1111111{number}-1111-4111-8111-111111111111" for number in range(len(paths))]
    for path, own_id in zip(paths, ids, strict=True):
        layout = {
            "version": "3",
            "this": own_id,
            "sets": [ids],
            "distributionAlgo": "SIPMOD+PARITY",
        }
        document = {"version": "1", "format": "xl", "id": ids[0], "xl": layout}
        write_files(path, {".minio.sys/format.json": json.dumps(document)})
    return paths
