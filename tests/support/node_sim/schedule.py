"""Runs one seed of the node simulation.

A run injects random faults under load, checks that a healed majority serves, then heals all nodes
and compares their state.
"""

from __future__ import annotations

import asyncio
import gc
import random
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
from unittest import mock
from unittest.mock import patch

from sos.base.errors import SosError
from sos.base.telemetry import log
from sos.catalog.rules import multipart
from sos.catalog.schema.change_commands import SetFeed
from sos.catalog.schema.changes import KEEP_MAX_S
from sos.catalog.schema.commands import SetVersioning
from sos.catalog.schema.model import AccessKeyId, Stored, Versioning
from sos.catalog.schema.placement import SetAwayTime
from sos.catalog.schema.results import Done, Transacted
from sos.service.services import Services
from tests.support.checkers.judging import check_history
from tests.support.node_sim.bank import BANK, Bank, Turn
from tests.support.node_sim.barriers import checking_barriers, read_often
from tests.support.node_sim.clients import BUCKET, Clients
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.cold_objects import COLD, SIZES, ColdReader, put_cold
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.feed_consumer import FeedConsumer
from tests.support.node_sim.final_checks import check_at_rest, check_repaired, read_all, run_checks
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.multi_key_clients import MultiKeyClients
from tests.support.node_sim.placement_faults import (
    OPERATOR_KINDS,
    PlacedCluster,
    PlacementInjector,
    draw_changes,
)
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.world import START_S

# Time to detect dead connections (2 s), hold one or two elections, back off and restart.
LIVENESS_S: Final = 15.0
_START_S: Final = 20.0
_REST_S: Final = 120.0
_RESTART_S: Final = 2.5
_VERSIONED_SHARE: Final = 0.3

