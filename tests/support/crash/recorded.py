"""The program whose system calls are recorded: complete nodes run each write path on real files.

Usage: ``python -m tests.support.crash.recorded DIR SEED``. The program uses one process, virtual
time and no threads, so its calls are in the order of events. Each promise that a node makes to
another node is printed to standard output, which places it among the recorded calls.
"""

import asyncio
import os
import random
import shutil
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, cast

from sos.catalog.schema import keys, records
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.model import (
    AccessKeyId,
    BlobBody,
    BlobRecord,
    Stored,
    StoredHeaders,
    WriteCondition,
)
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.store.writing.apply import Entry
from sos.host.storage.disk import SystemDisk
from sos.raft import messages as m
from sos.service.objects.requests import ObjectRef, PutRequest
from sos.service.services import Services
from sos.shared.redundancy import Scheme
from tests.support.crash.uploads import upload
from tests.support.faults.simdisk import SimDisk
from tests.support.node_sim.checks import Watch
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.workloads.clients import Body, body_of
from tests.support.raft_sim.world import World

BUCKET = "bucket"
_HEADERS = StoredHeaders()


def mark(*words: object) -> None:
    """Print a marker line, which appears among the recorded calls."""
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def _mark_named(file: BlobBody | BlobRecord) -> None:
    holders = [node.partition("@")[0] for node in file.holders]
    mark("named", file.blob.hex(), file.size_bytes, *holders)


class HardDisk(SystemDisk):
    """Real files, with the extra methods that a simulated machine needs from its disk."""

    def has_pending(self, path: str) -> bool:
        return True

    def open_directory(self, path: str) -> AbstractContextManager[None]:
        return nullcontext()  # Syncs never fail on this disk.

    def power_loss(self, rng: object) -> None:
        """Do nothing, because a machine here loses power only just before it is wiped."""


class RealMachine(Machine):
    """A simulated machine that stores real files."""

    def _make_disk(self) -> None:
        data = Path(self.config.node.data)
        if data.exists():
            shutil.rmtree(data)
        data.mkdir()
        self.disk = cast(SimDisk, HardDisk())

    def write_back(self) -> None:
        """Do nothing, so that only explicit syncs make data durable in the recording."""

    def moves(self, old: str, new: str) -> None:
        if new.startswith(f"{self.blobs}/tmp/"):
            mark("dropped", self.name, old.rpartition("/")[2])


