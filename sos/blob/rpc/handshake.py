"""Both sides of the blob port's handshake, and its identity rules.

With TLS, the client sends the claim of ``sos.peer.handshake``. Without TLS, the plain handshake
in ``sos.peer.plain.blob`` carries the same facts.
"""

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from sos.base.timing.clock import IdSource
from sos.blob.rpc.connection import BlobConnection
from sos.catalog.schema.model import NodeId
from sos.config.cluster_key import key_spellings
from sos.peer.credentials import NodeCredentials
from sos.peer.handshake import Acceptance, Claim, Message, Port, decode, encode
from sos.peer.plain import blob as plain
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode

Admit = Callable[[NodeId], str | None]


class PeerIdentity:
    """The identity that this node presents to its peers."""

    def __init__(self, *, cluster_id: bytes, node: NodeId, credentials: NodeCredentials) -> None:
        self.cluster_id = cluster_id
        self.node = node
        self.credentials = credentials


class PeerAddress(Struct, frozen=True, kw_only=True):
    """A member and the ``HOST:PORT`` of its blob port."""

    node: NodeId
    address: str


async def greet(
    connection: BlobConnection, identity: PeerIdentity, receiver: NodeId, ids: IdSource
) -> None:
    """Run the client's side. Raises: HandshakeFailed, NoTlsAnswer, PeerUnreachable, FrameError."""
    await connection.established()
    if not connection.stream.is_tls:
        hello = plain.Hello(
            nonce=ids.random_bytes(plain.NONCE_BYTES),
            cluster_id=identity.cluster_id,
            sender=identity.node,
            receiver=receiver,
            has_tls=identity.credentials.is_tls_enabled,
        )
        spellings = key_spellings(identity.credentials.cluster_key)
        connection.trust(await plain.greet(connection, hello, spellings))
        return
    _send(connection, Claim(node=identity.node, cluster_id=identity.cluster_id, wanted=receiver))
    match decode(Port.BLOB, *await connection.read_handshake()):
        case Acceptance():
            connection.trust(None)
        case Refusal() as refusal:
            raise HandshakeFailed(refusal.code, f"refused: {refusal.text}")
        case _:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)


async def receive(
    connection: BlobConnection, identity: PeerIdentity, admit: Admit, ids: IdSource
) -> NodeId:
    """Run the server's side, and return the client's node id.

    A refusal is sent to the client before this raises. Raises: HandshakeFailed, PeerUnreachable,
    FrameError.
    """
    await connection.established()
    seals = None
    if connection.stream.is_tls:
        sender = await _receive_claim(connection, identity, admit)
    else:
        sender, seals = await plain.receive(
            connection,
            identity.credentials.plain_keys[0],
            nonce=ids.random_bytes(plain.NONCE_BYTES),
            has_tls=identity.credentials.is_tls_enabled,
            check_receiver=partial(_check_receiver, identity),
            check_sender=partial(_check_sender, admit),
        )
    connection.trust(seals)
    return NodeId(sender)


async def _receive_claim(connection: BlobConnection, identity: PeerIdentity, admit: Admit) -> str:
    try:
        claim = decode(Port.BLOB, *await connection.read_handshake())
        if not isinstance(claim, Claim):
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)
        refusal = _check_receiver(identity, claim.cluster_id, claim.wanted)
        if refusal := refusal or _check_sender(admit, claim.node):
            raise HandshakeFailed(refusal.code, refusal.text)
    except HandshakeFailed as failure:
        _send(connection, Refusal(code=failure.code, reason=str(failure)))
        raise
    _send(connection, Acceptance())
    return claim.node


def _check_receiver(
    identity: PeerIdentity, cluster_id: bytes | None, wanted: str
) -> Refusal | None:
    if cluster_id != identity.cluster_id:
        reason = "this node belongs to another cluster"
        return Refusal(code=RefusalCode.OTHER_CLUSTER, reason=reason)
    if wanted != identity.node:
        return Refusal(code=RefusalCode.OTHER_NAME, reason=f"this is {identity.node}, not {wanted}")
    return None


def _check_sender(admit: Admit, sender: str) -> Refusal | None:
    reason = admit(NodeId(sender))
    return None if reason is None else Refusal(code=RefusalCode.REMOVED, reason=reason)


def _send(connection: BlobConnection, message: Message) -> None:
    connection.write_frame(*encode(Port.BLOB, message))
