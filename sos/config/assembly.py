"""Builds a ``Config`` from the settings that were given.

This module computes the defaults that depend on the machine or on other settings, and runs the
checks that involve more than one setting. An independent setting needs no code here.

Each ``_assemble_*`` and ``_check_*`` function adds its problems and warnings to the ``Draft``
instead of raising, so that the user sees all of them at once.
"""

import os
import re
from collections import defaultdict
from collections.abc import Sequence
from copy import replace
from typing import Any, Final

from msgspec import Struct, field

from sos.base.errors import ConfigProblems, StartRefused
from sos.base.limits import EPHEMERAL_PORTS
from sos.base.text.text_input import split_list
from sos.base.text.units import format_bytes
from sos.config.admin_token import read_token
from sos.config.blob_dirs import check_blob_dirs
from sos.config.cluster_key import CLUSTER_KEY_CHARS_MIN
from sos.config.data_path import check_data_path
from sos.config.https_files import HttpsFiles
from sos.config.key_command import COMMAND_FLAG
from sos.config.master_key import read_key_source
from sos.config.minio_settings import CORS_VARIABLE
from sos.config.model import (
    SETTINGS,
    AdminConfig,
    Config,
    LogConfig,
    MembershipConfig,
    NodeConfig,
    S3Config,
    Secrets,
    TestConfig,
)
from sos.config.parsers import NAME_PATTERN, Seed
from sos.config.region_file import recorded_region
from sos.config.rendering import toml_value
from sos.config.restored_settings import recorded_restrictions
from sos.config.secret_files import read_cluster_key, read_secret_file
from sos.config.secret_text import without_keys
from sos.host.filesystem.lookup import name_exists
from sos.host.memory.memory_budget import gateways_for, memory_bytes
from sos.host.platform import can_supervise, needs_linux, needs_supervisor
from sos.host.storage.atomic_file import decode_document
from sos.host.storage.io_errors import is_disk_fault, refusing_unreadable
from sos.net.address import ADMIN_DEFAULT, ANY_HOSTS, Address, is_loopback
lazy from sos.net import mutual_tls  # It costs 1 MiB of memory.
lazy from sos.net.tls import tls_context  # It costs 1 MiB of memory.

NODE_PORT_DEFAULT: Final = 9300
# A comma ends the credential of a signature, and the catalog's own ids start with "!".
ACCESS_KEY_PATTERN: Final = re.compile(r"(?!!|.*,)[!-~]{3,128}\Z")
SECRET_KEY_CHARS_MIN: Final = 8
_EPHEMERAL_PORT_PROBLEM: Final = (
    "node ports must be outside 32768-60999, the range that Linux uses for outgoing connections"
)
# The defaults that each value of --s3-compat implies.
_COMPAT_DEFAULTS: Final[dict[str, dict[str, Any]]] = {
    "aws": {"superset": False, "new_bucket_acl": "enforced"},
    "minio": {"superset": True, "new_bucket_acl": "ignored"},
}

_SINGLE_NODE_NAME: Final = "n1"
_IDENTITY_BYTES_MAX: Final = 1024 * 1024
_NODE_FILES: Final = ("identity", "journal", "catalog", "blobs")


class Draft(Struct):
    """The parsed settings of all sources, and the problems found so far."""

    # Values by section and name. A setting that no source mentions is absent.
    given: dict[str, dict[str, Any]] = field(default_factory=lambda: defaultdict(dict))
    invalid_keys: set[str] = set()  # Given, but rejected by the parser.
    sources: dict[str, str] = {}  # What gave each value, by its key.
    data_flags: Sequence[str] = ()  # Every value of a repeated --data.
    problems: list[str] = []
    warnings: list[str] = []

    def is_missing(self, section: str, name: str) -> bool:
        """Whether a required setting is absent. An invalid one has been reported already."""
        return not self.given[section].get(name) and f"{section}.{name}" not in self.invalid_keys

    def refuse_empty(self, key: str) -> None:
        self.problems.append(f"{self.sources[key]} is empty: give a value, or leave it out")


