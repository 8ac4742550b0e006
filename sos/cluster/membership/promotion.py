"""Who is admitted to the member list, and whose place is cleared for it: the leader's next step. Pure.

A member that lost its disk comes back under a new incarnation, and is admitted by two entries, never one
(protocols.md 3.3): the list without the old incarnation; when that is committed and the newcomer has the log but
for moments, the list with the new one. One entry that exchanged them would lose a write or elect two leaders.

Nothing is remembered between two looks: whoever leads goes on from the list in force and from the catalog, which
knows whom lists removed. It votes before it holds every blob (docs/decisions/0040).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import field
from typing import Final

from sos.base.features import FIRST
from sos.base.values import value
from sos.catalog.schema.model import NodeId, Removal
from sos.cluster.membership.join_candidates import Newcomer
from sos.config.model import ANY_HOSTS, is_loopback, parse_address
from sos.link.snapshot_progress import CatalogCopy
from sos.raft.members import Member, MemberList

_NEAR_ENTRIES: Final = 1000
# A newcomer that is this close is let in. It gets what it lacks before the list that names it, as the log has an
# order, so the rest is a matter of moments; on a busy cluster a slow one would never have every committed entry.
CLOSE_ENTRIES: Final = 64


@value()
class Absent:
    """Why a node does not connect. ``is_hopeless``: waiting does not mend it."""

    address: str
    why: str
    is_hopeless: bool


@value()
class Look:
    """The last look at those who stay after a removal (``core.last_look``); by default it is over, and nothing is in the way.

    ``read_mib``, ``eta_s``: while the last member reads its replicas. ``trouble``: why it could not read all.
    ``unrepaired``: bad ones that it waits for, once it has read all.
    """

    is_due: bool = False
    read_mib: int | None = None
    eta_s: float | None = None
    trouble: str | None = None
    unrepaired: int = 0


@value()
class Situation:
    """What a leader knows when it decides about members; ``connected`` holds the leader itself."""

    leader: NodeId
    members: MemberList  # in force
    may_change: (
        bool  # an entry of the own term is committed, and the last list applied (protocols.md 3.2)
    )
    commit_index: int
    connected: frozenset[NodeId]
    unreachable_s: Mapping[NodeId, float] = field(default_factory=dict)  # members not connected
    away_s_min: float = 10.0  # so long a member was away before a wiped one takes its place
    newcomers: Mapping[NodeId, Newcomer] = field(default_factory=dict)  # neither listed nor removed
    learners: frozenset[NodeId] = frozenset()  # fed now
    # Those of them that have not answered at their blob ports, and why.
    unreached: Mapping[NodeId, str] = field(default_factory=dict)
    match_index: Mapping[NodeId, int] = field(default_factory=dict)  # of members and learners
    applied_index: Mapping[NodeId, int] = field(default_factory=dict)  # as they told last
    in_sync: frozenset[NodeId] = frozenset()
    # Compared in full, and owing nothing that was named before the list in force and needs it (``core.leaving``).
    whole: frozenset[NodeId] = frozenset()
    blobs_owed: Mapping[NodeId, int] = field(default_factory=dict)  # of those that were compared
    # Of those who owe nothing else: blobs that no member has a good copy of.
    blobs_lost: Mapping[NodeId, int] = field(default_factory=dict)
    unreachable_blobs: int | None = None  # nobody within reach has them; None: not counted yet
    # Of members that are away, once it is counted: blobs that they have and nobody within reach.
    held_alone: Mapping[NodeId, int] = field(default_factory=dict)
    since_index: Mapping[NodeId, int] = field(default_factory=dict)  # of the first list with them
    eta_s: Mapping[NodeId, float] = field(default_factory=dict)  # of their resyncs that run
    failing: Mapping[NodeId, str] = field(default_factory=dict)  # why theirs keep failing
    catalog_copies: Mapping[NodeId, CatalogCopy] = field(default_factory=dict)  # by who gets one
    removals: tuple[Removal, ...] = ()  # the newest last
    relocated: Mapping[NodeId, Newcomer] = field(default_factory=dict)  # members as they say
    absent: Mapping[str, Absent] = field(default_factory=dict)  # by name that is dialed in vain
    level: int = FIRST  # what a newcomer must apply (``sos.base.features``)
    disk_low: frozenset[NodeId] = frozenset()  # they take no blob
    disk_full: frozenset[NodeId] = frozenset()  # they take no log entry either
    clocks_ms: Mapping[NodeId, int] = field(default_factory=dict)  # of members that told theirs
    look: Look = field(default_factory=Look)

    def can_commit(self, members: MemberList) -> bool:
        """Whether a majority of ``members`` is connected and takes entries."""
        return members.is_majority(self.connected - self.disk_full)

    def stops_writes(self, members: MemberList) -> bool:
        """Whether new blobs find their write quorum under the list in force, and would not under ``members``."""
        return self.takes_blobs(self.members) and not self.takes_blobs(members)

    def takes_blobs(self, members: MemberList) -> bool:
        """Whether a new blob finds its write quorum among ``members``."""
        staying = {member.node for member in members.members if not member.leaving}
        able = self.connected - self.disk_low - self.disk_full
        return len(staying & able) >= members.blob_quorum

    def hindrances(self, members: MemberList) -> str:
        """Who of ``members`` takes no blob, and why; empty if all do."""
        away = [member.name for member in members.members if member.node not in self.connected]
        told = [f"{', '.join(away)} cannot be reached"] if away else []
        told += [
            f"the disk of {member.name} is {'full' if member.node in self.disk_full else 'nearly full'}"
            for member in members.members
            if member.node in self.connected & (self.disk_low | self.disk_full)
        ]
        return " and ".join(told)


@value()
class ProposeList:
    """Append this list, which differs from the one in force by one member."""

    members: MemberList
    why: str


@value()
class HandOver:
    """The leader itself stands in the way of the next step: another one is to lead."""

    why: str


@value()
class Wait:
    """Nothing can be done now. ``is_near``: what is waited for comes within moments, so look at every turn.

    ``needs_person``: it does not come by itself. ``looks_at``: the last look at these members is to begin.
    """

    reason: str
    is_near: bool = False
    needs_person: bool = False
    looks_at: frozenset[NodeId] = frozenset()


Step = ProposeList | HandOver | Wait


def learners(situation: Situation) -> frozenset[NodeId]:
    """Whom to feed: those whose name is a member's or is to come back, and those who ask."""
    members = situation.members
    names = {member.name for member in members.members if not member.leaving}
    return frozenset(
        node
        for node, newcomer in situation.newcomers.items()
        if (newcomer.name in names or may_enter(newcomer, situation))
        and newcomer.level >= situation.level  # it could not start on what it would get
    )


