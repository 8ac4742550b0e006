"""`sos restore --missing` returns blobs to a running cluster, after a loss or `--metadata-only`."""

import asyncio
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from sos.base.limits import KIB, MIB
from sos.service.ingest.messages import Status
from sos.tools.transfer.bulk_client import BulkRefused
from sos.tools.transfer.missing_client import MissingClient
from tests.support.cluster import backups
from tests.support.cluster.bulk import client_of
from tests.support.cluster.encryption import SSE_C, SSE_S3
from tests.support.cluster.membership import address_of, member_done
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    blob_file,
    blobs_on_disk,
    check_disk,
    content,
    referenced_blobs,
    temporary_files,
    until,
)
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import (
    LARGE,
    admin_of,
    back_up,
    damaged_copy,
    fill,
    sos,
    sos_json,
    versions,
)
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

# The superset allows SSE-C over HTTP.
ENCRYPTING = {"SOS_MASTER_KEY": content("master key", 32).hex(), "SOS_S3_SUPERSET": "true"}
DISK_BYTES = 44 * MIB
BULK = {f"k{number}": content(f"k{number}", MIB) for number in range(40)}


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """A backup that 0.9.0 made of a cluster with `replicas 2`. It is larger than ``DISK_BYTES``."""
    directory = tmp_path_factory.mktemp("released")
    program = checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("program"))
    with Cluster(directory, count=2, environment=ENCRYPTING) as cluster:
        for node in cluster.nodes:
            node.program = program
        cluster.start()
        cluster.wait_in_sync()
        s3 = s3_client(node)
        fill(s3, "data")
        run_json(node, "cluster", "set", "replicas", "2", "--yes")
        until(lambda: node.status()["master_key"]["current"], "the master key is in use", 30.0)
        s3.create_bucket(Bucket="bulk")
        for key, body in BULK.items():
            s3.put_object(Bucket="bulk", Key=key, Body=body, **SSE_S3)
        s3.put_object(Bucket="bulk", Key="customer", Body=LARGE, **SSE_C)
        backup = directory / "backup"
        create = ("backup", "create", backup, "--no-encryption", *admin_of(node))
        variables = backups.environment()
        del variables["SOS_BACKUP_PASSPHRASE"]
        subprocess.run(
            [sys.executable, "-m", "sos", *create], cwd=program, env=variables, check=True
        )
        return SimpleNamespace(backup=backup, versions=versions(s3, "data"))


def check_objects(node, released):
    s3 = s3_client(node)
    assert versions(s3, "data") == released.versions
    for key, body in BULK.items():
        assert s3.get_object(Bucket="bulk", Key=key)["Body"].read() == body
    assert s3.get_object(Bucket="bulk", Key="customer", **SSE_C)["Body"].read() == LARGE


def small_disk(stack, path, size_bytes=DISK_BYTES):
    path.mkdir()
    stack.enter_context(tmpfs.small_disk(path, size_bytes))
    return ["--blob-dir", str(path)]


def add_node(cluster, name, flags=()):
    new = cluster.new_node(name, join=cluster.nodes[:1])
    new.flags += flags
    cluster.start_node(new)
    member_done(cluster.nodes[0], "add", f"{name}={address_of(new)}")
    cluster.wait_ready([new])
    return new


def wait_whole(node):
    def is_whole():
        status = node.status()
        counts = ("damaged_blobs", "unreachable_blobs", "blobs_at_risk")
        return all(status[name] == 0 for name in counts)

    until(is_whole, "the status shows no missing replica", 60.0)


