"""Turns the URLs of `server http://minio{1...4}/data{1...2}` into one host's seeds and disks."""

import hashlib
import os
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from copy import replace
from typing import Final

from sos.base.errors import ConfigProblems
from sos.cli.minio.host_urls import S3_PORT_DEFAULT, drives_by_host
from sos.cli.minio.translation import ServerFlags, translate
from sos.cli.minio_variables import Variables
from sos.config.assembly import NODE_PORT_DEFAULT
from sos.config.blob_dirs import home_directory
from sos.config.drive_paths import STORE_NAME
from sos.config.model import Config
from sos.config.parsers import NAME_PATTERN, Seed
from sos.net.address import ANY_HOSTS, Address, is_loopback, parse_http_listener, split_scheme
from sos.net.binding import resolve, wait_for_dns, why_not_local

_VOTERS_MAX: Final = 5
_PORTS_PER_HOST: Final = 3  # node, blob and key delivery
_SET_BY_URLS: Final = ("NAME", "SEEDS", "JOIN", "ROLE", "BLOB_DIR")
_NOT_CONVERTIBLE: Final = (
    "MinIO's data in {paths} cannot be converted on several hosts, and is unchanged. Start SOS on "
    "empty volumes. Then run `sos import --from DIR... --identities` with all drives of all hosts "
    "on one machine, or `sos import --from URL --identities` while MinIO runs (see "
    "`sos help import`)"
)
_PASSWORD_WARNING: Final = (
    "without SOS_CLUSTER_KEY, the node ports depend on MINIO_ROOT_PASSWORD, which admits a listed "  # noqa: S105
    "host to the cluster: use a long random password, or set the same SOS_CLUSTER_KEY on all hosts"
)


