"""The byte stream between two nodes: TLS, or plain TCP with `--node-tls off`.

The stream drives ``ssl.SSLObject`` itself. The event loop's TLS transport cannot choose by the
first byte, keeps large buffers for each unauthenticated connection, and does not exist in the
simulator.

On a Unix socket between two drives, TLS only authenticates. The bytes that follow are plain.
"""

import asyncio
import hmac
import socket
import ssl
import threading
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, Final, cast

from sos.base.limits import KIB, MIB
from sos.net.local_ports import is_same_user
from sos.net.tcp import is_unix
from sos.peer.credentials import NodeCredentials
from sos.peer.key_proof import NO_PROOF, PROOF_BYTES, first_certificate, key_proof
from sos.peer.refusals import HandshakeFailed, RefusalCode

Buffer = bytes | bytearray | memoryview

# The content types of TLS records (RFC 8446 5.1). No plain handshake starts with one of them.
_ALERT: Final = 21
_HANDSHAKE: Final = 22
_HANDSHAKE_BYTES_MAX: Final = 64 * KIB  # Enough for a long certificate chain.
_HANDSHAKE_READ_BYTES: Final = 4 * KIB
_READ_BYTES: Final = 256 * KIB
# Bytes are encrypted and sent in pieces of this size, whose copies stay in the processor's cache.
_PIECE_BYTES: Final = 128 * KIB
_JOIN_BYTES: Final = 64 * KIB  # Up to this size, a copy costs less than a separate system call.
_RECORD_BYTES: Final = 16 * KIB  # The most plaintext in one TLS record (RFC 8446 5.1).
_LOCAL_BUFFER_BYTES: Final = MIB  # A block passes a Unix socket with one wake-up.
_EXPIRED: Final = 10  # X509_V_ERR_CERT_HAS_EXPIRED


class Role(Enum):
    """How a stream starts. An accepting stream uses TLS if the dialer does."""

    ACCEPT = "accept"
    DIAL_TLS = "dial with TLS"
    DIAL_PLAIN = "dial without TLS"


class NoTlsAnswer(ConnectionError):
    """The dialed peer closed the connection without a byte, as a node without TLS does."""


class BadRecord(ConnectionError):
    """TLS rejected bytes of an established connection, which were forged, replayed or corrupt."""


