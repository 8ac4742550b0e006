"""Injects a fault at each disk call of a write path and checks that no acknowledged write is lost.

The call either fails or is the last one before a crash. The nodes are simulated, so a run takes a
fraction of a second. LMDB's calls on its own files are not covered here; see
``test_catalog_calls.py``.
"""

from collections.abc import Callable
from contextlib import aclosing
from copy import replace
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sos.base.errors import Unavailable
from sos.blob.store.layout import FAN_OUT
from sos.catalog.schema.model import ALWAYS, AccessKeyId, Stored, StoredHeaders, WriteCondition
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.results import Rejection
from sos.config.model import Config
from sos.service.objects.requests import ObjectRef, PutRequest
from sos.service.services import Services
from sos.shared.redundancy import Scheme
from tests.support.crash.uploads import upload
from tests.support.faults.simdisk import ANY_CHANGE
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.final_checks import wait_clean
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.placement_checks import PlacementWatch
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of, etag_of

KINDS: Final = ("kill", "power", "eio", "enospc")
WRITE_KINDS: Final = ("short", "eagain")  # Faults that apply only to write calls.
_NEVER: Final = 1 << 40
_WAIT_S: Final = 90.0
_LARGE_BYTES: Final = 30_001  # Also the size from which blobs are encoded.
_STREAMED_BYTES: Final = 2_200_001  # Under 2+1, each fragment has two blocks.
_HEADERS: Final = StoredHeaders()
_KEY: Final = AccessKeyId(ACCESS_KEY)


@dataclass(frozen=True, slots=True, kw_only=True)
class Path:
    """A workload that runs while disk calls fail on the node named ``node``."""

    nodes: int
    node: str
    act: Callable[[Run], None]
    prepare: Callable[[Run], None] = lambda _: None  # Runs before the fault is armed.
    finish: Callable[[Run], None] = lambda _: None  # Further checks, after the recovery.
    is_first_start: bool = False
    cluster_type: type[Cluster] = Cluster


class _ClusterWithoutTls(Cluster):
    """For long paths whose disk calls are the same with TLS, which takes 40% of a run."""

    def configured(self, config: Config) -> Config:
        return replace(config, node=replace(config.node, tls="off"))


class _FragmentCluster(Cluster):
    watch_type = PlacementWatch  # Checks that each fragment is durable when it is committed.


class _FragmentClusterWithoutTls(_FragmentCluster, _ClusterWithoutTls):
    pass


class _SweepingCluster(_FragmentClusterWithoutTls):
    def configured(self, config: Config) -> Config:
        test = replace(config.test, orphan_age_s=6.0, sweep_period_s=0.5)
        return replace(super().configured(config), test=test)


class Run:
    """One run of a path with one fault."""

    def __init__(self, path: Path, seed: int = 1, cluster_type: type[Cluster] = Cluster) -> None:
        self.cluster = cluster_type(seed, nodes=path.nodes)
        self.machine = self.cluster.machines[path.node]
        # The last acknowledged ETag of each key, or "" after a delete.
        self.stored: dict[str, str] = {}
        # The node that receives requests. None selects the last serving gateway.
        self.asked: Machine | None = None
        # The virtual time in seconds at which ``ask`` received its last response.
        self.answered_at = 0.0
        self._number = 0

    def begin(self) -> None:
        """Start the cluster, wait until it is healthy, and create the bucket."""
        self.cluster.start()
        self.until(self.cluster.is_whole)
        self.ask(lambda cases: cases.buckets.create(cases.sessions.internal(), _KEY, BUCKET))

    def until(self, condition: Callable[[], bool]) -> None:
        """Run the simulation until ``condition`` holds.

        Raises AssertionError with the first violated promise, or with the state of all nodes on a
        timeout.
        """
        reached = self.cluster.world.wait_for(condition, _WAIT_S, step_s=0.05)
        self.cluster.watch.check()
        assert reached, self.cluster.describe_state()

    def ask(self, ask: Callable[[Services], Any]) -> Any:
        """Run a use case on a serving gateway.

        Returns its result, the exception that it raised, or None if the gateway died.
        """
        self.until(lambda: bool(self.cluster.serving()))
        gateway = self.cluster.serving()[-1] if self.asked is None else self.asked.gateways[0]

        async def timed(cases: Services) -> Any:
            answer = await ask(cases)
            self.answered_at = self.cluster.world.now
            return answer

        answers = self.cluster.call(timed, gateway)
        self.until(lambda: bool(answers) or gateway.loop.is_dead)
        return answers[0] if answers else None

    def put(self, key: str, size: int, condition: WriteCondition = ALWAYS) -> Any:
        """Write an object and return the outcome as ``ask`` does."""
        self._number += 1
        data = body_of(self._number, size)
        request = PutRequest(target=_target(key), headers=_HEADERS, condition=condition)
        body = Body(data, 0.0, declares_length=True)
        answer = self.ask(lambda cases: cases.objects.put(cases.sessions.internal(), request, body))
        self.stored.pop(key, None)  # The value is unknown unless this write is acknowledged.
        if getattr(answer, "etag", None) is not None:
            self.stored[key] = etag_of(data)
        return answer

    def roles(self) -> tuple[Machine, Machine, Machine]:
        """Return the leader and both followers once all hold the blob of the key "before"."""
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
        """Assert that every acknowledged write is readable."""
        for key, etag in self.stored.items():
            got = self.ask(partial(_read, key))
            # The single injected fault may fire as late as this read.
            if got is None or isinstance(got, Unavailable):
                self.until(self.cluster.is_whole)
                got = self.ask(partial(_read, key))
            assert got == etag, f"P1: {key} is {got!r}, {etag or 'a delete'} was acknowledged"

    def check_everywhere(self) -> None:
        """Wait for a healthy cluster, then read every acknowledged write through each gateway."""
        self.until(self.cluster.is_whole)
        for gateway in self.cluster.serving():
            for key, etag in self.stored.items():
                answers = self.cluster.call(partial(_read, key), gateway)
                self.until(partial(bool, answers))
                assert answers == [etag], f"{key} at {gateway.machine.name}"


