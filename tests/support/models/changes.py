"""Members that an operator adds, removes, replaces and moves, a disk that is wiped meanwhile, and one blob that must not
be lost by it (protocols.md 3.3, 3.6).

The rules are the product's own: what a leader proposes is ``admission`` and ``Changes``, what it may append
is ``check_change``, how many must hold a blob is ``blob_quorum``. At each look a leader reaches whom it likes and has
any of the wishes or none, so wishes lapse, come again and differ between leaders. It judges as if its last list were
applied: ``check_change`` alone holds it back. An election may come at any moment, and a hand-over is one of them.

Steps are left out where they only take possibilities away: no acknowledgement is lost, no leader restarts, nobody
votes beyond a majority, and a copy of the blob is made only at the moment when a list needs it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from itertools import combinations, pairwise, product
from typing import Final, NamedTuple

from sos.base.clock import ManualClock
from sos.catalog.schema.model import NodeId, Removal
from sos.cluster.membership.change_types import Action, Change, ChangeState
from sos.cluster.membership.pending_change import Changes
from sos.cluster.membership.promotion import (
    HandOver,
    ProposeList,
    Situation,
    Step,
    comes_back,
    first_of,
    next_step,
)
from sos.raft.members import MemberList, check_change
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
    listed_in,
    member_list,
    newcomer,
    node_id,
    parse_node,
    replicate,
    who_is,
    wiped,
)

TOO_FEW: Final = "a removal leaves the blob without a write quorum of holders"

_NOBODY: Final[Listed] = frozenset()
_AWAY_S: Final = 60.0  # a shorter absence only makes a leader wait
_LOOKS_MAX: Final = 12  # of a leader in calm: a wiped one, a mark, then a replacement


def add(place: int) -> Change:
    return Change(action=Action.ADD, name=f"n{place}", address=address_of(place))


def remove(place: int) -> Change:
    return Change(action=Action.REMOVE, name=f"n{place}")


def exchange(old: int, new: int) -> Change:
    return Change(action=Action.REPLACE, name=f"n{old}", new=f"n{new}", address=address_of(new))


def move(place: int) -> Change:
    """If that node is wiped, it comes back at this address."""
    return Change(action=Action.MOVE, name=f"n{place}", address=address_of(place, is_moved=True))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules(Raft):
    """More bounds, and more mutants.

    ``nodes``: members and those who wait to be added. ``lists``: at most in a log. ``holders``: of a blob that is there
    from the start; none: it is written at any moment, to any write quorum. ``begins``: steps that come first.
    ``wiped``: one of these loses its disk, at any moment.
    """

    wishes: tuple[Change, ...]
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
    """A list: its members, those who are marked, and those at their second address."""

    listed: Listed
    leaving: Listed = _NOBODY
    moved: Listed = _NOBODY


class Catalog(NamedTuple):
    """What a log tells: each list, the founders' first; after how many lists the blob was named."""

    lists: tuple[Row, ...]
    named: int | None

    @property
    def members(self) -> MemberList:
        return member_list(*self.lists[-1])

    @property
    def removed(self) -> Listed:
        return _NOBODY.union(*(row.listed for row in self.lists)) - self.lists[-1].listed


def _catalog(rules: Rules, log: tuple[Entry, ...]) -> Catalog:
    lists, named = [Row(listed_in(rules, ()))], 0 if rules.holders else None
    for entry in log:
        if entry.listed is not None:
            lists.append(Row(entry.listed, entry.leaving, entry.moved))
        elif entry.write:
            named = len(lists)
    return Catalog(tuple(lists), named)


def _subsets(of: Listed) -> list[Listed]:
    """The small ones first."""
    return [frozenset(some) for n in range(len(of) + 1) for some in combinations(sorted(of), n)]


def _ids(whos: Iterable[Who]) -> frozenset[NodeId]:
    return frozenset(map(node_id, whos))


