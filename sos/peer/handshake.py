"""The messages that follow the TLS handshake on both ports. Pure.

TLS proves that the peer may belong to the cluster. These messages say which node it is:

    dialer    claim
    acceptor  claim or refusal
    dialer    acceptance or refusal

On the blob port, the claim names the receiver's whole node id, so the acceptor answers at once with
an acceptance or a refusal.

Each message is a frame with a msgpack array. A claim begins with the port and the range of protocol
versions that its sender supports. New fields are appended, and an older reader ignores them.

A claim (type 1) holds the port, the lowest and highest version, node id, cluster id, dialed node,
session, boot number, epoch, wall clock and connection number. An acceptance (type 4) has no fields.
A refusal (type 5) holds a code, a detail, the refusing node and a text.
"""

from contextlib import suppress
from enum import Enum, IntEnum
from typing import Annotated, Final, assert_never

from msgspec import Meta, Struct, ValidationError, convert
from msgspec.structs import astuple

from sos.base.limits import KIB
from sos.base.names.node_id import name_of
from sos.base.packing import PackingError, pack, unpack
from sos.base.wire import Extensible, Id, Node
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode

VERSION: Final = 3  # Versions 1 and 2 are those without TLS.
MESSAGE_BYTES_MAX: Final = 2 * KIB
ANY_NAME: Final = ""  # The dialed name for a join address, where any node may answer.
_CLAIM_FIELDS_MIN: Final = 8
_REASON_CHARS_MAX: Final = 300

_Unsigned = Annotated[int, Meta(ge=0)]


class Port(Enum):
    """The service that a connection is meant for. The values are sent on the wire."""

    NODE = "node"
    BLOB = "blob"


class Kind(IntEnum):
    """The frame types of the handshake. Each port defines the types that follow it."""

    CLAIM = 1
    ACCEPTANCE = 4
    REFUSAL = 5


class Claim(Extensible, frozen=True, kw_only=True):
    """One side's statement of its identity. The blob port leaves the defaults as they are."""

    node: Node
    cluster_id: Id | None
    wanted: str  # The node that the dialer expects to reach, or "" from the acceptor.
    # 8 random bytes per process, which reveal a second process with the same identity.
    session: bytes = b""
    boot: _Unsigned = 0
    epoch: _Unsigned = 0
    wall_ms: _Unsigned = 0
    connection: _Unsigned = 0  # The dialer's attempt number, which the acceptor echoes.

    @property
    def name(self) -> str:
        return name_of(self.node)


class Acceptance(Struct, frozen=True, kw_only=True):
    """The last message of a handshake, which opens the connection."""


Message = Claim | Refusal | Acceptance


def encode(port: Port, message: Message) -> tuple[Kind, bytes]:
    """Return the frame type and the payload of ``message``."""
    match message:
        case Claim():
            return Kind.CLAIM, pack([port.value, VERSION, VERSION, *astuple(message)])
        case Refusal():
            reason = message.reason[:_REASON_CHARS_MAX]
            return Kind.REFUSAL, pack([message.code.value, message.detail, message.node, reason])
        case Acceptance():
            return Kind.ACCEPTANCE, pack([])
        case _:
            assert_never(message)


def decode(port: Port, kind: int, payload: bytes | memoryview) -> Message:
    """Decode a message that arrived on a connection for ``port``.

    Raises: HandshakeFailed if it is malformed, for the other port, or of an unsupported version.
    """
    try:
        fields = unpack(payload)
    except PackingError as error:
        raise HandshakeFailed(RefusalCode.NOT_A_NODE) from error
    match kind, fields:
        case Kind.CLAIM, [str(meant), int(lowest), int(highest), *rest]:
            if meant != port.value:
                raise HandshakeFailed(
                    RefusalCode.NOT_A_NODE,
                    f"the address is the {port.value} port of sos: the node port is the one below "
                    "the blob port",
                )
            check_version(lowest, highest, own=VERSION)
            if len(rest) >= _CLAIM_FIELDS_MIN:
                with suppress(ValidationError):
                    return convert(rest, Claim, builtin_types=(bytes,))
        case Kind.REFUSAL, [int(code), int(detail), str(node), str(reason), *_] if detail >= 0:
            reason = reason[:_REASON_CHARS_MAX]
            return Refusal(code=RefusalCode.of(code), detail=detail, node=node, reason=reason)
        case Kind.ACCEPTANCE, [*_]:
            return Acceptance()
    raise HandshakeFailed(RefusalCode.NOT_A_NODE)


def check_version(lowest: int, highest: int, *, own: int) -> None:
    """Raise HandshakeFailed unless the peer's range of versions includes ``own``."""
    if not lowest <= own <= highest:
        theirs = f"{highest}" if lowest == highest else f"{lowest} to {highest}"
        raise HandshakeFailed(
            RefusalCode.OTHER_VERSION,
            f"it speaks version {theirs} of the node protocol, this node version {own}: upgrade "
            "the older node",
        )
