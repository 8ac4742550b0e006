"""Decides the leader's next step in promoting join candidates to members. Pure.

A wiped member returns with a new incarnation, and is readmitted by two log entries. The first entry
removes the old incarnation. The second adds the new one, once the first is committed and the
learner has nearly caught up with the log. A single entry that swapped the two could lose a write or
allow two leaders.

The decision is stateless. Any leader continues from the effective member list and from the removals
that the catalog records. A new member votes before it holds every blob, because voting needs only
the log. See docs/internals/raft.md, "Learners and promotion".

To replace an incarnation, the candidate must have the listed address, and the old incarnation must
have been unreachable for 10 seconds, so a second machine with the same name cannot evict a live
member. A readmission only restores the previous cluster, so it skips the blob port and write quorum
checks unless it adds the second member.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct, field

from sos.base.features import LEVEL_BASE
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.reporting.snapshot_progress import SnapshotProgress
from sos.catalog.census import Census
from sos.catalog.schema.model import Member, NodeId, Removal
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.net.address import ANY_HOSTS, is_loopback, parse_address
from sos.raft.member_list import MemberList
from sos.raft.messages import MEMBERS_MAX
from sos.shared.redundancy import Scheme, write_quorum
from sos.status.capacity_types import MoveProgress

# The leader checks a learner on every Raft tick once it is at most this many entries behind.
_NEAR_ENTRIES: Final = 1000
# A learner is promoted when it is at most this many entries behind. The log is ordered, so it
# receives those entries before the list that adds it. On a busy cluster, a slow learner would never
# hold every committed entry.
PROMOTION_LAG_ENTRIES_MAX: Final = 64


class Absent(Struct, frozen=True, kw_only=True):
    """The reason why a node does not connect. If ``is_permanent``, waiting cannot help."""

    address: str
    why: str
    is_permanent: bool


class RemovalCheckState(Struct, frozen=True, kw_only=True):
    """The state of the removal check (``removal_check``). The default means that it has passed.

    - ``is_due``: the check must be started.
    - ``read_mib``, ``eta_s``: the progress of the scrub on the last remaining member.
    - ``trouble``: why that scrub could not read every replica.
    - ``unrepaired``: how many corrupt replicas still await repair after the scrub.
    """

    is_due: bool = False
    read_mib: int | None = None
    eta_s: float | None = None
    trouble: str | None = None
    unrepaired: int = 0


class LeaderView(Struct, frozen=True, kw_only=True):
    """The leader's view of the cluster, which is the input to every membership decision.

    ``connected`` includes the leader itself.
    """

    leader: NodeId
    members: MemberList  # The effective list, which may not be committed yet.
    may_change: bool  # The leader has committed an entry in its term, and the last list is applied.
    commit_index: int
    connected: frozenset[NodeId]
    # How long each disconnected member has been unreachable.
    unreachable_s: Mapping[NodeId, float] = {}
    # How long a member must be unreachable before a wiped node may replace it.
    away_s_min: float = 10.0
    # Join candidates, which are neither listed nor removed.
    candidates: Mapping[NodeId, JoinCandidate] = {}
    learners: frozenset[NodeId] = frozenset()  # The candidates that currently receive the log.
    # The reason for each learner whose blob port has not responded to a probe. The reason is empty
    # until a probe has failed.
    unreached: Mapping[NodeId, str] = {}
    match_index: Mapping[NodeId, int] = {}  # Covers members and learners.
    in_sync: frozenset[NodeId] = frozenset()
    # Members that still lack erasure fragments. ``in_sync`` covers only replicas.
    awaiting_fragments: frozenset[NodeId] = frozenset()
    # The number of missing replicas of each member whose inventory was compared.
    blobs_missing: Mapping[NodeId, int] = {}
    # The number of lost blobs of each member that misses only lost blobs. A lost blob has no good
    # replica anywhere.
    blobs_lost: Mapping[NodeId, int] = {}
    census: Census = field(default_factory=Census)  # Empty unless it is current.
    # Members that have reported a missing or failed disk. A member stays in this set until the disk
    # is back and the member's inventory has been compared.
    disk_broken: frozenset[NodeId] = frozenset()
    # The log index at which each member was added.
    since_index: Mapping[NodeId, int] = {}
    # The estimated remaining time of each running resync.
    eta_s: Mapping[NodeId, float] = {}
    # The last error of each resync that keeps failing.
    failing: Mapping[NodeId, str] = {}
    # The progress of each snapshot transfer, by receiving node.
    snapshot_transfers: Mapping[NodeId, SnapshotProgress] = {}
    removals: tuple[Removal, ...] = ()  # Oldest first.
    # The addresses that members announce for themselves.
    relocated: Mapping[NodeId, JoinCandidate] = {}
    # Nodes that the leader dials without success, by name.
    absent: Mapping[str, Absent] = {}
    level: int = LEVEL_BASE  # The feature level that a candidate must support.
    # The master keys in use that each node lacks. None if the node has not reported its keys yet.
    missing_master_keys: Mapping[NodeId, tuple[str, ...] | None] = {}
    disk_low: frozenset[NodeId] = frozenset()  # Nodes that accept no blobs.
    disk_full: frozenset[NodeId] = frozenset()  # Nodes that accept no log entries either.
    disk_stalled: frozenset[NodeId] = frozenset()  # Nodes without evidence that their disks work.
    # The wall clock of each voter that has reported it.
    clocks_ms: Mapping[NodeId, int] = {}
    removal_check: RemovalCheckState = field(default_factory=RemovalCheckState)
    replicas: int | None = None  # None under full replication.
    erasure: Scheme | None = None
    may_have_fragments: bool = False
    is_rebalancing: bool = False  # The rebalancing pass for the current members has not ended.
    progress: MoveProgress | None = None

    def can_commit(self, members: MemberList) -> bool:
        """Return whether a majority of the voters is connected and accepts log entries."""
        return members.is_majority(self.connected - self.disk_full - self.disk_stalled)

    def stops_writes(self, members: MemberList) -> bool:
        """Return whether switching to ``members`` would lose the write quorum for new blobs."""
        return self.has_write_quorum(self.members) and not self.has_write_quorum(members)

    def has_write_quorum(self, members: MemberList) -> bool:
        """Return whether a new blob can reach its write quorum among ``members``."""
        staying = {member.node for member in members.members if not member.leaving}
        writable = self.connected - self.disk_low - self.disk_full
        return len(staying & writable) >= write_quorum(members.members, self.replicas)

    @property
    def is_placed(self) -> bool:
        """Whether some blobs may belong on only some members."""
        return self.replicas is not None or self.may_have_fragments

    def describe_voters(self, members: MemberList) -> str:
        """Describe why the voters of ``members`` cannot commit."""
        voters = MemberList(members=tuple(member for member in members.members if member.is_voter))
        needed = f"{voters.majority} of {len(voters.members)}"
        return f"{self.describe_obstacles(voters)}, and {needed} are needed"

    def describe_obstacles(self, members: MemberList) -> str:
        """Describe which of ``members`` cannot accept blobs and why, or return "" if all can."""
        away = [member.name for member in members.members if member.node not in self.connected]
        reasons = [f"{', '.join(away)} cannot be reached"] if away else []
        reasons += [
            f"the disk of {member.name} is "
            f"{'full' if member.node in self.disk_full else 'nearly full'}"
            for member in members.members
            if member.node in self.connected & (self.disk_low | self.disk_full)
        ]
        reasons += [
            f"the disk of {member.name} is stalled"
            for member in members.members
            if member.node in self.connected & self.disk_stalled
        ]
        return " and ".join(reasons)


class ProposeList(Struct, frozen=True, kw_only=True):
    """Step: propose this list, which differs from the effective list in one member."""

    members: MemberList
    why: str


class TransferLeadership(Struct, frozen=True, kw_only=True):
    """Step: transfer leadership, because the leader itself is being removed or demoted."""

    why: str


class Wait(Struct, frozen=True, kw_only=True):
    """Step: wait, because no progress is possible now.

    - ``is_near``: the condition is expected within moments, so it is checked on every tick.
    - ``needs_operator``: the condition requires action by an operator.
    - ``members_to_check``: the removal check must start for these members.
    """

    reason: str
    is_near: bool = False
    needs_operator: bool = False
    members_to_check: frozenset[NodeId] = frozenset()


Step = ProposeList | TransferLeadership | Wait


def learners(situation: LeaderView) -> frozenset[NodeId]:
    """Return the candidates that should receive the log.

    A candidate qualifies if it has the name of a member that is not leaving, or if it may join
    without an operator.
    """
    members = situation.members
    names = {member.name for member in members.members if not member.leaving}
    return frozenset(
        node
        for node, candidate in situation.candidates.items()
        if (candidate.name in names or may_join(candidate, situation))
        # An older build could not open the data that it would receive.
        and candidate.level >= situation.level
    )


def next_step(situation: LeaderView) -> Step | None:
    """Return the first possible action for any candidate.

    If every candidate must wait, return the most urgent wait. Return None if there are no
    candidates.
    """
    waits: list[Wait] = []
    for step in _steps(situation):
        if not isinstance(step, Wait):
            return step
        waits.append(step)
    return next((wait for wait in waits if wait.is_near), waits[0] if waits else None)


def first_of(step: Step | None, wanted: Step | None) -> Step | None:
    """Choose between a candidate's ``step`` and the step of an operator's change, ``wanted``.

    An action for a candidate takes priority, but a wait does not.
    """
    return step if wanted is None or isinstance(step, ProposeList | TransferLeadership) else wanted


def warnings(situation: LeaderView) -> list[str]:
    """Return the reason why each waiting candidate waits."""
    return [step.reason for step in _steps(situation) if isinstance(step, Wait)]


def _steps(situation: LeaderView) -> Iterator[Step]:
    """Yield the next step for each candidate, except one that has a leaving member's name."""
    for candidate in situation.candidates.values():
        listed = _member_named(situation.members, candidate.name)
        if listed is not None:
            if not listed.leaving:
                yield remove_old_incarnation(listed, candidate, situation)
        elif may_join(candidate, situation):
            yield promote(candidate, situation)
        else:
            yield Wait(
                reason=f"{candidate.name} at {candidate.address} waits to be admitted: "
                f"`sos member add {candidate.name}={candidate.address}`"
            )