# --- what a leader decides, by the product's rules --------------------------------------------------
def _situation(
    rules: Rules, catalog: Catalog, me: Who, there: Listed, holders: Listed, *, is_counted: bool
) -> Situation:
    """As ``MemberDriver.situation``. All of ``there`` are fed and compared; ``is_counted``: what only the others have."""
    listed, leaving, _ = catalog.lists[-1]
    owing = _NOBODY if catalog.named is None else there - holders
    # As ``leaving.holds_all_before``: not waited for is a blob named after the mark, or one that nobody can give.
    is_old = catalog.named is not None and catalog.named < len(catalog.lists)
    is_awaited = is_old and bool(holders & (there | leaving)) and not rules.blobs_not_awaited
    whole = (there & listed) - leaving - (owing if is_awaited else _NOBODY)
    is_beyond = owing == there
    away = listed - there if is_counted else _NOBODY
    new = {
        node_id(who): newcomer(
            who, asks=False, is_moved=who[1] > 0 and move(who[0]) in rules.wishes
        )
        for who in sorted(there - listed)
    }
    return Situation(
        leader=node_id(me),
        members=catalog.members,
        may_change=True,
        commit_index=1,
        connected=_ids(there),
        unreachable_s=dict.fromkeys(_ids(listed - there), _AWAY_S),
        newcomers=new,
        learners=frozenset(new),
        match_index=dict.fromkeys(_ids(there - {me}), 1),
        in_sync=_ids(there - owing),
        whole=_ids(whole) if leaving else frozenset(),
        blobs_owed={node_id(who): int(who in owing) for who in there},
        unreachable_blobs=int(is_beyond) if is_counted else None,
        held_alone={node_id(who): int(is_beyond and who in holders) for who in away},
        since_index={
            node_id(who): next(at for at, then in enumerate(catalog.lists) if who in then.listed)
            for who in listed
        },
        removals=tuple(
            Removal(node=node_id(who), leaving=who in before.leaving)
            for before, after in pairwise(catalog.lists)
            for who in before.listed - after.listed
        ),
    )


def _look(wish: Change | None, situation: Situation) -> tuple[Step | None, bool]:
    """The step of a leader whose earlier wishes have lapsed, and whether the operator still waits."""
    changes = Changes(clock=ManualClock())
    waits = wish is not None and changes.ask(wish, situation).state is ChangeState.WORKING
    return first_of(next_step(situation), changes.next_step(situation)), waits


@cache
def _in_model(members: MemberList) -> Row:
    rows = {parse_node(member.node): member for member in members.members}
    return Row(
        listed=frozenset(rows),
        leaving=frozenset(who for who, row in rows.items() if row.leaving),
        moved=frozenset(who for who, row in rows.items() if row.address != address_of(who[0])),
    )


@cache
def _proposals(
    rules: Rules, catalog: Catalog, me: Who, reached: Listed, holders: Listed
) -> list[tuple[MemberList, Listed]]:
    """Every list that ``me`` may propose, with each of the least sets of new copies after which it does."""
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
            for wish in (None, *rules.wishes):
                step, _ = _look(wish, situation)
                if isinstance(step, ProposeList):
                    found.setdefault(step.members, set()).add(copies)
    return [
        (members, copies)
        for members, enough in found.items()
        for copies in sorted(enough, key=sorted)
        if not any(fewer < copies for fewer in enough)
    ]


