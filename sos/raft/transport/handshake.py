"""The handshake in which two nodes prove the cluster key to each other, without I/O. Pure.

Each side sends an HMAC-SHA-256 over fresh nonces from both sides, together with a claim of its
identity. Every message has a fixed size, and only the hello is parsed before its MAC is checked.

    dialer    hello: magic, versions, nonce                         (40 bytes)
    acceptor  hello
    dialer    claim: identity, dialed name, MAC of the transcript   (170 bytes)
    acceptor  claim or refusal, MAC of the transcript
    dialer    acceptance or refusal, MAC of the transcript

The hello has the same format in every version and gives the range of protocol versions that its
sender supports. The highest common version governs everything after it. The MACs cover both hellos,
so an attacker cannot force a downgrade.

Each direction then has its own session key for ``frames``. Traffic is authenticated but not
encrypted. ``identity_rules`` decides whether to accept a claim.
"""

from __future__ import annotations

import hmac
import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import replace
from enum import Enum
from typing import Final

from sos.base.values import value
from sos.raft.api import NodeId

VERSION: Final = 2  # The highest supported version. It differs from version 1 in the MAC of frames.
VERSION_LOWEST: Final = 1
NONCE_BYTES: Final = 32
# The nonce ends like an HTTP request head (RFC 9112 2.1), so that a web server dialed by mistake
# replies. A silent server would look like a busy node.
NONCE_END: Final = b"\r\n\r\n"
SESSION_BYTES: Final = 8

ANY_NAME: Final = ""  # The dialed name for a join address, where any node may answer.

_MAGIC: Final = b"SOSN"
_HELLO: Final = struct.Struct(">4sBB2x32s")  # magic, highest and lowest version, nonce
_CLAIM: Final = struct.Struct(">B16sQQ8sQQ32s16s32s")
_REFUSAL: Final = struct.Struct(">BBQ49s")
_BODY_BYTES: Final = _CLAIM.size
_MAC_BYTES: Final = 32
HELLO_BYTES: Final = _HELLO.size
# Claims, refusals and acceptances have the same size.
MESSAGE_BYTES: Final = _BODY_BYTES + _MAC_BYTES
_UNFORMED: Final = bytes(16)
_NAME: Final = re.compile(r"[a-z0-9-]{1,32}")
_INCARNATION: Final = re.compile(r"[0-9a-f]{16}")


class _Kind(Enum):
    CLAIM = 1
    REFUSAL = 2
    ACCEPTANCE = 3


class RefusalCode(Enum):
    """The reason why one node refuses another. The values are sent on the wire and never reused."""

    NO_KNOWN_REASON = 0  # Stands for a code that this release does not know.
    OTHER_KEY = 1
    OTHER_VERSION = 2
    SELF = 3
    DUPLICATE_IDENTITY = 4
    NAME_TAKEN = 5
    OTHER_NAME = 6
    OTHER_CLUSTER = 7
    CLOCK_SKEW = 8
    OLD_EPOCH = 9
    NEW_EPOCH = 10
    REMOVED = 11
    OLD_BOOT = 12
    STALE_CONNECTION = 13
    CROSSING_CONNECTION = 14
    NOT_A_NODE = 15
    SAME_NAME = 16
    OTHER_EPOCH = 17


# These refusals are routine when both sides dial at once.
HARMLESS: Final = frozenset({RefusalCode.STALE_CONNECTION, RefusalCode.CROSSING_CONNECTION})

_TEXTS: Final[Mapping[RefusalCode, str]] = {
    RefusalCode.NO_KNOWN_REASON: (
        "it refuses for a reason that only a newer sos knows: check its log"
    ),
    RefusalCode.OTHER_KEY: "its cluster key is different: give every node the same SOS_CLUSTER_KEY",
    RefusalCode.OTHER_VERSION: (
        "it speaks another version of the node protocol: run the same version of sos on every node"
    ),
    RefusalCode.SELF: (
        "the address leads back to this node: correct it in the seed list or the command"
    ),
    RefusalCode.DUPLICATE_IDENTITY: (
        "two processes have the same identity because a data directory was copied: stop one of them"
    ),
    RefusalCode.SAME_NAME: (
        "it has the same name as this node: give each node of a cluster a unique name"
    ),
    RefusalCode.NAME_TAKEN: "two nodes carry this name: give each node of a cluster a unique name",
    RefusalCode.OTHER_NAME: (
        "another node answers at this address: correct the name or address in the seed list or "
        "the command"
    ),
    RefusalCode.OTHER_CLUSTER: (
        "it belongs to another cluster: a node joins only with an empty data directory"
    ),
    RefusalCode.CLOCK_SKEW: "the clocks differ by more than 15 minutes: set them",
    RefusalCode.OLD_EPOCH: (
        "it stayed behind a `sos recover` of this cluster: if that command lists the node, run "
        "it there too; otherwise run `sos rejoin DIR` there"
    ),
    RefusalCode.NEW_EPOCH: (
        "this node stayed behind a `sos recover` of its cluster: stop it, and run that command "
        "here too if it names this node; otherwise run `sos rejoin DIR`"
    ),
    RefusalCode.OTHER_EPOCH: (
        "the two sides were recovered (`sos recover`) with different nodes. A node that waits "
        "with a damaged directory keeps its blobs with `sos rejoin DIR --force` once the others "
        "serve. Otherwise each side is a separate cluster: stop the side whose data you will "
        "discard, move its directories away, and start its nodes empty with `--join` to the "
        "other side"
    ),
    RefusalCode.REMOVED: "a node answers there that was removed from the cluster: stop it",
    RefusalCode.OLD_BOOT: (
        "its disk was rolled back to an older state: it must rejoin as an empty member"
    ),
    RefusalCode.STALE_CONNECTION: "a newer connection is open",
    RefusalCode.CROSSING_CONNECTION: "both sides dialed at once",
    RefusalCode.NOT_A_NODE: "it does not speak the node protocol of sos",
}

