"""Models the readmission of wiped members, over every interleaving of three nodes.

The model calls the product's own rules: ``promotion.next_step`` decides what a leader proposes, and
``check_change`` what it may append. A disk may be wiped at any time once every node is a committed
voter.
"""

from collections.abc import Iterator, Mapping
from copy import replace
from dataclasses import dataclass
from functools import cache, partial
from itertools import combinations
from types import MappingProxyType

from sos.catalog.schema.model import NodeId
from sos.cluster.membership.promotion import LeaderView, ProposeList, next_step
from sos.raft.member_list import check_change
from tests.support.models.raft import (
    PLACES,
    SEARCH_S_MAX,
    Entry,
    Found,
    Listed,
    Move,
    Node,
    Raft,
    Who,
    World,
    appending,
    commit_index,
    committing,
    elect,
    elections,
    explore,
    join_candidate,
    listed_in,
    log_end,
    member_list,
    node_id,
    parse_node,
    replicate,
    who_is,
    wiped,
    with_node,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules(Raft):
    """Additional bounds and mutants for this model."""

    wipes: int = 1
    writes: int = 1
    entries: int = 5
    one_entry: bool = False
    two_wipes_at_once: bool = False


# --- The leader's decisions, by the product's rules -----------------------------------------------
@cache
def _next_list(
    me: Who,
    listed: Listed,
    may_change: bool,
    commit: int,
    there: Listed,
    match: frozenset[tuple[Who, int]],
) -> Listed | None:
    """Return the list that a leader proposes if only ``there`` has been reachable for long."""
    candidates = {node_id(who): join_candidate(who, asks=True) for who in sorted(there - listed)}
    away: Mapping[NodeId, float] = {node_id(who): 60.0 for who in listed - there}
    step = next_step(
        LeaderView(
            leader=node_id(me),
            members=member_list(listed),
            may_change=may_change,
            commit_index=commit,
            connected=frozenset(node_id(who) for who in there),
            unreachable_s=MappingProxyType(dict(away)),
            candidates=candidates,
            learners=frozenset(candidates),
            match_index={node_id(who): index for who, index in match},
        )
    )
    if not isinstance(step, ProposeList):
        return None
    return frozenset(parse_node(member.node) for member in step.members.members)


def _decide(rules: Rules, world: World, place: int, peers: tuple[int, ...]) -> Listed | None:
    node, me = world.nodes[place], who_is(world, place)
    assert node.match is not None
    commit = commit_index(rules, world, place)
    listed = listed_in(rules, node.log)
    own_term_committed = commit > 0
    last_committed = not any(entry.listed is not None for entry in node.log[commit:])
    there = frozenset({me, *(who_is(world, peer) for peer in peers)})
    match = frozenset((who, index) for who, index in node.match if who in there)
    may_change = own_term_committed and last_committed
    proposed = _next_list(me, listed, may_change, commit, there, match)
    if proposed is None:
        return None
    if rules.one_entry and proposed < listed:
        # Mutant: a single entry swaps the old incarnation for the new one.
        (gone,) = listed - proposed
        proposed |= {who_is(world, gone[0])}
    refusal = check_change(
        member_list(listed),
        member_list(proposed),
        leader=node_id(me),
        own_term_committed=own_term_committed,
        last_list_committed=last_committed,
    )
    return proposed if refusal is None or rules.one_entry else None


# --- The search -----------------------------------------------------------------------------------
def _steps(rules: Rules, world: World) -> Iterator[Move]:
    for place in rules.places:
        others = tuple(other for other in rules.places if other != place)
        groups = [group for size in range(len(others) + 1) for group in combinations(others, size)]
        if world.nodes[place].match is not None:
            yield from _leading(rules, world, place, others, groups)
        elif len(world.nodes[place].log) < rules.entries:
            yield from elections(rules, world, place, groups)
        yield from _wipes(rules, world, place)


def _leading(
    rules: Rules,
    world: World,
    place: int,
    others: tuple[int, ...],
    groups: list[tuple[int, ...]],
) -> Iterator[Move]:
    node = world.nodes[place]
    if len(node.log) < rules.entries:
        if world.writes_left:
            after = replace(world, writes_left=world.writes_left - 1)
            entry = Entry(node.term, write=world.writes_left)
            yield f"n{place} appends a write", *appending(rules, after, place, entry)
        for listed in {_decide(rules, world, place, peers) for peers in groups} - {None}:
            assert listed is not None
            entry = Entry(node.term, listed=listed)
            yield (
                f"n{place} appends the list {sorted(listed)}",
                *appending(rules, world, place, entry),
            )
    for other in others:
        for acknowledged in (True, False):
            replicated = replicate(world, place, other, acknowledged=acknowledged)
            if replicated is not None and replicated != world:
                suffix = "" if acknowledged else ", and the acknowledgement is lost"
                yield (
                    f"n{place} replicates to n{other}{suffix}",
                    *committing(rules, replicated, place),
                )
    yield f"n{place} restarts", with_node(world, place, replace(node, match=None)), ""


def _wipes(rules: Rules, world: World, place: int) -> Iterator[Move]:
    listed = listed_in(rules, world.committed)
    is_calm = all(who_is(world, other) in listed for other in rules.places)
    if world.wipes_left and (is_calm or rules.two_wipes_at_once):
        yield wiped(world, place)


def _makes_progress(rules: Rules, world: World) -> bool:
    """Return whether every live incarnation becomes a committed voter once all faults have
    ended.
    """
    term = max(node.term for node in world.nodes) + 1
    calm = replace(world, nodes=tuple(replace(node, match=None) for node in world.nodes))
    for place in sorted(rules.places, key=lambda p: log_end(world.nodes[p].log), reverse=True):
        others = tuple(other for other in rules.places if other != place)
        for size in range(len(others), -1, -1):
            for voters in combinations(others, size):
                led = elect(rules, calm, place, voters, term)
                if led is not None and _heals(rules, led, place, others):
                    return True
    return False


def _heals(rules: Rules, world: World, place: int, others: tuple[int, ...]) -> bool:
    for _ in range(8):
        for other in others:
            world = replicate(world, place, other, acknowledged=True) or world
        # An old incarnation never connects again, but every live one does.
        listed = _decide(rules, world, place, others)
        if listed is not None:
            node = world.nodes[place]
            entry = Entry(node.term, listed=listed)
            world = with_node(world, place, replace(node, log=(*node.log, entry)))
    log = world.nodes[place].log
    wanted = {who_is(world, other) for other in rules.places}
    return commit_index(rules, world, place) == len(log) and listed_in(rules, log) == wanted


def search(rules: Rules, *, seconds_max: float = SEARCH_S_MAX, blocks: bool = True) -> Found:
    """Search the model. With ``blocks``, also look for states that can make no progress."""
    healing: dict[tuple[tuple[int, int, tuple[Entry, ...]], ...], bool] = {}

    def makes_progress(world: World) -> bool:
        if not world.committed:
            return True
        lasting = tuple((n.incarnation, n.term, n.log) for n in world.nodes)
        if lasting not in healing:
            healing[lasting] = _makes_progress(rules, world)
        return healing[lasting]

    start = World(
        nodes=tuple(Node() for _ in PLACES), wipes_left=rules.wipes, writes_left=rules.writes
    )
    return explore(start, partial(_steps, rules), makes_progress if blocks else None, seconds_max)