def next_step(situation: Situation) -> Step | None:
    """The first thing that can be done for anybody; else what the first one waits for; None: nobody is there."""
    waits: list[Wait] = []
    for step in _steps(situation):
        if not isinstance(step, Wait):
            return step
        waits.append(step)
    return next((wait for wait in waits if wait.is_near), waits[0] if waits else None)


def first_of(step: Step | None, wanted: Step | None) -> Step | None:
    """What can be done for a newcomer goes before what a person ``wanted``; what it waits for does not."""
    return step if wanted is None or isinstance(step, ProposeList | HandOver) else wanted


def warnings(situation: Situation) -> list[str]:
    """What every newcomer waits for."""
    return [step.reason for step in _steps(situation) if isinstance(step, Wait)]


def _steps(situation: Situation) -> Iterator[Step]:
    """One per newcomer: at most one of a name, for two of them would both be waited for."""
    for newcomer in situation.newcomers.values():
        listed = _named(situation.members, newcomer.name)
        if listed is not None:
            if not listed.leaving:
                yield clear_place(listed, newcomer, situation)
        elif may_enter(newcomer, situation):
            yield let_in(newcomer, situation)
        else:
            yield Wait(
                reason=f"{newcomer.name} at {newcomer.address} waits to be admitted: "
                f"`sos member add {newcomer.name}={newcomer.address}`"
            )


def may_enter(newcomer: Newcomer, situation: Situation) -> bool:
    """Without an operator: it asks, or its name was removed only because it had lost its disk."""
    if _named(situation.members, newcomer.name) is not None:
        return False
    if newcomer.asks:
        return True
    return comes_back(newcomer.name, situation)


def comes_back(name: str, situation: Situation) -> bool:
    """Whether ``name`` was removed, and only because it had lost its disk."""
    last = next((one for one in reversed(situation.removals) if _name(one.node) == name), None)
    return last is not None and not last.leaving


def clear_place(old: Member, newcomer: Newcomer, situation: Situation) -> Step:
    """The first entry: the old incarnation goes, for what it promised is forgotten (protocols.md 1.6, 3.3, 3.7)."""
    name, node = newcomer.name, NodeId(old.node)
    if newcomer.level < situation.level:
        return _too_old(newcomer)
    away_s = situation.unreachable_s.get(node, 0.0)
    if newcomer.address != old.address:
        return Wait(
            reason=f"two nodes carry the name {name}: the member at {old.address} "
            f"{'cannot be reached' if node not in situation.connected else 'is connected'}, and an empty one "
            f"at {newcomer.address}. If the disk of {name} is lost and the empty one is to take its place: "
            f"`sos member move {name} {newcomer.address}`, or start it with {old.address} in its --seeds or --listen if "
            "it runs there; else stop it"
        )
    if node in situation.connected or away_s < situation.away_s_min:
        return Wait(
            reason=f"{name} came back without its data; its old incarnation {node} is removed once it was "
            f"away for {situation.away_s_min:.0f} s"
        )
    rest = situation.members.without(old.node)
    if not rest.members or not situation.can_commit(rest):
        return Wait(
            reason=f"quorum_impossible: {name} came back without its data and cannot be admitted while "
            f"{situation.hindrances(rest) or 'every other member cannot be reached'}"
        )
    if not situation.may_change:
        return _before_change(name)
    return ProposeList(members=rest, why=f"{node} lost its data and came back as {newcomer.node}")


