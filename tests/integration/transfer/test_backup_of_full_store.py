"""Backups of stores whose small file systems are full to their reserve."""

import asyncio
import itertools
import os
import shutil
from contextlib import ExitStack, contextmanager

import pytest
from botocore.exceptions import ClientError

from sos.base.limits import KIB, MIB
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig as Defaults
from sos.tools.transfer.bulk_client import BulkRefused
from sos.tools.transfer.export_client import SnapshotGone, open_export
from tests.support.cluster import backups, operator
from tests.support.cluster.bulk import all_rows, client_of
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import content, until
from tests.support.faults.capabilities import needs
from tests.support.faults.tmpfs import small_disk

pytestmark = needs("tmpfs")

DISK_BYTES = 96 * MIB
SIZES = sizes_for(DISK_BYTES, Defaults())


@contextmanager
def small_disks(paths):
    with ExitStack() as mounts:
        for path in paths:
            path.mkdir()
            mounts.enter_context(small_disk(path, DISK_BYTES))
        yield


@contextmanager
def small_cluster(directory, count):
    cluster = Cluster(directory, count=count)
    with small_disks(node.data for node in cluster.nodes), cluster:
        cluster.start()
        yield cluster


def leave_free(disk, size_bytes):
    with (disk / "filler").open("ab") as filler:
        added_bytes = shutil.disk_usage(disk).free - size_bytes
        if added_bytes > 0:
            os.posix_fallocate(filler.fileno(), filler.tell(), added_bytes)


def store_inline(s3, count):
    s3.create_bucket(Bucket="full")
    stored = {f"inline-{number}": content(str(number), 16 * KIB) for number in range(count)}
    for key, body in stored.items():
        s3.put_object(Bucket="full", Key=key, Body=body)
    return stored


def fill(s3, disks, *, inline_count=3):
    """Upload until the store refuses even a small blob, and return what it has accepted."""
    stored = store_inline(s3, inline_count)
    for disk in disks:
        leave_free(disk, SIZES.reserve + 3 * MIB)
    for size_bytes in (MIB, 64 * KIB):
        for number in itertools.count():
            key = f"{size_bytes}-{number}"
            try:
                s3.put_object(Bucket="full", Key=key, Body=content(key, size_bytes))
            except ClientError as error:
                assert error.response["Error"]["Code"] == "SlowDown"  # noqa: PT017
                break
            stored[key] = content(key, size_bytes)
    return stored


def check_backup(admin, directory, s3, stored):
    """The backup restores, and the store still accepts deletes."""
    done = backups.run("backup", "create", directory / "backup", *admin)
    assert done.returncode == 0, done.stderr
    s3.delete_object(Bucket="full", Key="inline-0")
    with backups.restored(directory / "backup", directory / "restored") as node:
        restored = operator.s3_client(node)
        for key, body in stored.items():
            assert restored.get_object(Bucket="full", Key=key)["Body"].read() == body


@pytest.mark.parametrize("count", [1, 3])
def test_full_cluster_is_backed_up(tmp_path, count):
    with small_cluster(tmp_path, count) as cluster:
        node = cluster.nodes[0]
        s3 = operator.s3_client(node)
        stored = fill(s3, [node.data for node in cluster.nodes])
        check_backup(backups.admin(node), tmp_path, s3, stored)


def test_full_drives_are_backed_up(tmp_path):
    machine = Machine(tmp_path, 3)
    machine.variables["SOS_ROOT_ACCESS_KEY"] = ROOT_ACCESS_KEY
    machine.variables["SOS_ROOT_SECRET_KEY"] = ROOT_SECRET_KEY
    with small_disks(machine.drives), machine.running():
        machine.wait_ready(3)
        s3 = operator.s3_client(machine)
        stored = fill(s3, machine.drives)
        check_backup(("--admin", machine.variables["SOS_ADMIN"]), tmp_path, s3, stored)


def test_catalog_that_is_larger_than_the_reserve_is_downloaded(tmp_path):
    with small_cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        s3 = operator.s3_client(node)
        stored = fill(s3, [node.data], inline_count=SIZES.reserve // (16 * KIB))

        beside_node = {"TMPDIR": str(node.data)}
        create = ("backup", "create", tmp_path / "backup", *backups.admin(node))
        with backups.started(*create, variables=beside_node) as process:
            refused = backups.finished(process)
        assert (refused.returncode, "set TMPDIR" in refused.stderr) == (1, True), refused.stderr
        assert not list(node.data.glob("sos-*"))

        check_backup(backups.admin(node), tmp_path, s3, stored)
        assert not list(node.data.glob("catalog/exports/*"))


def test_node_takes_its_space_back_from_a_snapshot_and_from_a_stream(tmp_path):
    def is_evicted(node, file):
        if file.exists():  # The node first gives up other space, such as that of its journal.
            leave_free(node.data, SIZES.floor * 5 // 4)
        return not file.exists()

    async def read_slowly(call, disk, free_bytes):
        while await call.receive() is not None:
            leave_free(disk, free_bytes)  # The node may compact its journal meanwhile.
            await asyncio.sleep(0.1)

    async def run(node):
        async with client_of(node.admin_port) as client:
            half_free_bytes = shutil.disk_usage(node.data).free // 2
            async with client.call("export.stream", []) as call:
                await call.finish()
                await call.receive_message()
                await call.receive()
                with pytest.raises(BulkRefused, match="filling up"):
                    await read_slowly(call, node.data, half_free_bytes)
            (node.data / "filler").unlink()

            async with open_export(client) as export:
                (file,) = node.data.glob("catalog/exports/*")
                await asyncio.to_thread(until, lambda: is_evicted(node, file), "the eviction", 25)
                with pytest.raises(SnapshotGone):
                    await all_rows(export)

    with small_cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        s3 = operator.s3_client(node)
        store_inline(s3, 1200)  # More than the buffers between the gateway and the client hold.
        asyncio.run(run(node))
        s3.delete_object(Bucket="full", Key="inline-0")
