"""Both sides of the blob port's mutual authentication. ``messages`` defines the frames."""

from __future__ import annotations

import hmac
from collections.abc import Callable
from dataclasses import dataclass, field

from sos.base.clock import IdSource
from sos.blob.rpc.connection import BlobConnection
from sos.blob.rpc.errors import PeerRefused, PeerUnreachable
from sos.blob.rpc.messages import (
    NONCE_BYTES,
    PROOF_BYTES,
    Frame,
    Hello,
    NoCommonVersion,
    Proofs,
    WireError,
    decode_hello,
    encode_hello,
)
from sos.catalog.schema.model import NodeId
from sos.config.cluster_key import KeyRing

Admit = Callable[[NodeId], str | None]
_REASON_CHARS_MAX = 300


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerIdentity:
    """The identity that this node presents to its peers. ``cluster_key`` is never logged."""

    cluster_id: bytes
    node: NodeId
    cluster_key: bytes = field(repr=False)
    keys: KeyRing = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "keys", KeyRing(self.cluster_key))


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerAddress:
    """A member and the ``HOST:PORT`` of its blob port."""

    node: NodeId
    address: str


async def greet(
    connection: BlobConnection, identity: PeerIdentity, receiver: NodeId, ids: IdSource
) -> None:
    """Run the client's side. Raises: PeerRefused (with the reason), PeerUnreachable, WireError."""
    hello = encode_hello(
        Hello(
            nonce=ids.random_bytes(NONCE_BYTES),
            cluster_id=identity.cluster_id,
            sender=identity.node,
            receiver=receiver,
        )
    )
    connection.write_frame(Frame.HELLO, hello)
    challenge = await _expect(connection, Frame.CHALLENGE)
    if len(challenge) != NONCE_BYTES + PROOF_BYTES:
        raise WireError("malformed challenge")
    for key in identity.keys.spellings:
        proofs = Proofs(key, hello, challenge[:NONCE_BYTES])
        if hmac.compare_digest(proofs.server(), challenge[NONCE_BYTES:]):
            identity.keys.confirm(receiver, key)
            break
    else:
        raise PeerRefused(f"{receiver} has another cluster key")
    connection.write_frame(Frame.PROOF, proofs.client())
    await _expect(connection, Frame.READY)
    connection.trust(seal_in=proofs.server_seal(), seal_out=proofs.client_seal())


async def receive(
    connection: BlobConnection, identity: PeerIdentity, admit: Admit, ids: IdSource
) -> NodeId:
    """Run the server's side, and return the client's node id.

    A rejection is sent to the client before this raises. Raises: PeerRefused, PeerUnreachable,
    WireError.
    """
    payload = await _expect(connection, Frame.HELLO)
    try:
        hello = decode_hello(payload)
    except NoCommonVersion as error:
        raise _refuse(connection, str(error)) from error
    if hello.cluster_id != identity.cluster_id:
        raise _refuse(connection, "this node belongs to another cluster")
    if hello.receiver != identity.node:
        raise _refuse(connection, f"this is {identity.node}, not {hello.receiver}")
    nonce = ids.random_bytes(NONCE_BYTES)
    key = identity.keys.choose(hello.sender)
    proofs = Proofs(key, payload, nonce)
    connection.write_frame(Frame.CHALLENGE, nonce + proofs.server())
    try:
        proof = await _expect(connection, Frame.PROOF)
    except PeerUnreachable:
        # A client that does not know this form of the key disconnects without a reason.
        identity.keys.abandon(hello.sender, key)
        raise
    if not hmac.compare_digest(proofs.client(), proof):
        raise _refuse(connection, "wrong cluster key")
    identity.keys.confirm(hello.sender, key)
    # The sender's claimed identity can be trusted only after its proof.
    reason = admit(hello.sender)
    if reason is not None:
        raise _refuse(connection, reason)
    connection.write_frame(Frame.READY, b"")
    connection.trust(seal_in=proofs.client_seal(), seal_out=proofs.server_seal())
    return hello.sender


async def _expect(connection: BlobConnection, wanted: Frame) -> bytes:
    kind, payload = await connection.read_frame()
    if kind is Frame.REFUSED:
        reason = bytes(payload[: 4 * _REASON_CHARS_MAX]).decode("utf-8", "replace")
        raise PeerRefused(f"refused: {reason[:_REASON_CHARS_MAX]}")
    if kind is not wanted:
        raise WireError(f"unexpected frame {kind.name}")
    return bytes(payload)


def _refuse(connection: BlobConnection, reason: str) -> PeerRefused:
    connection.write_frame(Frame.REFUSED, reason.encode())
    return PeerRefused(reason)
