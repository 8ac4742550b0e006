"""Wiped members and their lists: every interleaving of three nodes (protocols.md 3.3).

The rules are the product's own: what a leader proposes is ``admission.next_step``, what it may append is
``check_change``. A disk may be wiped at any moment once every node is a committed voter.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial
from itertools import combinations
from types import MappingProxyType

from sos.catalog.schema.model import NodeId
from sos.cluster.membership.promotion import ProposeList, Situation, next_step
from sos.raft.members import check_change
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
    listed_in,
    log_end,
    member_list,
    newcomer,
    node_id,
    parse_node,
    replicate,
    who_is,
    wiped,
    with_node,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules(Raft):
    """More bounds, and more mutants."""

    wipes: int = 1
    writes: int = 1
    entries: int = 5
    one_entry: bool = False
    two_wipes_at_once: bool = False


# --- what a leader decides, by the product's rules --------------------------------------------------
@cache
def _next_list(
    me: Who, listed: Listed, may_change: bool, commit: int, there: Listed, match: frozenset[tuple[Who, int]]
) -> Listed | None:  # fmt: skip
    """The list that a leader proposes which reaches ``there``; whoever else is listed was away for long."""
    newcomers = {node_id(who): newcomer(who, asks=True) for who in sorted(there - listed)}
    away: Mapping[NodeId, float] = {node_id(who): 60.0 for who in listed - there}
    step = next_step(
        Situation(
            leader=node_id(me),
            members=member_list(listed),
            may_change=may_change,
            commit_index=commit,
            connected=frozenset(node_id(who) for who in there),
            unreachable_s=MappingProxyType(dict(away)),
            newcomers=newcomers,
            learners=frozenset(newcomers),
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
        # mutant: the newcomer takes the place of its old incarnation in one entry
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


# --- the search -------------------------------------------------------------------------------------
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
            after = world._replace(writes_left=world.writes_left - 1)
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
                told = "" if acknowledged else ", and the answer is lost"
                yield (
                    f"n{place} feeds n{other}{told}",
                    *committing(rules, replicated, place),
                )
    yield f"n{place} restarts", with_node(world, place, node._replace(match=None)), ""


def _wipes(rules: Rules, world: World, place: int) -> Iterator[Move]:
    listed = listed_in(rules, world.committed)
    is_calm = all(who_is(world, other) in listed for other in rules.places)
    if world.wipes_left and (is_calm or rules.two_wipes_at_once):
        yield wiped(world, place)


def _comes_back(rules: Rules, world: World) -> bool:
    """All run and reach each other, and nobody fails: does every present incarnation become a committed voter?"""
    term = max(node.term for node in world.nodes) + 1
    calm = world._replace(nodes=tuple(node._replace(match=None) for node in world.nodes))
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
        # An old incarnation never connects again; every present one does.
        listed = _decide(rules, world, place, others)
        if listed is not None:
            node = world.nodes[place]
            entry = Entry(node.term, listed=listed)
            world = with_node(world, place, node._replace(log=(*node.log, entry)))
    log = world.nodes[place].log
    wanted = {who_is(world, other) for other in rules.places}
    return commit_index(rules, world, place) == len(log) and listed_in(rules, log) == wanted


def search(rules: Rules, *, seconds_max: float = SEARCH_S_MAX, blocks: bool = True) -> Found:
    """``blocks``: also look for dead ends."""
    healing: dict[tuple[tuple[int, int, tuple[Entry, ...]], ...], bool] = {}

    def comes_back(world: World) -> bool:
        if not world.committed:
            return True
        lasting = tuple((n.incarnation, n.term, n.log) for n in world.nodes)
        if lasting not in healing:
            healing[lasting] = _comes_back(rules, world)
        return healing[lasting]

    start = World(
        nodes=tuple(Node() for _ in PLACES), wipes_left=rules.wipes, writes_left=rules.writes
    )
    return explore(start, partial(_steps, rules), comes_back if blocks else None, seconds_max)
