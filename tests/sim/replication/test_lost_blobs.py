"""When every replica of a blob is lost, no write that depends on the blob is acknowledged."""

from collections.abc import Callable
from contextlib import closing
from copy import replace
from functools import partial
from typing import Any, Final

import pytest

from sos.base.errors import Corruption
from sos.base.limits import MIB
from sos.blob.store.layout import blob_path
from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import (
    ALWAYS,
    AccessKeyId,
    ChecksumAlgorithm,
    CopySourceCondition,
    Stored,
    StoredHeaders,
    UploadId,
)
from sos.catalog.schema.results import PartFault, PartRefused, Result
from sos.service.objects.requests import (
    CompleteRequest,
    CopyRequest,
    CreateUploadRequest,
    ObjectRef,
    PartCopyRequest,
    PutRequest,
)
from sos.service.services import Services
from tests.support.crash.calls import Run
from tests.support.crash.uploads import upload
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of, etag_of

_KEY: Final = AccessKeyId(ACCESS_KEY)
_OBJECT: Final = ObjectRef(access_key=_KEY, bucket=BUCKET, key="object")
_UPLOADED: Final = ObjectRef(access_key=_KEY, bucket=BUCKET, key="uploaded")
_DATA: Final = body_of(1, 100_000)
_PATIENCE_S: Final = 60.0


def _body() -> Body:
    return Body(_DATA, 0.0, declares_length=True)


async def _put(cases: Services) -> Result:
    headers = StoredHeaders(content_type="a/b")
    return await cases.objects.put(
        cases.sessions.internal(), PutRequest(target=_OBJECT, headers=headers), _body()
    )


async def _begin(cases: Services) -> UploadId:
    request = CreateUploadRequest(_UPLOADED, StoredHeaders(), None, composite=False)
    created: Any = await cases.uploads.create(cases.sessions.internal(), request)
    upload = created.upload
    assert isinstance(await _send_part(cases, upload), Stored)
    return UploadId(upload)


async def _send_part(cases: Services, upload: UploadId) -> Result:
    record: Any = await cases.uploads.find(cases.sessions.internal(), _UPLOADED, upload)
    return await cases.uploads.put_part(
        cases.sessions.internal(), _UPLOADED, record, 1, _body(), is_checksum_sent=False
    )


async def _complete(cases: Services, upload: UploadId) -> Result:
    part = ListedPart(number=1, etag=etag_of(_DATA))
    return await cases.uploads.complete(
        cases.sessions.internal(), _listing(_UPLOADED, upload, part)
    )


def _listing(target: ObjectRef, upload: UploadId, *parts: ListedPart) -> CompleteRequest:
    return CompleteRequest(
        target=target,
        upload=upload,
        parts=parts,
        condition=ALWAYS,
        checksum=None,
        composite=None,
        size_bytes=None,
    )


async def _copy(cases: Services) -> Result:
    copy = replace(_OBJECT, key="copy")
    return await cases.copies.copy(
        cases.sessions.internal(), CopyRequest(target=copy, source=_OBJECT, headers=None)
    )


def _lose_all(cluster: Cluster) -> None:
    """Delete every replica of the size of ``_DATA``, and trigger an inventory comparison."""
    for machine in cluster.machines.values():
        assert machine.store is not None
        with machine.store.view() as view:
            names = [
                record.blob.hex() for record in view.blobs() if record.size_bytes == len(_DATA)
            ]
        for name in names:
            machine.disk.lose_file(f"{machine.blobs}/{name[-2:]}/{name}")
        machine.kill_gateway(0)


def _has_no_holders(cluster: Cluster) -> bool:
    stores = [machine.store for machine in cluster.machines.values()]
    for store in stores:
        assert store is not None
        with store.view() as view:
            if any(record.holders for record in view.blobs() if record.size_bytes == len(_DATA)):
                return False
    return cluster.is_serving()


def test_lost_blob_is_neither_copied_nor_completed() -> None:
    """A client discards its source after a 200, so a 200 must not rely on known lost bytes."""
    cluster = Cluster(1)

    def ask(call: Callable[[Services], Any]) -> Any:
        answers = cluster.call(call)
        assert cluster.world.wait_for(lambda: bool(answers), _PATIENCE_S)
        return answers[0]

    try:
        with capturing_logs(cluster):
            cluster.start()
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
            ask(lambda cases: cases.buckets.create(cases.sessions.internal(), _KEY, BUCKET))
            assert isinstance(ask(_put), Stored)
            upload = ask(_begin)
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
            _lose_all(cluster)
            assert cluster.world.wait_for(lambda: _has_no_holders(cluster), _PATIENCE_S)

            completed = ask(lambda cases: _complete(cases, upload))
            copied = ask(_copy)

            assert completed == PartRefused(fault=PartFault.INVALID, number=1)
            assert isinstance(copied, Corruption)
            assert isinstance(ask(lambda cases: _send_part(cases, upload)), Stored)
            assert isinstance(ask(_put), Stored)
            assert isinstance(ask(lambda cases: _complete(cases, upload)), Stored)
            assert isinstance(ask(_copy), Stored)
    finally:
        cluster.close()


