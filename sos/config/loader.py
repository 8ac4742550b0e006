"""The node's configuration: defaults < TOML file < ``SOS_*`` environment < flags, checked as a whole.

The only module that reads the environment. Every problem is reported at once, with its source. Only
the composition roots see the whole ``Config``; parts receive their own slice.
"""

from __future__ import annotations

import dataclasses
import difflib
import json
import os
import re
import tomllib
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from sos.base.errors import StartRefused
from sos.base.limits import EPHEMERAL_PORTS
from sos.base.text_input import decode_text, trim
from sos.config.cluster_key import CLUSTER_KEY_CHARS_MIN
from sos.config.data_path import check_data_path
from sos.config.model import (
    ANY_HOSTS,
    Address,
    AdminConfig,
    Config,
    LogConfig,
    MembershipConfig,
    NodeConfig,
    Override,
    S3Config,
    Secrets,
    Seed,
    TestConfig,
    from_plain,
    parse_address,
    parse_seeds,
    to_plain,
)
from sos.config.settings import SETTINGS, Setting
from sos.config.user_files import read_cluster_key, read_file, resolve_path
from sos.host.cpu_count import usable_cpus
from sos.host.memory_sizes import gateways_for, memory_bytes

__all__ = [
    "Address",
    "AdminConfig",
    "Config",
    "ConfigProblems",
    "LogConfig",
    "MembershipConfig",
    "NodeConfig",
    "Override",
    "S3Config",
    "Secrets",
    "Seed",
    "TestConfig",
    "describe",
    "from_plain",
    "load",
    "parse_address",
    "parse_seeds",
    "to_plain",
]

NODE_PORT_DEFAULT: Final = 9300
REGION_DEFAULT: Final = "us-east-1"
ACCESS_KEY_PATTERN: Final = re.compile(r"[A-Za-z0-9_.+=@-]{3,128}\Z")
SECRET_KEY_CHARS_MIN: Final = 8


class ConfigProblems(StartRefused):
    """Everything that is wrong with a configuration; ``problems`` has one line each."""

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__("; ".join(problems))
        self.problems = tuple(problems)


_BY_KEY: Final = {setting.key: setting for setting in SETTINGS}
_BY_ENV: Final = {setting.env: setting for setting in SETTINGS}
_BY_FLAG: Final = {setting.flag: setting for setting in SETTINGS if not setting.is_secret}
# Of other parts of SOS (tests, failpoints), or what Kubernetes sets for a service called "sos".
_FOREIGN_ENV: Final = ("SOS_SIM_", "SOS_TEST_", "SOS_SERVICE_", "SOS_PORT")
# Kubernetes sets these for every Service in the namespace, here for one named sos-s3:
# SOS_S3_SERVICE_HOST, SOS_S3_SERVICE_PORT[_NAME], SOS_S3_PORT_9000_TCP[_ADDR], SOS_S3_PORT=tcp://...
_SERVICE_VARIABLE: Final = re.compile(
    r"\w+_(SERVICE_(HOST|PORT(_\w+)?)=|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?="
    r"|PORT=(tcp|udp|sctp)://)"
)
# Word processors and web pages put these in place of quotation marks and spaces.
_TYPOGRAPHIC: Final = re.compile("[\u2018\u2019\u201c\u201d\u201e\u00a0\u200b\ufeff]")