def may_join(candidate: JoinCandidate, situation: LeaderView) -> bool:
    """Return whether the candidate may join without an operator.

    It may if it requests automatic promotion, or if its name was removed only because of a wipe. It
    may not while a member has its name.
    """
    if _member_named(situation.members, candidate.name) is not None:
        return False
    if candidate.requests_promotion:
        return True
    return was_wiped(candidate.name, situation)


def was_wiped(name: str, situation: LeaderView) -> bool:
    """Return whether ``name`` was last removed because of a wipe, and not by an operator."""
    return returning_role(name, situation) is not None


def returning_role(name: str, situation: LeaderView) -> Role | None:
    """Return the role that ``name`` had before a wipe, or None if it was not wiped."""
    removals = (
        removal for removal in reversed(situation.removals) if name_of(removal.node) == name
    )
    last_removal = next(removals, None)
    return None if last_removal is None or last_removal.leaving else last_removal.role


def remove_old_incarnation(old: Member, candidate: JoinCandidate, situation: LeaderView) -> Step:
    """Decide the first entry for a wiped member, which removes its old incarnation.

    The old incarnation must go because its votes and acknowledgements are lost. The candidate must
    have the listed address and the old incarnation must have been unreachable for a while, so that
    a second machine with the same name cannot evict a live member.
    """
    name = candidate.name
    node = NodeId(old.node)
    if candidate.level < situation.level:
        return _wait_for_upgrade(candidate)
    away_s = situation.unreachable_s.get(node, 0.0)
    if candidate.address != old.address:
        return Wait(
            reason=f"two nodes carry the name {name}: the member at {old.address} "
            f"{'cannot be reached' if node not in situation.connected else 'is connected'}, and "
            "an empty one "
            f"at {candidate.address}. If the disk of {name} is lost and the empty one is to take "
            "its place: "
            f"`sos member move {name} {candidate.address}`, or start it with {old.address} in its "
            "--seeds or --listen if "
            "it runs there; else stop it"
        )
    if node in situation.connected or away_s < situation.away_s_min:
        return Wait(
            reason=(
                f"{name} came back without its data; its old incarnation {node} is removed once "
                "it was "
                f"away for {situation.away_s_min:.0f} s"
            ),
        )
    rest = situation.members.without(old.node)
    if not rest.voters or not situation.can_commit(rest):
        return Wait(
            reason=(
                f"quorum_impossible: {name} came back without its data and cannot be admitted "
                "while "
                f"{situation.describe_obstacles(rest) or 'every other member cannot be reached'}"
            ),
        )
    if not situation.may_change:
        return _wait_for_previous_change(name)
    return ProposeList(members=rest, why=f"{node} lost its data and came back as {candidate.node}")


