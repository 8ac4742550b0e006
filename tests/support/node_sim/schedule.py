"""Runs one seed of the node simulation.

A run draws its configuration, injects random faults under load, and checks that a healed majority
serves. It then heals all nodes, checks their status, cuts their power, and compares their state.
Some runs end with an outage, in which an operator acts on the reports.
"""

import asyncio
import gc
import random
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from copy import replace
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple
from unittest.mock import patch

from sos.base import features
from sos.base.errors import SosError
from sos.base.reporting.telemetry import log
from sos.catalog.rules.objects import multipart
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.commands import RaiseLevel, SetVersioning
from sos.catalog.schema.feed.changes import SetFeed
from sos.catalog.schema.model import AccessKeyId, Stored, Versioning
from sos.catalog.schema.replicas.erasure import SetBucketErasure
from sos.catalog.schema.replicas.placement import SetAwayTime
from sos.catalog.schema.results import Done, Transacted
from sos.catalog.store.writing import wrapped_keys
from sos.cluster.bootstrap import formation_record
from sos.cluster.peers.state import REPORT_S
from sos.cluster.time import ticker
from sos.node.gateway_wiring import leader_jobs
from sos.service.services import Services
from sos.shared import lifecycle_rule
from sos.shared.events import KEEP_MAX_S
from sos.workers import gc as collector
from sos.workers import lifecycle as lifecycle_scan
from sos.workers.repair import blob_ages
from tests.support.checkers.judging import check_history
from tests.support.node_sim.barriers import checking_barriers, read_often
from tests.support.node_sim.blob_disks import simulating_blob_disks
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.configuration import Configuration, draw_configuration, flag_of, text_of
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.final_checks import check_at_rest, read_all, run_checks
from tests.support.node_sim.key_rotation import draw_rotations
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.outages import OUTAGE_KINDS, draw_outage, run_outage
from tests.support.node_sim.placement_faults import (
    ERASURE_AFTER_S,
    OPERATOR_KINDS,
    PlacedCluster,
    PlacementInjector,
    draw_changes,
    draw_schemes,
)
from tests.support.node_sim.status_checks import check_status
from tests.support.node_sim.workloads.bank import BANK, Bank, Turn
from tests.support.node_sim.workloads.bucket_history import PAST, BucketHistory
from tests.support.node_sim.workloads.clients import BUCKET, Clients
from tests.support.node_sim.workloads.cold_objects import COLD, COLD_MAX, ColdReader, put_cold
from tests.support.node_sim.workloads.encrypted_objects import ENCRYPTED, EncryptedObjects
from tests.support.node_sim.workloads.expiring_objects import DAY_MS, EXPIRING, ExpiringObjects
from tests.support.node_sim.workloads.feed_consumer import FeedConsumer
from tests.support.node_sim.workloads.fresh_objects import FRESH, FreshObjects, delaying_commits
from tests.support.node_sim.workloads.multi_key_clients import MultiKeyClients
from tests.support.node_sim.workloads.users import TEAM, Users
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.world import START_S
from tests.support.samples.small_batches import small_batches

# Time to detect dead connections (2 s), hold one or two elections, back off and restart.
LIVENESS_S: Final = 15.0
_START_S: Final = 20.0
_REST_S: Final = 120.0
_RESTART_S: Final = 2.5
_PARTIALS_S: Final = 5.0  # Replaces the ten minutes between two looks at partial downloads.


class _Load(NamedTuple):
    clients: int
    pause_s: float
    slowdown: float
    cold_objects: int


