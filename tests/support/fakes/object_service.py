"""Fakes of the link, the blob writer and the request body that the object service uses."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from dataclasses import dataclass, field

from sos.base.timing.slowdown import Slowdown
from sos.blob.fanout import WrittenBlob
from sos.blob.rpc.handshake import PeerAddress
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import (
    AccessKeyId,
    BlobId,
    Checksum,
    ChecksumAlgorithm,
    NodeId,
    Stored,
    StoredHeaders,
)
from sos.catalog.schema.results import Result
from sos.link.protocol import Barrier, NodeState
from sos.service.objects.requests import ObjectRef, PutRequest, UploadDigests
from tests.support.samples.members import member

CHECKSUM = Checksum(algorithm=ChecksumAlgorithm.CRC32, digest=b"crc.")
TARGET = ObjectRef(access_key=AccessKeyId("key"), bucket="bucket", key="k")
PUT = PutRequest(target=TARGET, headers=StoredHeaders())
STORED = Stored(etag="e", modified_ms=1, checksum=CHECKSUM, commit_index=7)


class ScriptedLink:
    """Answers proposals from a script."""

    def __init__(self, *answers: Result | Exception) -> None:
        self.answers = list(answers)
        self.commands: list[Command] = []
        self.state = NodeState(
            members=tuple(member(NodeId(f"n{number}@0")) for number in (1, 2, 3)),
            write_quorum=2,
            is_formed=True,
        )
        self.applied_index = 41
        self.slowdown = Slowdown()

    async def propose(self, command: Command, *, deadline_s: float = 1.0) -> Result:
        self.commands.append(command)
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def barrier(self, key: object = None) -> Barrier:
        raise AssertionError("no write needs a barrier")

    def report_damage(self, text: str) -> None:
        raise AssertionError(text)

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        raise AssertionError("there is no other member")


@dataclass
class RecordingWriter:
    """A ``BlobWriter`` that records its writes and drops."""

    written: list[bytes] = field(default_factory=list)
    dropped: list[BlobId] = field(default_factory=list)
    failure: Exception | None = None

    async def write(
        self,
        chunks: AsyncIterator[bytes],
        *,
        blob_id: BlobId,
        members: Sequence[PeerAddress],
        quorum: int,
        size_bytes: int | None = None,
    ) -> WrittenBlob:
        data = b"".join([bytes(chunk) async for chunk in chunks])
        assert size_bytes in (None, len(data))
        if self.failure is not None:
            raise self.failure
        self.written.append(data)
        return WrittenBlob(
            blob_id=blob_id,
            size_bytes=len(data),
            crc64=b"8 bytes.",
            holders=tuple(address.node for address in members[:quorum]),
        )

    async def drop(self, blob_id, members, unconfirmed):
        assert len(members) == 3
        self.dropped.append(blob_id)


class Stream:
    """``BlobStream`` over bytes."""

    def __init__(self, data: bytes) -> None:
        self._left = [memoryview(data)]

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> memoryview:
        if not self._left:
            raise StopAsyncIteration
        return self._left.pop()

    async def __aenter__(self) -> Stream:
        return self

    async def __aexit__(self, *_: object) -> None:
        return


class Body:
    """An upload in two pieces."""

    def __init__(
        self, data: bytes, *, failure: Exception | None = None, announced: bool = True
    ) -> None:
        self._data = data
        self._failure = failure
        self.expected_bytes = len(data) if announced else None

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        middle = len(self._data) // 2
        for piece in (self._data[:middle], self._data[middle:]):
            if piece:
                yield piece
        if self._failure is not None:
            raise self._failure

    async def read_whole(self) -> bytes:
        return b"".join([piece async for piece in self])

    def digests(self) -> UploadDigests:
        return UploadDigests(md5=b"m" * 16, checksum=CHECKSUM)
