"""The ``repair`` scenario: the CPU time and memory of repair, beside the last release.

The CPU time that the same processes use while idle is subtracted.
"""

import asyncio
import compileall
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import uvloop
from _environment import ROOT, say

from benchmarks.figures import Figures, Options
from benchmarks.resync import write_objects
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from sos.blob.store.layout import blob_path, prepare_directories
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin, open_writer
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.writer import RowWriter
from tests.support.cluster import balancing
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import BUCKET, blobs_on_disk, make_bucket
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.s3.load_client import Connection, Credentials
from tests.support.samples.catalog import NODES, formation

_BLOBS: Final = 3000
_WAIT_S: Final = 600.0
_IDLE_S: Final = 3.0
_LINKS_MAX: Final = 50_000  # Hard links stand in for blob files, and ext4 limits their number.


def measure(figures: Figures, options: Options) -> None:
    directory, count = options.directory, max(50, int(_BLOBS * options.scale))
    (directory / "release").mkdir()
    trees = {"this checkout": ROOT, "last release": checkout(RELEASE_0_9_0, directory / "release")}
    for tree in trees.values():
        compileall.compile_dir(tree / "sos", quiet=1)
    _measure_memory(figures, options, trees)
    for run in range(options.runs):
        for scenario in (_lost_node, _wiped_node):
            for name, tree in trees.items():
                (home := directory / f"{scenario.__name__}-{tree.name}-{run}").mkdir()
                for label, seconds in scenario(home, tree, count).items():
                    say(f"  {label}: {name}")
                    figures.add(f"{label}: {name}", seconds * 1e6, "us")


def _lost_node(home: Path, tree: Path, count: int) -> dict[str, float]:
    """The leader's blob disk is missing, so it directs the repair but copies nothing."""
    with Cluster(home, count=1) as cluster:
        (leader,) = cluster.nodes
        (disk := home / "disk").mkdir()
        leader.program, leader.flags = tree, ["--blob-dir", str(disk)]
        leader.origin = ("--listen", f"127.0.0.1:{leader.node_port}")
        cluster.start()
        for name in ("n2", "n3", "n4"):
            node = cluster.new_node(name, join=[leader])
            node.program, node.flags = tree, ["--role", "storage"]
            cluster.start_node(node)
        cluster.wait_ready(deadline_s=_WAIT_S)
        cluster.wait_in_sync(deadline_s=_WAIT_S)
        balancing.set_replicas(leader, 2)
        balancing.set_repair_after(leader, 2)
        disk.rename(home / "unmounted")
        cluster.wait(lambda: leader.status()["members"][0]["disk_low"], "the disk is missed")
        _fill(cluster.nodes[1:], count)
        affected = balancing.replicas_by_name(leader)[node.name]
        pids = leader.children()
        gateway, core = _Meter([pids["gateway-0"]]), _Meter([pids["core"]])
        gateway.start()
        node.kill()
        _wait(lambda: balancing.is_out(leader, node.name))
        _wait(lambda: balancing.is_repaired(leader))
        return {
            "leader's gateway, CPU per repaired blob": gateway.busy_s() / affected,
            "leader's core, CPU per repaired blob": core.busy_s() / affected,
        }


