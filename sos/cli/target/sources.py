"""Finds out which cluster a flag, a variable or a profile names.

A source often names another kind of store, or a machine that is switched off. Each endpoint is
therefore probed first: all at once, without any credential, and for a short time. Only an admin
port is then asked with a key.

Since a probe carries no credential, it also reads an answer whose certificate it cannot verify.
Anyone may have sent such an answer, so it can only contradict another source. It never shows that
two sources agree, and never decides where a credential goes.
"""

import enum
import re
import shlex
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from sos.admin.client import (
    AdminUnreachable,
    CredentialRefused,
    not_a_node,
    send_request,
)
from sos.admin.endpoint import AdminEndpoint
from sos.admin.operations.public import STATUS_PATH
from sos.cli.target.directories import cluster_of
from sos.host.background_call import BackgroundCall
from sos.net.http_connection import HandshakeFailed, HttpConnection
from sos.shared.cluster_names import public_name

NAME_QUERY: Final = "sos-mirror"  # An S3 port answers it with the name of its cluster.
_CONNECT_S_MAX: Final = 1.0
_BODY_BYTES_MAX: Final = 4096
_ID: Final = re.compile("([0-9a-f]{2})+")
_ID_IN_STATUS: Final = re.compile(rf'"cluster_id":\s*"({_ID.pattern})"')


class Finding(enum.Enum):
    NOTHING = enum.auto()  # No server, a server of an unknown kind, or no cluster yet.
    SILENT = enum.auto()  # A server accepts connections, but has not answered in time.
    OTHER_STORE = enum.auto()
    HIDDEN = enum.auto()  # It may be SOS, but names its cluster only to a valid credential.
    UNKNOWN = enum.auto()  # It may be SOS, but cannot be read, or must not get a credential.


class Cluster(NamedTuple):
    name: str  # The S3 port reveals only this.
    cluster_id: str | None = None
    is_verified: bool = True

    @classmethod
    def with_id(cls, cluster_id: str) -> Cluster:
        return cls(public_name(bytes.fromhex(cluster_id)), cluster_id)


class Response(Struct, frozen=True):
    headers: Mapping[str, str]  # with lower-case names
    body_start: bytes
    is_verified: bool


@dataclass(frozen=True, slots=True)
class Source:
    """A flag, a variable or a profile, with the endpoint or directory that it names."""

    origin: str
    place: str
    # The answer, or a function of a timeout that sends no credential and may run in any thread.
    probe: Cluster | Finding | Callable[[float], Cluster | Finding] = field(compare=False)
    # Uses credentials, after the probe's HIDDEN. Raises: SosError.
    ask: Callable[[float], Cluster | Finding] = field(
        default=lambda _: Finding.HIDDEN, compare=False
    )
    flags: str = field(default="", compare=False)  # They choose the same place, for advice.
    is_s3_port: bool = field(default=False, compare=False)

    @property
    def is_flag(self) -> bool:
        return self.origin.startswith("--")

    def __str__(self) -> str:
        return f"{self.origin} ({self.place})"


def verified_name(found: Cluster | Finding) -> str | None:
    """Return the cluster's name, if the answer can show that two sources agree."""
    return found.name if isinstance(found, Cluster) and found.is_verified else None


def directory_source(origin: str, data: str) -> Source:
    own = cluster_of(data) or ""
    found = Cluster.with_id(own) if _ID.fullmatch(own) else Finding.NOTHING
    return Source(origin, data, found, flags=f"--data {shlex.quote(data)}")


def admin_source(origin: str, admin: AdminEndpoint) -> Source:
    def probe(timeout_s: float) -> Cluster | Finding:
        response = get_anonymously(admin.host, admin.port, admin.tls, STATUS_PATH, timeout_s)
        if isinstance(response, Finding):
            return response
        if response.is_verified:
            return Finding.HIDDEN
        if found := _ID_IN_STATUS.search(response.body_start.decode(errors="replace")):
            return Cluster(Cluster.with_id(found[1]).name, is_verified=False)
        return Finding.UNKNOWN

    flags = f"--admin {shlex.quote(str(admin))}"
    return Source(origin, str(admin), probe, partial(identify_admin, admin), flags)


def identify_admin(admin: AdminEndpoint, timeout_s: float) -> Cluster | Finding:
    """Raises: AdminUnreachable, AdminRefused."""
    try:
        cluster_id = read_cluster_id(admin, timeout_s)
    except CredentialRefused:
        return Finding.HIDDEN
    return Cluster.with_id(cluster_id) if cluster_id else Finding.NOTHING


def read_cluster_id(admin: AdminEndpoint, timeout_s: float) -> str | None:
    """Return None if the node has no cluster yet. Raises: AdminUnreachable, AdminRefused."""
    response = send_request(admin, "GET", STATUS_PATH, timeout_s=timeout_s)
    if response.status == 429 or response.status >= 500:
        raise AdminUnreachable(response.describe(admin))
    if not response.field("node"):
        raise not_a_node(admin)
    cluster_id: str | None = response.field("cluster_id")
    if cluster_id is not None and not _ID.fullmatch(str(cluster_id)):
        raise not_a_node(admin)
    return cluster_id


def unverifying_context() -> ssl.SSLContext:
    """Return a context that accepts every certificate. It is only for ``get_anonymously``."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def get_anonymously(
    host: str, port: int, tls: ssl.SSLContext | None, path: str, timeout_s: float
) -> Response | Finding:
    """Send one GET without any credential, and follow no redirect."""
    with closing(HttpConnection(host, port, tls)) as connection:
        try:
            # The handshake needs the server's CPU, so it gets the longer wait.
            connection.connect(_CONNECT_S_MAX, timeout_s)
            head = connection.request("GET", path, {})
            is_verified = tls is None or tls.verify_mode is not ssl.CERT_NONE
            return Response(head.headers, connection.read(_BODY_BYTES_MAX), is_verified)
        except HandshakeFailed as error:
            if isinstance(error.cause, ssl.SSLCertVerificationError):
                return get_anonymously(host, port, unverifying_context(), path, timeout_s)
            return Finding.NOTHING
        except TimeoutError:
            return Finding.SILENT
        except OSError:
            return Finding.NOTHING


def probe_all(sources: Iterable[Source], timeout_s: float) -> dict[Source, Cluster | Finding]:
    """Probe the sources concurrently, for at most ``timeout_s`` in all."""
    deadline_s = time.monotonic() + timeout_s
    found: dict[Source, Cluster | Finding] = {}
    running = {}
    for source in sources:
        if isinstance(source.probe, Cluster | Finding):
            found[source] = source.probe
        elif source not in running:
            running[source] = BackgroundCall(partial(source.probe, timeout_s))
    for source, probe in running.items():
        is_done = probe.wait(max(deadline_s - time.monotonic(), 0))
        found[source] = probe.result() if is_done else Finding.SILENT
    return found