@needs("tmpfs")
@pytest.mark.timeout(400)  # Five nodes start, one after the other.
@pytest.mark.long
def test_backup_larger_than_any_disk_is_restored_to_several_nodes(released, tmp_path):
    with ExitStack() as stack, backups.unstarted_node(tmp_path) as cluster:
        cluster.variables |= ENCRYPTING
        (first,) = cluster.nodes
        first.flags += small_disk(stack, tmp_path / "disk1")
        whole = ("restore", released.backup, "--data", first.data, *first.flags)
        refused = sos(*whole)
        assert refused.returncode == 1
        assert "--metadata-only" in refused.stderr
        assert not first.data.exists()

        done = sos(*whole, "--metadata-only")
        assert done.returncode == 0, done.stderr
        assert "sos cluster set replicas 2" in done.stdout
        assert "44 blobs" in done.stdout
        cluster.start()
        s3 = s3_client(first)
        assert s3.get_object(Bucket="data", Key="doc")["Body"].read() == b"newest"
        for key in ("big", "parts"):
            with pytest.raises(ClientError, match="sos restore --missing"):
                s3.get_object(Bucket="data", Key=key)
        until(lambda: first.status()["damaged_blobs"] == 44, "the status counts the blobs", 30.0)
        assert "--missing" in sos("status", *admin_of(first)).stdout

        second = add_node(cluster, "n2", small_disk(stack, tmp_path / "disk2"))
        run_json(first, "cluster", "set", "replicas", "2", "--yes")
        missing = ("restore", released.backup, "--missing", *admin_of(second))
        refused = sos(*missing)
        assert refused.returncode == 1
        assert "add nodes or disks" in refused.stderr
        assert not any(record.holders for record in referenced_blobs(first))

        third = add_node(cluster, "n3", small_disk(stack, tmp_path / "disk3"))
        killed = backups.run(
            *missing,
            failpoint="restore.missing.sent=kill:30",
            variables={"SOS_BACKUP_PASSPHRASE": ""},
        )
        assert killed.returncode == -signal.SIGKILL
        until(lambda: any(one.holders for one in referenced_blobs(second)), "some are back", 30.0)
        result = sos_json(*missing)
        assert 0 < result["restored_count"] < 44
        assert (result["checked_count"], result["missing_count"]) == (44, 0)
        check_objects(first, released)

        wait_whole(first)
        assert sos_json(*missing)["restored_count"] == 0
        cluster.stop_node(first)
        cluster.wait_ready([second, third])
        check_objects(third, released)


@needs("tmpfs")
def test_blobs_avoid_a_member_that_has_no_room_for_them(released, tmp_path):
    """Placement gives n1 half of the blobs, but another program has taken most of its disk."""
    with ExitStack() as stack, backups.unstarted_node(tmp_path) as cluster:
        cluster.variables |= ENCRYPTING
        (first,) = cluster.nodes
        first.flags += small_disk(stack, tmp_path / "disk1", 60 * MIB)
        sos_json("restore", released.backup, "--data", first.data, *first.flags, "--metadata-only")
        (tmp_path / "disk1" / "ballast").write_bytes(bytes(55 * MIB))
        cluster.start()
        run_json(first, "cluster", "set", "replicas", "1", "--yes")
        add_node(cluster, "n2", small_disk(stack, tmp_path / "disk2", 60 * MIB))

        sos_json("restore", released.backup, "--missing", *admin_of(first))

        check_objects(first, released)


@needs("tmpfs")
@pytest.mark.long
@pytest.mark.timeout(900)
def test_backup_that_fits_only_as_fragments_is_encoded_as_it_returns(released, tmp_path):
    """The disks have too little space even for two replicas of each blob."""
    with ExitStack() as stack, backups.unstarted_node(tmp_path) as cluster:
        cluster.variables |= ENCRYPTING | {"SOS_TEST_UNLINK_DELAY_S": "3"}
        (first,) = cluster.nodes
        first.flags += small_disk(stack, tmp_path / "disk-n1", 32 * MIB)
        sos_json("restore", released.backup, "--data", first.data, *first.flags, "--metadata-only")
        cluster.start()
        for name in ("n2", "n3"):
            add_node(cluster, name, small_disk(stack, tmp_path / f"disk-{name}", 32 * MIB))
        run_json(first, "cluster", "set", "erasure-after", "1s")
        run_json(first, "cluster", "set", "erasure", "2+1", "--yes")

        result = sos_json("restore", released.backup, "--missing", *admin_of(first))

        assert result["missing_count"] == 0
        check_objects(first, released)


