"""Loops over the disk calls of a path: each one fails, or is the last of its process, and nothing acknowledged is lost.

The nodes are those of the simulation, so that a run takes a part of a second. What LMDB does to its own files is not
among the calls (``test_catalog_calls.py`` has these).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sos.base.errors import Unavailable
from sos.blob.store.layout import FAN_OUT
from sos.catalog.schema.model import ALWAYS, AccessKeyId, Stored, StoredHeaders, WriteCondition
from sos.catalog.schema.results import Rejection
from sos.node.gateway import UseCases
from sos.service.requests import PutRequest, Target
from tests.support.crash.uploads import upload
from tests.support.faults.simdisk import ANY_CHANGE
from tests.support.node_sim.clients import BUCKET, Body, body_of, etag_of
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import listening

KINDS: Final = ("kill", "power", "eio", "enospc")
WRITE_KINDS: Final = ("short", "eagain")  # these count the writes alone
_NEVER: Final = 1 << 40
_WHOLE_S: Final = 90.0
_HEADERS: Final = StoredHeaders()
_KEY: Final = AccessKeyId(ACCESS_KEY)


@dataclass(frozen=True, slots=True, kw_only=True)
class Path:
    """What runs while calls fail. ``node``: whose calls."""

    nodes: int
    node: str
    act: Callable[[Run], None]
    prepare: Callable[[Run], None] = lambda _: None  # before anything fails
    is_first_start: bool = False


class Run:
    """One run of a path with one fault."""

    def __init__(self, path: Path, seed: int = 1, cluster_type: type[Cluster] = Cluster) -> None:
        self.cluster = cluster_type(seed, nodes=path.nodes)
        self.machine = self.cluster.machines[path.node]
        self.stored: dict[str, str] = {}  # key -> ETag of what was acknowledged, "" for a delete
        self.asked: Machine | None = None  # None: the last one that serves
        self.answered_at = 0.0  # when ``ask`` had its last answer, in virtual seconds
        self._number = 0

    def begin(self) -> None:
        """All nodes serve, and there is a bucket."""
        self.cluster.start()
        self.until(self.cluster.is_whole)
        self.ask(lambda cases: cases.buckets.create(cases.sessions.internal(), _KEY, BUCKET))

    def until(self, condition: Callable[[], bool]) -> None:
        """Raises: AssertionError with how everybody stands, or the first broken promise."""
        reached = self.cluster.world.wait_for(condition, _WHOLE_S, step_s=0.05)
        self.cluster.watch.check()
        assert reached, self.cluster.standing()

    def ask(self, ask: Callable[[UseCases], Any]) -> Any:
        """The answer of a gateway, whichever is there; an exception, or None if it died, is one too."""
        self.until(lambda: bool(self.cluster.serving()))
        gateway = self.cluster.serving()[-1] if self.asked is None else self.asked.gateways[0]

        async def timed(cases: UseCases) -> Any:
            answer = await ask(cases)
            self.answered_at = self.cluster.world.now
            return answer

        answers = self.cluster.call(timed, gateway)
        self.until(lambda: bool(answers) or gateway.loop.is_dead)
        return answers[0] if answers else None

    def put(self, key: str, size: int, condition: WriteCondition = ALWAYS) -> Any:
        """Returns: as ``ask``."""
        self._number += 1
        data = body_of(self._number, size)
        request = PutRequest(target=_target(key), headers=_HEADERS, condition=condition)
        body = Body(data, 0.0, tells_length=True)
        answer = self.ask(lambda cases: cases.objects.put(cases.sessions.internal(), request, body))
        self.stored.pop(key, None)  # unknown, unless it was acknowledged
        if getattr(answer, "etag", None) is not None:
            self.stored[key] = etag_of(data)
        return answer

    def roles(self) -> tuple[Machine, Machine, Machine]:
        """The leader of three, and the others, once all of them have the blob of the key "before"."""
        self.put("before", 20_000)
        self.until(self.cluster.is_whole)
        leader = self.cluster.leader()
        assert leader is not None
        one, two = (machine for machine in self.cluster.machines.values() if machine is not leader)
        return leader, one, two

    def delete(self, key: str) -> None:
        answer = self.ask(
            lambda cases: cases.objects.delete(
                cases.sessions.internal(), _target(key), WriteCondition()
            )
        )
        self.stored.pop(key, None)
        if answer is not None and not isinstance(answer, Exception):
            self.stored[key] = ""

    def check(self) -> None:
        """Everything acknowledged is there."""
        for key, etag in self.stored.items():
            got = self.ask(partial(_read, key))
            if got is None or isinstance(got, Unavailable):  # the one fault may strike only now
                self.until(self.cluster.is_whole)
                got = self.ask(partial(_read, key))
            assert got == etag, f"P1: {key} is {got!r}, {etag or 'a delete'} was acknowledged"

    def check_everywhere(self) -> None:
        """Once all are whole, everything acknowledged is read through each gateway."""
        self.until(self.cluster.is_whole)
        for gateway in self.cluster.serving():
            for key, etag in self.stored.items():
                answers = self.cluster.call(partial(_read, key), gateway)
                self.until(partial(bool, answers))
                assert answers == [etag], f"{key} at {gateway.machine.name}"


async def _read(key: str, cases: UseCases) -> str | Rejection:
    """The ETag of an object that can be read to its end, by its bytes unless it has parts; empty if there is none."""
    found = await cases.reader.find(cases.sessions.internal(), _target(key), with_body=True)
    if isinstance(found, Rejection):
        return "" if found is Rejection.NO_SUCH_KEY else found
    async with aclosing(
        cases.reader.read(cases.sessions.internal(), found, 0, found.record.size_bytes)
    ) as chunks:
        data = b"".join([bytes(chunk) async for chunk in chunks])
    return found.record.etag if "-" in found.record.etag else etag_of(data)


def _target(key: str) -> Target:
    return Target(access_key=_KEY, bucket=BUCKET, key=key)


def _put(run: Run) -> None:
    run.put("inline", 300)
    run.put("blob", 20_000)


def _slow_the_others(run: Run) -> None:
    """For a while only the coordinator's copy is durable."""
    run.put("connects", 20_000)
    for machine in run.cluster.machines.values():
        if machine is not run.machine:
            machine.gateways[0].loop.pause()
            run.cluster.world.at(0.7, machine.gateways[0].loop.resume)