def _wiped_node(home: Path, tree: Path, count: int) -> dict[str, float]:
    with Cluster(home, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        for node in cluster.nodes:
            node.program = tree
        cluster.start()
        cluster.wait_in_sync()
        leader = cluster.leader()
        meter = _Meter(_pids(cluster))
        _fill(cluster.nodes, count)
        put_s = meter.busy_s()
        meter.start()
        uvloop.run(_read(cluster.nodes, count))
        get_s = meter.busy_s()
        wiped = next(node for node in cluster.nodes if node is not leader)
        wiped.kill()
        shutil.rmtree(wiped.data)
        meter.pids = _pids(cluster)  # The killed processes take their CPU time with them.
        meter.start()
        cluster.start_node(wiped)
        cluster.wait_ready(deadline_s=_WAIT_S)
        _wait(lambda: len(blobs_on_disk(wiped)) == count, every_s=0.5)
        cluster.wait_in_sync(deadline_s=_WAIT_S)
        meter.pids = _pids(cluster)
        return {
            "three nodes, CPU per PUT of a blob": put_s / count,
            "three nodes, CPU per GET of a blob": get_s / count,
            "three nodes, CPU per blob of a wiped node's return": meter.busy_s() / count,
        }


def _fill(nodes: list[TestNode], count: int) -> None:
    make_bucket(nodes[0])
    uvloop.run(write_objects(nodes, f"/{BUCKET}", size_bytes=20 * KIB, total=count))
    time.sleep(1)  # The last replicas are reported after the last response.


async def _read(nodes: list[TestNode], count: int) -> None:
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    numbers = iter(range(count))

    async def read(node: TestNode) -> None:
        with closing(Connection(node.host, node.s3_port, credentials)) as client:
            for number in numbers:
                answer = await client.request("GET", f"/{BUCKET}/{number:06d}")
                assert answer.status == 200, answer.status

    await asyncio.gather(*map(read, nodes * 3))


def _pids(cluster: Cluster) -> list[int]:
    running = [node.process for node in cluster.nodes if node.process is not None]
    return [pid for process in running for pid in process_tree(process.pid)]


def _wait(condition: Callable[[], bool], every_s: float = 0.1) -> None:
    deadline_s = time.monotonic() + _WAIT_S
    while not condition():
        assert time.monotonic() < deadline_s, "the repair has not ended"
        time.sleep(every_s)


class _Meter:
    """The CPU time of some processes since ``start``. They must be idle when it is created."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        before_s = cpu_s(pids)
        time.sleep(_IDLE_S)
        self._idle_share = (cpu_s(pids) - before_s) / _IDLE_S
        self.start()

    def start(self) -> None:
        self._began_s, self._cpu_s = time.monotonic(), cpu_s(self.pids)

    def busy_s(self) -> float:
        idle_s = self._idle_share * (time.monotonic() - self._began_s)
        return cpu_s(self.pids) - self._cpu_s - idle_s


def _measure_memory(figures: Figures, options: Options, trees: dict[str, Path]) -> None:
    home, filled = options.directory / "member", 0
    (home / "blobs").mkdir(parents=True)
    prepare_directories(str(home / "blobs"))
    CatalogStore.create(home / "catalog", formation()).close()
    for full_count in (100_000, 1_000_000):
        count = int(full_count * options.scale)
        _add_blobs(home, range(filled, filled := count))
        for name, tree in trees.items():
            say(f"  comparison of {count:,} blobs: {name}")
            command = [sys.executable, "-P", "-m", "benchmarks.comparison_memory", str(home)]
            environment = os.environ | {"PYTHONPATH": f"{tree}:{ROOT / 'scripts'}"}
            compared, mib = subprocess.check_output(command, env=environment).split()
            assert int(compared) == count
            figures.add(f"memory to compare {count:,} blobs: {name}", float(mib), "MiB")


def _add_blobs(home: Path, numbers: range) -> None:
    """Write the rows and the file names directly, because a million PUTs take an hour."""
    record = BlobRecord(
        blob=BlobId(bytes(16)),
        size_bytes=1,
        crc64=bytes(8),
        reference_count=1,
        inline=False,
        holders=NODES[:3],
    )
    body = records.encode_blob(record)
    (path,) = (home / "catalog").glob("**/data.mdb")
    with closing(open_writer(path.parent, expected_bytes=1 << 30)) as environment:
        transaction = begin(environment, write=True)
        state = View(transaction, 0).state()
        state.blob_count += len(numbers)
        rows = RowWriter(transaction, state)
        for number in numbers:
            if (number - numbers.start) % _LINKS_MAX == 0:
                (original := home / f"file-{number}").touch()
            blob = BlobId((number + 1).to_bytes(15) + bytes([number // 128 % 256]))
            rows.add(keys.blob_key(blob), body)
            os.link(original, blob_path(f"{home}/blobs", blob))
        rows.finish()
        transaction.commit()
