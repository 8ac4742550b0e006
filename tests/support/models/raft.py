"""A minimal Raft model, and a search over every interleaving of its steps.

A call between two nodes is one atomic step. A lost message is a step that is not taken, a
partitioned node is one that is not chosen, and a lost acknowledgement is a replication step without
one. Membership decisions are not modelled here: ``wipes`` and ``changes`` call the product for
them.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from copy import replace
from dataclasses import dataclass
from functools import cache
from typing import Final, NamedTuple, Protocol

from sos.base.features import LEVEL
from sos.base.names.roles import Role
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.member_list import MemberList

PLACES: Final = (0, 1, 2)
SEARCH_S_MAX: Final = 60.0  # Ends a hung search. The bounds of each instance end it much earlier.

LACKS: Final = "a leader lacks a committed entry"
DIFFER: Final = "two commits differ"
TWO_LEADERS: Final = "two leaders in one term"
BLOCKED: Final = "blocked although all nodes run"

Who = tuple[int, int]  # (node number, incarnation)
Listed = frozenset[Who]


class Entry(NamedTuple):
    """A log entry.

    ``listed``, ``leaving``, ``moved`` and ``storage`` describe a member list. ``write`` identifies
    a client write.
    """

    term: int
    listed: Listed | None = None
    leaving: Listed = frozenset()
    moved: Listed = frozenset()
    storage: Listed = frozenset()
    write: int = 0


class Node(NamedTuple):
    """One node. ``match`` holds the index that each node acknowledged, or None on a non-leader."""

    incarnation: int = 0
    term: int = 0
    log: tuple[Entry, ...] = ()
    match: frozenset[tuple[Who, int]] | None = None


class World(NamedTuple):
    """A state of the model.

    ``committed`` is the longest log that was ever committed, ``led`` records the leader of each
    term, and ``holders`` are the nodes that hold the blob.
    """

    nodes: tuple[Node, ...]
    committed: tuple[Entry, ...] = ()
    led: frozenset[tuple[int, Who]] = frozenset()
    wipes_left: int = 0
    writes_left: int = 0
    holders: Listed = frozenset()


Move = tuple[str, World, str]  # (description, resulting state, violation or "")


@dataclass(frozen=True, slots=True, kw_only=True)
class Raft:
    """The bounds of an instance, and mutants that break a rule of the product.

    ``places`` are the first members, of which those in ``storage`` do not vote.
    """

    places: tuple[int, ...] = PLACES
    storage: tuple[int, ...] = ()
    terms: int = 2
    storage_acknowledges: bool = False
    counted_by_name: bool = False
    unknown_refused: bool = False


# --- The Raft model -------------------------------------------------------------------------------
def who_is(world: World, place: int) -> Who:
    return place, world.nodes[place].incarnation


@cache
def _founders(places: tuple[int, ...]) -> Listed:
    return frozenset((place, 0) for place in places)


def listed_in(rules: Raft, log: tuple[Entry, ...]) -> Listed:
    for entry in reversed(log):
        if entry.listed is not None:
            return entry.listed
    return _founders(rules.places)


def storage_in(rules: Raft, log: tuple[Entry, ...]) -> Listed:
    for entry in reversed(log):
        if entry.listed is not None:
            return entry.storage
    return _founders(rules.storage)


def voters_in(rules: Raft, log: tuple[Entry, ...]) -> Listed:
    return listed_in(rules, log) - storage_in(rules, log)


def _has_majority(rules: Raft, listed: Listed, having: set[Who]) -> bool:
    if rules.counted_by_name:
        count = len({place for place, _ in listed} & {place for place, _ in having})
    else:
        count = len(listed & having)
    return count * 2 > len(listed)


def commit_index(rules: Raft, world: World, place: int) -> int:
    node = world.nodes[place]
    assert node.match is not None
    for index in range(len(node.log), 0, -1):
        if node.log[index - 1].term != node.term:
            break
        having = {who for who, match in node.match if match >= index} | {who_is(world, place)}
        voters = voters_in(rules, node.log)
        if _has_majority(rules, voters, having):
            return index
        if rules.storage_acknowledges and len(having) * 2 > len(voters):
            return index
    return 0


def with_node(world: World, place: int, node: Node) -> World:
    return replace(world, nodes=(*world.nodes[:place], node, *world.nodes[place + 1 :]))


def wiped(world: World, place: int) -> Move:
    after = with_node(world, place, Node(world.nodes[place].incarnation + 1))
    return f"n{place} is wiped", replace(after, wipes_left=world.wipes_left - 1), ""


def log_end(log: tuple[Entry, ...]) -> tuple[int, int]:
    return (log[-1].term if log else 0, len(log))


def elect(
    rules: Raft, world: World, place: int, voters: tuple[int, ...], term: int
) -> World | None:
    node, me = world.nodes[place], who_is(world, place)
    if me not in voters_in(rules, node.log):
        return None  # A node campaigns only if its own effective list gives it a vote.
    after, having = world, {me}
    for voter in voters:
        other = world.nodes[voter]
        if other.term >= term or log_end(node.log) < log_end(other.log):
            return None
        if rules.unknown_refused and other.log and me not in listed_in(rules, other.log):
            return None
        after = with_node(after, voter, replace(other, term=term, match=None))
        having.add(who_is(world, voter))
    if not _has_majority(rules, voters_in(rules, node.log), having):
        return None
    leader = replace(node, term=term, log=(*node.log, Entry(term)), match=frozenset())
    return replace(with_node(after, place, leader), led=world.led | {(term, me)})


def replicate(
    world: World, leader: int, follower: int, *, acknowledged: bool, upto: int | None = None
) -> World | None:
    """Replicate the log up to index ``upto``, or all of it if that is None."""
    node, other = world.nodes[leader], world.nodes[follower]
    if node.match is None or other.term > node.term:
        return None
    if other.term == node.term and other.match is not None:
        return None
    sent = node.log[:upto]
    log = other.log if other.log[: len(sent)] == sent else sent
    after = with_node(world, follower, Node(other.incarnation, node.term, log))
    if acknowledged:
        match = dict(node.match)
        match[who_is(world, follower)] = max(len(sent), match.get(who_is(world, follower), 0))
        after = with_node(after, leader, replace(node, match=frozenset(match.items())))
    return after


def committing(rules: Raft, world: World, place: int) -> tuple[World, str]:
    """Advance the leader's commit index, and return the new state and any violation."""
    node = world.nodes[place]
    prefix = node.log[: commit_index(rules, world, place)]
    shorter, longer = sorted((prefix, world.committed), key=len)
    if longer[: len(shorter)] != shorter:
        return world, DIFFER
    return replace(world, committed=longer), ""