@pytest.mark.parametrize("is_sound", [True, False])
def test_unreported_replica_does_not_count_as_lost(run: Run, is_sound: bool) -> None:
    """P7: a copy succeeds wherever a GET does, even if the catalog lists no replica.

    This is the state after `sos recover` for every blob that a new member had not yet reported.
    """
    cluster, machine = run.cluster, run.machine
    assert isinstance(run.ask(_put), Stored)
    upload_id = run.ask(_begin)
    run.until(cluster.is_whole)
    assert machine.store is not None
    with machine.store.view() as view:
        paths = [blob_path(machine.blobs, record.blob) for record in view.blobs()]
    contents = {path: machine.disk.content(path) for path in paths}
    _lose_all(cluster)
    run.until(lambda: _has_no_holders(cluster))
    cluster.world.run_for(10.0)  # every resync has given up
    for path, content in contents.items():
        with closing(machine.disk.create(path)) as file:
            file.pwrite(content if is_sound else b"rot" + content[3:], 0)
    run.asked = machine

    copied, completed = run.ask(_copy), run.ask(partial(_complete, upload=upload_id))

    assert isinstance(copied, Stored if is_sound else Corruption)
    assert isinstance(completed, Stored if is_sound else PartRefused)


@pytest.mark.parametrize("into", ["object", "part"])
def test_source_overwritten_during_a_copy_is_not_called_damaged(
    run: Run, monkeypatch: pytest.MonkeyPatch, into: str
) -> None:
    """The source's parts are released between the read of its row and the read of the parts."""
    assert isinstance(upload(run.ask, _OBJECT), Stored)
    algorithm = ChecksumAlgorithm.CRC32  # No such checksum is stored, so the source is read.

    async def copy(cases: Services) -> Any:
        session = cases.sessions.internal()
        plain = cases.reader.open

        async def late(session: Any, found: Any, start: int, stop: int) -> Any:
            if found.record.manifest is not None:  # The retry reads the new object undisturbed.
                await _put(cases)
                # This read waits until the write is applied here.
                await cases.reader.find(cases.sessions.internal(), _OBJECT, with_body=False)
            return await plain(session, found, start, stop)

        monkeypatch.setattr(cases.reader, "open", late)
        if into == "object":
            whole = CopyRequest(target=_UPLOADED, source=_OBJECT, headers=None, algorithm=algorithm)
            return await cases.copies.copy(session, whole)
        created: Any = await cases.uploads.create(
            session, CreateUploadRequest(_UPLOADED, StoredHeaders(), algorithm, composite=False)
        )
        record: Any = await cases.uploads.find(session, _UPLOADED, created.upload)
        request = PartCopyRequest(
            target=_UPLOADED,
            number=2,
            source=_OBJECT,
            span=None,
            source_condition=CopySourceCondition(),
        )
        return await cases.uploads.copy_part(session, request, record)

    assert run.ask(copy).etag == etag_of(_DATA)


def test_lost_part_is_reported_before_the_first_byte(run: Run) -> None:
    """Otherwise the status would be 200, and every retry would stream all preceding parts."""
    first, cluster = body_of(2, 5 * MIB), run.cluster

    async def store(cases: Services) -> Any:
        created: Any = await cases.uploads.create(
            cases.sessions.internal(),
            CreateUploadRequest(_OBJECT, StoredHeaders(), None, composite=False),
        )
        record: Any = await cases.uploads.find(cases.sessions.internal(), _OBJECT, created.upload)
        parts = []
        for number, data in enumerate((first, _DATA), 1):
            body = Body(data, 0.0, declares_length=True)
            await cases.uploads.put_part(
                cases.sessions.internal(), _OBJECT, record, number, body, is_checksum_sent=False
            )
            parts.append(ListedPart(number=number, etag=etag_of(data)))
        return await cases.uploads.complete(
            cases.sessions.internal(), _listing(_OBJECT, created.upload, *parts)
        )

    async def open_up_to(stop: int, cases: Services) -> None:
        found: Any = await cases.reader.find(cases.sessions.internal(), _OBJECT, with_body=True)
        await (await cases.reader.open(cases.sessions.internal(), found, 0, stop)).aclose()

    assert isinstance(run.ask(store), Stored)
    run.until(cluster.is_whole)
    _lose_all(cluster)
    run.until(lambda: _has_no_holders(cluster))

    assert isinstance(run.ask(partial(open_up_to, len(first) + 1)), Corruption)
    assert run.ask(partial(open_up_to, len(first))) is None