def promote(candidate: JoinCandidate, situation: LeaderView, role: Role | None = None) -> Step:
    """Decide the entry that makes a learner a member. For a wiped member, it is the second entry.

    A wiped member keeps its role. Any other node gets ``role``, or else the one that it announces.
    """
    name = candidate.name
    node = candidate.node
    members = situation.members
    if candidate.level < situation.level:
        return _wait_for_upgrade(candidate)
    role = returning_role(name, situation) or role or candidate.role
    if len(members.members) >= MEMBERS_MAX:
        return Wait(
            reason=f"{name} is not admitted: a cluster has at most {MEMBERS_MAX} members",
            needs_operator=True,
        )
    address_owner = next(
        (member.name for member in members.members if member.address == candidate.address), None
    )
    if address_owner is not None:
        return Wait(
            reason=f"{name} says that its address is {candidate.address}, which is that of "
            f"{address_owner}",
            needs_operator=True,
        )
    wildcard = next(
        (member for member in members.members if parse_address(member.address).host in ANY_HOSTS),
        None,
    )
    if wildcard is not None:
        return Wait(
            reason=(
                f"{wildcard.name} advertises {wildcard.address}, which no other node can dial: "
                "start it again with "
                "--listen HOST:PORT, as the others reach it"
            ),
            needs_operator=True,
        )
    if not was_wiped(name, situation) and (mismatch := _loopback_mismatch(candidate, members)):
        return Wait(reason=mismatch, needs_operator=True)
    # A node without every master key in use would exit as soon as it is a member, and the cluster
    # could lose its quorum.
    if (missing := situation.missing_master_keys.get(node, ())) is None:
        return Wait(reason=f"{name} has not reported its master keys yet", is_near=True)
    if missing:
        return Wait(
            reason=f"{name} does not have master key {' and '.join(missing)}: start it with the "
            f"same {MASTER_KEY_SETTING} as the members",
            needs_operator=True,
        )
    match_index = situation.match_index.get(node, 0)
    entries_behind = situation.commit_index - match_index
    if (
        node not in situation.learners
        or match_index <= 0
        or entries_behind > PROMOTION_LAG_ENTRIES_MAX
    ):
        transfer = situation.snapshot_transfers.get(node)
        is_full = node in situation.disk_full
        entries = f"{max(match_index, 0)} of {situation.commit_index} log entries"
        obstacle = f", but the disk of {name} is full" if is_full else ""
        verb = "joins" if role is Role.STORAGE else "votes"
        return Wait(
            reason=f"{name} gets the catalog before it {verb}: {transfer or entries}{obstacle}",
            needs_operator=is_full or (transfer is not None and transfer.lacks_space),
            is_near=node in situation.learners and entries_behind <= _NEAR_ENTRIES,
        )
    proposed = members.with_member(
        Member(
            node=node,
            address=candidate.address,
            blob_address=candidate.blob_address,
            s3_address=candidate.s3_address,
            role=role,
        )
    )
    # A rebuilt member only restores the previous list, and every removal waits for it, so it skips
    # the checks of the blob port and the write quorum. The exception is the second member, because
    # every write in a cluster of two needs both members.
    needs_checks = not was_wiped(name, situation) or len(members.members) == 1
    if node in situation.unreached and needs_checks:
        return _wait_for_blob_port(candidate, situation.unreached[node])
    stops_writes = needs_checks and situation.stops_writes(proposed)
    if stops_writes or not situation.can_commit(proposed):
        return Wait(
            reason=f"{name} is not admitted while {situation.describe_obstacles(proposed)}",
            needs_operator=bool(
                proposed.nodes & situation.connected & (situation.disk_low | situation.disk_full)
            ),
        )
    if not situation.may_change:
        return _wait_for_previous_change(name)
    return ProposeList(members=proposed, why=f"{node} has the log")