async def _read(key: str, cases: Services) -> str | Rejection:
    """Read an object to its end and return its ETag, or "" if the key does not exist.

    The ETag is computed from the bytes, except for a multipart object.
    """
    found = await cases.reader.find(cases.sessions.internal(), _target(key), with_body=True)
    if isinstance(found, Rejection):
        return "" if found is Rejection.NO_SUCH_KEY else found
    async with aclosing(
        cases.reader.read(cases.sessions.internal(), found, 0, found.record.size_bytes)
    ) as chunks:
        data = b"".join([bytes(chunk) async for chunk in chunks])
    return found.record.etag if "-" in found.record.etag else etag_of(data)


def _target(key: str) -> ObjectRef:
    return ObjectRef(access_key=_KEY, bucket=BUCKET, key=key)


def _put(run: Run) -> None:
    run.put("inline", 300)
    run.put("blob", 20_000)


def _pause_other_gateways(run: Run) -> None:
    """Pause the other gateways so that only the coordinator's replica is durable for a while."""
    run.put("connects", 20_000)
    for machine in run.cluster.machines.values():
        if machine is not run.machine:
            machine.gateways[0].loop.pause()
            run.cluster.world.at(0.7, machine.gateways[0].loop.resume)


def _overwrite(run: Run) -> None:
    """Overwrite and delete an object, then wait until its blob files are removed."""
    run.put("blob", 20_000)
    run.put("blob", 30_000)
    run.delete("blob")
    run.cluster.world.run_for(6.0)


def _transfer_leadership(run: Run) -> None:
    leader = run.cluster.leader()
    if leader is not None and leader.member is not None:
        leader.member.raft.transfer_leadership()
    run.put("after", 100)


def _miss_a_blob(run: Run) -> None:
    """Write a blob while the node is down, so that it must resync after its restart."""
    run.machine.kill()
    run.put("owed", 20_000)
    run.cluster.world.run_for(3.0)


def _multipart(run: Run) -> None:
    answer = upload(run.ask, _target("parts"))
    if isinstance(answer, Stored):
        run.stored["parts"] = answer.etag


def _fall_behind(run: Run) -> None:
    """Keep the node down for more entries than the log retains."""
    run.machine.kill()
    for number in range(150):
        run.put(f"missed-{number % 3}", 9_000)
    run.cluster.world.run_for(3.0)


def _lose_disk(run: Run) -> None:
    run.put("blob", 20_000)
    run.machine.wipe()


def _segments(run: Run) -> None:
    """Write enough to switch log segments and delete old ones."""
    for number in range(40):
        run.put(f"inline-{number % 3}", 5_000)


def _put_large(run: Run) -> None:
    run.ask(lambda cases: cases.sessions.internal().propose(SetErasureAge(after_s=1)))
    run.put("large", _LARGE_BYTES)
    run.until(run.cluster.is_whole)


def _convert(run: Run, scheme: Scheme | None) -> None:
    """Set the scheme, and wait until every node has a file in it and the old files are gone."""
    watch = run.cluster.watch
    command = SetErasure(scheme=scheme, min_bytes=_LARGE_BYTES)
    while watch.policy.erasure != scheme:
        run.ask(lambda cases: cases.sessions.internal().propose(command))

    def is_converted() -> bool:
        (record,) = watch.bodies()
        return record.scheme == scheme and len(watch.good_holders(record)) == len(watch.machines)

    run.until(is_converted)
    run.cluster.world.run_for(6.0)


_encode = partial(_convert, scheme=Scheme(2, 1))


def _put_encoded(run: Run) -> None:
    _put_large(run)
    _encode(run)


def _lose_fragment(run: Run) -> None:
    _put_encoded(run)
    machine, watch = run.machine, run.cluster.watch
    (record,) = watch.bodies()
    (path,) = machine.durable_files(watch.files_of(record)[machine.node_id].blob)
    machine.disk.lose_file(path)
    machine.member.replication.inventory.invalidate()


