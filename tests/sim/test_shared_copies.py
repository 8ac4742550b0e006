"""A copy that shares bytes, in a race with the deletion and collection of its source."""

import asyncio
from contextlib import aclosing
from functools import partial

import pytest

from sos.base.errors import Corruption
from sos.base.limits import MIB, UNLINK_DELAY_S
from sos.catalog.schema.commands import CopyObject, ListedPart, UploadPart
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    AccessKeyId,
    Stored,
    StoredHeaders,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.transaction import CopyKey
from sos.service.catalog_access.session import CatalogSession
from sos.service.objects.requests import (
    CompleteRequest,
    CopyRequest,
    CreateUploadRequest,
    ObjectRef,
    PartCopyRequest,
    PutRequest,
)
from sos.service.objects.transaction_requests import TransactionRequest
from sos.service.objects.transactions import Commit
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of, etag_of

SOURCE = ObjectRef(AccessKeyId(ACCESS_KEY), BUCKET, "source")
TARGET = SOURCE._replace(key="target")
FIRST = body_of(1, 5 * MIB)
TAIL = body_of(2, 30_000)
NEWER = body_of(3, 40_000)


async def create(cases, target, algorithm=None):
    session = cases.sessions.internal()
    request = CreateUploadRequest(target, StoredHeaders(), algorithm, composite=False)
    created = await cases.uploads.create(session, request)
    return await cases.uploads.find(session, target, created.upload)


async def complete(cases, target, upload, *results):
    parts = tuple(ListedPart(number=n, etag=part.etag) for n, part in enumerate(results, 1))
    request = CompleteRequest(target, upload.upload, parts, ALWAYS, None, None, None)
    return await cases.uploads.complete(cases.sessions.internal(), request)


async def put_source(cases, bodies=(FIRST, TAIL)):
    upload = await create(cases, SOURCE)
    put_part = partial(cases.uploads.put_part, cases.sessions.internal(), SOURCE, upload)
    results = [
        await put_part(number, Body(data, 0.0, declares_length=True), is_checksum_sent=False)
        for number, data in enumerate(bodies, 1)
    ]
    return await complete(cases, SOURCE, upload, *results)


async def copy_part(cases, span=None, algorithm=None):
    upload = await create(cases, TARGET, algorithm)
    request = PartCopyRequest(TARGET, 1, SOURCE, span, SOURCE_ALWAYS)
    result = await cases.uploads.copy_part(cases.sessions.internal(), request, upload)
    return await complete(cases, TARGET, upload, result) if isinstance(result, Stored) else result


async def copy_object(cases):
    request = CopyRequest(target=TARGET, source=SOURCE, headers=None)
    return await cases.copies.copy(cases.sessions.internal(), request)


async def delete_source(cases):
    await cases.objects.delete(cases.sessions.internal(), SOURCE, ALWAYS)


async def overwrite_source(cases):
    request = PutRequest(SOURCE, StoredHeaders())
    await cases.objects.put(
        cases.sessions.internal(), request, Body(NEWER, 0.0, declares_length=True)
    )


async def read_target(cases):
    session = cases.sessions.internal()
    found = await cases.reader.find(session, TARGET, with_body=True)
    async with aclosing(cases.reader.read(session, found, 0, found.record.size_bytes)) as chunks:
        return etag_of(b"".join([bytes(chunk) async for chunk in chunks]))


def blobs(run):
    return run.ask(lambda cases: cases.sessions.internal().read(lambda view: list(view.blobs())))


def blob_sizes(run):
    return sorted(record.size_bytes for record in blobs(run))


def lists_holders(machine):
    with machine.store.view() as view:
        return any(record.holders for record in view.blobs())


def has_files(run, records):
    machines = run.cluster.machines.values()
    return any(machine.durable_files(record.blob) for machine in machines for record in records)


@pytest.mark.parametrize("copy", [copy_part, copy_object])
@pytest.mark.parametrize("change", [delete_source, overwrite_source])
def test_source_collected_before_the_commit_is_not_shared(run, monkeypatch, copy, change):
    """P13: the source's files are unlinked between the copy's lookup and its command."""
    assert isinstance(run.ask(put_source), Stored)
    propose, delayed, old = CatalogSession.propose, [], blobs(run)
    assert has_files(run, old)

    async def race(cases):
        async def late(session, command, attempt=None):
            is_part = isinstance(command, UploadPart) and command.extents
            is_object = isinstance(command, CopyObject) and command.shared_parts
            if (is_part or is_object) and not delayed:
                delayed.append(command)
                await change(cases)
                while has_files(run, old):  # noqa: ASYNC110 - the disks are simulated
                    await asyncio.sleep(0.1)
            return await propose(session, command, attempt)

        monkeypatch.setattr(CatalogSession, "propose", late)
        return await copy(cases)

    result = run.ask(race)

    assert delayed
    if change is delete_source:
        assert result is Rejection.NO_SUCH_SOURCE_KEY
    else:
        # A CopyObject that has outlasted its deadline leaves the retry to the client.
        assert isinstance(run.ask(copy) if result is Rejection.SOURCE_CHANGED else result, Stored)
        assert run.ask(read_target) == etag_of(NEWER)
    assert len(FIRST) not in blob_sizes(run)


@pytest.mark.parametrize("copy", [copy_part, copy_object])
def test_copy_keeps_the_files_of_its_deleted_source(run, copy):
    run.ask(put_source)
    assert isinstance(run.ask(copy), Stored)

    run.ask(delete_source)
    run.cluster.world.run_for(UNLINK_DELAY_S + 5)

    assert run.ask(read_target) == etag_of(FIRST + TAIL)
    assert blob_sizes(run) == [len(TAIL), len(FIRST)]


@pytest.mark.parametrize("copy", [copy_part, copy_object])
def test_loss_that_nothing_has_found_yet_fails_the_copy(run, copy):
    run.ask(partial(put_source, bodies=(TAIL,)))
    run.until(run.cluster.is_whole)
    (record,) = blobs(run)
    for machine in run.cluster.machines.values():
        (path,) = machine.durable_files(record.blob)
        machine.disk.lose_file(path)

    assert isinstance(run.ask(copy), Corruption)


def test_lost_part_is_not_shared(run):
    """A client deletes its source after a 200, so a 200 must not rely on known lost bytes."""
    run.ask(partial(put_source, bodies=(TAIL,)))
    assert isinstance(run.ask(copy_object), Stored)
    run.until(run.cluster.is_whole)
    (record,) = blobs(run)
    machines = run.cluster.machines.values()
    for machine in machines:
        (path,) = machine.durable_files(record.blob)
        machine.disk.lose_file(path)
        machine.kill_gateway(0)
    run.until(lambda: run.cluster.is_serving() and not any(map(lists_holders, machines)))

    def copy_again(cases):
        request = CopyRequest(target=SOURCE, source=TARGET, headers=None)
        return cases.copies.copy(cases.sessions.internal(), request)

    def transact(cases):
        request = TransactionRequest((CopyKey(key=TARGET.key, source=SOURCE.key),))
        commit = Commit(
            access_key=SOURCE.access_key,
            bucket=BUCKET,
            request=request,
            call=None,
            encryption=None,
            may_be_large=False,
        )
        return cases.transactions.commit(cases.sessions.internal(), commit)

    for copy in (copy_part, copy_object, copy_again, transact):
        assert isinstance(run.ask(copy), Corruption)