_LOADS: Final = {
    "light": _Load(clients=2, pause_s=0.5, slowdown=6.0, cold_objects=6),
    "medium": _Load(clients=3, pause_s=0.2, slowdown=1.0, cold_objects=COLD_MAX),
    "heavy": _Load(clients=5, pause_s=0.05, slowdown=1.0, cold_objects=COLD_MAX),
}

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
    pinned: dict[str, Any]
    virtual_s: float
    digest: str
    ops: int  # The operations in the history that was checked. Refused requests are not in it.
    faults: tuple[Fault, ...]
    counts: Counter[str] = field(default_factory=Counter)
    violations: tuple[Violation, ...] = ()
    is_scripted: bool = False  # The caller chose the faults or added reads.

    @property
    def choices(self) -> dict[str, str]:
        configuration = draw_configuration(self.seed, **self.pinned)
        return {name: text_of(value) for name, value in asdict(configuration).items()}

    @property
    def replay(self) -> str:
        if self.is_scripted:
            return f"the same test, because seed {self.seed} alone does not give this run"
        flags = [f"{flag_of(name)} {text_of(value)}" for name, value in self.pinned.items()]
        return " ".join([f"scripts/simulate.py --seeds {self.seed}", *flags])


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
        target, other = draw.sample(names, 2) if nodes > 1 else names * 2
        if draw.random() < 0.35 and kind not in ("cut_one_way", "cut_link", "reset"):
            target = "leader"
        faults.append(Fault(round(at, 3), kind, target, other, round(_KINDS[kind](draw), 3)))
        at += draw.expovariate(1 / mean_s)
    return faults


def run_plain(seed: int, **options: Any) -> Report:
    """Like ``run_seed``, but a choice that is not given has its plain value and is not drawn."""
    return run_seed(seed, **asdict(Configuration()) | options)


def run_seed(
    seed: int,
    *,
    faults: Sequence[Fault] | None = None,
    reads_every_s: float | None = None,
    **pinned: Any,
) -> Report:
    """Run ``seed``, and return its violations in the report instead of raising them.

    The seed draws its ``faults``, and each choice of ``Configuration`` that is not ``pinned``.
    ``reads_every_s`` adds reads at that mean interval during the faults.
    """
    chosen = draw_configuration(seed, **pinned)
    is_scripted = faults is not None or reads_every_s is not None
    if faults is None:
        faults = _draw_schedule(seed, chosen)
    gc.disable()  # Collect the garbage of dead processes between runs, never in the middle of one.
    gc.freeze()  # That collection then skips the objects that exist already.
    try:
        return replace(_run(seed, chosen, pinned, faults, reads_every_s), is_scripted=is_scripted)
    finally:
        with patch.object(sys, "unraisablehook", lambda _: None):
            gc.collect()
        gc.unfreeze()
        gc.enable()


def _run(
    seed: int,
    chosen: Configuration,
    pinned: dict[str, Any],
    faults: Sequence[Fault],
    reads_every_s: float | None,
) -> Report:
    cluster = PlacedCluster(seed, **asdict(chosen))
    watch = cluster.watch
    watch.is_static = not chosen.changes and chosen.destroys != "disks"
    load: Clients | None = None
    outage = [fault for fault in faults if fault.kind in OUTAGE_KINDS]
    first_faults = [fault for fault in faults if fault.kind not in OUTAGE_KINDS]
    with (
        capturing_logs(cluster),
        checking_barriers(cluster),
        simulating_blob_disks(cluster),
        delaying_commits(cluster.world),
        _adjusting_constants(chosen),
    ):
        try:
            _form(cluster)
            is_calm = all(fault.kind in OPERATOR_KINDS for fault in faults)
            load, checks = _start_load(cluster, is_calm=is_calm)
            if reads_every_s is not None:
                read_often(cluster, seed, every_s=reads_every_s, for_s=chosen.seconds)
            _inject(cluster, load, first_faults)
            _check_healed(cluster, load, checks)
            if chosen.outage != "none":
                run_outage(cluster, outage)
                _check_run(cluster, load)
        except Violation:
            assert watch.violations
        except Exception:  # noqa: BLE001 - the report gives the seed, and later seeds still run
            watch.fail("bug", traceback.format_exc(limit=-5))
        finally:
            cluster.close()
    return Report(
        seed=seed,
        pinned=pinned,
        virtual_s=cluster.world.now - START_S,
        digest=cluster.world.digest,
        ops=len(load.recorder.ops) if load is not None else 0,
        faults=tuple(faults),
        counts=cluster.world.counts + Counter(lost_elections=watch.elections_without_winner()),
        violations=tuple(watch.violations),
    )


