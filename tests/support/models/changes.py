"""Models membership changes with a concurrent disk wipe, and one blob that must survive them.

The model calls the product's own rules. ``promotion`` and ``pending_change`` decide what a leader
proposes, ``check_change`` what it may append, and ``write_quorum`` how many members must hold a
blob. At each decision, the leader reaches any subset of the nodes and has any one of the requests
or none, so requests expire, return and differ between leaders. The leader decides as if its last
list were applied, so only ``check_change`` restrains it. An election may happen at any time, which
also covers leadership transfer.

Steps that only remove possibilities are omitted: no acknowledgement is lost, no leader restarts, no
more than a majority votes, and the blob is replicated only when a list requires it.
"""

from collections.abc import Iterable, Iterator
from copy import replace
from dataclasses import dataclass
from functools import cache, partial
from itertools import combinations, pairwise, product
from typing import Final, NamedTuple

from sos.base.names.roles import Role
from sos.catalog.census import Census, CensusMember, Departure, Scope, Tally
from sos.catalog.schema.model import NodeId, Removal
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.cluster.membership.change_types import Action, Change, ChangeState
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    Step,
    TransferLeadership,
    first_of,
    next_step,
    was_wiped,
)
from sos.raft.member_list import MemberList, check_change
from sos.shared.redundancy import write_quorum
from tests.support.clock import ManualClock
from tests.support.models.raft import (
    SEARCH_S_MAX,
    Entry,
    Found,
    Listed,
    Move,
    Node,
    Raft,
    Who,
    World,
    address_of,
    appending,
    commit_index,
    committing,
    elect,
    elections,
    explore,
    join_candidate,
    listed_in,
    member_list,
    node_id,
    parse_node,
    replicate,
    storage_in,
    voters_in,
    who_is,
    wiped,
)

TOO_FEW: Final = "a removal leaves the blob without a write quorum of holders"

_NOBODY: Final[Listed] = frozenset()
_AWAY_S: Final = 60.0  # A shorter absence only makes the leader wait.
# The most decisions needed without faults: a rebuild, a mark, then a replacement.
_DECISIONS_MAX: Final = 12


def add(place: int) -> Change:
    return Change(action=Action.ADD, name=f"n{place}", address=address_of(place))


def remove(place: int) -> Change:
    return Change(action=Action.REMOVE, name=f"n{place}")


def add_storage(place: int) -> Change:
    return replace(add(place), role=Role.STORAGE)


def promote(place: int) -> Change:
    return Change(action=Action.PROMOTE, name=f"n{place}")


def demote(place: int) -> Change:
    return Change(action=Action.DEMOTE, name=f"n{place}")


def replacement(old: int, new: int) -> Change:
    return Change(action=Action.REPLACE, name=f"n{old}", new=f"n{new}", address=address_of(new))


def move(place: int) -> Change:
    """If the node is wiped, it returns at this address."""
    return Change(action=Action.MOVE, name=f"n{place}", address=address_of(place, is_moved=True))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules(Raft):
    """Additional bounds and mutants for this model.

    - ``nodes``: the number of members and join candidates.
    - ``lists``: the most member lists in one log.
    - ``holders``: the holders of a blob that exists from the start. If there are none, the blob is
      written at any time, to any write quorum.
    - ``begins``: steps that are taken before the search.
    - ``wiped``: one of these nodes loses its disk, at any time.
    """

    requests: tuple[Change, ...]
    nodes: int = 4
    lists: int = 3
    holders: tuple[int, ...] = (0, 1)
    begins: tuple[str, ...] = ()
    wiped: tuple[int, ...] = ()
    before_own_term: bool = False
    before_last_list: bool = False
    learners_at_once: bool = False
    blobs_not_awaited: bool = False
    leaving_counted: bool = False
    never_hands_over: bool = False


class Row(NamedTuple):
    """A member list: its members, and those that are leaving, have moved or do not vote."""

    listed: Listed
    leaving: Listed = _NOBODY
    moved: Listed = _NOBODY
    storage: Listed = _NOBODY


class Catalog(NamedTuple):
    """The state derived from a log: every member list, starting with the founders', and the number
    of lists that precede the blob's entry.
    """

    lists: tuple[Row, ...]
    named: int | None

    @property
    def members(self) -> MemberList:
        return member_list(*self.lists[-1])

    @property
    def removed(self) -> Listed:
        return _NOBODY.union(*(row.listed for row in self.lists)) - self.lists[-1].listed


