"""A cluster of real Raft nodes on a simulated network, disk and clock, with test controls."""

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from sos.base.errors import FatalStop, StartRefused
from sos.base.names.roles import Role
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import Member
from sos.raft import messages as m
from sos.raft.api import (
    Applied,
    LogEntry,
    ProposeOutcome,
    RaftListener,
    RaftSettings,
    Refused,
)
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.member_list import MemberList
from sos.raft.node import RaftNode
from sos.raft.snapshot import InstallDecision
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.checks import Checker
from tests.support.raft_sim.invariants import check_indexes, check_sent
from tests.support.raft_sim.machine import KEYS, Machine, MapMachine
from tests.support.raft_sim.network import Network
from tests.support.raft_sim.workers import DiskThreads, TimedWorker
from tests.support.raft_sim.world import SimClock, SimIds, World

TICK_S = 0.02
SYNC_S = (0.0001, 0.001)
JOURNAL = "/journal"


class Crash(BaseException):
    """Kills the simulated process at this point. No handler may catch it."""


_FULL_BYTES: Final = 10**5  # The free space of a full disk. This reserve is larger than a segment.


class PowerCut(Crash):
    """Cuts the simulated machine's power at this point."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BedSettings:
    """Tiny limits, which make rare branches common."""

    nodes: int = 3
    storage_nodes: int = 0  # How many of the nodes, counted from the last, start without a vote.
    machine: Callable[[Bed], Machine] = lambda bed: MapMachine(bed.members)
    threads: bool = False  # Whether the journal and apply have workers.
    segment_bytes: int = 4096
    kept_bytes: int = 6000
    cache_bytes: int = 1500
    raft: RaftSettings = field(
        default_factory=lambda: RaftSettings(
            batch_bytes=700,
            append_bytes_max=700,
            unacked_bytes_max=2500,
            apply_entries_max=7,
            held_bytes_max=400,
            proposals_max=64,
            commit_s_max=4.0,
            barrier_s_max=1.5,
            apply_gather_s=0.04,
            entry_free_bytes_min=_FULL_BYTES + 1,
            vote_free_bytes_min=10,
        )
    )


class Host(RaftListener):
    """One simulated machine with its disks, and its process while that is running."""

    def __init__(self, bed: Bed, name: str) -> None:
        self.bed = bed
        self.name = name
        self.world = bed.world
        self.clock = SimClock(bed.world)
        self.ids = SimIds(bed.world.process)
        self.disk = SimDisk()
        self.disk.mkdir(JOURNAL)
        self.disk.fsync_directory("/")
        self.machine: Machine = bed.settings.machine(bed)
        self.raft: RaftNode | None = None
        self.journal: FileJournal | None = None
        self.paused = False
        self.busy_until = 0.0
        self.sync_s = SYNC_S
        self.threads = DiskThreads(self.world, self.clock, name, lambda: self.sync_s[1])
        self.is_full = False  # Only the reported free space is low. No write fails.
        # The number of disk changes and sends until the process dies.
        self.crash_in: int | None = None
        self.power_fails_at_write = False  # Cut the power between the next write and its sync.
        self.life = 0
        # The list that `sos recover` wrote into the identity.
        self.recovered: MemberList | None = None
        self._inbox: deque[Callable[[RaftNode], None]] = deque()
        self._tick_due = False
        self._fetching = False
        self._applies = 0
        self._was_leader = False

    # --- process ----------------------------------------------------------------------------------
    @property
    def is_up(self) -> bool:
        return self.raft is not None

    @property
    def is_running(self) -> bool:
        return self.raft is not None and not self.paused

    def start(self) -> None:
        assert self.raft is None
        self.life += 1
        self.paused = False
        self._inbox.clear()
        self._tick_due = self._fetching = self._was_leader = False
        settings = self.bed.settings
        self.world.note(f"{self.name} starts")
        try:
            self.machine.open(self._observe)
            self._guard()
            self.journal = open_journal(
                self.disk,
                JOURNAL,
                incarnation=self.name.partition("@")[2],
                segment_bytes=settings.segment_bytes,
                kept_bytes_min=settings.kept_bytes,
                kept_bytes_max=8 * settings.kept_bytes,
                cache_bytes=settings.cache_bytes,
            )
            if self.journal.recovered.torn_tail:
                self.world.count("torn_tail")
            raft = RaftNode(
                self_id=self.name,
                members=self.machine.members,
                journal=self.journal,
                machine=self.machine,
                links=self,
                clock=self.clock,
                slowdown=Slowdown(),
                ids=self.ids,
                listener=self,
                settings=settings.raft,
                installed_at=self.machine.installed_at,
                recovered=self.recovered,
                journal_worker=self._worker("journal"),
                apply_worker=self._worker("apply"),
            )
        except Crash as crash:
            self._died(power=isinstance(crash, PowerCut))
            return
        except (StartRefused, FatalStop) as refused:
            self.bed.checker.fail("P1", f"{self.name} cannot start: {refused}")
            return
        self.raft = raft
        life = self.life
        self.world.at(TICK_S, lambda: self._periodic_tick(life))

    def _worker(self, name: str) -> TimedWorker | None:
        if not self.bed.settings.threads:
            return None
        return self.threads.worker(name, self.schedule_tick, self._run_in_thread)

    def _run_in_thread(self, action: Callable[[], None]) -> bool:
        if self.paused:
            return False
        self._guard()
        try:
            action()
        except Crash as crash:
            self._died(power=isinstance(crash, PowerCut))
        return True

    def kill(self, *, power: bool = False) -> None:
        """Kill the process. With ``power``, unsynced data is also lost or torn."""
        if self.raft is not None:
            self._died(power=power)
        elif power:
            self._lose_power()

    def resume(self) -> None:
        """End a pause."""
        if self.paused:
            self.paused = False
            self._pump_soon(0.0)

    def heal(self) -> None:
        """End this host's process, clock and disk faults."""
        self.crash_in = None
        self.power_fails_at_write = self.is_full = False
        self.sync_s = SYNC_S
        self.threads.hang(0.0)
        self.resume()
        self.clock.set_rate(1.0)
        if not self.is_up:
            self.start()

    def _died(self, *, power: bool) -> None:
        self.world.note(f"{self.name} dies {power=}")
        self.world.count("power_loss" if power else "crash")
        self.raft = None
        self.life += 1
        self.crash_in = None
        self.power_fails_at_write = False
        self.disk.on_change = None
        self.threads.die(self.disk)
        self.clock.spent_s = 0.0
        self._inbox.clear()
        self.bed.network.died(self.name, silently=power)
        if power:
            self._lose_power()
        else:
            self.disk.crash()
            self.machine.died(power=False)

    def _lose_power(self) -> None:
        self.disk.power_loss(self.world.disk)
        self.machine.died(power=True)

    # --- Links for Raft, Endpoint for the network -------------------------------------------------
    def send(self, peer: str, frame: bytes, /) -> bool:
        self._step()
        self._look_at(peer, frame)
        return self.bed.network.send(self.name, peer, frame, self.clock.spent_s)

    def flush(self) -> None:
        """Do nothing, because frames are sent at once."""

    def frame(self, peer: str, data: bytes) -> None:
        self._inbox.append(lambda raft: raft.on_frame(peer, data))
        self._pump_soon(0.0)

    def link_up(self, peer: str) -> None:
        self._inbox.append(lambda raft: raft.on_connected(peer))
        self._pump_soon(0.0)

    def link_down(self, peer: str) -> None:
        self._inbox.append(lambda raft: raft.on_disconnected(peer))
        self._pump_soon(0.0)

    # --- scheduling -------------------------------------------------------------------------------
    def _periodic_tick(self, life: int) -> None:
        if life == self.life and self.raft is not None:
            self.world.at(TICK_S, lambda: self._periodic_tick(life))
            self._tick_due = True
            self._pump()

    def free_bytes(self) -> int:
        return _FULL_BYTES if self.is_full else 100 * _FULL_BYTES

    def on_disk_overdue(self) -> None:
        self.world.count("disk_overdue")

    def schedule_tick(self) -> None:
        self._tick_due = True
        self._pump_soon(self.world.process.uniform(0.00002, 0.0002))

    def schedule_tick_after(self, seconds: float) -> None:
        self._later(seconds, self.schedule_tick)

    def _pump_soon(self, delay_s: float) -> None:
        self._later(delay_s, self._pump)

    def _later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Run ``action`` after ``delay_s``, unless the process has ended by then."""
        life = self.life

        def act() -> None:
            if life == self.life:
                action()

        self.world.at(delay_s, act)

    def _pump(self) -> None:
        """Deliver pending events and run a due tick, unless the process is busy, paused or dead."""
        if self.raft is None or self.paused:
            return
        if self.world.now < self.busy_until:
            if self._inbox or self._tick_due:
                self._pump_soon(self.busy_until - self.world.now)
            return
        while self._inbox:
            self.run(self._inbox.popleft())
        if self._tick_due:
            self._tick_due = False
            self.run(lambda raft: raft.tick())
            self._after_tick()

    def run(self, action: Callable[[RaftNode], object]) -> None:
        """Run ``action`` in the process, which may crash during it."""
        raft = self.raft
        if raft is None:
            return
        self._guard()
        last_before = self.journal.last_index if self.journal is not None else 0
        try:
            action(raft)
            if self.journal is not None and self.journal.last_index < last_before:
                self.world.count("truncation")
        except PowerCut:
            self._died(power=True)
            return
        except Crash:
            self._died(power=False)
            return
        except FatalStop as stop:
            self.bed.stopped(self, stop)
            self._died(power=False)
            return
        self.busy_until = self.world.now + self.clock.spent_s
        self.clock.spent_s = 0.0

    def _after_tick(self) -> None:
        raft = self.raft
        if raft is None:
            return
        if raft.is_leader:
            self.bed.checker.leads(self.name, raft.term)
            if not self._was_leader:
                self.world.note(f"{self.name} leads {raft.term}")
                self.world.count("leader_change")
        self._was_leader = raft.is_leader
        log = self.journal
        if log is not None and log.term_at(log.last_index) > log.getCurrentTerm():
            self.bed.checker.fail(
                "P1", f"{self.name} would not start: its log is newer than its vote"
            )
        if log is not None and self.bed.settings.threads:
            check_indexes(raft, log, self.machine.durable_index, self.bed.checker.fail)
        self._applies += 1
        if self._applies % self.bed.sync_every == 0:
            self.machine.sync()
            self.run(lambda raft: raft.compact(self.machine.durable_index))

    def _guard(self) -> None:
        """Count disk changes and sends, each of which is a possible crash point."""
        self._syncs_seen = self.disk.calls["fsync"] + self.disk.calls["fdatasync"]
        self._writes_seen = self.disk.calls["pwrite"]
        self.disk.on_change = self._step

    def _step(self) -> None:
        syncs = self.disk.calls["fsync"] + self.disk.calls["fdatasync"]
        if syncs != self._syncs_seen:
            self._syncs_seen = syncs
            self.clock.spent_s += self.threads.hang_left_s + self.world.disk.uniform(*self.sync_s)
        elif self.power_fails_at_write and self.disk.calls["pwrite"] != self._writes_seen:
            self.world.count("power_cut_in_write")
            raise PowerCut
        if self.crash_in is not None:
            self.crash_in -= 1
            if self.crash_in <= 0:
                self.world.count("crash_inside")
                raise PowerCut if self.world.process.random() < 0.5 else Crash

    # --- what the checks see ----------------------------------------------------------------------
    def _observe(self, entry: LogEntry, digest: object) -> None:
        self.world.note(f"{self.name} applies {entry.index} {digest!r}")
        if self.bed.checker.applied(self.name, entry, digest):
            self.bed.check_durable(entry)

    def _look_at(self, peer: str, frame: bytes) -> None:
        kind = frame[1] if frame[:1] != m.APP_BYTE else 0
        if kind in (2, 4, 5) and self.bed.settings.threads:
            check_sent(self.name, m.decode(frame), self.journal, self.bed.checker.fail)
        if kind == 5:  # A node may send only one vote per term, across all of its restarts.
            message = m.decode(frame)
            assert isinstance(message, m.Vote)
            self.bed.checker.voted(self.name, message.term, peer)
        elif kind == 4:
            message = m.decode(frame)
            assert isinstance(message, m.RequestVote)
            self.bed.checker.voted(self.name, message.term, self.name)
            self.world.count("election")

    def holds_durably(self, index: int, term: int) -> bool:
        """Whether the journal has synced the entry. This also works while the node is down."""
        if self.machine.durable_index >= index:
            return True
        journal = self.journal
        if journal is None or index > journal.synced_index:
            return False
        return index < journal.first_index or journal.term_at(index) == term

    def campaign(self) -> None:
        """Start an election at once, as after a leadership transfer."""
        assert self.raft is not None
        self.raft._election._transfer_term = self.raft.term
        self.run(RaftNode.tick)

    # --- snapshots --------------------------------------------------------------------------------
    def on_need_snapshot(self, leader: str, index: int) -> None:
        # None if the leader's last messages arrive after it was wiped.
        source = self.bed.hosts.get(leader)
        if self._fetching or source is None:
            return
        self._fetching = True
        life = self.life
        self.world.count("snapshot_wanted")

        def copied() -> None:
            if life == self.life:
                self._fetching = False

        def fetch() -> None:
            point = source.raft.snapshot_point(source.machine.index) if source.is_running else None
            if point is None or self.bed.network.cut & {(leader, self.name), (self.name, leader)}:
                copied()
                return
            state, members = source.machine.copy_at(point), source.machine.members

            def arrive() -> None:
                copied()
                if life == self.life:
                    self.run(lambda raft: use(raft))

            def use(raft: RaftNode) -> None:
                def swap() -> None:
                    self._step()
                    self.machine.swap(state)
                    self._step()

                decision = raft.install(point, members, swap)
                self.world.note(f"{self.name} snapshot {point.index} {decision.value}")
                self.world.count(f"snapshot_{decision.value}")
                if decision is InstallDecision.INSTALL:
                    self._step()

            if life == self.life and self.raft is not None and point.term > self.raft.term:
                self.world.count("snapshot_newer_term")
            self.world.at(self.world.process.uniform(0.05, self.bed.fetch_s_max), arrive)

        self.world.at(self.bed.copy_starts_in_s(self, source), fetch)


class Bed:
    """A simulated cluster."""

    def __init__(self, seed: int, settings: BedSettings | None = None) -> None:
        self.settings = settings or BedSettings()
        self.world = World(seed)
        count = self.settings.nodes
        self.names = [f"n{i}@{i:016x}" for i in range(1, count + 1)]
        storage_nodes = self.settings.storage_nodes
        roles = [Role.VOTER] * (count - storage_nodes) + [Role.STORAGE] * storage_nodes
        self.voter_count = count - storage_nodes
        self.members: MemberList = MemberList(
            members=tuple(
                Member(node=name, address=f"{i}:1", role=roles[i - 1])
                for i, name in sorted(enumerate(self.names, 1), key=lambda pair: pair[1])
            )
        )
        self.checker = Checker()
        self.resends = False
        self.is_static = True  # Quorums are checked only while the members do not change.
        self.network = Network(self.world, self.names)
        self.sync_every = 20
        self.fetch_s_max = 1.0
        self.copy_starts_in_s: Callable[[Host, Host], float] = lambda host, source: (
            self.world.process.uniform(0.0, 0.05)
        )
        self._operations = 0
        self.hosts = {name: Host(self, name) for name in self.names}
        self.network.nodes.update(self.hosts)
        machine = next(iter(self.hosts.values())).machine
        self.checker.number_of, self.checker.remembers = machine.number_of, machine.remembers
        self.stops: list[str] = []
        self.may_stop: Callable[[Host, FatalStop], bool] | None = None
        for host in self.hosts.values():
            host.start()

    # --- test controls ----------------------------------------------------------------------------
    def leader(self) -> Host | None:
        """Return the running leader with the highest term."""
        leaders = [h for h in self.hosts.values() if h.is_running and h.raft and h.raft.is_leader]
        return max(leaders, key=lambda h: h.raft.term if h.raft else 0) if leaders else None

    def wait_leader(self, seconds: float = 10.0) -> Host:
        assert self.world.wait_for(lambda: self.leader() is not None, seconds), "no leader"
        leader = self.leader()
        assert leader is not None
        return leader

    def write(
        self,
        host: Host,
        *,
        padding: int = 0,
        then: Callable[[ProposeOutcome], None] | None = None,
    ) -> int:
        """Propose one operation at ``host`` and check its outcome."""
        self._operations += 1
        number = self._operations
        self._propose(host, number, host.machine.encode(number, padding), then)
        return number

    def _propose(
        self,
        host: Host,
        number: int,
        payload: bytes,
        then: Callable[[ProposeOutcome], None] | None,
    ) -> None:
        sent_at = self.world.now

        def done(outcome: ProposeOutcome) -> None:
            self.world.note(f"operation {number} {type(outcome).__name__}")
            self.world.count(f"write_{type(outcome).__name__.lower()}")
            if isinstance(outcome, Applied):
                self.checker.acknowledged(number, outcome.index, outcome.result)
                self.check_majority(host, sent_at, f"operation {number}")
            elif isinstance(outcome, Refused):
                self.world.count(f"refused_{outcome.reason.value}")
                self.checker.was_refused(number)
            else:
                self.checker.was_unknown(number)
                if self.resends:
                    self.world.at(0.3, lambda: self._resend(number, payload))
            if then is not None:
                then(outcome)

        host.run(lambda raft: raft.propose(payload, done))

    def _resend(self, number: int, payload: bytes) -> None:
        """Send the same request again, as a gateway does when it gets no answer."""
        leader = self.leader()
        if leader is not None and self.resends:
            self.world.count("resend")
            self._propose(leader, number, payload, None)

    def read(self, host: Host, then: Callable[[int | None], None] | None = None) -> None:
        """Run a barrier at ``host``, read one key at that index, and check both."""
        acked_before = self.checker.acked_max
        key = acked_before % KEYS
        written_before = self.checker.written.get(key, 0)
        asked_at = self.world.now
        life = host.life

        def look(index: int) -> None:
            if host.life != life or host.raft is None:
                return
            if host.machine.index < index:
                self.world.at(TICK_S, lambda: look(index))
                return
            written = host.machine.written_at(key)
            if written is not None:
                self.world.count("read")
                self.checker.read(host.name, key, written, written_before)

        def done(index: int | None) -> None:
            self.world.note(f"barrier {index}")
            if index is None:
                self.world.count("barrier_refused")
            else:
                self.world.count("barrier_ok")
                self.checker.barrier(host.name, index, acked_before)
                self.check_majority(host, asked_at, "barrier")
                look(index)
            if then is not None:
                then(index)

        host.run(lambda raft: raft.barrier(done))

    def change_members(self, leader: Host, node: str, *, add: bool) -> None:
        """Propose a member list that adds or removes ``node``."""
        raft = leader.raft
        assert raft is not None
        member = next(member for member in self.members.members if member.node == node)
        members = raft.members.with_member(member) if add else raft.members.without(node)

        def done(outcome: ProposeOutcome) -> None:
            self.world.note(f"members {sorted(members.nodes)} {type(outcome).__name__}")
            if isinstance(outcome, Applied):
                self.world.count("member_added" if add else "member_removed")

        leader.run(lambda raft: raft.propose(m.encode_members(members), done))

    def change_role(self, leader: Host, node: str, role: Role) -> None:
        """Propose a member list in which the member ``node`` has ``role``."""
        raft = leader.raft
        assert raft is not None
        member = next(member for member in raft.members.members if member.node == node)
        payload = m.encode_members(raft.members.with_role(member, role))

        def done(outcome: ProposeOutcome) -> None:
            self.world.note(f"role {node} {role.value} {type(outcome).__name__}")
            if isinstance(outcome, Applied):
                self.world.count("member_promoted" if role is Role.VOTER else "member_demoted")

        leader.run(lambda raft: raft.propose(payload, done))

    @property
    def voters(self) -> list[str]:
        """The nodes that started as voters."""
        return self.names[: self.voter_count]

    # --- checks that see the whole cluster --------------------------------------------------------
    def check_majority(self, host: Host, since: float, what: str) -> None:
        """P15: since the request, the node has heard from a quorum, or from a leader that has."""
        if host.raft is None or not self.is_static:
            return
        needed = self.voter_count // 2 if host.raft.is_leader else 1
        heard = sum(
            1 for name in self.voters if self.network.received.get((host.name, name), -1.0) >= since
        )
        if heard < needed:
            self.checker.fail("P15", f"{host.name} answered {what} having heard {heard} peers")

    def check_durable(self, entry: LogEntry) -> None:
        """P12: an entry is durable on a quorum when the first node applies it."""
        voters = [h for h in self.hosts.values() if h.name not in self.names[self.voter_count :]]
        holders = [h for h in voters if h.holds_durably(entry.index, entry.term)]
        if self.is_static and len(holders) * 2 <= self.voter_count:
            self.checker.fail("P12", f"entry {entry.index} applied, durable on {len(holders)}")

    def stopped(self, host: Host, stop: FatalStop) -> None:
        """Record that a process stopped itself, which is a violation unless the test expects it."""
        self.world.note(f"{host.name} stops: {stop}")
        self.stops.append(str(stop))
        cause = stop.__cause__
        if cause is not None and str(cause).startswith("P22"):
            self.checker.fail("P22", f"{host.name}: {cause}")
        elif self.may_stop is None or not self.may_stop(host, stop):
            # The node found a conflict with one of its committed entries.
            promise = "P10" if "would replace committed entry" in str(stop) else "stop"
            self.checker.fail(promise, f"{host.name}: {stop} {cause!r}")

    def checker_term(self, host: Host) -> int:
        """Return the highest term in which ``host`` was the leader."""
        return max(term for term, name in self.checker.leaders.items() if name == host.name)

    def next_incarnation(self, name: str) -> str:
        """Return the new node id of a wiped node."""
        plain, _, incarnation = name.partition("@")
        return f"{plain}@{int(incarnation, 16) + 16:016x}"

    def wipe(self, host: Host) -> Host:
        """Replace the disks of ``host`` with empty ones and start a new process."""
        host.kill(power=True)
        name = self.next_incarnation(host.name)
        self.network.replace(host.name, name)
        new = Host(self, name)
        del self.hosts[host.name]
        self.hosts[name] = self.network.nodes[name] = new
        new.start()
        return new

    def check(self) -> None:
        """Raise the first violation, if any."""
        if self.checker.violations:
            raise self.checker.violations[0]

    # --- phases -----------------------------------------------------------------------------------
    def heal(self) -> None:
        """End all network, process, clock and disk faults."""
        self.network.heal()
        for host in self.hosts.values():
            host.heal()

    def settle(self, seconds: float = 30.0, hosts: Collection[Host] | None = None) -> None:
        """Wait until ``hosts`` (by default all) converge after ``heal``, and compare their states.

        Raises the first violation.
        """
        among = list(self.hosts.values()) if hosts is None else list(hosts)
        ok = self.world.wait_for(lambda: self._is_settled(among), seconds)
        self.check()
        if not ok:
            where = {host.name: host.machine.index for host in among}
            self.checker.fail("P17", f"not settled after {seconds} s: {where}")
        for host in among if ok else ():
            self.checker.at_rest(host.name, host.machine.index, host.machine.digest)
            trouble = host.machine.trouble()
            if trouble is not None:
                self.checker.fail("P11", f"{host.name}: {trouble}")
        self.check()

    def _is_settled(self, among: list[Host]) -> bool:
        rafts = [host.raft for host in among]
        leader = self.leader()
        if any(raft is None for raft in rafts) or leader is None or leader.raft is None:
            return False
        journals = [host.journal for host in among]
        ends = {(raft.applied_index, raft.commit_index) for raft in rafts if raft is not None}
        ends |= {(journal.last_index,) * 2 for journal in journals if journal is not None}
        # Until the leader commits in its own term, missing entries may still be committed.
        return len(ends) == 1 and leader.raft.term == leader.machine.term

    def remove(self) -> None:
        """Delete the state machines' files."""
        for host in self.hosts.values():
            host.machine.remove()

    def power_cut_everywhere(self) -> None:
        for host in self.hosts.values():
            host.kill(power=True)