_TEXTS_FOR_REFUSED: Final = {
    RefusalCode.REMOVED: (
        "it says that this node was removed from the cluster: `sos rejoin DIR` resets this node, "
        "and `sos member add` then adds it again"
    ),
    RefusalCode.OLD_BOOT: (
        "it has seen a newer state of this node: this node's disk was rolled back to an older "
        "state, and it rejoins as an empty member once the others run without it"
    ),
}

# A code describes the refused node, so these codes are reversed from that node's point of view.
_MIRRORED: Final = {
    RefusalCode.OLD_EPOCH: RefusalCode.NEW_EPOCH,
    RefusalCode.NEW_EPOCH: RefusalCode.OLD_EPOCH,
}


@value()
class Refusal:
    """A refusal as it is sent on the wire.

    ``detail`` depends on the code. For a stale connection it is the number that the dialer must
    exceed, and for an epoch mismatch it is the later epoch. For ``OLD_BOOT`` and ``REMOVED`` it is
    1 if the refusing node is serving without the refused one. ``node`` is the refusing node, or ""
    from a release that does not send it.
    """

    code: RefusalCode
    detail: int = 0
    node: NodeId = ""

    @property
    def text(self) -> str:
        """The problem and its remedy, for a log line or the status."""
        return _TEXTS[self.code]

    @property
    def text_for_refused(self) -> str:
        """The problem and its remedy from the refused node's point of view."""
        return _TEXTS_FOR_REFUSED.get(self.code, self.text)

    @property
    def mirrored(self) -> Refusal:
        """This refusal from the refused node's point of view."""
        return replace(self, code=_MIRRORED.get(self.code, self.code))


class HandshakeFailed(Exception):
    """The peer did not prove the key or is not an SOS node. The connection must be closed."""

    def __init__(self, code: RefusalCode, text: str = "") -> None:
        super().__init__(text or _TEXTS[code])
        self.code = code


@value()
class LocalIdentity:
    """This node's identity. ``cluster_id`` is None until it is formed; ``boot`` counts its
    starts.
    """

    node: NodeId
    boot: int
    cluster_id: bytes | None
    epoch: int = 0

    def __post_init__(self) -> None:
        name, _, incarnation = self.node.partition("@")
        assert _NAME.fullmatch(name)
        assert _INCARNATION.fullmatch(incarnation)
        assert self.cluster_id is None or (
            len(self.cluster_id) == 16 and self.cluster_id != _UNFORMED
        )

    @property
    def name(self) -> str:
        return self.node.partition("@")[0]


@value()
class Claim:
    """One side's statement of its identity, which the MAC binds to both nonces."""

    node: NodeId
    boot: int
    cluster_id: bytes | None
    epoch: int
    # 8 random bytes per process, which reveal a second process with the same identity.
    session: bytes
    wall_ms: int
    connection: int  # The dialer's attempt number, which the acceptor echoes.
    wanted: str  # The name that the dialer expects to reach, or "" from the acceptor.

    @property
    def name(self) -> str:
        return self.node.partition("@")[0]


@value()
class Acceptance:
    """The dialer's acceptance, which opens the connection."""


@value()
class SessionKeys:
    """The keys of one connection, one for each direction."""

    send: bytes
    receive: bytes