def _start_encoding_on_arrival(run: Run) -> None:
    command = SetErasure(scheme=Scheme(2, 1), min_bytes=_LARGE_BYTES)
    run.ask(lambda cases: cases.sessions.internal().propose(command))
    run.cluster.world.run_for(1.0)
    run.put("first", _LARGE_BYTES)
    assert run.cluster.world.counts["encoded_on_arrival"] == 1


def _put_both_sizes(run: Run) -> None:
    run.put("small", _LARGE_BYTES)
    run.put("streamed", _STREAMED_BYTES)


def _check_swept(run: Run) -> None:
    """P14: the sweep leaves exactly the listed files."""
    wait_clean(run.cluster)
    run.cluster.watch.check()


_erasure_path = partial(Path, nodes=3, node="n1", cluster_type=_FragmentClusterWithoutTls)
_arrival_path = partial(
    Path,
    nodes=3,
    prepare=_start_encoding_on_arrival,
    act=_put_both_sizes,
    finish=_check_swept,
    cluster_type=_SweepingCluster,
)

PATHS: Final = {
    "first_start": Path(nodes=1, node="n1", act=lambda run: None, is_first_start=True),
    "first_start_of_three": Path(nodes=3, node="n2", act=lambda run: None, is_first_start=True),
    "put": Path(nodes=3, node="n1", act=_put),
    "put_elsewhere": Path(nodes=3, node="n3", act=_put),
    "put_ahead": Path(nodes=3, node="n3", act=_put, prepare=_pause_other_gateways),
    "delete": Path(nodes=3, node="n1", act=_overwrite),
    "vote": Path(nodes=3, node="n1", act=_transfer_leadership),
    "return": Path(nodes=3, node="n2", act=lambda run: None, prepare=_miss_a_blob),
    "multipart": Path(nodes=3, node="n1", act=_multipart, cluster_type=_ClusterWithoutTls),
    "segments": Path(nodes=3, node="n2", act=_segments),
    "install": Path(nodes=3, node="n3", act=lambda run: None, prepare=_fall_behind),
    "member": Path(nodes=3, node="n3", act=lambda run: None, prepare=_lose_disk),
    "encode": _erasure_path(act=_encode, prepare=_put_large, cluster_type=_FragmentCluster),
    "rebuild": _erasure_path(act=_encode, prepare=_lose_fragment),
    "decode": _erasure_path(act=partial(_convert, scheme=None), prepare=_put_encoded),
    "arrival_target": _arrival_path(node="n1"),
    "arrival_coordinator": _arrival_path(node="n3"),
}


def run_path(name: str, call: int, kind: str) -> list[tuple[str, str]]:
    """Run a path and inject the fault ``kind`` at the ``call``-th change of the node's disk.

    Returns the operation and file of each change. Raises AssertionError (or its subclass Violation)
    if a promise is violated or the cluster does not recover.
    """
    path = PATHS[name]
    run = Run(path, cluster_type=path.cluster_type)
    with capturing_logs(run.cluster):
        try:
            if not path.is_first_start:
                run.begin()
            path.prepare(run)
            changed = run.machine.disk.changed = []
            has_fired = _arm(run, call, kind)
            run.cluster.keep_up(lambda: 0.2)
            if path.is_first_start:
                run.cluster.start()
            path.act(run)
            run.until(run.cluster.is_whole)
            changes = changed[:]
            run.check()
            path.finish(run)
            assert call == _NEVER or has_fired(), "the fault did not fire"
        finally:
            run.cluster.close()
    return changes


def _arm(run: Run, call: int, kind: str) -> Callable[[], bool]:
    """Arm the fault and return a function that reports whether it has fired."""
    machine = run.machine
    if kind not in ("kill", "power"):
        fault = machine.disk.fail("pwrite" if kind in WRITE_KINDS else ANY_CHANGE, call, kind)
        machine.io_errors.append(fault)
        return lambda: fault.hits > 0
    machine.crash_in, machine.crash_takes_power = call, kind == "power"
    return lambda: run.cluster.world.counts["crash_inside"] > 0


def writes(name: str) -> range:
    """Return the numbers of all write calls of a path, for use with ``WRITE_KINDS``."""
    operations = [operation for operation, _ in run_path(name, _NEVER, "kill")]
    return range(1, 1 + operations.count("pwrite"))


def sample(name: str, every: int) -> list[int]:
    """Return the numbers of the calls at which to inject a fault.

    All calls are included, except in loops over the 256 blob directories. Those contribute their
    first, last and each ``every``-th iteration.
    """
    skipped = frozenset(FAN_OUT) - {*FAN_OUT[::every], FAN_OUT[-1]}
    files = [file.rpartition("/")[2] for _, file in run_path(name, _NEVER, "kill")]
    return [
        at + 1
        for at, file in enumerate(files)
        if file not in skipped or files[at - 1] != FAN_OUT[FAN_OUT.index(file) - 1]
    ]