def _draw_schedule(seed: int, chosen: Configuration) -> list[Fault]:
    crashes = draw_faults(seed, chosen.nodes, chosen.seconds) if chosen.crashes else []
    if chosen.load == "light":  # The full rate would leave its few writes no time to succeed.
        crashes = crashes[::2]
    if chosen.crashes and chosen.threads:
        crashes += _draw_hang(seed, chosen)
    changes = [
        *draw_changes(seed, chosen),
        *draw_schemes(seed, chosen),
        *draw_rotations(seed, chosen),
    ]
    return sorted([*changes, *crashes], key=lambda fault: fault.at) + draw_outage(seed, chosen)


def _draw_hang(seed: int, chosen: Configuration) -> list[Fault]:
    """Draw the hang of a disk. Half of them include a power cut, which interrupts a call."""
    draw = random.Random(f"{seed}/hang")
    at = round(draw.uniform(0.0, chosen.seconds), 3)
    target = draw.choice(["leader", f"n{draw.randint(1, chosen.nodes)}"])
    hang = Fault(at, "hang_disk", target, amount=round(draw.uniform(0.1, 4.0), 3))
    cut_at = round(draw.uniform(at, min(at + hang.amount, chosen.seconds)), 3)
    return draw.choice([[hang], [hang, Fault(cut_at, "power_cut", target)]])


@contextmanager
def _adjusting_constants(chosen: Configuration) -> Iterator[None]:
    """Change the values for which the product has no setting."""

    def with_short_age(view):
        return replace(placement_policy(view), erasure_after_s=ERASURE_AFTER_S)

    changes = [(multipart, "PART_BYTES_MIN", 0), (collector, "_PARTIALS_S", _PARTIALS_S)]
    if chosen.timers == "short":
        changes += [(ticker, "_TICK_S", 0.1), (collector, "_SWEEP_PERIODS", 1)]
    if chosen.level != "newest":
        changes.append((formation_record, "LEVEL", features.LEVEL_SERVED_MIN))
    if chosen.arrival:  # To set `erasure-after` would turn encoding on arrival off.
        changes.append((blob_ages, "placement_policy", with_short_age))
    if chosen.lifecycle:
        changes += [(module, "DAY_MS", DAY_MS) for module in (lifecycle_rule, lifecycle_scan)]
        changes += [
            (leader_jobs, "_GC_PERIODS_PER_SCAN", 0.2),
            (lifecycle_scan, "PAGE_ROWS_MAX", 3),
        ]
    if chosen.rotation:  # A pass then takes several entries, between which a fault can hit.
        changes.append((wrapped_keys, "_REWRAPPED_ROWS_MAX", 2))
    with ExitStack() as stack:
        for change in changes:
            stack.enter_context(patch.object(*change))
        if chosen.snapshots:
            stack.enter_context(small_batches())
        yield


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
            cause = traceback.format_exc() if fields.get("exc_info") else ""
            cluster.watch.fail("bug", f"{event} {fields}\n{cause}")

    hook = sys.unraisablehook
    sys.unraisablehook = lambda _: None  # ignore errors from coroutines of dead processes
    try:
        with patch.multiple(log, debug=write, info=write, warning=write, error=write):
            yield
    finally:
        gc.collect()
        sys.unraisablehook = hook


def _form(cluster: PlacedCluster) -> None:
    world = cluster.world
    cluster.streams.delay_s = world.load.choice([(0.0001, 0.001), (0.001, 0.02)])
    cluster.streams.late_share = world.load.choice([0.0, 0.5])
    cluster.start()
    if world.wait_for(cluster.is_serving, _START_S):
        count = cluster.configuration.storage_nodes
        cluster.admit([cluster.start_new("storage") for _ in range(count)])
    if not world.wait_for(cluster.is_steady, _START_S):
        cluster.watch.fail("P17", f"the cluster did not form: {cluster.describe_state()}")
    cluster.watch.check()