def _overwrite(run: Run) -> None:
    """The files of what is replaced and deleted go."""
    run.put("blob", 20_000)
    run.put("blob", 30_000)
    run.delete("blob")
    run.cluster.world.run_for(6.0)


def _hand_over(run: Run) -> None:
    leader = run.cluster.leader()
    if leader is not None and leader.member is not None:
        leader.member.raft.transfer_leadership()
    run.put("after", 100)


def _miss_a_blob(run: Run) -> None:
    """It gets it when it is back."""
    run.machine.kill()
    run.put("owed", 20_000)
    run.cluster.world.run_for(3.0)


def _multipart(run: Run) -> None:
    answer = upload(run.ask, _target("parts"))
    if isinstance(answer, Stored):
        run.stored["parts"] = answer.etag


def _fall_behind(run: Run) -> None:
    """It misses more than the log keeps."""
    run.machine.kill()
    for number in range(150):
        run.put(f"missed-{number % 3}", 9_000)
    run.cluster.world.run_for(3.0)


def _lose_disk(run: Run) -> None:
    run.put("blob", 20_000)
    run.machine.wipe()


def _segments(run: Run) -> None:
    """The log goes on in another file, and old ones go."""
    for number in range(40):
        run.put(f"inline-{number % 3}", 5_000)


PATHS: Final = {
    "first_start": Path(nodes=1, node="n1", act=lambda run: None, is_first_start=True),
    "first_start_of_three": Path(nodes=3, node="n2", act=lambda run: None, is_first_start=True),
    "put": Path(nodes=3, node="n1", act=_put),
    "put_elsewhere": Path(nodes=3, node="n3", act=_put),
    "put_ahead": Path(nodes=3, node="n3", act=_put, prepare=_slow_the_others),
    "delete": Path(nodes=3, node="n1", act=_overwrite),
    "vote": Path(nodes=3, node="n1", act=_hand_over),
    "return": Path(nodes=3, node="n2", act=lambda run: None, prepare=_miss_a_blob),
    "multipart": Path(nodes=3, node="n1", act=_multipart),
    "segments": Path(nodes=3, node="n2", act=_segments),
    "install": Path(nodes=3, node="n3", act=lambda run: None, prepare=_fall_behind),
    "member": Path(nodes=3, node="n3", act=lambda run: None, prepare=_lose_disk),
}


def run_path(name: str, call: int, kind: str) -> list[tuple[str, str]]:
    """Run a path; its ``call``-th change of the node's disk fails as ``kind`` says. Returns: each change, and its file.

    Raises: AssertionError (also a Violation): a promise was broken, or the cluster did not come back.
    """
    path = PATHS[name]
    run = Run(path)
    with listening(run.cluster):
        try:
            if not path.is_first_start:
                run.begin()
            path.prepare(run)
            changed = run.machine.disk.changed = []
            has_struck = _arm(run, call, kind)
            run.cluster.keep_up(lambda: 0.2)
            if path.is_first_start:
                run.cluster.start()
            path.act(run)
            run.until(run.cluster.is_whole)
            changes = changed[:]
            run.check()
            assert call == _NEVER or has_struck(), "the fault did not strike"
        finally:
            run.cluster.close()
    return changes


def _arm(run: Run, call: int, kind: str) -> Callable[[], bool]:
    """Returns: what tells whether the fault has struck."""
    machine = run.machine
    if kind not in ("kill", "power"):
        fault = machine.disk.fail("pwrite" if kind in WRITE_KINDS else ANY_CHANGE, call, kind)
        machine.io_errors.append(fault)
        return lambda: fault.hits > 0
    machine.crash_in, machine.crash_takes_power = call, kind == "power"
    return lambda: run.cluster.world.counts["crash_inside"] > 0


def writes(name: str) -> range:
    """The calls of a path for ``WRITE_KINDS``: all."""
    operations = [operation for operation, _ in run_path(name, _NEVER, "kill")]
    return range(1, 1 + operations.count("pwrite"))


def sample(name: str, every: int) -> list[int]:
    """The calls of a path to try: all, but of the loops over the 256 directories of blobs the ends and each ``every``-th turn."""
    left_out = frozenset(FAN_OUT) - {*FAN_OUT[::every], FAN_OUT[-1]}
    files = [file.rpartition("/")[2] for _, file in run_path(name, _NEVER, "kill")]
    return [
        at + 1
        for at, file in enumerate(files)
        if file not in left_out or files[at - 1] != FAN_OUT[FAN_OUT.index(file) - 1]
    ]