class _Draft:
    """What the sources said so far, the strongest last, and every problem with it."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {setting.key: setting.default for setting in SETTINGS}
        self.problems: list[str] = []
        self.warnings: list[str] = []
        self.data_flags: Sequence[str] = ()  # every value of --data
        self.unreadable: set[str] = set()  # settings that were given, and are not their defaults

    def take(self, setting: Setting, text: str, source: str) -> None:
        try:
            if setting.is_path:
                cleaned = self.path(text, source)
            else:
                cleaned = text if setting.keeps_blanks else trim(text)
            self.values[setting.key] = setting.parse(cleaned)
        except ValueError as error:
            shown = "" if setting.is_secret else f" {text!r}"
            self.problems.append(f"{source}{shown}: {error}")
            self.unreadable.add(setting.key)

    def path(self, text: str, source: str) -> str:
        """Raises: ValueError."""
        return resolve_path(text, lambda warning: self.warnings.append(f"{source}: {warning}"))

    def lacks(self, key: str) -> bool:
        """Nobody said anything for ``key``, which has no default."""
        return not self.values[key] and key not in self.unreadable


# --- loading --------------------------------------------------------------------------------------
def load(
    flags: Mapping[str, str | Sequence[str]],
    *,
    file: str | None = None,
    environment: Mapping[str, str] | None = None,
    cores: int | None = None,
) -> Config:
    """The effective configuration; ``flags`` by flag name, only those that were given.

    A flag that was repeated has a sequence of values.

    Raises: ConfigProblems with every problem found.
    """
    environment = os.environ if environment is None else environment
    draft = _Draft()
    if file is None:
        file = environment.get("SOS_CONFIG")
    if file:
        _read_file(file, draft)
    _read_environment(environment, draft)
    _read_flags(flags, draft)
    config = _assemble(draft, cores=cores or usable_cpus())
    if draft.problems or config is None:
        raise ConfigProblems(draft.problems)
    return config


def _read_environment(environment: Mapping[str, str], draft: _Draft) -> None:
    for name, text in sorted(environment.items()):
        if name in _BY_ENV:
            draft.take(_BY_ENV[name], text, f"environment {name}")
        elif name.startswith("SOS_"):
            is_foreign = name.startswith(_FOREIGN_ENV) or _SERVICE_VARIABLE.match(f"{name}={text}")
            if name != "SOS_CONFIG" and not is_foreign:
                draft.problems.append(f"environment {name}: {_no_such_setting(name, _BY_ENV)}")
        elif trim(name) in _BY_ENV:
            draft.warnings.append(
                f"environment {name!a} is ignored: a byte order mark or blank precedes its name"
            )


def _read_flags(flags: Mapping[str, str | Sequence[str]], draft: _Draft) -> None:
    """The last value of a repeated flag wins, except that trusted proxies add up."""
    for flag, given in flags.items():
        texts = [given] if isinstance(given, str) else given
        if flag == "data":
            draft.data_flags = texts
        elif flag == "trusted-proxies":
            texts = [",".join(texts)]
        elif flag in ("seeds", "join") and len(set(texts)) > 1:
            draft.warnings.append(
                f"--{flag} is given {len(texts)} times and only the last counts; "
                "give one list with commas"
            )
        draft.take(_BY_FLAG[flag], texts[-1], f"--{flag}")


def _no_such_setting(name: str, known: Iterable[str]) -> str:
    by_lower = {one.lower(): one for one in known}
    close = difflib.get_close_matches(name.lower(), by_lower, n=1, cutoff=0.85)
    return "no such setting" + (f"; did you mean {by_lower[close[0]]}?" if close else "")


def _read_file(path: str, draft: _Draft) -> None:
    """Raises: ConfigProblems when nothing of it can be read: what else is missing may stand in it."""
    try:
        if not (path := draft.path(path, "config file")):
            return
        document = _parse_toml(decode_text(read_file(path)))
    except ValueError as error:
        raise ConfigProblems([f"config file {path}: cannot be read: {error}"]) from error
    source = f"config file {path}"
    for section, rows in document.items():
        if not isinstance(rows, dict):
            draft.problems.append(
                f"{source}: {section}: no such setting; settings follow a heading such as [node]"
            )
            continue
        for name, value in rows.items():
            key = f"{section}.{name}"
            if key not in _BY_KEY:
                draft.problems.append(f"{source}: {key}: {_no_such_setting(key, _BY_KEY)}")
            else:
                draft.take(_BY_KEY[key], _text(value), f"{source}: {key}")


def _parse_toml(text: str) -> dict[str, Any]:
    """Raises: ValueError with the position, and the character there if it is hard to see."""
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("values are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        position = re.search(r"at line (\d+)", str(error))
        line = text.split("\n")[int(position[1]) - 1] if position else ""
        if found := _TYPOGRAPHIC.search(line):
            name = unicodedata.name(found[0]).lower()
            raise ValueError(f"{error}: the line has a {name}; retype it in ASCII") from error
        if line.startswith("```"):
            raise ValueError(f"{error}: remove the Markdown code fence") from error
        if str(error).startswith(("Invalid value", "Expected newline")):
            raise ValueError(f"{error}: text and sizes need quotation marks") from error
        raise


def _text(value: object) -> str:
    """A TOML value as a flag would spell it: lists join with commas, tables are NAME=VALUE."""
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, list):
        return ",".join(_text(item) for item in value)
    if isinstance(value, dict):
        return ",".join(f"{name}={_text(item)}" for name, item in value.items())
    return str(value)


def _assemble(draft: _Draft, *, cores: int) -> Config | None:
    """Check what depends on more than one setting and build the value."""
    values, problems = draft.values, draft.problems
    node = _assemble_node(draft, cores=cores)
    secrets = _assemble_secrets(draft, is_alone=not node or _is_alone(node))
    if bool(values["s3.tls_cert"]) != bool(values["s3.tls_key"]):
        problems.append("--s3-tls-cert and --s3-tls-key: give both or none")
    elif values["s3.tls_cert"]:
        _check_certificate(values["s3.tls_cert"], values["s3.tls_key"], problems)
    _check_data(draft)
    _check_compat(draft)
    if not values["test.enabled"]:
        problems.extend(
            f"{setting.key}: for tests only, needs SOS_TEST_MODE=1"
            for setting in SETTINGS
            if setting.is_test and values[setting.key] != setting.default
        )
    if node is not None:
        _check_ports(node, values["s3.listen"], values["admin.listen"], problems)
    if problems or node is None or secrets is None:
        return None
    test_fields = (f.name for f in dataclasses.fields(TestConfig))
    return Config(
        node=node,
        s3=_assemble_s3(values),
        admin=AdminConfig(listen=values["admin.listen"]),
        secrets=secrets,
        log=LogConfig(level=values["log.level"]),
        membership=MembershipConfig(admit=values["membership.admit"]),
        test=TestConfig(**{name: values[f"test.{name}"] for name in test_fields}),
        warnings=tuple(draft.warnings),
    )


def _check_data(draft: _Draft) -> None:
    if path := draft.values["node.data"]:
        problems, warnings = check_data_path(os.path.abspath(path), draft.data_flags)
        draft.problems += problems
        draft.warnings += warnings


def _check_compat(draft: _Draft) -> None:
    """A file that `sos config check` wrote sets both explicitly, which is easy to overlook."""
    if draft.values["s3.compat"] != "minio":
        return
    for key, implied in (("s3.superset", True), ("s3.new_bucket_acl", "open")):
        if draft.values[key] not in (None, implied):
            draft.warnings.append(
                f"{key} = {_toml(draft.values[key])} overrides --s3-compat minio; "
                "remove that setting to follow MinIO"
            )


def _assemble_s3(values: Mapping[str, Any]) -> S3Config:
    """Fill in the defaults that depend on another setting. An explicit value always wins."""

    def given_or(key: str, default: object) -> Any:  # noqa: ANN401 - the type depends on the key
        return default if values[key] is None else values[key]

    is_minio = values["s3.compat"] == "minio"
    return S3Config(
        listen=values["s3.listen"],
        region=given_or("s3.region", REGION_DEFAULT),
        any_region=given_or("s3.any_region", values["s3.region"] is None),
        domain=values["s3.domain"],
        compat=values["s3.compat"],
        superset=given_or("s3.superset", is_minio),
        new_bucket_acl=given_or("s3.new_bucket_acl", "open" if is_minio else "enforced"),
        sigv2=values["s3.sigv2"],
        trusted_proxies=values["s3.trusted_proxies"],
        tls_cert=values["s3.tls_cert"],
        tls_key=values["s3.tls_key"],
    )


def _check_certificate(certificate: str, key: str, problems: list[str]) -> None:
    """A gateway would find it as well, but after the node has begun to write."""
    unreadable = [path for path in (certificate, key) if not os.access(path, os.R_OK)]
    if unreadable:
        problems.extend(
            f"{'--s3-tls-cert' if path is certificate else '--s3-tls-key'} {path}: "
            f"{'cannot be read by this user' if os.path.exists(path) else 'no such file'}"
            for path in unreadable
        )
        return
    from sos.net.tls import tls_context  # 1 MiB that only HTTPS has to pay for

    try:
        tls_context(certificate, key)
    except StartRefused as error:
        problems.append(str(error))


def _assemble_node(draft: _Draft, *, cores: int) -> NodeConfig | None:
    values, problems = draft.values, draft.problems
    before = len(problems)
    name, seeds, join = values["node.name"], values["node.seeds"], values["node.join"]
    if draft.lacks("node.data"):
        problems.append("--data is missing: say where this node keeps its files")
    if draft.lacks("node.name"):
        problems.append("--name is missing: say which node this is, for example --name n1")
    _check_seeds(name, seeds, problems)
    listen: Address | None = values["node.listen"]
    if join and not seeds:
        _check_join(listen, join, problems)
    if len(problems) > before:
        return None
    address = listen or Address(host="127.0.0.1", port=NODE_PORT_DEFAULT)
    if not seeds and not join:
        seeds = (Seed(name=name, address=address),)
    if listen is None or listen.host in ANY_HOSTS:
        address = next((seed.address for seed in seeds if seed.name == name), address)
    listen = listen or address
    memory = values["node.memory_bytes"] or memory_bytes()
    blob_listen = values["node.blob_listen"] or Address(host=listen.host, port=listen.port + 1)
    return NodeConfig(
        data=os.path.abspath(values["node.data"]),
        name=name,
        seeds=seeds,
        address=address,
        listen=listen,
        blob_listen=blob_listen,
        gateways=values["node.gateways"] or gateways_for(memory, cores),
        memory_bytes=memory,
        scrub_bytes_s=values["node.scrub_bytes_s"],
        resync_bytes_s=values["node.resync_bytes_s"],
        join=join,
    )


def _is_alone(node: NodeConfig) -> bool:
    """A cluster of one: it needs no key as long as nobody joins it."""
    return not node.join and len(node.seeds) <= 1


def _check_join(listen: Address | None, join: tuple[Address, ...], problems: list[str]) -> None:
    """A node that no seed list names says itself where the others reach it."""
    if listen is None:
        problems.append(
            "--join needs --listen HOST:PORT: the address at which the other nodes reach this one"
        )
    elif listen.host in ANY_HOSTS:
        problems.append(
            f"--listen {listen}: with --join the other nodes dial this address: give the host that they reach"
        )
    elif listen in join:
        problems.append(f"--join {listen} is this node's own --listen: name nodes of the cluster")


def _check_seeds(name: str, seeds: tuple[Seed, ...], problems: list[str]) -> None:
    names = [seed.name for seed in seeds]
    problems.extend(
        f"--seeds names {twice!r} twice: every node has a name of its own"
        for twice in sorted({item for item in names if names.count(item) > 1})
    )
    addresses = [str(seed.address) for seed in seeds]
    problems.extend(
        f"--seeds has the address {twice} twice: every node has an address of its own"
        for twice in sorted({item for item in addresses if addresses.count(item) > 1})
    )
    if seeds and name and name not in names:
        problems.append(
            f"--seeds does not name this node: {name!r} is not among {', '.join(names)}"
        )


def _check_ports(node: NodeConfig, s3: Address, admin: Address, problems: list[str]) -> None:
    problems.extend(
        f"node address {seed.address} of {seed.name}: node ports lie outside "
        "32768-60999, where outgoing connections take theirs"
        for seed in node.seeds
        if seed.address.port in EPHEMERAL_PORTS
    )
    own = {"--listen": node.listen, "--blob-listen": node.blob_listen}
    told = [seed.address for seed in node.seeds]
    for flag, address in own.items():
        if not 0 < address.port < 65536:
            problems.append(f"{flag} {address}: no such port")
        if address.port in EPHEMERAL_PORTS and address not in told:
            problems.append(
                f"{flag} {address}: node ports lie outside 32768-60999, "
                "where outgoing connections take theirs"
            )
    # Only the node itself knows its blob port, and so whether it takes the place of a neighbour on its machine.
    hosts = {
        node.address.host,
        *(seed.address.host for seed in node.seeds if seed.name == node.name),
    }
    problems.extend(
        f"--blob-listen {node.blob_listen} is the node address of {seed.name} on the same machine: leave a port "
        "between node addresses (the blob port is the next one), or give --blob-listen another"
        for seed in node.seeds
        if seed.name != node.name
        and seed.address.host in hosts
        and seed.address.port == node.blob_listen.port
    )
    used: dict[Address, str] = {}
    for flag, address in {**own, "--s3": s3, "--admin": admin}.items():
        if address in used:
            problems.append(f"{used[address]} and {flag} are both {address}: choose another port")
        used[address] = flag


def _assemble_secrets(draft: _Draft, *, is_alone: bool) -> Secrets | None:
    values, problems = draft.values, draft.problems
    before = len(problems)
    access, secret = values["secrets.root_access_key"], values["secrets.root_secret_key"]
    if bool(access) != bool(secret):
        problems.append("SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY: give both or none")
    if access and not ACCESS_KEY_PATTERN.match(access):
        problems.append("SOS_ROOT_ACCESS_KEY: 3 to 128 characters of A-Z a-z 0-9 _ . + = @ -")
    if secret and (
        len(secret) < SECRET_KEY_CHARS_MIN or not secret.isprintable() or not secret.isascii()
    ):
        problems.append(
            f"SOS_ROOT_SECRET_KEY: at least {SECRET_KEY_CHARS_MIN} printable characters"
        )
    if secret != secret.strip():
        draft.warnings.append(
            "SOS_ROOT_SECRET_KEY starts or ends with a space, which is part of the secret: "
            "clients must sign with it"
        )
    key, path = values["secrets.cluster_key"], values["secrets.cluster_key_file"]
    if key and path:
        problems.append("SOS_CLUSTER_KEY and --cluster-key-file: give one of them")
    elif path:
        try:
            key = read_cluster_key(path)
        except ValueError as error:
            problems.append(f"--cluster-key-file {path}: {error}")
    elif key.encode(errors="replace").decode() != key:
        problems.append("SOS_CLUSTER_KEY is not UTF-8 text (try: openssl rand -hex 32)")
    if key and len(key) < CLUSTER_KEY_CHARS_MIN:
        problems.append(f"the cluster key has at least {CLUSTER_KEY_CHARS_MIN} characters")
    if not key and not path and not is_alone:
        problems.append(
            "the cluster key is missing: set SOS_CLUSTER_KEY or --cluster-key-file "
            "to the same secret on every node (for example: openssl rand -hex 32)"
        )
    if len(problems) > before:
        return None
    return Secrets(root_access_key=access, root_secret_key=secret, cluster_key=key)


# --- showing ---------------------------------------------------------------------
def describe(config: Config) -> str:
    """The effective configuration as a TOML file that ``load`` reads back; secrets only as set or not."""
    shown: dict[str, list[str]] = {}
    for setting in SETTINGS:
        section, name = setting.key.split(".")
        if section == "secrets" or (section == "test" and not config.test.enabled):
            continue
        value = getattr(getattr(config, section), name)
        if value != ():  # an empty list of nodes is refused, for it is mostly a mistake
            shown.setdefault(section, []).append(f"{name} = {_toml(value)}")
    shown["secrets"] = [
        f"# {f.name}: {'set' if getattr(config.secrets, f.name) else 'not set'}"
        for f in dataclasses.fields(config.secrets)
    ]
    sections = (f"[{section}]\n" + "\n".join(rows) for section, rows in shown.items())
    return "".join(f"# warning: {text}\n" for text in config.warnings) + "\n\n".join(sections)


def _toml(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, tuple):
        return '"' + ",".join(map(_item, value)) + '"'
    return json.dumps(str(value), ensure_ascii=False)  # TOML has the same escapes


def _item(value: object) -> str:
    """One of a list of addresses, or of names with addresses."""
    return f"{value.name}={value.address}" if isinstance(value, Seed | Override) else str(value)