class Handshake:
    """Encodes and verifies the messages of one handshake. The caller does the I/O and decides."""

    def __init__(
        self, *, dialing: bool, key: bytes, nonce: bytes, other_spellings: Sequence[bytes] = ()
    ) -> None:
        """An acceptor adopts whichever of ``other_spellings`` of the key the dialer's claim
        proves.
        """
        assert len(nonce) == NONCE_BYTES
        self.key = key  # A dialer may replace the key until it sends its claim.
        self._other_spellings = other_spellings
        self._dialing = dialing
        self._own_hello = _HELLO.pack(_MAGIC, VERSION, VERSION_LOWEST, nonce)
        self.version = 0  # The negotiated protocol version, set by ``take_hello``.
        self._transcript = self._own_hello if dialing else b""

    def hello(self) -> bytes:
        """Return this side's first message. An acceptor calls ``take_hello`` before sending it."""
        return self._own_hello

    def take_hello(self, data: bytes) -> None:
        """Read the peer's hello. Raises: HandshakeFailed if it is invalid or no version is
        shared.
        """
        magic, highest, lowest, _ = _HELLO.unpack(data)
        if magic != _MAGIC:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)
        lowest = lowest or highest  # Releases that support only one version send zero here.
        common = min(highest, VERSION)
        if common < max(lowest, VERSION_LOWEST):
            theirs, ours = _range(lowest, highest), _range(VERSION_LOWEST, VERSION)
            raise HandshakeFailed(
                RefusalCode.OTHER_VERSION,
                f"it speaks version {theirs} of the node protocol, this node version {ours}: "
                "upgrade the older node through a release that supports both",
            )
        self.version = common
        # On both sides, the transcript starts with the dialer's hello.
        self._transcript += data if self._dialing else data + self._own_hello

    def claim(self, claim: Claim) -> bytes:
        """Encode this side's claim."""
        name, _, incarnation = claim.node.partition("@")
        body = _CLAIM.pack(
            _Kind.CLAIM.value,
            claim.cluster_id or _UNFORMED,
            claim.epoch,
            claim.boot,
            claim.session,
            claim.wall_ms,
            claim.connection,
            name.encode(),
            incarnation.encode(),
            claim.wanted.encode(),
        )
        return self._seal(body)

    def refusal(self, refusal: Refusal) -> bytes:
        """Encode this side's refusal, after which the connection is closed."""
        body = _REFUSAL.pack(
            _Kind.REFUSAL.value, refusal.code.value, refusal.detail, refusal.node.encode()
        )
        return self._seal(body.ljust(_BODY_BYTES, b"\0"))

    def acceptance(self) -> bytes:
        """Encode the dialer's acceptance."""
        return self._seal(bytes([_Kind.ACCEPTANCE.value]).ljust(_BODY_BYTES, b"\0"))

    def open(self, message: bytes) -> Claim | Refusal | Acceptance:
        """Verify and decode the peer's message.

        Raises: HandshakeFailed with OTHER_KEY if the MAC is wrong, or with NOT_A_NODE if the body
        is malformed.
        """
        body, mac = message[:_BODY_BYTES], message[_BODY_BYTES:]
        for key in (self.key, *(() if self._dialing else self._other_spellings)):
            if hmac.compare_digest(mac, self._mac(key, body, by_dialer=not self._dialing)):
                self.key, self._other_spellings = key, ()
                break
        else:
            raise HandshakeFailed(RefusalCode.OTHER_KEY)
        self._transcript += message
        try:
            return _parse(body)
        except ValueError as error:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE) from error

    def session_keys(self) -> SessionKeys:
        """Derive keys bound to both claims. Call this once the acceptor's claim is sent or
        verified.
        """
        master = hmac.digest(self.key, b"sos node session" + self._transcript, "sha256")
        from_dialer = hmac.digest(master, b"dialer", "sha256")
        from_acceptor = hmac.digest(master, b"acceptor", "sha256")
        if self._dialing:
            return SessionKeys(send=from_dialer, receive=from_acceptor)
        return SessionKeys(send=from_acceptor, receive=from_dialer)

    def _seal(self, body: bytes) -> bytes:
        message = body + self._mac(self.key, body, by_dialer=self._dialing)
        self._transcript += message
        return message

    def _mac(self, key: bytes, body: bytes, *, by_dialer: bool) -> bytes:
        # The MAC covers the role, so a message that is reflected to its sender fails.
        role = b"sos node dialer" if by_dialer else b"sos node acceptor"
        return hmac.digest(key, role + self._transcript + body, "sha256")


def _parse(body: bytes) -> Claim | Refusal | Acceptance:
    kind = _Kind(body[0])
    if kind is _Kind.ACCEPTANCE:
        return Acceptance()
    if kind is _Kind.REFUSAL:
        _, code, detail, node = _REFUSAL.unpack_from(body)
        return Refusal(code=_refusal_code(code), detail=detail, node=_text(node))
    _, cluster, epoch, boot, session, wall_ms, connection, name, incarnation, wanted = (
        _CLAIM.unpack(body)
    )
    node_name = _text(name)
    node_incarnation = _text(incarnation)
    if not _NAME.fullmatch(node_name) or not _INCARNATION.fullmatch(node_incarnation):
        raise ValueError("not a node id")
    return Claim(
        node=f"{node_name}@{node_incarnation}",
        boot=boot,
        cluster_id=None if cluster == _UNFORMED else cluster,
        epoch=epoch,
        session=session,
        wall_ms=wall_ms,
        connection=connection,
        wanted=_text(wanted),
    )


def _refusal_code(number: int) -> RefusalCode:
    try:
        return RefusalCode(number)
    except ValueError:
        return RefusalCode.NO_KNOWN_REASON


def _range(lowest: int, highest: int) -> str:
    return f"{highest}" if lowest == highest else f"{lowest} to {highest}"


def _text(padded: bytes) -> str:
    return padded.rstrip(b"\0").decode("ascii")
