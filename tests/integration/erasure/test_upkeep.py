"""Lost nodes, scrub, backup, restore and the offline commands on a cluster with encoded blobs."""

import asyncio
import json
import shutil
from contextlib import contextmanager
from itertools import combinations

import pytest

from sos.tools.movers.backup.hold import hold_garbage
from sos.tools.transfer.export_client import open_export
from sos.tools.transfer.missing_client import MissingClient
from tests.support.cluster.backups import admin, restored, run, succeed
from tests.support.cluster.bulk import all_bodies, client_of
from tests.support.cluster.fragments import (
    QUICK_UNLINKS,
    WAIT_S,
    files_of,
    flip_bit,
    holder_of,
    record_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    catalog_view,
    check_all,
    check_disk,
    content,
    delete_ok,
    get,
    get_settled,
    make_bucket,
    put_ok,
    referenced_blobs,
    until,
)
from tests.support.cluster.operator import run_json

pytestmark = pytest.mark.timeout(900)

SIZES = {"inline": KIB, "small": 40 * KIB, "least": MIB, "odd": 4 * MIB + 3}
OBJECTS = {key: content(key, size) for key, size in SIZES.items()}


@contextmanager
def encoded_cluster(directory, scheme="2+1", count=3):
    with Cluster(directory, count=count, environment=QUICK_UNLINKS) as cluster:
        cluster.start(ready_s=WAIT_S)
        node = cluster.nodes[0]
        make_bucket(node)
        for key, body in OBJECTS.items():
            put_ok(node, key, body)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        start_encoding(node, scheme)
        wait_encoded(cluster, scheme)
        yield cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with encoded_cluster(tmp_path_factory.mktemp("upkeep")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.wait_in_sync(deadline_s=WAIT_S)
    wait_encoded(shared, "2+1")
    return shared


@pytest.fixture(scope="module")
def backup(shared, tmp_path_factory):
    path = tmp_path_factory.mktemp("backup")
    succeed("backup", "create", path, *admin(shared.nodes[1]))
    return path


def fragment_files(cluster, key):
    return [files_of(cluster, one.blob)[0] for one in record_of(cluster.nodes[0], key).fragments]


def read_everything(node):
    for key, body in OBJECTS.items():
        assert get_settled(node, key, deadline_s=WAIT_S).body == body, (node.name, key)


def scrub(cluster, code=0):
    done = run("scrub", "--now", "--json", *admin(cluster.nodes[0]))
    assert done.returncode == code, done
    return json.loads(done.stdout)


# --- scrub ----------------------------------------------------------------------------------------
def test_scrub_repairs_a_corrupt_parity_fragment_and_a_missing_data_fragment(cluster):
    flip_bit(fragment_files(cluster, "odd")[2])
    fragment_files(cluster, "least")[0].unlink()

    rows = scrub(cluster)["nodes"]

    assert sum(row["found"] for row in rows) >= 1  # A comparison may find the missing file first.
    assert all((row["repaired"], row["damaged_blobs"]) == (row["found"], 0) for row in rows)
    wait_encoded(cluster, "2+1")
    check_all(cluster, OBJECTS)
    assert not any("scrub.blob.damaged" in node.log_alarms(1000) for node in cluster.nodes)


@pytest.mark.long
def test_scrub_repairs_fragments_that_are_corrupt_in_different_blocks(cluster):
    first, second, _ = fragment_files(cluster, "odd")
    flip_bit(first)
    flip_bit(second, MIB + 100)

    run("scrub", "--now", *admin(cluster.nodes[0]))

    wait_encoded(cluster, "2+1")
    check_all(cluster, OBJECTS)


@pytest.mark.long
def test_scrub_names_a_lost_object_and_accepts_a_fragment_that_is_put_back(cluster):
    files = fragment_files(cluster, "odd")
    saved = files[0].read_bytes()
    for file in files[:2]:
        file.unlink()

    (problem,) = scrub(cluster, code=1)["problems"]

    assert problem.startswith("1 blobs are damaged")
    assert problem.endswith(f": {BUCKET}/odd")
    files[0].write_bytes(saved)
    run("scrub", "--now", *admin(cluster.nodes[0]))
    wait_encoded(cluster, "2+1")
    check_all(cluster, OBJECTS)


# --- backup and restore ---------------------------------------------------------------------------
def test_backup_stores_each_blob_once_and_restores_it_whole(backup, tmp_path):
    stored_bytes = sum(path.stat().st_size for path in backup.rglob("*") if path.is_file())
    assert stored_bytes < 1.1 * sum(SIZES.values())
    succeed("backup", "verify", backup)
    done = run("restore", backup, "--data", tmp_path / "advice")
    assert "`sos cluster set erasure 2+1`" in done.stdout

    with restored(backup, tmp_path) as node:
        read_everything(node)

        assert [one.is_replicated for one in referenced_blobs(node)] == [True] * 3

        def can_encode_again():
            with catalog_view(node) as view:
                return len(view.encodable_ids()) == 2

        until(can_encode_again, "the large blobs are candidates", WAIT_S)


def test_export_announces_as_many_rows_as_it_sends(cluster):
    async def counts():
        async with client_of(cluster.nodes[0].admin_port) as client, open_export(client) as export:
            return export.info.row_count, sum([len(batch) async for batch in export.rows()])

    announced, sent = asyncio.run(counts())
    assert announced == sent


@pytest.mark.long
def test_restore_missing_brings_back_only_the_blob_with_too_few_fragments(tmp_path):
    with encoded_cluster(tmp_path) as cluster:
        node, backup = cluster.nodes[0], tmp_path / "backup"
        succeed("backup", "create", backup, *admin(node))
        for file in (*fragment_files(cluster, "odd")[1:], fragment_files(cluster, "least")[0]):
            file.unlink()

        result = succeed("restore", backup, "--missing", *admin(node))

        assert (result["restored_count"], result["restored_bytes"]) == (1, SIZES["odd"])
        assert (result["checked_count"], result["missing_count"]) == (3, 0)
        check_all(cluster, OBJECTS)


def test_restore_missing_finds_and_replaces_corrupt_fragments(cluster, backup):
    for file in fragment_files(cluster, "odd")[:2]:
        flip_bit(file, offset=2 * MIB - 1)  # Opening a file verifies only its first block.

    result = succeed("restore", backup, "--missing", *admin(cluster.nodes[0]))

    assert (result["restored_count"], result["missing_count"]) == (1, 0)
    check_all(cluster, OBJECTS)


def test_restored_blob_that_is_encoded_before_its_batch_ends_is_not_sent_again(cluster):
    node, calls = cluster.nodes[0], []
    lost = record_of(node, "least")
    for file in fragment_files(cluster, "least")[:2]:
        file.unlink()

    def is_encoded_again():
        fragments = record_of(node, "least").fragments
        return fragments and fragments[0].blob != lost.fragments[0].blob

    async def send(call):
        calls.append(call)
        await call.send_message([lost.blob, None])
        await call.send_bytes(OBJECTS["least"])
        await call.send_message([True])
        await asyncio.to_thread(until, is_encoded_again, "the blob is encoded again", WAIT_S)

    async def store():
        async with client_of(node.admin_port) as bulk:
            return await MissingClient(bulk).store(send, {})

    assert [outcome.is_ok for outcome in asyncio.run(store())] == [True]
    assert len(calls) == 1


@pytest.mark.long
def test_export_reads_blobs_that_are_encoded_or_deleted_after_its_snapshot(cluster):
    node = cluster.nodes[0]
    bodies = {key: content(key, MIB + 1) for key in ("deleted", "encoded", "both")}
    put_ok(node, "deleted", bodies["deleted"])
    until(lambda: record_of(node, "deleted").scheme, "the blob is encoded", WAIT_S)
    wait_encoded(cluster, "2+1")
    run_json(node, "cluster", "set", "erasure-after", "1h")
    for key in ("encoded", "both"):
        put_ok(node, key, bodies[key])
    expected = {record_of(node, key).blob: body for key, body in bodies.items()}

    def change():
        delete_ok(node, "deleted")
        run_json(node, "cluster", "set", "erasure-after", "1s")
        until(
            lambda: all(record_of(node, k).scheme for k in ("encoded", "both")), "encoded", WAIT_S
        )
        delete_ok(node, "both")

    async def export_all():
        async with (
            client_of(node.admin_port) as client,
            hold_garbage([client.address], ROOT_SECRET_KEY),
            open_export(client) as export,
        ):
            await asyncio.to_thread(change)
            return await all_bodies(export, [*expected])

    assert asyncio.run(export_all()) == expected
    delete_ok(node, "encoded")


# --- lost nodes -----------------------------------------------------------------------------------
def read_after_every_loss(cluster, lost_count):
    down = ()
    for lost in (*combinations(cluster.nodes, lost_count), ()):
        for node in cluster.nodes:
            if node in lost and node not in down:
                node.kill()
            elif node in down and node not in lost:
                cluster.start_node(node)
        down = lost
        survivors = [node for node in cluster.nodes if node not in lost]
        cluster.wait_ready(survivors, deadline_s=WAIT_S)
        for node in survivors:
            read_everything(node)


def test_everything_is_readable_without_any_one_of_three_nodes(cluster):
    read_after_every_loss(cluster, 1)


@pytest.mark.long
def test_everything_is_readable_without_any_two_of_six_nodes(tmp_path):
    with encoded_cluster(tmp_path, "4+2", count=6) as cluster:
        read_after_every_loss(cluster, 2)


@pytest.mark.long
def test_rejoined_node_keeps_its_fragments_and_a_wiped_node_gets_new_ones(cluster):
    first, second, _ = (holder_of(cluster, f) for f in record_of(cluster.nodes[0], "odd").fragments)
    needed = fragment_files(cluster, "odd")[1]
    cluster.stop_node(first, deadline_s=WAIT_S)
    cluster.wait_ready([node for node in cluster.nodes if node is not first], deadline_s=WAIT_S)
    needed.unlink()  # The blob now depends on the file that the rejoining node keeps.
    done = run("rejoin", first.data, "--yes")
    assert done.returncode == 0, done.stderr
    cluster.start_node(first)
    cluster.wait_ready(deadline_s=WAIT_S)
    until(lambda: get(second, "odd").body == OBJECTS["odd"], "the object is readable", WAIT_S)
    cluster.wait_in_sync(deadline_s=WAIT_S)
    wait_encoded(cluster, "2+1")

    cluster.stop_node(second, deadline_s=WAIT_S)
    shutil.rmtree(second.data)
    cluster.start_node(second)
    cluster.wait_ready(deadline_s=WAIT_S)
    wait_encoded(cluster, "2+1")
    check_all(cluster, OBJECTS)


def recover_alone(cluster, node):
    for one in cluster.nodes:
        cluster.stop_node(one, deadline_s=WAIT_S)
    done = run("recover", node.data, "--only", node.name, "--yes")
    assert done.returncode == 0, done.stderr
    cluster.start_node(node)
    cluster.wait_ready([node], deadline_s=WAIT_S)


def test_recover_needs_k_fragments_of_a_body_that_was_encoded_on_arrival(tmp_path):
    with Cluster(tmp_path, count=3) as cluster:
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        first, second, third = cluster.nodes
        run_json(first, "cluster", "set", "erasure", "2+1", "--yes")
        make_bucket(first)

        def is_encoded():
            put_ok(first, "odd", OBJECTS["odd"])
            assert all(get(node, "odd").body == OBJECTS["odd"] for node in cluster.nodes)
            return record_of(first, "odd").scheme

        until(is_encoded, "an upload is encoded on arrival", WAIT_S)
        for node in cluster.nodes:
            node.kill()

        alone = run("recover", third.data, "--only", third.name, "--yes")
        assert "MAY BE LOST: the bytes of" in alone.stdout + alone.stderr
        for node in (first, second):
            done = run("recover", node.data, "--only", f"{first.name},{second.name}", "--yes")
            assert done.returncode == 0, done.stderr
            assert "MAY BE LOST: the bytes of" not in done.stdout + done.stderr
        for node in (first, second):
            cluster.start_node(node)
        cluster.wait_ready([first, second], deadline_s=WAIT_S)
        until(lambda: get(second, "odd").body == OBJECTS["odd"], "the object is readable", WAIT_S)


@pytest.mark.long
def test_excluded_nodes_bring_their_fragments_back_when_they_rejoin(tmp_path):
    with encoded_cluster(tmp_path) as cluster:
        survivor, *excluded = cluster.nodes
        recover_alone(cluster, survivor)
        until(lambda: survivor.status()["damaged_blobs"] == 2, "the losses are listed", WAIT_S)

        for node in excluded:
            done = run("rejoin", node.data, "--yes")
            assert done.returncode == 0, done.stderr
            cluster.start_node(node)

        cluster.wait_ready(deadline_s=WAIT_S)
        wait_encoded(cluster, "2+1")
        check_all(cluster, OBJECTS)
        until(lambda: survivor.status()["damaged_blobs"] == 0, "nothing is damaged", WAIT_S)


@pytest.mark.long
def test_only_survivor_uses_the_replica_that_it_had_not_unlinked_yet(tmp_path):
    with Cluster(tmp_path, environment={"SOS_TEST_UNLINK_DELAY_S": "3600"}) as cluster:
        cluster.start(ready_s=WAIT_S)
        node = cluster.nodes[0]
        make_bucket(node)
        put_ok(node, "odd", OBJECTS["odd"])
        check_disk(node)
        start_encoding(node, "2+1")
        until(lambda: record_of(node, "odd").scheme, "the blob is encoded", WAIT_S)
        node.environment.update(QUICK_UNLINKS)

        recover_alone(cluster, node)

        until(lambda: record_of(node, "odd").holders, "the replica is listed", WAIT_S)
        assert get_settled(node, "odd").body == OBJECTS["odd"]


@pytest.mark.long
def test_only_survivor_reports_the_encoded_blobs_as_lost_and_restores_them(cluster, backup):
    """This test ends the shared cluster."""
    node = holder_of(cluster, record_of(cluster.nodes[0], "odd").fragments[2])
    parity = fragment_files(cluster, "odd")[2]
    for one in cluster.nodes:
        cluster.stop_node(one, deadline_s=WAIT_S)
    assert run("verify", node.data).returncode == 3  # It is intact, but has only fragments.
    flip_bit(parity)
    done = run("verify", node.data)
    assert done.returncode != 0
    assert parity.name in done.stdout

    done = run("recover", node.data, "--only", node.name, "--yes")

    assert "the bytes of 2 objects" in done.stdout + done.stderr
    assert run("verify", node.data).stdout.count("too few intact fragments") == 2
    cluster.start_node(node)
    cluster.wait_ready([node], deadline_s=WAIT_S)
    until(lambda: node.status()["damaged_blobs"] == 2, "the losses are listed", WAIT_S)
    assert get_settled(node, "odd").status == 500
    assert succeed("restore", backup, "--missing", *admin(node))["restored_count"] == 2
    read_everything(node)
    until(lambda: node.status()["damaged_blobs"] == 0, "nothing is damaged", WAIT_S)