def _catalog(rules: Rules, log: tuple[Entry, ...]) -> Catalog:
    lists = [Row(listed_in(rules, ()), storage=storage_in(rules, ()))]
    named = 0 if rules.holders else None
    for entry in log:
        if entry.listed is not None:
            lists.append(Row(entry.listed, entry.leaving, entry.moved, entry.storage))
        elif entry.write:
            named = len(lists)
    return Catalog(tuple(lists), named)


def _subsets(of: Listed) -> list[Listed]:
    """Return the subsets in order of increasing size."""
    return [frozenset(some) for n in range(len(of) + 1) for some in combinations(sorted(of), n)]


def _ids(whos: Iterable[Who]) -> frozenset[NodeId]:
    return frozenset(map(node_id, whos))


# --- The leader's decisions, by the product's rules -----------------------------------------------
@cache
def _census(listed: Listed, leaving: Listed, there: Listed, holders: Listed | None) -> Census:
    members = tuple(
        CensusMember(node=node_id(who), leaving=who in leaving, is_reachable=who in there)
        for who in listed
    )
    tally = Tally(Scope(None, members))
    if holders is not None:
        tally.add([HolderSet(holders=tuple(_ids(holders)), blob_count=1, size_bytes=1)])
    return tally.census()


def _situation(
    rules: Rules, catalog: Catalog, me: Who, there: Listed, holders: Listed, *, is_counted: bool
) -> LeaderView:
    """Build a situation like ``MembershipReconciler.situation``.

    All of ``there`` are up to date and compared. ``is_counted`` says whether there is a census.
    """
    listed, leaving, *_ = catalog.lists[-1]
    owing = _NOBODY if catalog.named is None else there - holders
    # The census may predate a blob that was written after the mark.
    is_seen = catalog.named is not None and (catalog.named < len(catalog.lists) or not leaving)
    census = _census(listed, leaving, there, holders if is_seen else None)
    if rules.blobs_not_awaited:
        census = Census(departures=dict.fromkeys(_ids(leaving), Departure()))
    new = {
        node_id(who): join_candidate(
            who, asks=False, is_moved=who[1] > 0 and move(who[0]) in rules.requests
        )
        for who in sorted(there - listed)
    }
    return LeaderView(
        leader=node_id(me),
        members=catalog.members,
        may_change=True,
        commit_index=1,
        connected=_ids(there),
        unreachable_s=dict.fromkeys(_ids(listed - there), _AWAY_S),
        candidates=new,
        learners=frozenset(new),
        match_index=dict.fromkeys(_ids(there - {me}), 1),
        in_sync=_ids(there - owing),
        blobs_missing={node_id(who): int(who in owing) for who in there},
        census=census if is_counted else Census(),
        since_index={
            node_id(who): next(at for at, then in enumerate(catalog.lists) if who in then.listed)
            for who in listed
        },
        removals=tuple(
            Removal(
                node=node_id(who),
                leaving=who in before.leaving,
                role=Role.STORAGE if who in before.storage else Role.VOTER,
            )
            for before, after in pairwise(catalog.lists)
            for who in before.listed - after.listed
        ),
    )


def _decide(request: Change | None, situation: LeaderView) -> tuple[Step | None, bool]:
    """Return the step of a leader with no earlier request, and whether the operator still waits."""
    changes = PendingChange(clock=ManualClock())
    waits = request is not None and changes.ask(request, situation).state is ChangeState.WORKING
    return first_of(next_step(situation), changes.next_step(situation)), waits


@cache
def _in_model(members: MemberList) -> Row:
    rows = {parse_node(member.node): member for member in members.members}
    return Row(
        listed=frozenset(rows),
        leaving=frozenset(who for who, row in rows.items() if row.leaving),
        moved=frozenset(who for who, row in rows.items() if row.address != address_of(who[0])),
        storage=frozenset(who for who, row in rows.items() if not row.is_voter),
    )