class MarkerWatch(Watch):
    """Prints a marker for each promise at the moment when a node sends it."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.encoded: set[bytes] = set()  # The ids of the encoded blobs.
        self._index = 0

    def opened(self, machine: Machine) -> None:
        mark("formed", machine.name, machine.node_id)

    def applied(
        self, machine: Machine, entry: Entry, results: list[bytes] | None, chain: bytes
    ) -> None:
        mark("applied", machine.name, entry.index, chain.hex())
        super().applied(machine, entry, results, chain)
        if entry.index > self._index:
            self._index = entry.index
            self._mark_conversions(machine)

    def _mark_conversions(self, machine: Machine) -> None:
        """Name the files of each blob that the entry has encoded or decoded."""
        for row in machine.store.open_rows().scan_rows(keys.BLOB, keys.BLOB):
            record = records.decode_blob(*row)
            if (record.scheme is not None) != (record.blob in self.encoded):
                self.encoded ^= {record.blob}
                for file in record.fragment_records() or [record]:
                    _mark_named(file)

    def _check_durable(self, entry: Entry, majority: int) -> None:
        """Do nothing, because recovery from the crash states checks durability."""

    def _check_blob(self, body: BlobBody, majority: int, index: int) -> None:
        _mark_named(body)

    def _check_report(self, report: ReportHolders) -> None:
        for blob in report.gained:
            mark("gained", report.node.partition("@")[0], blob.hex())

    def sent(self, machine: Machine, peer: str, frame: bytes) -> None:
        if frame[:1] == m.APP_BYTE:
            return
        message = m.decode(frame)
        if isinstance(message, m.Vote):
            mark("voted", machine.name, message.term, peer)
        elif isinstance(message, m.RequestVote):
            mark("voted", machine.name, message.term, machine.node_id)
        elif isinstance(message, m.AppendReply) and message.success:
            mark("holds", machine.name, message.next_index - 1, message.term)


class RealCluster(Cluster):
    machine_type = RealMachine
    watch_type = MarkerWatch


class WritePaths:
    """Runs the write paths in sequence.

    The marker ``path NAME NODE...`` starts a path and lists the nodes whose crash states are
    tested.
    """

    def __init__(self, directory: str, seed: int) -> None:
        self.cluster = RealCluster(seed, home=Path(directory))
        self._rng = random.Random(seed)  # Different object sizes produce different crash states.
        self._numbers = 0

    def run(self) -> None:
        cluster = self.cluster
        mark("path", "first_start", "n1")
        cluster.start()
        self._until(cluster.is_serving)
        self._until(cluster.is_whole)
        self._ask(
            "n1",
            lambda cases: cases.buckets.create(
                cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET
            ),
        )
        mark("path", "put", "n1", "n2")  # n1 is the coordinator and n2 receives a replica.
        for size in (100, 20_000):
            self._put("n1", "key", size)
        self._put("n1", "key", 600_000, declares_length=False)  # This body is streamed.
        self._ask("n1", self._put_group)
        mark("path", "segments", "n2")
        for number in range(40):
            self._put("n1", f"inline-{number % 3}", 5_000)
        mark("path", "multipart", "n1")
        answer = upload(lambda ask: self._ask("n1", ask), self._target("parts"))
        assert isinstance(answer, Stored), answer
        mark("path", "delete", "n2")
        self._delete("n2", "parts")
        self._delete("n1", "key")
        cluster.world.run_for(6.0)
        mark("path", "vote", "n1", "n2", "n3")
        self._transfer_leadership()
        mark("path", "resync", "n3")
        cluster.machines["n3"].kill()
        for number in range(3):
            self._put("n1", f"owed-{number}", 20_000)
        cluster.machines["n3"].start()
        self._until(cluster.is_whole)
        mark("path", "snapshot", "n3", "n1")
        cluster.machines["n3"].kill()
        for number in range(120):
            self._put("n1", f"inline-{number % 3}", 9_000)
        cluster.world.run_for(3.0)
        mark("path", "install", "n3", "n1")
        cluster.machines["n3"].start()
        self._until(cluster.is_whole)
        self._encode_on_arrival()
        self._encode_and_decode()
        mark("path", "members", "n1")
        cluster.machines["n3"].wipe()
        mark("wiped", "n3")
        cluster.machines["n3"].start()
        self._until(cluster.is_whole)
        mark("path", "end")

    def _encode_on_arrival(self) -> None:
        cluster = self.cluster
        mark("path", "arrival")
        self._propose(SetErasure(scheme=Scheme(2, 1), min_bytes=30_000))
        cluster.world.run_for(2.0)
        mark("path", "arrival", "n1", "n2", "n3")
        sizes = (40_000, 2_400_000)  # The fragments of the second body are streamed.
        for size in sizes:
            self._put("n1", "fresh", size)
        assert len(cluster.watch.encoded) == len(sizes), "a body was not encoded on arrival"
        mark("path", "arrival")
        self._delete("n1", "fresh")
        self._propose(SetErasure(scheme=None))
        cluster.world.run_for(6.0)  # The fragments are unlinked.
        cluster.watch.encoded.clear()

    def _encode_and_decode(self) -> None:
        cluster = self.cluster
        self._put("n1", "large", 40_000)
        self._propose(SetErasureAge(after_s=1))
        mark("path", "erasure", "n1", "n2", "n3")
        self._propose(SetErasure(scheme=Scheme(2, 1), min_bytes=30_000))
        self._until(lambda: bool(cluster.watch.encoded))
        cluster.world.run_for(6.0)  # The replicas are unlinked.
        self._propose(SetErasure(scheme=None))
        self._until(lambda: not cluster.watch.encoded and cluster.is_whole())
        self._delete("n1", "large")

    def _propose(self, command: Any) -> None:
        self._ask("n1", lambda cases: cases.sessions.internal().propose(command))

    def _until(self, condition: Callable[[], bool]) -> None:
        assert self.cluster.world.wait_for(condition, 120.0), self.cluster.describe_state()
        self.cluster.watch.check()

    def _ask(self, name: str, ask: Callable[[Services], Any]) -> Any:
        """Run a use case on the node ``name`` and return its result."""
        gateway = next(one for one in self.cluster.serving() if one.machine.name == name)
        answers = self.cluster.call(ask, gateway)
        self._until(lambda: bool(answers))
        return answers[0]

    def _target(self, key: str) -> ObjectRef:
        return ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key=key)

    def _body(self, size: int, *, declares_length: bool = True) -> Body:
        self._numbers += 1
        size -= self._rng.randrange(size // 10)
        return Body(body_of(self._numbers, size), 0.0, declares_length=declares_length)

    def _put(self, name: str, key: str, size: int, *, declares_length: bool = True) -> None:
        request = PutRequest(target=self._target(key), headers=_HEADERS)
        body = self._body(size, declares_length=declares_length)
        self._ask(name, lambda cases: cases.objects.put(cases.sessions.internal(), request, body))

    async def _put_group(self, cases: Services) -> None:
        """Write blobs at the same time, so that they are committed as a group."""
        request = PutRequest(target=self._target("key"), headers=_HEADERS)
        bodies = [self._body(20_000) for _ in range(3)]
        await asyncio.gather(
            *(cases.objects.put(cases.sessions.internal(), request, body) for body in bodies)
        )

    def _delete(self, name: str, key: str) -> None:
        target = self._target(key)
        self._ask(
            name,
            lambda cases: cases.objects.delete(cases.sessions.internal(), target, WriteCondition()),
        )

    def _transfer_leadership(self) -> None:
        leader = self.cluster.leader()
        assert leader is not None
        assert leader.member is not None
        assert leader.member.raft.transfer_leadership()
        self._until(lambda: self.cluster.leader() not in (None, leader))


def main() -> None:
    WritePaths(sys.argv[1], int(sys.argv[2])).run()


if __name__ == "__main__":
    main()
