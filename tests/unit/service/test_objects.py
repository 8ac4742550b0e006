"""The order of effects in a write: when a blob is dropped, kept or written again."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from copy import replace
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import pytest

from sos.base import failpoints
from sos.base.errors import Corruption, OutcomeUnknown, Unavailable
from sos.base.features import LEVEL
from sos.base.limits import INLINE_BYTES_MAX
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.catalog.schema.commands import Command, CopyObject, DeleteObject, PutObject
from sos.catalog.schema.model import (
    ALWAYS,
    BlobBody,
    BlobId,
    InlineBody,
    NodeId,
    ObjectRecord,
    StoredHeaders,
)
from sos.catalog.schema.replicas.placement import FULL_REPLICATION
from sos.catalog.schema.results import Done, Rejection, Result
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.objects.requests import (
    CopyRequest,
    FoundObject,
    ObjectRef,
)
from sos.service.objects.server_side_copy import Copier
from sos.service.objects.shared_ranges import SharedRange
from sos.service.replicas.peers import MemberAddresses
from sos.service.services import Services
from tests.support.clock import ManualClock, ManualIds
from tests.support.fakes.object_service import (
    CHECKSUM,
    PUT,
    STORED,
    TARGET,
    Body,
    RecordingWriter,
    ScriptedLink,
    Stream,
)
from tests.support.faults.points import armed

LARGE = b"x" * (INLINE_BYTES_MAX + 1)


@dataclass
class ScriptedReader:
    data: bytes = LARGE
    failure: Exception | None = None
    asked: list[BlobId] = field(default_factory=list)

    async def open(self, *, blob_id: BlobId, **_: object) -> Stream:
        self.asked.append(blob_id)
        if self.failure is not None:
            raise self.failure
        return Stream(self.data)


class CatalogWithoutQuotas(CatalogClient):
    """The early quota check finds no refusal, and only a read barrier shows the current policy."""

    def peek(self, query):
        return LEVEL if query is View.level else None

    async def peek_or_repair(self, query, **_):
        return SharedRange((), None)  # A copy can share its source, but no digest is stored.

    async def read(self, query, **_):
        return query(SimpleNamespace(applied_index=42, get=lambda table, key: FULL_REPLICATION))


def build(
    link: ScriptedLink,
    writer: RecordingWriter,
    reader: ScriptedReader | None = None,
    *,
    copier: Copier | None = None,
) -> Services:
    return Services.build(
        CatalogWithoutQuotas(link, cast("Any", None)),
        members=MemberAddresses(link),
        blob_writer=cast("BlobWriter", writer),
        blob_reader=cast("BlobReader", reader or ScriptedReader()),
        copier=cast("Copier", copier),
        clock=ManualClock(),
        ids=ManualIds(),
    )


def put(services: Services, body: Body) -> Result:
    return asyncio.run(services.objects.put(services.sessions.internal(), PUT, body))


@pytest.mark.parametrize("announced", [True, False])
@pytest.mark.parametrize("size", [0, 1, INLINE_BYTES_MAX])
def test_small_bodies_travel_in_the_command(size: int, announced: bool) -> None:
    """Up to INLINE_BYTES_MAX, the command carries the bytes and no file is written."""
    link, writer = ScriptedLink(STORED), RecordingWriter()
    data = b"s" * size

    result = put(build(link, writer), Body(data, announced=announced))

    (command,) = link.commands
    assert isinstance(command, PutObject)
    assert command.etag == (b"m" * 16).hex()
    if size:
        assert isinstance(command.body, InlineBody)
        assert command.body.data == data
        assert command.body.blob[:8] == (41).to_bytes(8, "big")
    else:
        assert command.body is None
    assert result is STORED
    assert writer.written == []


@pytest.mark.parametrize("announced", [True, False])
def test_large_bodies_are_durable_before_the_command_names_them(announced: bool) -> None:
    """The command names the blob and the holders that made it durable."""
    link, writer = ScriptedLink(STORED), RecordingWriter()

    put(build(link, writer), Body(LARGE, announced=announced))

    (command,) = link.commands
    assert isinstance(command, PutObject)
    assert isinstance(command.body, BlobBody)
    assert command.body.holders == (NodeId("n1@0"), NodeId("n2@0"))
    assert writer.written == [LARGE]
    assert writer.dropped == []


@pytest.mark.parametrize("size", [10, len(LARGE)])
def test_a_body_that_fails_is_never_proposed(size: int) -> None:
    """Nothing is proposed before the whole body is verified."""
    link, writer = ScriptedLink(), RecordingWriter()

    with pytest.raises(ValueError, match="digest"):
        put(build(link, writer), Body(b"x" * size, failure=ValueError("digest")))

    assert link.commands == []


@pytest.mark.parametrize(
    ("answer", "drops"),
    [
        (STORED, False),
        (Rejection.NO_SUCH_BUCKET, True),
        (Rejection.PRECONDITION_FAILED_IF_MATCH, True),
        (Rejection.BLOB_ALREADY_NAMED, False),
        (Unavailable("no leader"), True),
        (OutcomeUnknown("deadline"), False),
    ],
)
def test_blob_is_dropped_only_after_a_certain_rejection(
    answer: Result | Exception, drops: bool
) -> None:
    """After an unknown outcome the holders keep the blob, and garbage collection decides."""
    link, writer = ScriptedLink(answer), RecordingWriter()
    services = build(link, writer)

    if isinstance(answer, Exception):
        with pytest.raises(type(answer)):
            put(services, Body(LARGE))
    else:
        assert put(services, Body(LARGE)) is answer

    assert bool(writer.dropped) == drops


def test_too_few_holders_write_the_bytes_again_as_another_blob() -> None:
    """After HOLDERS_TOO_FEW, a new command names a new blob and the first blob is dropped."""
    link, writer = ScriptedLink(Rejection.HOLDERS_TOO_FEW, STORED), RecordingWriter()

    result = put(build(link, writer), Body(LARGE))

    first, second = link.commands
    assert isinstance(first, PutObject)
    assert isinstance(second, PutObject)
    assert isinstance(first.body, BlobBody)
    assert isinstance(second.body, BlobBody)
    assert first.body.blob != second.body.blob
    assert writer.written == [LARGE, LARGE]
    assert writer.dropped == [first.body.blob]
    assert result is STORED


class PlacingWriter(RecordingWriter):
    def is_impaired(self, member):
        return False

    async def write(self, chunks, *, substitutes=0, **arguments):
        return await super().write(chunks, **arguments)

    async def drop(self, blob_id, members, unconfirmed):
        self.dropped.append(blob_id)


def test_retry_meets_a_raised_quorum_that_the_local_catalog_does_not_show_yet() -> None:
    """A storage node gets the rejection before it gets the entry that raised the replicas."""
    link = ScriptedLink(Rejection.HOLDERS_TOO_FEW, STORED)
    link.state = replace(link.state, policy=replace(FULL_REPLICATION, replicas=1), write_quorum=1)

    put(build(link, PlacingWriter()), Body(LARGE))

    assert [len(command.body.holders) for command in link.commands] == [1, 2]


@pytest.mark.parametrize("failure", [Unavailable("all away"), Corruption("all gone")])
def test_unreadable_blob_makes_the_retry_unavailable(failure: Exception) -> None:
    """The rejection was certain, so the client gets a 503 and the blob is dropped."""
    link, writer = ScriptedLink(Rejection.HOLDERS_TOO_FEW), RecordingWriter()
    reader = ScriptedReader(failure=failure)

    with pytest.raises(Unavailable):
        put(build(link, writer, reader), Body(LARGE))

    assert writer.dropped == reader.asked


def test_repeated_holders_too_few_ends_in_a_rejection() -> None:
    """The number of attempts is bounded, and every blob is dropped."""
    link, writer = ScriptedLink(*[Rejection.HOLDERS_TOO_FEW] * 9), RecordingWriter()

    result = put(build(link, writer), Body(LARGE))

    assert result is Rejection.HOLDERS_TOO_FEW
    assert len(writer.dropped) == len(writer.written)


def copying(
    answers: Sequence[Result], sources: Sequence[FoundObject], on_compute: Callable[[bytes], None]
) -> tuple[Result, list[Command]]:
    link = ScriptedLink(*answers)
    left = list(sources)

    class Hash:
        def update(self, data: bytes) -> None:
            on_compute(data)

        def digest(self) -> bytes:
            return CHECKSUM.digest

    async def find(*_: object, **__: object) -> FoundObject:
        return left.pop(0)

    request = CopyRequest(
        target=TARGET,
        source=ObjectRef(TARGET.access_key, "b", "s"),
        headers=None,
        algorithm=CHECKSUM.algorithm,
    )
    with ThreadPoolExecutor(1) as executor:
        services = build(link, RecordingWriter(), copier=Copier(lambda _: Hash(), executor))
        services.reader.find = find  # type: ignore[method-assign]
        return asyncio.run(
            services.copies.copy(services.sessions.internal(), request)
        ), link.commands


def found(commit_index: int, data: bytes) -> FoundObject:
    record = ObjectRecord(
        blob=BlobId(b"b" * 16),
        inline=True,
        size_bytes=len(data),
        etag="e",
        md5=b"m" * 16,
        modified_ms=1,
        checksum=CHECKSUM,
        headers=StoredHeaders(),
        commit_index=commit_index,
    )
    return FoundObject(record=record, data=data, crc64=b"", holders=())


def test_a_copy_whose_source_changed_starts_over() -> None:
    """Bytes that were read beforehand count only if apply still finds that source version."""
    read: list[bytes] = []

    result, commands = copying(
        [Rejection.SOURCE_CHANGED, STORED], [found(3, b"old"), found(5, b"new")], read.append
    )

    assert result is STORED
    assert read == [b"old", b"new"]
    indexes = [each.expect_commit_index for each in commands if isinstance(each, CopyObject)]
    assert indexes == [3, 5]


def test_delete_is_committed_even_if_its_response_is_lost() -> None:
    """A failure at ``delete.after_commit`` loses the response, and a plain retry succeeds."""
    link = ScriptedLink(Done(), Done())
    services = build(link, RecordingWriter())
    session = services.sessions.internal()
    failpoints.arm(armed("delete.after_commit=eio"), test_mode=True)
    try:
        with pytest.raises(OSError, match=r"delete\.after_commit"):
            asyncio.run(services.objects.delete(session, TARGET, ALWAYS))
    finally:
        failpoints.arm(None, test_mode=False)
    assert link.answers == [Done()]  # committed before the failpoint

    assert asyncio.run(services.objects.delete(session, TARGET, ALWAYS)) == Done()
    assert [type(command) for command in link.commands] == [DeleteObject, DeleteObject]