@needs("tmpfs")
def test_one_node_is_restored_to_several_disks(released, tmp_path):
    with ExitStack() as stack, backups.unstarted_node(tmp_path) as cluster:
        cluster.variables |= ENCRYPTING
        (node,) = cluster.nodes
        for name, size_bytes in (("small", 12 * MIB), ("large", DISK_BYTES)):
            node.flags += small_disk(stack, tmp_path / name, size_bytes)
        command = ("restore", released.backup, "--data", node.data, *node.flags)
        assert sos(*command, SOS_FAILPOINTS="restore.blob.partial=kill:30").returncode < 0

        result = sos_json(*command)

        assert (result["backup_replicas"], result["missing_count"]) == (2, 0)
        assert not blobs_on_disk(node)
        assert sos("verify", node.data).returncode == 0
        cluster.start()
        check_objects(node, released)


# --- a cluster that has lost blobs ----------------------------------------------------------------
@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A running cluster with `replicas all`, and its backup. Each test leaves it repaired."""
    directory = tmp_path_factory.mktemp("site")
    with Cluster(directory, count=2) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        s3 = s3_client(node)
        fill(s3, "data")
        s3.create_bucket(Bucket="other")
        back_up(node, directory / "backup")
        yield SimpleNamespace(
            nodes=cluster.nodes,
            node=node,
            s3=s3,
            backup=directory / "backup",
            versions=versions(s3, "data"),
        )


def lose(site, blobs=None):
    """Delete files behind the nodes' backs, so that the catalog still lists the replicas."""
    for node in site.nodes:
        for blob in blobs or blobs_on_disk(node):
            blob_file(node, blob).unlink()


def put_and_lose(site, key, body):
    before = blobs_on_disk(site.node)
    site.s3.put_object(Bucket="other", Key=key, Body=body)
    (blob,) = blobs_on_disk(site.node) - before
    lose(site, [blob])
    return blob


def test_lost_blobs_return_and_the_others_are_named(site, tmp_path):
    lose(site)
    put_and_lose(site, "newer", content("after the backup", 40 * KIB))
    damaged = damaged_copy(site.backup, tmp_path / "damaged", LARGE)

    result = sos_json("restore", damaged, "--missing", *admin_of(site.node), code=1)

    assert (result["restored_count"], result["missing_count"]) == (2, 2)
    assert {(row["key"], row["version_id"], row["is_damaged"]) for row in result["omitted"]} == {
        ("newer", "null", False),
        ("big", site.versions["big"][1]["id"], True),
    }
    site.s3.delete_object(Bucket="other", Key="newer")
    result = sos_json("restore", site.backup, "--missing", *admin_of(site.node))
    assert (result["restored_count"], result["omitted"]) == (1, [])
    assert versions(site.s3, "data") == site.versions
    assert not site.node.status()["lifecycle_paused"]
    wait_whole(site.node)
    assert [check_disk(node) for node in site.nodes] == [3, 3]


def test_restore_into_the_original_bucket_repairs_its_objects(site, tmp_path):
    lose(site)
    words = ("--bucket", "data", "--into", "data", *admin_of(site.node))
    damaged = damaged_copy(site.backup, tmp_path / "damaged", LARGE)

    result = sos_json("restore", damaged, *words, "--prefix", "big", code=1)

    assert result["repaired_count"] == 1
    assert [row["version_id"] for row in result["omitted"]] == [site.versions["big"][1]["id"]]
    assert sos_json("restore", site.backup, *words)["repaired_count"] == 2
    assert versions(site.s3, "data") == site.versions


def test_backup_of_another_cluster_is_refused(site, released):
    done = sos("restore", released.backup, "--missing", *admin_of(site.node))
    assert done.returncode == 2
    assert "not backups of the cluster" in done.stderr


def find_names(site, pages):
    """Return the keys that use the blobs in ``pages``, and the number of calls to the node."""
    routes = []

    async def run():
        async with client_of(site.node.admin_port) as bulk:
            call = bulk.call

            def counted(route, arguments):
                routes.append(route)
                return call(route, arguments)

            bulk.call = counted
            return {name.key async for name in MissingClient(bulk).objects(lambda: pages)}

    return asyncio.run(run()), len(routes)


