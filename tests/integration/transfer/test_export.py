"""Exports from real nodes: one consistent snapshot, and the faults that a client survives."""

import asyncio

import pytest

from sos.catalog.schema import keys, records
from sos.tools.transfer.bulk_client import BulkRefused
from sos.tools.transfer.downloaded_export import download_export
from sos.tools.transfer.export_client import MissingBody, SnapshotGone, open_export
from tests.support.cluster.bulk import all_bodies, all_rows, client_of
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    blob_file,
    blob_of,
    catalog_view,
    check_disk,
    content,
    delete_ok,
    make_bucket,
    put_ok,
)
from tests.support.faults.corruption import corrupt_inline_body


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("export"), count=3) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        yield cluster


def store(cluster, key, size_bytes):
    """Store an object on every node. Return its blob id and its body."""
    body = content(key, size_bytes)
    put_ok(cluster.nodes[0], key, body)
    blobs = {blob_of(node, key) for node in cluster.nodes}
    return blobs.pop(), body


def snapshots(node):
    return list(node.data.glob("catalog/exports/*"))


def exporting(node, work):
    async def run():
        async with client_of(node.admin_port) as client, open_export(client) as export:
            return await work(export)

    return asyncio.run(run())


def test_export_shows_one_index_while_clients_write(cluster):
    node = cluster.nodes[1]
    expected = dict(store(cluster, f"size-{size}", size) for size in (1, 4096, 16384, 16385))
    expected |= dict(store(cluster, f"many-{number}", 16000) for number in range(70))

    async def work(export):
        before = await all_rows(export)
        await asyncio.to_thread(delete_ok, node, "size-4096")
        await asyncio.to_thread(put_ok, node, "later", b"later")
        rows, bodies = await asyncio.gather(all_rows(export), all_bodies(export, [*expected]))
        assert rows == before
        assert bodies == expected
        return export.info, rows

    info, rows = exporting(node, work)

    assert len(rows) == info.row_count
    assert [row.key for row in rows] == sorted({row.key for row in rows})
    assert all(records.is_sealed(row.key, row.value) for row in rows)
    assert all(len(row.key + row.value) < 64 for row in rows if row.key.startswith(keys.INLINE))
    sizes = dict(row.body for row in rows if row.body)
    assert all(sizes[blob] == len(body) for blob, body in expected.items())
    assert snapshots(node) == []


def test_first_body_can_start_at_an_offset(cluster):
    (large, body), (small, other) = store(cluster, "offset", 3 << 20), store(cluster, "tiny", 9)

    async def work(export):
        return [p async for batch in export.bodies([large, small], 1_500_000) for p in batch]

    pieces = exporting(cluster.nodes[0], work)

    assert pieces[0].offset == 1_500_000
    assert b"".join(piece.data for piece in pieces) == body[1_500_000:] + other


def test_damaged_local_bodies_come_from_another_member(cluster):
    node = cluster.nodes[2]
    expected = dict(store(cluster, key, 3 << 20) for key in ("missing", "corrupt"))
    missing, corrupt = expected
    inline, expected[inline] = store(cluster, "inline", 1000)
    check_disk(node)
    blob_file(node, missing).unlink()
    with blob_file(node, corrupt).open("r+b") as file:
        file.seek(2 << 20)
        file.write(b"damage")

    async def work(export):
        corrupt_inline_body(*snapshots(node), expected[inline])
        assert (inline, 1000) in [row.body for row in await all_rows(export)]
        return await all_bodies(export, [*expected])

    assert exporting(node, work) == expected


def test_lost_blob_is_reported_and_the_stream_continues(cluster):
    (lost, _), (kept, body) = (store(cluster, key, 100_000) for key in ("lost", "kept"))
    unknown = bytes(16)
    for node in cluster.nodes:
        cluster.wait(blob_file(node, lost).exists, "the replica")
    for node in cluster.nodes:
        blob_file(node, lost).unlink()

    bodies = exporting(cluster.nodes[0], lambda export: all_bodies(export, [lost, unknown, kept]))
    delete_ok(cluster.nodes[0], "lost")

    assert bodies[lost] == MissingBody(lost, "no member has an intact replica")
    assert isinstance(bodies[unknown], MissingBody)
    assert bodies[kept] == body