# --- the steps --------------------------------------------------------------------------------------
@cache
def _majorities(listed: Listed, place: int) -> list[tuple[int, ...]]:
    others = sorted(other for other, _ in listed if other != place)
    return list(combinations(others, len(listed) // 2))


def _steps(rules: Rules, world: World) -> Iterator[Move]:
    for place in range(rules.nodes):
        node = world.nodes[place]
        yield from elections(rules, world, place, _majorities(listed_in(rules, node.log), place))
        if node.match is not None:
            catalog, commit = _catalog(rules, node.log), commit_index(rules, world, place)
            yield from _writes(rules, world, place, catalog)
            yield from _lists(rules, world, place, catalog, commit)
            yield from _feeds(rules, world, place, catalog, commit)
        if world.wipes_left and place in rules.wiped and world.committed:
            yield wiped(world, place)


def _present(world: World) -> Listed:
    """The incarnations that have their disks."""
    return frozenset(who_is(world, place) for place in range(len(world.nodes)))


def _writes(rules: Rules, world: World, place: int, catalog: Catalog) -> Iterator[Move]:
    """Holders are counted against the list in force at the entry (protocols.md 4.2)."""
    if not world.writes_left:
        return
    listed, leaving, _ = catalog.lists[-1]
    counted = listed if rules.leaving_counted else listed - leaving
    entry = Entry(world.nodes[place].term, write=1)
    for holders in combinations(sorted(counted), catalog.members.blob_quorum):
        after = world._replace(writes_left=0, holders=frozenset(holders))
        yield (
            f"n{place} names the blob on {_words(holders)}",
            *appending(rules, after, place, entry),
        )


def _lists(rules: Rules, world: World, place: int, catalog: Catalog, commit: int) -> Iterator[Move]:
    node, me = world.nodes[place], who_is(world, place)
    assert node.match is not None
    if len(catalog.lists) > rules.lists:
        return
    before, present = catalog.lists[-1].listed, _present(world)
    # A look at somebody who is wiped by now is as good as one before the wipe.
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
        listed, leaving, moved = _in_model(members)
        holders = world.holders | copies
        entry = Entry(node.term, listed=listed, leaving=leaving, moved=moved)
        after, wrong = appending(rules, world._replace(holders=holders), place, entry)
        is_short = len(holders & (listed - leaving)) < members.blob_quorum
        # What a wipe took is no fault of a list, unless the list takes another copy away.
        sent_away = (before - listed) & present
        is_to_blame = bool(sent_away & holders if holders - present else sent_away)
        if is_to_blame and catalog.named is not None and is_short:
            wrong = TOO_FEW
        told = f"{_words(listed)}, leaving {_words(leaving)}; the blob is on {_words(holders)}"
        yield f"n{place} appends the list {told}", after, wrong


def _feeds(rules: Rules, world: World, place: int, catalog: Catalog, commit: int) -> Iterator[Move]:
    """Members and learners get all; a removed one gets its list once that is committed, from who appended it (3.4)."""
    node, removed = world.nodes[place], catalog.removed
    for other in range(rules.nodes):
        who, upto = who_is(world, other), None
        if other == place:
            continue
        if who not in removed | catalog.lists[-1].listed and not (commit or rules.learners_at_once):
            continue  # as ``MemberDriver._feed``
        if who in removed:
            indexes = range(len(node.log), 0, -1)
            upto = next((i for i in indexes if who in listed_in(rules, node.log[:i])), 0) + 1
            if node.log[upto - 1].term != node.term:
                continue
            if upto > commit:
                upto -= 1
        after = replicate(world, place, other, acknowledged=True, upto=upto)
        if after is not None and after != world:
            yield f"n{place} feeds n{other}", *committing(rules, after, place)


def _words(whos: Iterable[Who]) -> str:
    return " ".join(f"n{place}" + "'" * wipes for place, wipes in sorted(whos)) or "nobody"


# --- dead ends --------------------------------------------------------------------------------------
def _comes_back(rules: Rules, world: World) -> bool:
    """All run and reach each other but those who were removed: is one elected, and does it bring every wish to an end?

    A list of two with one that is wiped needs a person (protocols.md 3.7), and is no finding.
    """
    term, present = max(node.term for node in world.nodes) + 1, _present(world)
    lists = [listed_in(rules, node.log) for node in world.nodes]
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
    wishes = (None, *rules.wishes)
    return all(_wish_ends(rules, catalog, leader, holders, present, wish) for wish in wishes)


def _wish_ends(
    rules: Rules,
    catalog: Catalog,
    leader: Who,
    holders: Listed,
    present: Listed,
    wish: Change | None,
) -> bool:
    """Each list is committed at once, each copy is made. In the end nobody is leaving, nobody waits, and who was wiped
    is a member again, unless a person removed it or has yet to move it.
    """
    for _ in range(_LOOKS_MAX):
        listed, leaving, _ = catalog.lists[-1]
        there = present - catalog.removed
        if wish is not None and wish.address in {address_of(at) for at, _ in present - there}:
            wish = None  # a removed incarnation never comes back: waiting for it is no dead end
        holders |= listed & there if holders & there else _NOBODY
        situation = _situation(rules, catalog, leader, there, holders, is_counted=True)
        step, waits = _look(wish, situation)
        if isinstance(step, HandOver) and not rules.never_hands_over:
            leader = min(listed & there - leaving - {leader})
        elif isinstance(step, ProposeList):
            if check_change(
                catalog.members,
                step.members,
                leader=node_id(leader),
                own_term_committed=True,
                last_list_committed=True,
            ):
                return False
            catalog = catalog._replace(lists=(*catalog.lists, _in_model(step.members)))
        else:
            empty = {place for place, _ in listed - present}
            unmoved = {place for place in empty if move(place) in {*rules.wishes} - {wish}}
            is_out = any(comes_back(one.name, situation) for one in situation.newcomers.values())
            return not (waits or leaving or empty - unmoved or is_out)
    return False


def search(rules: Rules, *, seconds_max: float = SEARCH_S_MAX, blocks: bool = True) -> Found:
    """``blocks``: also look for dead ends."""
    start = World(
        nodes=tuple(Node() for _ in range(rules.nodes)),
        wipes_left=int(bool(rules.wiped)),
        writes_left=0 if rules.holders else 1,
        holders=frozenset((place, 0) for place in rules.holders),
    )
    for words in rules.begins:
        start = next(after for told, after, _ in _steps(rules, start) if told == words)
    goes_on = partial(_comes_back, rules) if blocks else None
    return explore(start, partial(_steps, rules), goes_on, seconds_max)