class HostList:
    """The hosts that the URLs name, and this host's place among them."""

    def __init__(
        self, urls: Sequence[str], flags: ServerFlags, variables: Variables, *, may_wait: bool
    ) -> None:
        """With ``may_wait``, wait until a name resolves to this machine. Raises: ConfigProblems."""
        address = (flags.address or variables.take("ADDRESS")).strip("\"'")
        self._s3 = _listener("--address", address) if address else None
        drives = drives_by_host(urls, self._s3.port if self._s3 else S3_PORT_DEFAULT)
        self.hosts = list(drives)
        self._variables = variables
        self.awaited = ""  # Why no name leads to this machine, if none does.
        self._own = self._find_own(may_wait=may_wait)
        self.local_flags = replace(
            flags,
            directories=tuple(drives[self._own]),
            address=address or f":{self._own.port}",
            url_scheme=split_scheme(urls[0])[0],
        )

    def _find_own(self, *, may_wait: bool) -> Address:
        """Return the host that has an address of this machine and matches --address.

        Without one, the first host stands in, so that the other settings can be checked.
        """
        s3 = self._s3
        candidates = [host for host in self.hosts if s3 is None or host.port == s3.port]
        if not candidates:
            self._variables.fail(f"--address {s3}: no URL has this port")
            return self.hosts[0]
        found: list[Address] = []

        def look_up() -> str | None:
            reasons = {host: why_not_local(host) for host in candidates}
            found.extend(host for host in candidates if reasons[host] is None)
            described = (f"{host.host}: {why}" for host, why in reasons.items())
            return None if found else "; ".join(described)

        if may_wait:
            setting = "the URLs, which must list this host"
            wait_for_dns(look_up, host=socket.gethostname(), setting=setting)
        elif reason := look_up():
            self.awaited = f"no URL leads to this machine ({reason})"
            return candidates[0]
        matching = [host for host in found if host.port == S3_PORT_DEFAULT] or found
        if len(matching) > 1 and s3 is not None:
            matching = [host for host in matching if _ips(host) & _ips(s3)]
        if len(matching) != 1:
            names = ", ".join(map(str, found))
            self._variables.fail(f"{names} all lead to this machine: give one of them as --address")
        return (matching or found)[0]

    def member_config(self) -> Config:
        """Return the configuration of this host as one of several, as ``translate`` does."""
        settings = self._variables.others
        drives = self.local_flags.directories
        self._check_settings()
        data = drives[0]
        if used := [path for path in drives if os.path.isdir(os.path.join(path, ".minio.sys"))]:
            self._variables.fail(_NOT_CONVERTIBLE.format(paths=", ".join(used)))
            data = os.path.join(data, STORE_NAME)  # The loader would advise a conversion.
        first = self._first_node_address()
        nodes = _nodes(self.hosts, first.port)
        own = nodes[self.hosts.index(self._own)]
        voters = nodes[:_VOTERS_MAX]
        settings["SOS_NAME"] = own.name
        settings["SOS_LISTEN"] = str(replace(own.address, host=self._bound_host(first.host)))
        if len(drives) > 1:
            settings["SOS_BLOB_DIR"] = ",".join(map(home_directory, drives))
        if self._variables.take("STORAGE_CLASS_STANDARD", "STORAGE_CLASS_RRS"):
            self._variables.drop(
                "MINIO_STORAGE_CLASS_* is ignored, because SOS counts parity in hosts, not in "
                "drives: `sos cluster set erasure K+M` changes the scheme"
            )
        config = translate(self.local_flags, data, self._variables)
        node = replace(config.node, address=own.address, seeds=voters)
        if own not in voters:
            join = tuple(voter.address for voter in voters)
            node = replace(node, seeds=(), join=join, role="storage")
        warnings = list(config.warnings)
        if not config.secrets.cluster_key:
            if node.tls == "off":
                self._variables.fail("SOS_NODE_TLS=off needs SOS_CLUSTER_KEY")
            warnings.append(_PASSWORD_WARNING)
        if len(nodes) == 2:
            warnings.append("with two hosts, reads and writes stop if either fails: list a third")
        return replace(config, node=node, hosts=nodes, warnings=tuple(warnings))

    def _first_node_address(self) -> Address:
        default = f":{NODE_PORT_DEFAULT}"
        try:
            return _listener("SOS_LISTEN", self._variables.others.get("SOS_LISTEN") or default)
        except ConfigProblems as error:
            self._variables.problems += error.problems
            return parse_http_listener(default)

    def _bound_host(self, given: str) -> str:
        """The node ports listen on every address, unless S3 or the URL is limited to one."""
        if given not in ANY_HOSTS:
            return given
        is_limited = self._s3 is not None and self._s3.host not in ANY_HOSTS
        return self._own.host if is_limited or is_loopback(str(self._own)) else given

    def _check_settings(self) -> None:
        for name in _SET_BY_URLS:
            if self._variables.others.pop(f"SOS_{name}", ""):
                self._variables.fail(
                    f"SOS_{name} cannot be combined with URLs, which list the hosts and drives: "
                    "unset it"
                )


def _listener(source: str, text: str) -> Address:
    try:
        return parse_http_listener(text)
    except ValueError as error:
        raise ConfigProblems([f"{source} {text!r}: {error}"]) from error


def _ips(address: Address) -> set[str]:
    with suppress(socket.gaierror):
        return {found[0] for _, found in resolve(address)}
    return set()


def _nodes(hosts: Sequence[Address], first_port: int) -> tuple[Seed, ...]:
    """Name each host's node and its port. Appending hosts changes neither.

    Hosts with different S3 ports may share a machine, so they get different node ports.
    """
    s3_ports = list(dict.fromkeys(host.port for host in hosts))
    nodes: dict[str, Seed] = {}
    for host in hosts:
        name = re.sub("[^a-z0-9]+", "-", host.host).strip("-")
        if name in nodes:
            name += f"-{host.port}"
        if name in nodes or not NAME_PATTERN.match(name):
            digest = hashlib.sha256(f"{name} {host.host}".encode()).hexdigest()
            name = f"{name[:23]}-{digest[:8]}"
        port = first_port + _PORTS_PER_HOST * s3_ports.index(host.port)
        nodes[name] = Seed(name=name, address=replace(host, port=port))
    return tuple(nodes.values())