def build_config(draft: Draft, *, cores: int) -> Config | None:
    """Build the configuration, which is usable only if ``draft.problems`` is empty afterwards.

    Returns None if a problem prevents building the ``node`` section.
    """
    requested_memory_bytes = _limit_memory(draft)
    node = _assemble_node(draft, cores=cores)
    # A cluster of one needs no cluster key until another node joins it.
    is_alone = node is None or (not node.join and len(node.seeds) <= 1)
    secrets = _assemble_secrets(draft, is_alone=is_alone)
    _assemble_certificates(draft)
    s3 = _assemble_s3(draft)
    admin = _assemble_admin(draft)
    _check_data(draft)
    test = _assemble_test(draft)
    if node is None:
        return None
    _check_ports(node, s3, admin.listen, draft.problems)
    _check_node_tls(node, draft.problems)
    return Config(
        node=node,
        s3=s3,
        admin=admin,
        secrets=secrets,
        membership=MembershipConfig(**draft.given["membership"]),
        log=LogConfig(**draft.given["log"]),
        test=test,
        warnings=tuple(draft.warnings),
        requested_memory_bytes=requested_memory_bytes,
    )


def _limit_memory(draft: Draft) -> int | None:
    """Keep the memory budget within the real limit. Return the given budget if it was larger.

    With larger budgets, the kernel would kill the node under a load that it should refuse.
    """
    limit_bytes = memory_bytes()
    given_bytes: int = draft.given["node"].get("memory_bytes") or limit_bytes
    draft.given["node"]["memory_bytes"] = min(given_bytes, limit_bytes)
    if given_bytes <= limit_bytes:
        return None
    draft.warnings.append(
        f"--memory-bytes is {format_bytes(given_bytes)}, but the machine or its cgroup allows only "
        f"{format_bytes(limit_bytes)}, so the node uses that budget: raise the memory limit, or "
        "lower --memory-bytes"
    )
    return given_bytes