def test_one_scan_names_the_objects_of_all_pages(site):
    pages = [[blob] for blob in sorted(blobs_on_disk(site.node))]
    keys, call_count = find_names(site, pages)
    assert "big" in keys
    assert call_count == 1
    assert find_names(site, [[bytes(16)]]) == (set(), 1)
    with pytest.raises(BulkRefused, match="ascending order"):
        find_names(site, pages[::-1])


def store(site, send):
    async def run():
        async with client_of(site.node.admin_port) as bulk:
            return await MissingClient(bulk).store(send, {})

    return [outcome.status for outcome in asyncio.run(run())]


def test_wrong_bytes_are_not_stored(site):
    body = content("right", 40 * KIB)
    blob = put_and_lose(site, "wrong", body)

    async def send(call):
        for wrong in (body[::-1], body[:-1], body + b"x"):
            await call.send_message([blob, wrong])

    assert store(site, send) == [Status.BAD_DIGEST] * 3
    assert not any(blob in blobs_on_disk(node) for node in site.nodes)
    site.s3.delete_object(Bucket="other", Key="wrong")


def test_object_deleted_during_its_restore_leaves_no_file(site):
    body = content("deleted", 3 * MIB)
    blob = put_and_lose(site, "deleted", body)

    def delete():
        until(lambda: temporary_files(site.node), "the write has begun", 20.0)
        site.s3.delete_object(Bucket="other", Key="deleted")
        for node in site.nodes:
            assert s3_client(node).list_objects_v2(Bucket="other")["KeyCount"] == 0

    async def send(call):
        await call.send_message([blob, None])
        await call.send_bytes(body)
        await asyncio.to_thread(delete)
        await call.send_message([True])

    assert store(site, send) == [Status.NOT_FOUND]
    # Garbage collection unlinks the files, once the deletion is durable.
    until(
        lambda: not any(blob in blobs_on_disk(node) for node in site.nodes), "no file is left", 40.0
    )


# --- a disk that has outlived its data directory --------------------------------------------------
def test_surviving_disk_is_reused_only_on_request_and_keeps_every_blob(tmp_path):
    disk, backup = tmp_path / "disk", tmp_path / "backup"
    with backups.unstarted_node(tmp_path) as cluster:
        (node,) = cluster.nodes
        node.flags += ["--blob-dir", str(disk)]
        cluster.start()
        s3 = s3_client(node)
        fill(s3, "data")
        back_up(node, backup)
        expected = versions(s3, "data")
        s3.put_object(Bucket="data", Key="newer", Body=BULK["k0"])
        busy = sos("restore", backup, "--data", tmp_path / "second", *node.flags, "--reuse-disks")
        assert "in use by a running node" in busy.stderr
        cluster.stop_node(node)
        shutil.rmtree(node.data)
        corrupt = max(disk.glob("??/*"), key=lambda file: file.stat().st_size)
        corrupt.write_bytes(corrupt.read_bytes()[:MIB])
        before = backups.file_digests(disk)
        assert backups.run(*cluster.arguments(node), variables=cluster.variables).returncode == 2

        # The disk supplies the blob that is damaged in the backup.
        damaged = damaged_copy(backup, tmp_path / "damaged", LARGE)
        command = ("restore", damaged, "--data", node.data, *node.flags)
        refused = sos(*command)
        assert refused.returncode == 2
        assert "--reuse-disks" in refused.stderr
        assert backups.file_digests(disk) == before

        (warning,) = (w for w in sos_json(*command, "--reuse-disks")["warnings"] if str(disk) in w)
        assert "not-in-backup" in warning
        cluster.start()
        assert versions(s3, "data") == expected
        aside = {file.name: file.read_bytes() for file in (disk / "not-in-backup").iterdir()}
        assert len(aside.pop(corrupt.name)) == MIB
        (newer,) = aside.values()
        assert newer.startswith(BULK["k0"])