@cache
def _proposals(
    rules: Rules, catalog: Catalog, me: Who, reached: Listed, holders: Listed
) -> list[tuple[MemberList, Listed]]:
    """Return each list that ``me`` may propose, with each minimal set of new replicas it needs."""
    listed = catalog.lists[-1].listed
    found: dict[MemberList, set[Listed]] = {}
    for peers in _subsets(reached - {me}):
        there = peers | {me}
        can_copy = catalog.named is not None and bool(holders & there)
        for copies, is_counted in product(
            _subsets(there - holders if can_copy else _NOBODY),
            (True, False)[: 1 + bool(listed - there)],
        ):
            situation = _situation(
                rules, catalog, me, there, holders | copies, is_counted=is_counted
            )
            for request in (None, *rules.requests):
                step, _ = _decide(request, situation)
                if isinstance(step, ProposeList):
                    found.setdefault(step.members, set()).add(copies)
    return [
        (members, copies)
        for members, enough in found.items()
        for copies in sorted(enough, key=sorted)
        if not any(fewer < copies for fewer in enough)
    ]


# --- Steps ----------------------------------------------------------------------------------------
@cache
def _majorities(listed: Listed, place: int) -> list[tuple[int, ...]]:
    others = sorted(other for other, _ in listed if other != place)
    return list(combinations(others, len(listed) // 2))


def _steps(rules: Rules, world: World) -> Iterator[Move]:
    for place in range(rules.nodes):
        node = world.nodes[place]
        yield from elections(rules, world, place, _majorities(voters_in(rules, node.log), place))
        if node.match is not None:
            catalog, commit = _catalog(rules, node.log), commit_index(rules, world, place)
            yield from _writes(rules, world, place, catalog)
            yield from _lists(rules, world, place, catalog, commit)
            yield from _replications(rules, world, place, catalog, commit)
        if world.wipes_left and place in rules.wiped and world.committed:
            yield wiped(world, place)


def _present(world: World) -> Listed:
    """Return the incarnations that have not been wiped."""
    return frozenset(who_is(world, place) for place in range(len(world.nodes)))


def _writes(rules: Rules, world: World, place: int, catalog: Catalog) -> Iterator[Move]:
    """Write the blob. Its holders are counted against the list that is effective at its entry."""
    if not world.writes_left:
        return
    listed, leaving, *_ = catalog.lists[-1]
    counted = listed if rules.leaving_counted else listed - leaving
    entry = Entry(world.nodes[place].term, write=1)
    for holders in combinations(sorted(counted), write_quorum(catalog.members.members, None)):
        after = replace(world, writes_left=0, holders=frozenset(holders))
        yield (
            f"n{place} commits the blob, stored on {_names(holders)}",
            *appending(rules, after, place, entry),
        )


def _lists(rules: Rules, world: World, place: int, catalog: Catalog, commit: int) -> Iterator[Move]:
    node, me = world.nodes[place], who_is(world, place)
    assert node.match is not None
    if len(catalog.lists) > rules.lists:
        return
    before, present = catalog.lists[-1].listed, _present(world)
    # Observing a node that is now wiped is equivalent to having observed it before the wipe.
    reached = (before | {who for who, _ in node.match}) & present - catalog.removed
    is_stored = not any(entry.listed is not None for entry in node.log[commit:])
    for members, copies in _proposals(rules, catalog, me, reached, world.holders):
        refusal = check_change(
            catalog.members,
            members,
            leader=node_id(me),
            own_term_committed=commit > 0 or rules.before_own_term,
            last_list_committed=is_stored or rules.before_last_list,
        )
        if refusal is not None:
            continue
        listed, leaving, moved, storage = _in_model(members)
        holders = world.holders | copies
        entry = Entry(node.term, listed=listed, leaving=leaving, moved=moved, storage=storage)
        after, wrong = appending(rules, replace(world, holders=holders), place, entry)
        is_short = len(holders & (listed - leaving)) < write_quorum(members.members, None)
        # A replica lost to a wipe is not the list's fault, unless the list removes another one.
        sent_away = (before - listed) & present
        is_to_blame = bool(sent_away & holders if holders - present else sent_away)
        if is_to_blame and catalog.named is not None and is_short:
            wrong = TOO_FEW
        description = (
            f"{_names(listed)}, leaving {_names(leaving)}; the blob is on {_names(holders)}"
        )
        if storage:
            description += f"; {_names(storage)} without a vote"
        yield f"n{place} appends the list {description}", after, wrong


def _replications(
    rules: Rules, world: World, place: int, catalog: Catalog, commit: int
) -> Iterator[Move]:
    """Replicate the log to members and learners.

    A removed member receives the list that removes it only once that is committed, from the leader
    that appended it. A storage node receives only committed entries.
    """
    node, removed = world.nodes[place], catalog.removed
    for other in range(rules.nodes):
        who, upto = who_is(world, other), None
        if other == place:
            continue
        if who not in removed | catalog.lists[-1].listed and not (commit or rules.learners_at_once):
            continue  # As in ``MembershipReconciler._replicate_to``.
        if who in removed:
            indexes = range(len(node.log), 0, -1)
            upto = next((i for i in indexes if who in listed_in(rules, node.log[:i])), 0) + 1
            if node.log[upto - 1].term != node.term:
                continue
            if upto > commit:
                upto -= 1
        elif who in catalog.lists[-1].storage and not rules.storage_acknowledges:
            upto = commit
        after = replicate(world, place, other, acknowledged=True, upto=upto)
        if after is not None and after != world:
            yield f"n{place} replicates to n{other}", *committing(rules, after, place)


def _names(whos: Iterable[Who]) -> str:
    return " ".join(f"n{place}" + "'" * wipes for place, wipes in sorted(whos)) or "nobody"


# --- Liveness -------------------------------------------------------------------------------------
def _makes_progress(rules: Rules, world: World) -> bool:
    """Return whether a leader is elected and completes every request once all faults have ended.

    A list of two voters with one of them wiped requires `sos recover`, and is not a violation.
    """
    term, present = max(node.term for node in world.nodes) + 1, _present(world)
    lists = [voters_in(rules, node.log) for node in world.nodes]
    if any(len(listed) <= 2 and listed - present for listed in lists):
        return True
    gone = _catalog(rules, world.committed).removed
    for place, node in enumerate(world.nodes):
        if who_is(world, place) in gone:
            continue
        for voters in _majorities(lists[place], place):
            if any(who_is(world, voter) in gone for voter in voters):
                continue
            if elect(rules, world, place, voters, term) is not None:
                catalog = _catalog(rules, node.log)
                return _ends(rules, catalog, who_is(world, place), world.holders, present)
    return False


@cache
def _ends(rules: Rules, catalog: Catalog, leader: Who, holders: Listed, present: Listed) -> bool:
    requests = (None, *rules.requests)
    return all(
        _request_completes(rules, catalog, leader, holders, present, request)
        for request in requests
    )


def _request_completes(
    rules: Rules,
    catalog: Catalog,
    leader: Who,
    holders: Listed,
    present: Listed,
    request: Change | None,
) -> bool:
    """Return whether the request completes if every list commits and every resync succeeds.

    At the end, no member is leaving and no client waits. A wiped node is a member again, unless an
    operator removed it or still has to move it.
    """
    for _ in range(_DECISIONS_MAX):
        listed, leaving, _, storage = catalog.lists[-1]
        there = present - catalog.removed
        if request is not None and request.address in {address_of(at) for at, _ in present - there}:
            # A removed incarnation never returns, so waiting for it is not a violation.
            request = None
        holders |= listed & there if holders & there else _NOBODY
        situation = _situation(rules, catalog, leader, there, holders, is_counted=True)
        step, waits = _decide(request, situation)
        if isinstance(step, TransferLeadership) and not rules.never_hands_over:
            leader = min(listed & there - leaving - storage - {leader})
        elif isinstance(step, ProposeList):
            if check_change(
                catalog.members,
                step.members,
                leader=node_id(leader),
                own_term_committed=True,
                last_list_committed=True,
            ):
                return False
            catalog = replace(catalog, lists=(*catalog.lists, _in_model(step.members)))
        else:
            empty = {place for place, _ in listed - present}
            unmoved = {place for place in empty if move(place) in {*rules.requests} - {request}}
            is_out = any(was_wiped(one.name, situation) for one in situation.candidates.values())
            return not (waits or leaving or empty - unmoved or is_out)
    return False


def search(rules: Rules, *, seconds_max: float = SEARCH_S_MAX, blocks: bool = True) -> Found:
    """Search the model. With ``blocks``, also look for states that can make no progress."""
    start = World(
        nodes=tuple(Node() for _ in range(rules.nodes)),
        wipes_left=int(bool(rules.wiped)),
        writes_left=0 if rules.holders else 1,
        holders=frozenset((place, 0) for place in rules.holders),
    )
    for words in rules.begins:
        start = next(
            after for description, after, _ in _steps(rules, start) if description == words
        )
    goes_on = partial(_makes_progress, rules) if blocks else None
    return explore(start, partial(_steps, rules), goes_on, seconds_max)