def _assemble_node(draft: Draft, *, cores: int) -> NodeConfig | None:
    given = draft.given["node"]
    problems = draft.problems
    before = len(problems)
    name = given.get("name", "")
    seeds = given.get("seeds", ())
    join = given.get("join", ())
    if draft.is_missing("node", "data"):
        problems.append(
            "--data is missing: give the directory for this node's files, as in "
            "`sos serve ~/sos-data`"
        )
    if problem := _choose_mode(given, has_peers=bool(join) or len(seeds) > 1):
        problems.append(problem)
        return None
    if draft.is_missing("node", "name"):
        try:
            with refusing_unreadable(data := given.get("data", "")):
                name = default_name(data, has_peers=bool(seeds or join))
        except ValueError as error:
            problems.append(f"--name is missing: {error}")
    _check_seeds(name, seeds, problems)
    listen: Address | None = given.get("listen")
    if join and not seeds:
        _check_join(listen, join, problems)
    if given.get("role") == "storage" and not join:
        problems.append(
            "--role storage needs --join, because the founding members of a cluster are voters. "
            "`sos member demote` makes a member a storage node, and it stays one without this flag"
        )
    if len(problems) > before:
        return None
    address = listen or Address(host="127.0.0.1", port=NODE_PORT_DEFAULT)
    if not seeds and not join:
        seeds = (Seed(name=name, address=address),)
    if listen is None or listen.host in ANY_HOSTS:
        address = next((seed.address for seed in seeds if seed.name == name), address)
    listen = listen or address
    memory = given["memory_bytes"]
    # Seeds on loopback share this machine. More gateways than CPUs only split the batches.
    local_nodes = max(1, sum(is_loopback(str(seed.address)) for seed in seeds))
    computed = {
        "data": os.path.abspath(given.get("data", "")),
        "blob_dirs": tuple(map(os.path.abspath, given.get("blob_dirs", ()))),
        "name": name,
        "seeds": seeds,
        "address": address,
        "listen": listen,
        "blob_listen": given.get("blob_listen") or Address(host=listen.host, port=listen.port + 1),
        "gateways": given.get("gateways") or gateways_for(memory, cores // local_nodes),
    }
    return NodeConfig(**(given | computed))


def _choose_mode(given: dict[str, Any], *, has_peers: bool) -> str | None:
    """Fill in the defaults that depend on ``single_process``, or return a problem."""
    if not given.setdefault("single_process", not can_supervise()):
        return None if can_supervise() else needs_linux("--single-process false")
    if has_peers:
        return needs_supervisor("a cluster")
    if given.setdefault("gateways", 1) > 1:
        return needs_supervisor(f"--gateways {given['gateways']}")
    return None


def _check_node_tls(node: NodeConfig, problems: list[str]) -> None:
    paths = (node.tls_ca, node.tls_cert, node.tls_key)
    if not any(paths):
        return
    if node.tls == "off":
        problems.append("--node-tls off excludes --node-tls-ca, --node-tls-cert and --node-tls-key")
    elif not all(paths):
        problems.append("--node-tls-ca, --node-tls-cert and --node-tls-key: give all three or none")
    else:
        try:
            mutual_tls.check_certificates(mutual_tls.read_certificates(*paths))
        except ValueError as error:
            problems.append(str(error))


def _check_data(draft: Draft) -> None:
    if path := draft.given["node"].get("data"):
        blob_dirs = [*map(os.path.abspath, draft.given["node"].get("blob_dirs", ()))]
        problems, warnings = check_data_path(os.path.abspath(path), draft.data_flags, blob_dirs)
        draft.problems += problems + check_blob_dirs(blob_dirs, os.path.abspath(path))
        draft.warnings += warnings


def _check_join(listen: Address | None, join: tuple[Address, ...], problems: list[str]) -> None:
    """A joining node is in no seed list, so its --listen is the address that peers dial."""
    if listen is None:
        problems.append(
            "--join needs --listen HOST:PORT: the address at which the other nodes reach this one"
        )
    elif listen.host in ANY_HOSTS:
        problems.append(
            f"--listen {listen}: with --join the other nodes dial this address; "
            "give the host that they reach"
        )
    elif listen in join:
        problems.append(f"--join {listen} is this node's own --listen: name nodes of the cluster")


def _check_seeds(name: str, seeds: tuple[Seed, ...], problems: list[str]) -> None:
    names = [seed.name for seed in seeds]
    problems.extend(
        f"--seeds names {twice!r} twice: each node needs a unique name"
        for twice in sorted({item for item in names if names.count(item) > 1})
    )
    addresses = [str(seed.address) for seed in seeds]
    problems.extend(
        f"--seeds has the address {twice} twice: each node needs a unique address"
        for twice in sorted({item for item in addresses if addresses.count(item) > 1})
    )
    if seeds and name and name not in names:
        problems.append(
            f"--seeds does not name this node: {name!r} is not among {', '.join(names)}"
        )


def _check_ports(node: NodeConfig, s3: S3Config, admin: Address, problems: list[str]) -> None:
    """Report addresses that collide, and node or blob ports that are invalid or ephemeral."""
    problems.extend(
        f"node address {seed.address} of {seed.name}: {_EPHEMERAL_PORT_PROBLEM}"
        for seed in node.seeds
        if seed.address.port in EPHEMERAL_PORTS
    )
    own = {"--listen": node.listen, "--blob-listen": node.blob_listen}
    seed_addresses = [seed.address for seed in node.seeds]
    for flag, address in own.items():
        if not 0 < address.port < 65536:
            problems.append(f"{flag} {address}: no such port")
        if address.port in EPHEMERAL_PORTS and address not in seed_addresses:
            problems.append(f"{flag} {address}: {_EPHEMERAL_PORT_PROBLEM}")
    # Only this node knows its blob port, so it must check for a clash with a peer on its machine.
    hosts = {
        node.address.host,
        *(seed.address.host for seed in node.seeds if seed.name == node.name),
    }
    problems.extend(
        f"--blob-listen {node.blob_listen} is the node address of {seed.name} on the same "
        "machine: the blob port defaults to the node port + 1, so leave a gap between node "
        "ports, or set --blob-listen"
        for seed in node.seeds
        if seed.name != node.name
        and seed.address.host in hosts
        and seed.address.port == node.blob_listen.port
    )
    used: dict[Address, str] = {}
    website = {"--website": s3.website} if s3.website else {}
    for flag, address in {**own, "--s3": s3.listen, "--admin": admin, **website}.items():
        if address in used:
            problems.append(f"{used[address]} and {flag} are both {address}: choose another port")
        used[address] = flag


def _assemble_s3(draft: Draft) -> S3Config:
    """Build the S3 section. An explicit value overrides a default that another setting implies."""
    given = draft.given["s3"]
    if (data := draft.given["node"].get("data")) and (region := recorded_region(data)):
        given.setdefault("region", region)
    implied = _COMPAT_DEFAULTS[given.get("compat", "aws")]
    values: dict[str, Any] = implied | {"any_region": "region" not in given} | given
    if data and given.get("compat") == "minio":
        try:
            origins = recorded_restrictions(data).get(CORS_VARIABLE, "*")
            values["cors_origins"] = tuple(split_list(origins))
        except ConfigProblems as error:
            draft.problems += error.problems
    s3 = S3Config(**values)
    if s3.website_domain and draft.is_missing("s3", "website"):
        draft.problems.append("--website-domain needs --website HOST:PORT")
    if s3.compat == "minio":
        # A file written by `sos config check` sets these explicitly, which is easy to overlook.
        draft.warnings.extend(
            f"s3.{name} = {toml_value(given[name])} overrides --s3-compat minio; "
            "remove that setting to follow MinIO"
            for name, default in implied.items()
            if given.get(name, default) != default
        )
    return s3


def _assemble_admin(draft: Draft) -> AdminConfig:
    given = draft.given["admin"]
    scheme, listen = given.get("listen", ("", ADMIN_DEFAULT))
    admin = AdminConfig(**(given | {"listen": listen}))
    if scheme == "https" and not admin.tls_cert:
        draft.problems.append(
            f"--admin https://{listen} needs --admin-tls-cert and --admin-tls-key, or --https true"
        )
    elif scheme == "http" and admin.tls_cert:
        flag = "--https" if draft.given["node"].get("https") else "--admin-tls-cert"
        draft.problems.append(f"--admin http://{listen} contradicts {flag}: use https://")
    if admin.console_http and not admin.tls_cert:
        draft.warnings.append(
            f"the console on {listen} accepts sign-in over plain HTTP, so secret keys travel "
            "unencrypted: use it only on a trusted network, or add a certificate"
        )
    return admin


def _assemble_certificates(draft: Draft) -> None:
    """Check each port's own certificate, or give it the one that ``--https`` generates at start."""
    node = draft.given["node"]
    generated = HttpsFiles.of(node.get("data", "")).server if node.get("https") else ""
    for port in ("s3", "admin"):
        given = draft.given[port]
        certificate = given.get("tls_cert", "")
        key = given.get("tls_key", "")
        # The output of `sos config check` names the generated file, which may not exist yet.
        if {certificate, key} <= {"", generated}:
            given["tls_cert"] = given["tls_key"] = generated
        else:
            _check_certificate(port, certificate, key, draft)
    if node.get("https_names") and not generated:
        draft.problems.append("--https-names needs --https true")
    in_use = {draft.given[port].get("tls_cert") for port in ("s3", "admin")}
    if generated and generated not in in_use:
        draft.problems.append("--https has no effect: both ports have their own certificate")


def _check_certificate(port: str, certificate: str, key: str, draft: Draft) -> None:
    """Check the TLS files now. A listener would load them only after the node began to write."""
    problems = draft.problems
    if not (certificate and key):
        if certificate or key:
            problems.append(f"--{port}-tls-cert and --{port}-tls-key: give both or none")
        return
    unreadable = [path for path in (certificate, key) if not os.access(path, os.R_OK)]
    if unreadable:
        problems.extend(
            f"--{port}-tls-{'cert' if path is certificate else 'key'} {path}: "
            f"{'cannot be read by this user' if os.path.exists(path) else 'no such file'}"
            for path in unreadable
        )
        return
    try:
        tls_context(certificate, key, port, draft.given["secrets"].get("tls_key_password", ""))
    except StartRefused as error:
        problems.append(str(error))


def _assemble_secrets(draft: Draft, *, is_alone: bool) -> Secrets:
    problems = draft.problems
    before = len(problems)
    _read_root_files(draft)
    given = Secrets(**draft.given["secrets"])
    access = given.root_access_key
    secret = given.root_secret_key
    if bool(access) != bool(secret) and len(problems) == before:
        problems.append("SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY: give both or none")
    if access and not ACCESS_KEY_PATTERN.match(access):
        problems.append(
            "SOS_ROOT_ACCESS_KEY: expected 3 to 128 ASCII characters, without spaces, commas "
            "or a leading !"
        )
    if secret and (not secret.isprintable() or len(secret.encode()) < SECRET_KEY_CHARS_MIN):
        problems.append(
            f"SOS_ROOT_SECRET_KEY: expected at least {SECRET_KEY_CHARS_MIN} printable characters"
        )
    if secret != secret.strip():
        draft.warnings.append(
            "SOS_ROOT_SECRET_KEY starts or ends with a space, which is part of the secret: "
            "clients must sign with it"
        )
    key = given.cluster_key
    path = given.cluster_key_file
    if key and path:
        problems.append("SOS_CLUSTER_KEY and --cluster-key-file: give one of them")
    elif path:
        try:
            key = read_cluster_key(path)
        except ValueError as error:
            problems.append(f"--cluster-key-file {without_keys(path)}: {error}")
    elif key.encode(errors="replace").decode() != key:
        problems.append("SOS_CLUSTER_KEY is not UTF-8 text (try: openssl rand -hex 32)")
    if key and len(key) < CLUSTER_KEY_CHARS_MIN:
        problems.append(
            f"the cluster key is too short: it needs at least {CLUSTER_KEY_CHARS_MIN} characters"
        )
    if not key and not path and not is_alone:
        problems.append(
            "the cluster key is missing: set SOS_CLUSTER_KEY or --cluster-key-file "
            "to the same secret on every node (for example: openssl rand -hex 32)"
        )
    return replace(_with_admin_token(_with_master_keys(given, draft), draft), cluster_key=key)


def _read_root_files(draft: Draft) -> None:
    given = draft.given["secrets"]
    for name in ("root_access_key", "root_secret_key"):
        variable = f"SOS_{name.upper()}"
        path = given.get(f"{name}_file")
        if path and given.get(name):
            draft.problems.append(f"{variable} and {variable}_FILE: give one of them")
        elif path:
            try:
                given[name] = read_secret_file(path)
            except ValueError as error:
                draft.problems.append(f"{variable}_FILE {without_keys(path)}: {error}")


def _with_admin_token(given: Secrets, draft: Draft) -> Secrets:
    token = given.admin_token
    path = given.admin_token_file
    if token and path:
        draft.problems.append("SOS_ADMIN_TOKEN and --admin-token-file: give one of them")
    elif path:
        try:
            token = read_token(path)
        except ValueError as error:
            draft.problems.append(f"--admin-token-file {without_keys(path)}: {error}")
    if token and draft.given["admin"].get("auth") != "all":
        draft.warnings.append("the admin token does not hide the status without --admin-auth all")
    return replace(given, admin_token=token)


def _with_master_keys(given: Secrets, draft: Draft) -> Secrets:
    text = given.master_key
    path = given.master_key_file
    command = given.master_key_command
    fields = {
        "SOS_MASTER_KEY": "master_key",
        "--master-key-file": "master_key_file",
        COMMAND_FLAG: "master_key_command",
    }
    names = [name for name, field in fields.items() if getattr(given, field)]
    if len(names) > 1:
        draft.problems.append(f"{' and '.join(names)}: give one of them")
    elif names:
        keys, problem, key_names = read_key_source(text=text, path=path, command=command)
        if key_names:
            draft.given["s3"]["kms_key_names"] = key_names
        if not problem:
            path = path and os.path.abspath(path)
            return replace(given, master_key=",".join(keys), master_key_file=path)
        draft.problems.append(problem)
    elif empty := [field for field in fields.values() if field in draft.given["secrets"]]:
        # An unset shell variable must not start a node that stores its secrets in clear.
        draft.refuse_empty(f"secrets.{empty[0]}")
    return replace(given, master_key="", master_key_file="", master_key_command="")


def _assemble_test(draft: Draft) -> TestConfig:
    test = TestConfig(**draft.given["test"])
    if not test.enabled:
        draft.problems.extend(
            f"{setting.key}: for tests only, needs SOS_TEST_MODE=1"
            for setting in SETTINGS
            if setting.section == "test" and getattr(test, setting.name) != setting.default
        )
    return test


def default_name(data: str, *, has_peers: bool) -> str:
    """The name that the directory ``data`` records, or the default for a new single node.

    A name is never guessed for a used directory: a damaged member would rebuild under that name.

    Raises: ValueError that says why the name must be given, and OSError for a disk fault.
    """
    if data and (name := _recorded_name(data)):
        return name
    if data and any(
        _is_file_or_nonempty_directory(os.path.join(data, part)) for part in _NODE_FILES
    ):
        raise ValueError(
            f"no name can be read from {os.path.join(data, 'identity')}; give the name that this "
            f"node had ({_SINGLE_NODE_NAME}, if it was never given one)"
        )
    if has_peers:
        raise ValueError("a new node with --seeds or --join needs a name, for example --name n1")
    return _SINGLE_NODE_NAME


def _recorded_name(data: str) -> str:
    """The name in the identity file, or "" if it is unreadable. The core checks the rest."""
    try:
        with open(os.path.join(data, "identity"), "rb") as stream:
            document = decode_document(stream.read(_IDENTITY_BYTES_MAX))
    except (OSError, ValueError) as error:
        if is_disk_fault(error):
            raise
        return ""
    name = str((document or {}).get("name", ""))
    return name if NAME_PATTERN.match(name) else ""


def _is_file_or_nonempty_directory(path: str) -> bool:
    try:
        return bool(os.listdir(path))
    except OSError:
        return name_exists(path)