def _start_load(cluster: PlacedCluster, *, is_calm: bool) -> tuple[Clients, list[Turn]]:
    """Create the buckets and the cold objects, and return the running clients and their checks."""
    world, chosen = cluster.world, cluster.configuration
    load = _LOADS[chosen.load]
    buckets = (BUCKET, BANK) if chosen.transactions else (BUCKET,)
    if chosen.identities:
        buckets += (TEAM,)
    if chosen.snapshots:
        buckets += (PAST,)
    if chosen.lifecycle:
        buckets += (EXPIRING,)
    if chosen.arrival:
        buckets += (FRESH,)
    if chosen.rotation:
        buckets += (ENCRYPTED,)
        cluster.rotation.add_key()
        world.run_for(REPORT_S)  # A rotation begins only once all members have reported the key.
    for bucket in (*buckets, COLD):
        _create_bucket(cluster, bucket)
    if chosen.replica_count or chosen.changes or chosen.scheme:
        _make(cluster, partial(_propose, SetAwayTime(away_s=chosen.repair_after)))
    if world.load.random() < 0.5:  # Otherwise the cold objects begin with surplus replicas.
        cluster.set_replicas(chosen.replica_count)
    _put_cold_objects(cluster, load.cold_objects)
    cluster.set_replicas(chosen.replica_count)
    cluster.erasure = chosen.scheme
    if chosen.arrival:
        _await_encoding_on_arrival(cluster, load.cold_objects - 1)
    bank = Bank(world, is_encrypted=chosen.encryption)
    if chosen.transactions:
        _make(cluster, bank.open)
    # A rebalancing pass that outlasts the faults would hide a repair that never starts.
    if chosen.settled and not world.wait_for(cluster.is_idle, _START_S, step_s=0.25):
        cluster.watch.fail("P17", f"the new cluster does not settle: {cluster.describe_state()}")
    workloads = [EncryptedObjects(cluster)] if chosen.rotation else []
    if chosen.lifecycle:
        workloads.append(ExpiringObjects(cluster))
    for workload in workloads:
        _make(cluster, workload.fill)
    clients = Clients(cluster, count=load.clients, pause_s=load.pause_s, slowdown=load.slowdown)
    MultiKeyClients(clients, world)
    checks = [ColdReader(cluster, clients, count=load.cold_objects, is_calm=is_calm).check]
    if chosen.transactions:
        workloads.append(bank)
    for workload in workloads:
        workload.start(clients)
        checks.append(workload.check)
    if chosen.arrival:
        checks.append(FreshObjects(cluster, clients).check)
    if chosen.identities:
        checks.append(Users(cluster, clients).check)
    if chosen.snapshots:
        checks.append(BucketHistory(cluster, clients).check)
    if chosen.feed:
        checks += [FeedConsumer(clients, world, bucket).check for bucket in buckets]
    return clients, checks


def _put_cold_objects(cluster: PlacedCluster, count: int) -> None:
    """Write the cold objects. The first is exempt from erasure coding."""
    chosen = cluster.configuration
    for number in range(count):
        if chosen.scheme and number <= 1:
            _make(cluster, partial(_propose, SetBucketErasure(bucket=COLD, is_exempt=number == 0)))
        _make(cluster, partial(put_cold, number))


def _await_encoding_on_arrival(cluster: PlacedCluster, number: int) -> None:
    """Rewrite a cold object until it arrives encoded, so that no run misses that path."""
    world, end_s = cluster.world, cluster.world.now + _START_S
    while not world.counts["encoded_on_arrival"]:
        if world.now > end_s:
            cluster.watch.fail("P39", "a cluster without faults encodes nothing on arrival")
        world.run_for(0.25)
        _make(cluster, partial(put_cold, number))


def _create_bucket(cluster: PlacedCluster, bucket: str) -> None:
    chosen, key = cluster.configuration, AccessKeyId(ACCESS_KEY)
    _make(cluster, lambda cases: cases.buckets.create(cases.sessions.internal(), key, bucket))
    if bucket == COLD:
        return
    if chosen.versioning:
        command = SetVersioning(access_key=key, bucket=bucket, versioning=Versioning.ENABLED)
        _make(cluster, partial(_propose, command))
    if chosen.feed:  # No jump of a wall clock reaches this retention.
        _make(cluster, partial(_propose, SetFeed(bucket=bucket, keep_s=KEEP_MAX_S)))


async def _propose(command: Any, cases: Services) -> Any:
    return await cases.sessions.internal().propose(command)


def _raise_level(cluster: Cluster) -> None:
    """Propose the newest feature level until it is active."""
    if (leader := cluster.leader()) is not None and cluster.serving():
        with leader.store.view() as view:
            if view.level() == features.LEVEL:
                cluster.world.count("level_raised")
                return
        cluster.call(partial(_propose, RaiseLevel(level=features.LEVEL)))
    cluster.world.at(0.5, partial(_raise_level, cluster))