class _Scratch(threading.local):
    """The buffer for ciphertext. A thread's streams share it, because each read empties it."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(_READ_BYTES))


_scratch = _Scratch()


class PeerStream(asyncio.BufferedProtocol, asyncio.Transport):
    """The protocol of a socket, and the transport of ``protocol``.

    ``protocol.connection_made`` is called once TLS is established or ruled out.
    ``protocol.connection_lost`` is always called. Its error is HandshakeFailed for a peer that TLS
    rejects or that lacks the required TLS, and NoTlsAnswer for a dialed peer that may have no
    TLS.
    """

    def __init__(
        self,
        protocol: asyncio.BufferedProtocol,
        credentials: NodeCredentials,
        *,
        role: Role,
        refuses_plain: bool = True,
    ) -> None:
        """Without ``refuses_plain``, ``protocol`` must refuse a plain peer if TLS is required."""
        asyncio.Transport.__init__(self)
        self.host = ""
        self.remote = "?"  # HOST:PORT
        self.is_local = False  # Whether this is a Unix socket.
        # What a TLS peer has proved to hold: its derived certificate in DER form, or with the
        # operator's certificates the cluster key.
        self.peer_credential: bytes | None = None
        self._protocol = protocol
        self._credentials = credentials
        self._role = role
        self._refuses_plain = refuses_plain
        self._socket: asyncio.Transport | None = None
        self._tls: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._handshake_bytes = 0
        self._own_certificate: bytes | None = None  # The operator's certificate, in DER form.
        self._has_sent_proof = False
        self._is_open = False
        self._is_closed = False
        self._error: Exception | None = None

    @property
    def is_tls(self) -> bool:
        """Whether the connection began with a TLS handshake."""
        return self._tls is not None or self.peer_credential is not None

    # --- calls from the socket's transport --------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set up the socket and begin as ``role`` says. Abort a Unix socket of another user."""
        # uvloop's transports are not subclasses of asyncio's.
        self._socket = cast(asyncio.Transport, transport)
        sock = transport.get_extra_info("socket")
        self.is_local = is_unix(sock)
        if self._is_closed or (self.is_local and not is_same_user(sock)):
            self.abort()
            return
        if self.is_local:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _LOCAL_BUFFER_BYTES)
            self.host = self.remote = "unix"
        else:
            if sock is not None:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if peer := transport.get_extra_info("peername"):
                self.host = str(peer[0])
                self.remote = f"{peer[0]}:{peer[1]}"
        if self._role is Role.DIAL_PLAIN:
            self._open()
        elif self._role is Role.DIAL_TLS:
            self._start_tls()

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._is_closed or (self._is_open and self._tls is not None):
            return _scratch.view
        if self._is_open:
            return cast(memoryview, self._protocol.get_buffer(sizehint))
        return _scratch.view[: 1 if self._tls is None else _HANDSHAKE_READ_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_closed:
            return
        if (tls := self._tls) is not None:
            self._incoming.write(_scratch.view[:nbytes])
            if not self._is_open:
                self._take_handshake_bytes(tls, nbytes)
            self._decrypt(tls)
        elif self._is_open:
            self._protocol.buffer_updated(nbytes)
        else:
            self._take_first_byte(_scratch.view[0])

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the protocol. This stream's own error, or NoTlsAnswer, replaces ``exc``."""
        if self._role is Role.DIAL_TLS and not self._handshake_bytes and not self._is_closed:
            exc = NoTlsAnswer("the other side closed the connection without answering in TLS")
        self._is_closed = True
        protocol, self._protocol = self._protocol, asyncio.BufferedProtocol()  # Ends the cycle.
        protocol.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    # --- calls from the protocol ------------------------------------------------------------------
    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Pass all further events to ``protocol``. Do not call this from ``buffer_updated``."""
        assert isinstance(protocol, asyncio.BufferedProtocol)
        self._protocol = protocol

    def write(self, data: Buffer) -> None:
        tls = self._tls
        transport = self._socket
        if tls is None or transport is None or not 0 < len(data) <= _RECORD_BYTES:
            self.writelines((data,))
        elif not self._is_closed and not transport.is_closing():
            tls.write(data)
            transport.write(self._outgoing.read())

    def writelines(self, list_of_data: Iterable[Buffer]) -> None:
        """Write the buffers in order. Short ones share a TLS record and a system call."""
        if self.is_closing():
            return
        short: list[Buffer] = []
        for data in list_of_data:
            if len(data) <= _JOIN_BYTES:
                short.append(data)
                continue
            self._queue(b"".join(short))
            short.clear()
            self._queue(data)
        self._queue(b"".join(short))
        self._send_outgoing()

    def _queue(self, data: Buffer) -> None:
        """Encrypt ``data`` and send the full pieces. Without TLS, send all of it.

        The rest waits, so that a frame's head and its payload share a system call.
        """
        assert self._socket is not None
        view = memoryview(data)
        while view and not self._socket.is_closing():
            if self._tls is None:
                self._socket.write(data)
                return
            view = view[self._tls.write(view[:_PIECE_BYTES]) :]
            if self._outgoing.pending >= _PIECE_BYTES:
                self._send_outgoing()

    def close(self) -> None:
        """Close after sending what was written.

        No ``close_notify`` is sent, because the frames reveal a truncation.
        """
        self._is_closed = True
        if self._socket is not None:
            self._socket.close()

    def abort(self) -> None:
        self._is_closed = True
        if self._socket is not None:
            self._socket.abort()

    def is_closing(self) -> bool:
        return self._is_closed or self._socket is None or self._socket.is_closing()

    def pause_reading(self) -> None:
        """Stop reading the socket. Bytes that were already read are still delivered."""
        if self._socket is not None and not self.is_closing():
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        if self._socket is not None and not self.is_closing():
            self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        return 0 if self._socket is None else self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        assert self._socket is not None
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:  # noqa: ANN401 - asyncio's API
        return default if self._socket is None else self._socket.get_extra_info(name, default)

    # --- handshake --------------------------------------------------------------------------------
    def _take_first_byte(self, byte: int) -> None:
        if byte == _HANDSHAKE and self._credentials.is_tls_enabled:
            self._incoming.write(bytes([byte]))
            self._handshake_bytes = 1
            self._start_tls()
        elif byte == _HANDSHAKE:
            self.abort()  # The dialer then falls back to a plain handshake.
        elif self._refuses_plain and not self._credentials.allows_plain:
            self._fail(HandshakeFailed(RefusalCode.TLS_REQUIRED))
        else:
            self._open()
            if not self._is_closed:
                self.get_buffer(1)[0] = byte
                self._protocol.buffer_updated(1)

    def _start_tls(self) -> None:
        is_server = self._role is Role.ACCEPT
        credentials = self._credentials
        try:
            context = credentials.server_context() if is_server else credentials.client_context()
            if (certificates := credentials.state.certificates) is not None:
                self._own_certificate = first_certificate(certificates.chain)
        except (OSError, ValueError) as error:
            self._fail(error)
            return
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._continue_handshake(self._tls)

    def _take_handshake_bytes(self, tls: ssl.SSLObject, count: int) -> None:
        is_tls = self._handshake_bytes > 0 or _scratch.view[0] in (_HANDSHAKE, _ALERT)
        self._handshake_bytes += count
        if is_tls and self._handshake_bytes <= _HANDSHAKE_BYTES_MAX:
            self._continue_handshake(tls)
        else:
            self._fail(HandshakeFailed(RefusalCode.NOT_A_NODE))

    def _continue_handshake(self, tls: ssl.SSLObject) -> None:
        try:
            tls.do_handshake()
            credential = tls.getpeercert(binary_form=True)
            assert credential is not None
            if self._own_certificate is not None:
                credential = self._exchange_proofs(tls, self._own_certificate, credential)
            elif self.is_local:
                self._confirm(tls)
        except ssl.SSLWantReadError:
            self._send_outgoing()
        except ssl.SSLError as error:
            self._fail(self._explain(error))
        except HandshakeFailed as error:
            self._fail(error)
        else:
            self._send_outgoing()
            self.peer_credential = credential
            if self.is_local:
                self._tls = None
            self._open()

    def _confirm(self, tls: ssl.SSLObject) -> None:
        """End the handshake with a record from the acceptor, as ``_exchange_proofs`` does.

        The dialer speaks next, so plain bytes never arrive together with a record or an alert.
        Raises: ssl.SSLWantReadError until the record has arrived.
        """
        if self._role is Role.ACCEPT:
            tls.write(b"\0")
        else:
            tls.read(1)

    def _exchange_proofs(self, tls: ssl.SSLObject, own: bytes, peer: bytes) -> bytes:
        """Return the cluster key that the peer proves. Each proof is one TLS record.

        Raises: ssl.SSLWantReadError until the peer's proof has arrived, HandshakeFailed.
        """
        is_dialer = self._role is Role.DIAL_TLS
        keys = self._credentials.plain_keys
        own_proof = key_proof(keys[0], by_dialer=is_dialer, sender=own, receiver=peer)
        if is_dialer and not self._has_sent_proof:
            self._has_sent_proof = True
            tls.write(own_proof)
        received = tls.read(PROOF_BYTES)
        for key in keys:
            expected = key_proof(key, by_dialer=not is_dialer, sender=peer, receiver=own)
            if hmac.compare_digest(received, expected):
                if not is_dialer:
                    tls.write(own_proof)
                return key
        if not is_dialer:
            tls.write(NO_PROOF)
        raise HandshakeFailed(RefusalCode.OTHER_KEY)

    def _open(self) -> None:
        self._is_open = True
        self._protocol.connection_made(self)

    def _explain(self, error: ssl.SSLError) -> Exception:
        """Turn a TLS error into a reason that an operator can act on."""
        reason = str(getattr(error, "reason", None) or error)
        if isinstance(error, ssl.SSLCertVerificationError):
            is_expired = error.verify_code == _EXPIRED
            problem = "its node certificate"
            detail = error.verify_message
        elif "ALERT" in reason and any(
            word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "DECRYPT_ERROR")
        ):
            # In TLS 1.3, a dialer learns this only when it reads after the handshake.
            is_expired = "EXPIRED" in reason
            problem = "it says that this node's certificate"
            detail = reason.partition("ALERT_")[2].lower().replace("_", " ")
        elif self._is_open:
            is_from_peer = "ALERT" in reason or isinstance(error, ssl.SSLZeroReturnError)
            return (ConnectionError if is_from_peer else BadRecord)(f"TLS error: {reason}")
        else:
            return HandshakeFailed(
                RefusalCode.NOT_A_NODE,
                f"it does not speak the node protocol of sos (TLS error: {reason})",
            )
        if is_expired:
            text = f"{problem} has expired: renew it, or set the clock"
        elif self._credentials.state.certificates is None:
            return HandshakeFailed(RefusalCode.OTHER_KEY)
        else:
            text = (
                f"{problem} is not valid ({detail}): check --node-tls-ca and --node-tls-cert on "
                "both nodes"
            )
        return HandshakeFailed(RefusalCode.BAD_CERTIFICATE, text)

    def _fail(self, error: Exception) -> None:
        self._error = error
        self._send_outgoing()  # The alert gives the peer the reason.
        if self._is_open:
            self.abort()
        else:
            self.close()

    # --- records ----------------------------------------------------------------------------------
    def _send_outgoing(self) -> None:
        if self._outgoing.pending and self._socket is not None and not self.is_closing():
            self._socket.write(self._outgoing.read())

    def _decrypt(self, tls: ssl.SSLObject) -> None:
        """Decrypt all complete records directly into the protocol's buffers."""
        incoming = self._incoming
        protocol = self._protocol
        read: Callable[..., Any] = tls.read  # With a buffer, it returns a count.
        has_more = self._is_open and incoming.pending > 0
        while has_more and not self._is_closed:
            space = cast(memoryview, protocol.get_buffer(-1))
            filled = 0
            size = len(space)
            error: Exception | None = None
            try:
                while has_more and filled < size:
                    count = read(size - filled, space[filled:])
                    if not count:
                        raise ssl.SSLZeroReturnError("closed by the other side")
                    filled += count
                    has_more = incoming.pending > 0 or tls.pending() > 0
            except ssl.SSLWantReadError:
                has_more = False
            except ssl.SSLError as failure:
                error = self._explain(failure)
            if filled:
                protocol.buffer_updated(filled)
            if error is not None:
                self._fail(error)