def let_in(newcomer: Newcomer, situation: Situation) -> Step:
    """The second entry, or the only one of a new member."""
    name, node = newcomer.name, newcomer.node
    members = situation.members
    if newcomer.level < situation.level:
        return _too_old(newcomer)
    taken = next((m.name for m in members.members if m.address == newcomer.address), None)
    if taken is not None:
        return Wait(
            reason=f"{name} says that its address is {newcomer.address}, which is that of {taken}",
            needs_person=True,
        )
    nowhere = next((m for m in members.members if parse_address(m.address).host in ANY_HOSTS), None)
    if nowhere is not None:
        return Wait(
            reason=f"{nowhere.name} tells {nowhere.address}, which nobody else can dial: start it again with "
            "--listen HOST:PORT, as the others reach it",
            needs_person=True,
        )
    if not comes_back(name, situation) and (mixed := _mixes_loopback(newcomer, members)):
        return Wait(reason=mixed, needs_person=True)
    match = situation.match_index.get(node, 0)
    behind = situation.commit_index - match
    if node not in situation.learners or match <= 0 or behind > CLOSE_ENTRIES:
        copy, is_full = situation.catalog_copies.get(node), node in situation.disk_full
        entries = f"{max(match, 0)} of {situation.commit_index} log entries"
        but = f", but the disk of {name} is full" if is_full else ""
        return Wait(
            reason=f"{name} gets the catalog before it votes: {copy or entries}{but}",
            needs_person=is_full or (copy is not None and copy.lacks_room),
            is_near=node in situation.learners and behind <= _NEAR_ENTRIES,
        )
    proposed = members.with_member(
        Member(
            node=node,
            address=newcomer.address,
            blob_address=newcomer.blob_address,
            s3_address=newcomer.s3_address,
        )
    )
    # Who heals brings back what was; every removal waits for that. But of two, each is needed for every write.
    is_examined = not comes_back(name, situation) or len(members.members) == 1
    if node in situation.unreached and is_examined:
        return _unreached(newcomer, situation.unreached[node])
    stops_writes = is_examined and situation.stops_writes(proposed)
    if stops_writes or not situation.can_commit(proposed):
        return Wait(
            reason=f"{name} is not admitted while {situation.hindrances(proposed)}",
            needs_person=bool(
                proposed.nodes & situation.connected & (situation.disk_low | situation.disk_full)
            ),
        )
    if not situation.may_change:
        return _before_change(name)
    return ProposeList(members=proposed, why=f"{node} has the log")


def _mixes_loopback(newcomer: Newcomer, members: MemberList) -> str | None:
    """That the leader reaches it says nothing of the others, nor of the way back. A list that is mixed already may be mended."""
    name, address = newcomer.name, newcomer.address
    if any(is_loopback(member.address) == is_loopback(address) for member in members.members):
        return None
    if is_loopback(address):
        return (
            f"{name} tells {address}, which only its own machine reaches: start {name} with --listen HOST:PORT, as the "
            "members reach it"
        )
    first = members.members[0]
    mend = (
        f"start {first.name} again with --listen HOST:PORT, as the others reach it"
        if len(members.members) == 1
        else "first give each member an address that all reach (`sos member move`)"
    )
    return f"{name} is at {address}, and {first.name} at {first.address}, which only its own machine reaches: {mend}"


def _unreached(newcomer: Newcomer, why: str) -> Wait:
    """Every member raises the write quorum of blobs, also one that gets none (docs/decisions/0092)."""
    asked = f"{newcomer.name} is admitted once it answers at its blob port, {newcomer.blob_address}"
    if not why:
        return Wait(reason=asked, is_near=True)
    return Wait(
        reason=f"{asked}: open that port, or correct its --listen ({why})", needs_person=True
    )


def _too_old(newcomer: Newcomer) -> Wait:
    return Wait(
        reason=f"{newcomer.name} runs sos {newcomer.version}, which cannot apply what this cluster has stored: start "
        "it with the version of the other nodes",
        needs_person=True,
    )


def _before_change(name: str) -> Wait:
    return Wait(reason=f"{name} is admitted after the change that is under way", is_near=True)


def _named(members: MemberList, name: str) -> Member | None:
    return next((member for member in members.members if member.name == name), None)


def _name(node: str) -> str:
    return node.partition("@")[0]