def _loopback_mismatch(candidate: JoinCandidate, members: MemberList) -> str | None:
    """Return why the candidate is refused if it would mix loopback and routable addresses.

    That the leader can reach the candidate does not prove that the other members can, or that the
    candidate can reach them. A list that is already mixed is accepted, so that it can be repaired.
    """
    name = candidate.name
    address = candidate.address
    if any(is_loopback(member.address) == is_loopback(address) for member in members.members):
        return None
    if is_loopback(address):
        return (
            f"{name} advertises {address}, which only its own machine reaches: start {name} with "
            "--listen HOST:PORT, as the "
            "members reach it"
        )
    first = members.members[0]
    advice = (
        f"start {first.name} again with --listen HOST:PORT, as the others reach it"
        if len(members.members) == 1
        else "first give each member an address that all reach (`sos member move`)"
    )
    return (
        f"{name} is at {address}, and {first.name} at {first.address}, which only its own machine "
        f"reaches: {advice}"
    )


def _wait_for_blob_port(candidate: JoinCandidate, why: str) -> Wait:
    """Wait until the learner's blob port responds.

    Every member counts towards the size of the write quorum, even one that cannot receive blobs.
    """
    condition = (
        f"{candidate.name} is admitted once it answers at its blob port, {candidate.blob_address}"
    )
    if not why:
        return Wait(reason=condition, is_near=True)
    return Wait(
        reason=f"{condition}: open that port, or correct its --listen ({why})", needs_operator=True
    )


def _wait_for_upgrade(candidate: JoinCandidate) -> Wait:
    return Wait(
        reason=(
            f"{candidate.name} runs sos {candidate.version}, which cannot apply what this cluster "
            "has stored: start "
            "it with the version of the other nodes"
        ),
        needs_operator=True,
    )


def _wait_for_previous_change(name: str) -> Wait:
    return Wait(reason=f"{name} is admitted after the change that is under way", is_near=True)


def _member_named(members: MemberList, name: str) -> Member | None:
    return next((member for member in members.members if member.name == name), None)