# For each fault kind, how to draw its amount: seconds, a count or a rate.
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
_SHOWN: Final = ("decision",)  # log fields whose values become part of the counter name
# Log events that only a bug causes. A test that expects one of them replaces this set.
BUG_EVENTS: Final = frozenset(
    {"blob.peer.bug", "core.digests.differ", "gateway.task.failed", "upkeep.failed"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The outcome of one seed."""

    seed: int
    nodes: int
    seconds: float  # duration of the fault phase
    virtual_s: float
    digest: str
    ops: int
    faults: tuple[Fault, ...]
    counts: Counter[str] = field(default_factory=Counter)
    violations: tuple[Violation, ...] = ()
    has_transactions: bool = False
    replicas: int | None = None

    @property
    def replay(self) -> str:
        seeds = f"--seeds {self.seed}:{self.seed + 1} --nodes {self.nodes}"
        load = " --transactions" if self.has_transactions else ""
        load += f" --replicas {self.replicas}" if self.replicas else ""
        return f"scripts/simulate.py {seeds} --virtual-seconds {self.seconds:g}{load}"


def draw_faults(seed: int, nodes: int, seconds: float) -> list[Fault]:
    """Draw the faults of a seed. Each seed has its own mix, which omits some kinds."""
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
    reads_every_s: float | None = None,
    has_transactions: bool = False,
    replicas: int | None = None,
) -> Report:
    """Run ``seed``, and return its violations in the report instead of raising them.

    Arguments that are None are drawn from the seed. With ``loses_disks``, no single replica is
    corrupted. ``clients`` sets the number of clients, and also makes them busy. With an odd
    seed, the cluster has a master key and most writes use SSE-S3. ``reads_every_s`` adds reads at
    that mean interval during the faults. ``has_transactions`` adds bank transfers, and a
    consumer of each bucket's change feed.

    ``replicas`` selects partial replication, by default on five nodes. The run starts and ends with
    that number, and adds changes of the number and of the members. Every fourth seed has only those
    changes and no faults.
    """
    draw = random.Random(f"{seed}/shape")
    # Draw even if ``nodes`` is given, so that the later draws stay the same.
    drawn = draw.choice([3, 3, 3, 5])
    count = nodes or (5 if replicas else drawn)
    if faults is None:
        faults = (_draw_placed_faults if replicas else draw_faults)(seed, count, seconds)
    gc.collect()
    gc.disable()  # Collect the garbage of dead processes between runs, never in the middle of one.
    cluster = (PlacedCluster if replicas else Cluster)(
        seed, nodes=count, gateways=draw.choice([1, 1, 2]), has_master_key=seed % 2 == 1
    )
    watch = cluster.watch
    if replicas:
        drawn_loss = draw.choice(["disks", "disks", "replicas", "nothing"])
        injector = PlacementInjector(cluster, "disks" if loses_disks else drawn_loss)
    else:
        watch.is_static = draw.random() < 0.7 if loses_disks is None else not loses_disks
        injector = Injector(cluster)
    load: Clients | None = None
    try:
        with (
            capturing_logs(cluster),
            checking_barriers(cluster),
            mock.patch.object(multipart, "PART_BYTES_MIN", 0),
        ):
            load, checks = _begin(cluster, clients, has_transactions=has_transactions)
            if replicas:
                checks.append(_begin_placement(cluster, load, replicas, faults, seconds))
            if reads_every_s is not None:
                read_often(cluster, seed, every_s=reads_every_s, for_s=seconds)
            _phases(cluster, load, injector, faults, seconds, checks)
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
        has_transactions=has_transactions,
        replicas=replicas,
    )


def _draw_placed_faults(seed: int, nodes: int, seconds: float) -> list[Fault]:
    changes = draw_changes(seed, nodes, seconds)
    if seed % 4 == 0:
        return [change for change in changes if change.kind in OPERATOR_KINDS]
    # The full rate of faults would leave repair and rebalancing no time to run.
    return sorted([*changes, *draw_faults(seed, nodes, seconds)[::2]], key=lambda fault: fault.at)


@contextmanager
def capturing_logs(cluster: Cluster) -> Iterator[None]:
    """Count the nodes' log events, and treat those in ``BUG_EVENTS`` as violations."""

    def write(event: str, /, **fields: object) -> None:
        loop = asyncio._get_running_loop()
        if isinstance(loop, SimLoop) and loop.is_dead:
            return  # a real process that was killed would not have logged this
        cluster.world.count(
            " ".join([event, *(str(fields[name]) for name in _SHOWN if name in fields)])
        )
        if event == "upkeep.orphan.swept":
            cluster.watch.swept(str(fields["blob"]))
        if event in BUG_EVENTS:
            cluster.watch.fail("bug", f"{event} {fields}")

    hook = sys.unraisablehook
    sys.unraisablehook = lambda _: None  # ignore errors from coroutines of dead processes
    try:
        with patch.multiple(log, debug=write, info=write, warning=write, error=write):
            yield
    finally:
        gc.collect()
        sys.unraisablehook = hook


def _begin(
    cluster: Cluster, clients: int | None, *, has_transactions: bool
) -> tuple[Clients, list[Turn]]:
    """Form the cluster, create the buckets, and return the running clients and their checks."""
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
    bank = _open_bank(cluster) if has_transactions else None
    begun = Clients(cluster, count=count, pause_s=pause_s)
    MultiKeyClients(begun, world)
    if bank is None:
        return begun, []
    bank.start(begun)
    consumers = [FeedConsumer(begun, world, bucket) for bucket in (BUCKET, BANK)]
    return begun, [bank.check, *(consumer.check for consumer in consumers)]


def _begin_placement(
    cluster: PlacedCluster, clients: Clients, replicas: int, faults: Sequence[Fault], seconds: float
) -> Turn:
    """Write the cold objects, before or after setting ``replicas``, and return their check."""
    world, key = cluster.world, AccessKeyId(ACCESS_KEY)
    away = SetAwayTime(away_s=world.load.choice([2, 5]))
    _make(cluster, lambda cases: cases.sessions.internal().propose(away))
    _make(cluster, lambda cases: cases.buckets.create(cases.sessions.internal(), key, COLD))
    if world.load.random() < 0.5:
        cluster.set_replicas(replicas)
    for number in range(len(SIZES)):
        _make(cluster, partial(put_cold, number))
    cluster.set_replicas(replicas)
    world.at(seconds, lambda: cluster.set_replicas(replicas))
    is_calm = all(fault.kind in OPERATOR_KINDS for fault in faults)
    return ColdReader(cluster, clients, is_calm=is_calm).check


def _open_bank(cluster: Cluster) -> Bank:
    """Enable the feed of both buckets, and open the bank. Half of the seeds keep its versions."""
    key = AccessKeyId(ACCESS_KEY)
    _make(cluster, lambda cases: cases.buckets.create(cases.sessions.internal(), key, BANK))
    # No jump of a wall clock reaches this retention, so no cursor may expire.
    commands = [SetFeed(bucket=bucket, keep_s=KEEP_MAX_S) for bucket in (BUCKET, BANK)]
    if cluster.world.seed % 4 >= 2:
        commands.append(SetVersioning(access_key=key, bucket=BANK, versioning=Versioning.ENABLED))
    for command in commands:
        _make(cluster, lambda cases, command=command: cases.sessions.internal().propose(command))
    bank = Bank(cluster.world, is_encrypted=cluster.has_master_key)
    _make(cluster, bank.open)
    return bank


def _make(cluster: Cluster, ask: Callable[[Services], Coroutine[Any, Any, Any]]) -> None:
    """Retry a request until it succeeds, because the leader may change just after the start."""
    answers: list[object] = [SosError("not asked yet")]

    def is_made() -> bool:
        nonlocal answers
        if answers and not isinstance(answers[0], Done | Stored | Transacted):
            answers = cluster.call(ask)
        return bool(answers) and isinstance(answers[0], Done | Stored | Transacted)

    if not cluster.world.wait_for(is_made, _START_S, step_s=0.05):
        cluster.watch.fail("P17", f"could not set up the buckets: {answers}")
    cluster.watch.check()


def _phases(
    cluster: Cluster,
    clients: Clients,
    injector: Injector,
    faults: Sequence[Fault],
    seconds: float,
    checks: Sequence[Turn],
) -> None:
    world = cluster.world
    begin = world.now
    for fault in faults:
        world.at(fault.at, lambda fault=fault: injector.inject(fault))
    cluster.keep_up(lambda: world.process.uniform(0.1, _RESTART_S))
    world.run_until(begin + seconds)
    _check_run(cluster, clients)
    _liveness(cluster, clients)
    cluster.heal()
    clients.is_on = False
    for again in (False, True):
        if again:
            for machine in cluster.machines.values():
                machine.kill(power=True)
        if not world.wait_for(cluster.is_whole, _REST_S, step_s=0.5):
            cluster.watch.fail(
                "P17", f"not healthy after {_REST_S:.0f} s: {cluster.describe_state()}"
            )
        cluster.watch.check()
        read_all(cluster, clients)
        run_checks(cluster, clients, checks)
        _check_run(cluster, clients)
    check_repaired(cluster, injector.damaged)
    check_at_rest(cluster)
    cluster.watch.check()


def _liveness(cluster: Cluster, clients: Clients) -> None:
    """P17: a healthy, connected majority serves writes, whatever the other nodes do."""
    world = cluster.world
    majority = _majority(cluster)
    cluster.heal(majority)
    clients.use(majority)
    clients.add(2)  # the existing clients may be waiting for a partitioned node
    before = clients.acknowledged

    def is_written() -> bool:
        return clients.acknowledged > before + 5

    if not world.wait_for(is_written, LIVENESS_S, step_s=0.2):
        cluster.watch.fail("P17", f"no writes in {LIVENESS_S} s through {majority}")
    cluster.watch.check()


def _majority(cluster: Cluster) -> list[str]:
    """Choose a majority of the effective member list, or all nodes if too few are eligible.

    A node is not eligible if it is wiped, damaged, removed or leaving. Without a leader, the list
    comes from the member with the longest log.
    """
    members = [m.member for m in cluster.machines.values() if m.member is not None]
    names, listed = list(cluster.machines), len(cluster.machines)
    if members:
        leader = cluster.leader()
        if leader is not None and leader.member is not None:
            newest = leader.member
        else:
            newest = max(members, key=lambda member: member.raft._election.log_end())
        members_now = [member for member in newest.raft.members.members if member.is_voter]
        staying = {member.node for member in members_now if not member.leaving}
        sound = [m for m in cluster.machines.values() if not m.may_be_damaged]
        voters = [machine.name for machine in sound if machine.node_id in staying]
        if len(voters) <= len(members_now) // 2:
            return names
        names, listed = voters, len(members_now)
    return cluster.world.schedule.sample(names, min(listed // 2 + 1, len(names)))


def _check_run(cluster: Cluster, clients: Clients) -> None:
    """Check the history so far, and raise the first violation."""
    watch = cluster.watch
    recorder = clients.recorder
    for text in recorder.wrong:
        promise, _, what = text.partition(": ")
        watch.fail(promise, what)
    watch.check()
    for promise, what in check_history(recorder.history()):
        watch.fail(promise, what)
    for name, loop in cluster.loops():
        for error in loop.unhandled_errors:
            watch.fail("bug", f"{name}: {error.get('message')}: {error.get('exception')!r}")
    watch.check()