def _make(cluster: Cluster, ask: Callable[[Services], Coroutine[Any, Any, Any]]) -> None:
    """Retry a request until it succeeds, because the leader may change just after the start."""
    answers: list[object] = [SosError("not asked yet")]

    def is_made() -> bool:
        nonlocal answers
        if answers and not isinstance(answers[0], Done | Stored | Transacted):
            answers = cluster.call(ask)
        return bool(answers) and isinstance(answers[0], Done | Stored | Transacted)

    if not cluster.world.wait_for(is_made, _START_S, step_s=0.02):
        cluster.watch.fail("P17", f"could not set up the buckets: {answers}")
    cluster.watch.check()


def _inject(cluster: PlacedCluster, clients: Clients, faults: Sequence[Fault]) -> None:
    world, chosen, injector = cluster.world, cluster.configuration, PlacementInjector(cluster)
    for fault in faults:
        world.at(fault.at, partial(injector.inject, fault))
    if chosen.level == "raised":
        cluster.erasure = chosen.scheme
        world.at(world.schedule.uniform(0.0, chosen.seconds), partial(_raise_level, cluster))
    cluster.keep_up(lambda: world.process.uniform(0.1, _RESTART_S))
    world.run_for(chosen.seconds)
    cluster.set_replicas(chosen.replica_count)
    _check_run(cluster, clients)
    _liveness(cluster, clients)


def _check_healed(cluster: PlacedCluster, clients: Clients, checks: Sequence[Turn]) -> None:
    """Check the status, and then the data after a power cut. A light run reads it only then."""
    world, is_light = cluster.world, cluster.configuration.load == "light"

    def read_back() -> None:
        if not world.wait_for(cluster.is_whole, _REST_S, step_s=0.25):
            state = cluster.describe_state()
            cluster.watch.fail("P17", f"not healthy after {_REST_S:.0f} s: {state}")
        cluster.watch.check()
        gateways = cluster.serving()
        read_all(cluster, clients, world.load.sample(gateways, 1) if is_light else gateways)
        run_checks(cluster, clients, checks)

    cluster.heal()
    clients.is_on = False
    check_status(cluster)
    if cluster.rotation:
        cluster.rotation.finish()
    if not is_light:
        read_back()
    _check_run(cluster, clients)
    for machine in cluster.machines.values():
        machine.kill(power=True)
    cluster.heal()
    read_back()
    check_at_rest(cluster)
    _check_run(cluster, clients)


def _liveness(cluster: Cluster, clients: Clients) -> None:
    """P17: a healthy, connected majority serves writes, whatever the other nodes do."""
    world = cluster.world
    majority = _majority(cluster)
    cluster.heal(majority)
    clients.use(majority)
    clients.pause_s = min(clients.pause_s, 0.2)
    clients.add(2)  # the existing clients may be waiting for a partitioned node
    before = clients.acknowledged

    def is_written() -> bool:
        return clients.acknowledged > before + 3

    if not world.wait_for(is_written, LIVENESS_S, step_s=0.2):
        cluster.watch.fail("P17", f"no writes in {LIVENESS_S} s through {majority}")
    cluster.watch.check()


def _majority(cluster: PlacedCluster) -> list[str]:
    """Choose a majority of the voters that is also one of the members, for the blobs' quorum.

    Return all nodes while the members are changing, or if too few are eligible. A node is not
    eligible if it is wiped, damaged or leaving.
    """
    members, machines = cluster.watch.members, cluster.machines.values()
    sound = {one.node_id for one in machines if not one.may_be_damaged and not one.is_leaving}
    eligible = [member for member in members if member.node in sound]
    cluster.world.schedule.shuffle(eligible)
    needed = sum(member.is_voter for member in members) // 2 + 1
    voters = [member for member in eligible if member.is_voter][:needed]
    chosen = [*voters, *(member for member in eligible if member not in voters)]
    count = len(machines) // 2 + 1
    is_changing = cluster.changing is not None or len(members) != len(machines)
    if is_changing or len(voters) < needed or len(chosen) < count:
        return list(cluster.machines)
    return [member.name for member in chosen[:count]]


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