def appending(rules: Raft, world: World, place: int, entry: Entry) -> tuple[World, str]:
    node = world.nodes[place]
    return committing(rules, with_node(world, place, replace(node, log=(*node.log, entry))), place)


def elections(
    rules: Raft, world: World, place: int, groups: list[tuple[int, ...]]
) -> Iterator[Move]:
    node = world.nodes[place]
    for term in range(node.term + 1, rules.terms + 1):
        for voters in groups:
            after = elect(rules, world, place, voters, term)
            if after is None:
                continue
            wrong = ""
            if node.log[: len(world.committed)] != world.committed:
                wrong = LACKS
            elif any(other == term for other, _ in world.led):
                wrong = TWO_LEADERS
            after, differs = committing(rules, after, place)
            yield f"n{place} is elected in term {term} by {voters}", after, wrong or differs


# --- Conversion to the product's types ------------------------------------------------------------
@cache
def node_id(who: Who) -> NodeId:
    return NodeId(f"n{who[0]}@{who[1]:016x}")


def parse_node(node: str) -> Who:
    name, _, incarnation = node.partition("@")
    return int(name[1:]), int(incarnation, 16)


def address_of(place: int, *, is_moved: bool = False) -> str:
    return f"10.0.{int(is_moved)}.{place}:7000"


@cache
def member_list(
    listed: Listed,
    leaving: Listed = frozenset(),
    moved: Listed = frozenset(),
    storage: Listed = frozenset(),
) -> MemberList:
    rows = [
        Member(
            node=node_id(who),
            address=address_of(who[0], is_moved=who in moved),
            leaving=who in leaving,
            role=Role.STORAGE if who in storage else Role.VOTER,
        )
        for who in listed
    ]
    return MemberList(members=tuple(sorted(rows, key=lambda row: row.node)))


@cache
def join_candidate(who: Who, *, asks: bool, is_moved: bool = False) -> JoinCandidate:
    return JoinCandidate(
        node=node_id(who),
        address=address_of(who[0], is_moved=is_moved),
        blob_address="",
        s3_address="",
        requests_promotion=asks,
        version="",
        level=LEVEL,
    )


# --- The search -----------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The result of a search.

    ``wrong`` describes the violation. If it is empty, ``is_complete`` says whether every state was
    visited. ``lists`` holds the voters' node numbers of every list that some path committed.
    """

    wrong: str
    path: tuple[str, ...]
    states: int
    is_complete: bool
    lists: frozenset[tuple[int, ...]]


class Searchable(Protocol):
    """A hashable state, such as ``World``."""

    @property
    def committed(self) -> tuple[Entry, ...]: ...


def explore[S: Searchable](
    start: S,
    steps: Callable[[S], Iterable[tuple[str, S, str]]],
    makes_progress: Callable[[S], bool] | None,
    seconds_max: float,
) -> Found:
    """Search breadth first, so that a counterexample is as short as possible.

    ``makes_progress`` returns False for a state that can make no progress. None skips that check.
    """
    end = time.monotonic() + seconds_max
    came: dict[S, tuple[S, str] | None] = {start: None}
    front = [start]

    def found(wrong: str, world: S = start, *, is_complete: bool = False) -> Found:
        path: list[str] = []
        step = came[world]
        while step is not None:
            path.append(step[1])
            step = came[step[0]]
        logs = {one.committed for one in came}
        lists = {one.listed - one.storage for log in logs for one in log if one.listed is not None}
        return Found(
            wrong=wrong,
            path=tuple(reversed(path)),
            states=len(came),
            is_complete=is_complete,
            lists=frozenset(tuple(sorted(place for place, _ in listed)) for listed in lists),
        )

    while front:
        following: list[S] = []
        for world in front:
            if time.monotonic() > end:
                return found("")
            if makes_progress is not None and not makes_progress(world):
                return found(BLOCKED, world)
            for label, after, wrong in steps(world):
                # Check this before ``came``, because a valid step may already have reached the same
                # state.
                if wrong:
                    here = found(wrong, world)
                    return replace(here, path=(*here.path, label))
                if after not in came:
                    came[after] = (world, label)
                    following.append(after)
        front = following
    return found("", is_complete=True)
