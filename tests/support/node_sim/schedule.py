"""One seed, one run: a drawn list of faults under load, then a majority must serve, then all heal and is compared."""

from __future__ import annotations

import asyncio
import gc
import random
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final
from unittest import mock

from sos.base.errors import SosError
from sos.base.telemetry import log
from sos.catalog.rules import multipart
from sos.catalog.schema.model import AccessKeyId, Versioning
from sos.catalog.schema.results import Done
from sos.node.gateway import UseCases
from tests.support.checkers.judging import judge
from tests.support.node_sim.clients import BUCKET, Clients
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.final_checks import check_at_rest, check_repaired, read_all
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.multi_key_clients import Visitors
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.world import START_S

LIVENESS_S: Final = 15.0  # dead connections (2 s), an election or two, back-off, a restart
_START_S: Final = 20.0
_REST_S: Final = 120.0
_RESTART_S: Final = 2.5
_VERSIONED_SHARE: Final = 0.3

# kind -> how its amount is drawn: seconds, counts or rates
_KINDS: Final[dict[str, Callable[[random.Random], float]]] = {
    "cut_one_way": lambda draw: draw.uniform(0.1, 6.0),
    "cut_link": lambda draw: draw.uniform(0.1, 6.0),
    "isolate": lambda draw: draw.uniform(0.1, 6.0),
    "reset": lambda draw: 0.0,
    "reset_link": lambda draw: 0.0,
    "pause_node": lambda draw: draw.uniform(0.05, 4.0),
    "pause_core": lambda draw: draw.uniform(0.05, 4.0),
    "pause_gateway": lambda draw: draw.uniform(0.05, 8.0),
    "kill_node": lambda draw: 0.0,
    "kill_core": lambda draw: 0.0,
    "kill_gateway": lambda draw: float(draw.randrange(2)),
    "power_cut": lambda draw: 0.0,
    "blackout": lambda draw: 0.0,
    "crash_inside": lambda draw: float(draw.randint(1, draw.choice([5, 60]))),
    "hand_over": lambda draw: 0.0,
    "slow_disk": lambda draw: draw.uniform(0.5, 5.0),
    "disk_full": lambda draw: draw.uniform(0.5, 8.0),
    "sync_fails": lambda draw: float(draw.randrange(60)),
    "rot": lambda draw: 0.0,
    "lose_disk": lambda draw: 0.0,
    "damage_log": lambda draw: 0.0,
    "replace_member": lambda draw: 0.0,
    "scrub": lambda draw: 0.0,
    "clock_rate": lambda draw: draw.choice([0.9, 1.0, 1.1]),
    "wall_clock": lambda draw: draw.choice([-3600.0, 0.0, 3600.0, 30 * 86400.0]),
}
_RARE: Final = {"blackout": 0.2, "sync_fails": 0.3}
_SHOWN: Final = ("decision",)  # of a logged event: part of its counter
_BUGS: Final = frozenset(
    {"blob.peer.bug", "core.digests.differ", "gateway.task.failed", "upkeep.failed"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """What became of a seed."""

    seed: int
    nodes: int
    seconds: float  # of faults
    virtual_s: float
    digest: str
    ops: int
    faults: tuple[Fault, ...]
    counts: Counter[str] = field(default_factory=Counter)
    violations: tuple[Violation, ...] = ()

    @property
    def replay(self) -> str:
        seeds = f"--seeds {self.seed}:{self.seed + 1} --nodes {self.nodes}"
        return f"scripts/simulate.py {seeds} --virtual-seconds {self.seconds:g}"


def draw_faults(seed: int, nodes: int, seconds: float) -> list[Fault]:
    """The faults of a seed: a mix of its own, some kinds left out."""
    draw = random.Random(f"{seed}/faults")
    names = [f"n{i}" for i in range(1, nodes + 1)]
    weights = [draw.choice([0.0, 0.3, 1.0]) * _RARE.get(kind, 1.0) for kind in _KINDS]
    weights[0] = max(weights[0], 0.1)
    mean_s = draw.choice([0.3, 0.8, 2.0])
    faults: list[Fault] = []
    at = draw.expovariate(1 / mean_s)
    while at < seconds:
        kind = draw.choices(list(_KINDS), weights)[0]
        target, other = draw.sample(names, 2)
        if draw.random() < 0.35 and kind not in ("cut_one_way", "cut_link", "reset"):
            target = "leader"
        faults.append(Fault(round(at, 3), kind, target, other, round(_KINDS[kind](draw), 3)))
        at += draw.expovariate(1 / mean_s)
    return faults


def run_seed(
    seed: int,
    *,
    nodes: int | None = None,
    seconds: float = 15.0,
    faults: Sequence[Fault] | None = None,
    loses_disks: bool | None = None,
    clients: int | None = None,
) -> Report:
    """Run ``seed``; violations are in the report, not raised. What is given is not drawn.

    ``loses_disks``: then no single copies are damaged. ``clients``: how many, and busy ones.
    """
    draw = random.Random(f"{seed}/shape")
    # Also where it is given: what is drawn after it stays the same.
    drawn = draw.choice([3, 3, 3, 5])
    count = nodes or drawn
    if faults is None:
        faults = draw_faults(seed, count, seconds)
    gc.collect()
    gc.disable()  # what a dead process leaves behind is collected between runs, not in the middle of one
    cluster = Cluster(seed, nodes=count, gateways=draw.choice([1, 1, 2]))
    watch = cluster.watch
    watch.is_static = draw.random() < 0.7 if loses_disks is None else not loses_disks
    load: Clients | None = None
    try:
        with listening(cluster), mock.patch.object(multipart, "PART_BYTES_MIN", 0):
            load = _begin(cluster, clients)
            _phases(cluster, load, faults, seconds)
    except Violation:
        assert watch.violations
    finally:
        cluster.close()
        gc.enable()
    return Report(
        seed=seed,
        nodes=count,
        seconds=seconds,
        virtual_s=cluster.world.now - START_S,
        digest=cluster.world.digest,
        ops=len(load.recorder.ops) if load is not None else 0,
        faults=tuple(faults),
        counts=cluster.world.counts + Counter(lost_elections=watch.elections_without_winner()),
        violations=tuple(watch.violations),
    )


@contextmanager
def listening(cluster: Cluster) -> Iterator[None]:
    """Take what the nodes log as counters, and what only a bug makes them say as a violation."""

    def write(level: str, event: str, fields: dict[str, object]) -> None:
        loop = asyncio._get_running_loop()
        if isinstance(loop, SimLoop) and loop.is_dead:
            return  # its last words: no process of that kind would have said them
        cluster.world.count(
            " ".join([event, *(str(fields[name]) for name in _SHOWN if name in fields)])
        )
        if event == "upkeep.orphan.swept":
            cluster.watch.swept(str(fields["blob"]))
        if event in _BUGS:
            cluster.watch.fail("bug", f"{event} {fields}")

    hook = sys.unraisablehook
    sys.unraisablehook = lambda _: None  # of coroutines that ended with their process
    log._write = write  # type: ignore[method-assign]
    try:
        yield
    finally:
        del log._write
        gc.collect()
        sys.unraisablehook = hook


def _begin(cluster: Cluster, clients: int | None) -> Clients:
    """Form the cluster, make the bucket, let the clients loose."""
    world = cluster.world
    load = world.load
    cluster.streams.delay_s = load.choice([(0.0001, 0.001), (0.001, 0.02)])
    cluster.streams.late_share = load.choice([0.0, 0.5])
    cluster.start()
    if not world.wait_for(lambda: cluster.is_serving(), _START_S):
        cluster.watch.fail("P17", "the cluster did not form")
    cluster.watch.check()
    key = AccessKeyId(ACCESS_KEY)
    _make(cluster, lambda cases: cases.buckets.create(cases.sessions.internal(), key, BUCKET))
    if load.random() < _VERSIONED_SHARE:
        _make(
            cluster,
            lambda cases: cases.buckets.set_versioning(
                cases.sessions.internal(), key, BUCKET, Versioning.ENABLED
            ),
        )
    count, pause_s = load.choice([2, 4]), load.choice([0.05, 0.2, 0.4])
    if clients is not None:
        count, pause_s = clients, 0.05
    begun = Clients(cluster, count=count, pause_s=pause_s)
    Visitors(begun, world)
    return begun


def _make(cluster: Cluster, ask: Callable[[UseCases], Coroutine[Any, Any, Any]]) -> None:
    """Ask until it is done: a moment after the start a leader may be about to change."""
    answers: list[object] = [SosError("not asked yet")]

    def is_made() -> bool:
        nonlocal answers
        if answers and not isinstance(answers[0], Done):
            answers = cluster.call(ask)
        return bool(answers) and isinstance(answers[0], Done)

    if not cluster.world.wait_for(is_made, _START_S, step_s=0.05):
        cluster.watch.fail("P17", f"no bucket could be made: {answers}")
    cluster.watch.check()


def _phases(cluster: Cluster, clients: Clients, faults: Sequence[Fault], seconds: float) -> None:
    world, injector = cluster.world, Injector(cluster)
    begin = world.now
    for fault in faults:
        world.at(fault.at, lambda fault=fault: injector.inject(fault))  # type: ignore[misc]
    cluster.keep_up(lambda: world.process.uniform(0.1, _RESTART_S))
    world.run_until(begin + seconds)
    _judge(cluster, clients)
    _liveness(cluster, clients)
    cluster.heal()
    clients.is_on = False
    for again in (False, True):
        if again:
            for machine in cluster.machines.values():
                machine.kill(power=True)
        if not world.wait_for(cluster.is_whole, _REST_S, step_s=0.5):
            cluster.watch.fail("P17", f"not whole after {_REST_S:.0f} s: {cluster.standing()}")
        cluster.watch.check()
        read_all(cluster, clients)
        _judge(cluster, clients)
    check_repaired(cluster, injector.damaged)
    check_at_rest(cluster)
    cluster.watch.check()


def _liveness(cluster: Cluster, clients: Clients) -> None:
    """A healthy connected majority serves writes, whatever the rest does."""
    world = cluster.world
    majority = _majority(cluster)
    cluster.heal(majority)
    clients.use(majority)
    clients.add(2)  # others may wait for an answer of a node that is cut off
    before = clients.acknowledged

    def is_written() -> bool:
        return clients.acknowledged > before + 5

    if not world.wait_for(is_written, LIVENESS_S, step_s=0.2):
        cluster.watch.fail("P17", f"no writes in {LIVENESS_S} s through {majority}")
    cluster.watch.check()


def _majority(cluster: Cluster) -> list[str]:
    """Enough members of the list in force; who lost its disk, will find it damaged, left or is leaving is none.

    Without a leader that is the list of whoever has the longest log. Everybody, if too few are left to elect one.
    """
    members = [m.member for m in cluster.machines.values() if m.member is not None]
    names, listed = list(cluster.machines), len(cluster.machines)
    if members:
        leader = cluster.leader()
        if leader is not None and leader.member is not None:
            newest = leader.member
        else:
            newest = max(members, key=lambda member: member.raft._candidacy.log_end())
        members_now = newest.raft.members.members
        staying = {member.node for member in members_now if not member.leaving}
        sound = [m for m in cluster.machines.values() if not m.may_be_damaged]
        voters = [machine.name for machine in sound if machine.node_id in staying]
        if len(voters) <= len(members_now) // 2:
            return names
        names, listed = voters, len(members_now)
    return cluster.world.schedule.sample(names, min(listed // 2 + 1, len(names)))


def _judge(cluster: Cluster, clients: Clients) -> None:
    """The history so far. Raises: the first violation."""
    watch = cluster.watch
    recorder = clients.recorder
    for text in recorder.wrong:
        promise, _, what = text.partition(": ")
        watch.fail(promise, what)
    watch.check()
    for promise, what in judge(recorder.history()):
        watch.fail(promise, what)
    for name, loop in cluster.loops():
        for trouble in loop.troubles:
            watch.fail("bug", f"{name}: {trouble.get('message')}: {trouble.get('exception')!r}")
    watch.check()