def test_lost_inline_body_is_reported_and_the_rows_continue(cluster):
    node = cluster.nodes[0]
    blob, body = store(cluster, "lost-inline", 1000)

    async def work(export):
        before = await all_rows(export)
        corrupt_inline_body(*snapshots(node), body)
        await asyncio.to_thread(delete_ok, node, "lost-inline")
        await asyncio.to_thread(cluster.wait, lambda: all(map(lacks, cluster.nodes)), "the delete")
        assert await all_rows(export) == before
        return await all_bodies(export, [blob])

    def lacks(member):
        with catalog_view(member) as view:
            return view.inline_body(blob) is None

    assert isinstance(exporting(node, work)[blob], MissingBody)


def test_corrupt_row_is_never_exported(cluster):
    node = cluster.nodes[0]
    store(cluster, "a-key-to-corrupt", 1)

    async def work(export):
        (file,) = snapshots(node)
        file.write_bytes(file.read_bytes().replace(b"a-key-to-corrupt", b"a-key-to-corrupu"))
        with pytest.raises(BulkRefused, match="catalog is damaged"):
            await all_rows(export)

    exporting(node, work)


def test_export_resumes_after_its_node_the_leader_is_killed(cluster):
    blob, body = store(cluster, "resumed", 32 << 20)
    node = cluster.leader()
    kills = []

    async def kill_once():
        if not kills:
            kills.append(node.kill())
            cluster.start_node(node)

    async def work(export):
        rows = await all_rows(export)
        assert await all_bodies(export, [blob], kill_once) == {blob: body}
        assert await all_rows(export) == rows

    exporting(node, work)
    cluster.wait_ready()
    assert kills


def test_deleted_snapshot_raises_a_distinct_error(cluster):
    node = cluster.nodes[0]

    async def work(export):
        snapshots(node)[0].unlink()
        with pytest.raises(SnapshotGone):
            await all_rows(export)
        with pytest.raises(SnapshotGone):
            await all_bodies(export, [bytes(16)])

    exporting(node, work)


def test_only_the_snapshot_of_a_dead_client_expires(cluster):
    node = cluster.nodes[0]
    abandoned = node.data / "catalog/exports" / ("cd" * 16)

    async def work(export):
        async with client_of(node.admin_port) as dead:
            await dead.request("export.open", [abandoned.name])
        assert abandoned.exists()
        await asyncio.to_thread(
            cluster.wait, lambda: not abandoned.exists(), "the lease expires", deadline_s=60
        )
        assert await all_rows(export)

    exporting(node, work)


def test_downloaded_snapshot_outlasts_deletes_and_gets_a_corrupt_body_from_a_peer(cluster):
    node = cluster.nodes[0]
    expected = dict(store(cluster, f"downloaded-{size}", size) for size in (3 << 20, 999, 20_000))
    first, inline, _ = expected

    async def run():
        async with client_of(node.admin_port) as client, download_export(client) as export:
            assert snapshots(node) == []
            await asyncio.to_thread(delete_ok, node, "downloaded-20000")
            rows = await all_rows(export)
            assert len(rows) == export.info.row_count
            assert (inline, 999) in [row.body for row in rows]
            bodies = dict.fromkeys(expected, b"")
            async for batch in export.bodies([*expected], 1 << 20):
                for piece in batch:
                    bodies[piece.blob] += piece.data
            return bodies

    corrupt_inline_body(*node.data.glob("catalog/*/data.mdb"), expected[inline])
    assert asyncio.run(run()) == expected | {first: expected[first][1 << 20 :]}
