"""The TLS contexts of a node, and the decision which peer connections it admits."""

import ssl
from collections.abc import Callable
from functools import lru_cache

from sos.base.errors import StartRefused
from sos.config.cluster_key import plain_key
from sos.net.local_ports import LocalPorts
from sos.net.mutual_tls import mutual_context
from sos.net.tls_state import Certificates, TlsState


class NodeCredentials:
    """The current credentials of one process. Ask for a context anew for each connection.

    Contexts are built on first use, so a node without peers never loads the X.509 code.
    """

    def __init__(self, state: TlsState, local_ports: LocalPorts | None = None) -> None:
        """With ``local_ports``, the process may use the private sockets of its store's drives."""
        self.local_ports = local_ports
        self._state = state
        self._contexts: dict[bool, ssl.SSLContext] = {}
        self._listeners: list[Callable[[], None]] = []

    @property
    def state(self) -> TlsState:
        return self._state

    @property
    def is_tls_enabled(self) -> bool:
        """Whether this node dials and accepts TLS. Otherwise it has only the plain handshake."""
        return self._state.is_enabled

    @property
    def allows_plain(self) -> bool:
        """Whether a connection may use a plain handshake, without TLS."""
        return not self._state.is_required

    @property
    def cluster_key(self) -> bytes:
        """The key in use, spelled as the operator gave it."""
        return self._state.keys[0]

    def client_context(self) -> ssl.SSLContext:
        """The context for dialing. It checks no host name. Raises: OSError."""
        return self._context(is_server=False)

    def server_context(self) -> ssl.SSLContext:
        """The context for accepting. It demands a client certificate. Raises: OSError."""
        return self._context(is_server=True)

    @property
    def plain_keys(self) -> tuple[bytes, ...]:
        """The trusted keys in their plain spelling, starting with the one in use."""
        return tuple(map(_plain, self._state.keys))

    def admits(self, peer_credential: bytes | None) -> bool:
        """Whether a connection with this ``PeerStream.peer_credential`` may stay open.

        Ask when a handshake ends, and again after each change.
        """
        if peer_credential is None:
            return self.allows_plain
        if self._state.certificates is not None:  # A renewal closes no connection.
            return peer_credential in self.plain_keys
        return any(peer_credential == _der(_derived(key).chain) for key in self._state.keys)

    def on_change(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` after each change of the state."""
        self._listeners.append(listener)

    def update(self, state: TlsState) -> None:
        """Use ``state`` from now on."""
        if state != self._state:
            self._state = state
            self._contexts = {}
            for listener in self._listeners:
                listener()

    def _context(self, *, is_server: bool) -> ssl.SSLContext:
        if is_server not in self._contexts:
            self._contexts[is_server] = mutual_context(self._certificates(), is_server=is_server)
        return self._contexts[is_server]

    def _certificates(self) -> Certificates:
        if self._state.certificates is not None:
            return self._state.certificates
        derived = [_derived(key) for key in self._state.keys]
        return derived[0]._replace(
            authorities=b"".join(certificates.authorities for certificates in derived)
        )


def tls_off_refusal() -> StartRefused:
    """The error that stops a node with `--node-tls off` in a cluster that requires TLS."""
    return StartRefused(
        "--node-tls off: this cluster requires TLS between nodes, and that cannot be undone; "
        "start the node without this setting"
    )


@lru_cache(maxsize=4)
def _derived(key: bytes) -> Certificates:
    """The certificates of a cluster key. All spellings of a key give the same ones."""
    from sos.base.crypto.certificates import (
        derive_certificates,  # Imported late, because it is large.
    )

    return Certificates(*derive_certificates(_plain(key)))


@lru_cache(maxsize=4)
def _plain(key: bytes) -> bytes:
    try:
        return plain_key(key.decode()).encode()
    except UnicodeDecodeError:  # A node without a configured key uses random bytes.
        return key


@lru_cache(maxsize=4)
def _der(certificate: bytes) -> bytes:
    return ssl.PEM_cert_to_DER_cert(certificate.decode())
