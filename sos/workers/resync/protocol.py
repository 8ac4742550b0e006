"""The request that makes a member verify replicas, and the format of its results.

The request is a list of blob ids. The response has 16 bytes of id and one byte of result for each
blob. ``pull`` does the work.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple, Protocol

from msgspec import Struct

from sos.base.checksum import crc64nvme
from sos.base.errors import Unavailable
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.format import BLOB_ID_BYTES
from sos.catalog.schema.model import BlobId, NodeId

VERIFY_ROUTE: Final = "/verify"
_OUTCOME_BYTES: Final = BLOB_ID_BYTES + 1
# Each page ends with a pseudo id: this prefix followed by ``begun_bytes``.
_PROGRESS_PREFIX: Final = b"\xff" * 8


class Pulled(NamedTuple):
    """The committed result for one blob. A deleted blob counts as present."""

    blob: BlobId
    is_here: bool


class Outcomes(Struct, frozen=True):
    """The results since the last page, and the bytes received of unfinished blobs."""

    pulled: list[Pulled]
    begun_bytes: int = 0
    # The pull ends with this page, because a report failed. This is not sent to another member.
    has_report_failed: bool = False


class LocalPuller(Protocol):
    """The part of ``pull.Puller`` that answers a request to this node."""

    def pull(
        self, blobs: Sequence[BlobId], *, download: bool = True
    ) -> AsyncGenerator[Outcomes]: ...


async def request_verification(
    member: PeerAddress,
    blobs: Sequence[BlobId],
    *,
    peers: PeerClient,
    puller: LocalPuller,
    self_id: NodeId,
) -> AsyncGenerator[Outcomes]:
    """Verify replicas on ``member``, which may be this node. Raises: Unavailable."""
    if member.node == self_id:
        async with aclosing(puller.pull(blobs, download=False)) as pages:
            async for outcomes in pages:
                yield outcomes
        return
    async with (
        peers.call(member, "POST", VERIFY_ROUTE, body=b"".join(blobs)) as answer,
        aclosing(answer.body()) as body,
    ):
        async for piece, _ in body:
            yield parse_outcomes(piece)


async def as_pieces(
    pages: AsyncGenerator[Outcomes],
) -> AsyncGenerator[tuple[bytes, int]]:
    """Encode each page of results, and yield it with its checksum."""
    async with aclosing(pages):
        async for page in pages:
            progress = Pulled(
                BlobId(_PROGRESS_PREFIX + page.begun_bytes.to_bytes(8, "big")), is_here=False
            )
            piece = b"".join(
                pulled.blob + bytes((pulled.is_here,)) for pulled in (*page.pulled, progress)
            )
            yield piece, crc64nvme(piece)


def parse_outcomes(data: bytes | memoryview) -> Outcomes:
    """Decode one page of results. Raises: Unavailable if it is malformed."""
    if len(data) % _OUTCOME_BYTES:
        raise Unavailable("malformed pull response")
    data = bytes(data)
    pulled = [
        Pulled(BlobId(data[start : start + BLOB_ID_BYTES]), data[start + BLOB_ID_BYTES] == 1)
        for start in range(0, len(data), _OUTCOME_BYTES)
    ]
    if pulled and pulled[-1].blob.startswith(_PROGRESS_PREFIX):
        return Outcomes(
            pulled[:-1], int.from_bytes(pulled[-1].blob.removeprefix(_PROGRESS_PREFIX), "big")
        )
    return Outcomes(pulled)
