"""Models the quorum read: a read must see every entry that was committed before it began.

An entry is committed before its write is acknowledged, and before any read returns it. The property
therefore covers both a read after a write and a read after another read.

Reads do not change the Raft state, so the model has no reader processes. For each index A, it
records the answers that gateways could have given since entry A + 1 was committed. A read is stale
if the rule lets it use a catalog at A with some of those answers. One path thus covers every
reader, however far behind, and every timing and order of the answers.

There are two rules. Under the commit rule, a read needs the leader's commit index and a majority in
the leader's term. Under the log rule, which the previous release uses, it needs the last indexes of
a majority. That release also requires the leader and one term, so in a cluster of both releases
every read satisfies the commit rule.

A core raises its published index as late as the rule allows, and lowers it as early as possible.
A gateway answers at any time, also while its core is dead or its node is no member.
"""

from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass
from enum import Enum
from functools import cache, partial
from itertools import combinations
from typing import Final, NamedTuple

from sos.raft.member_list import check_change
from tests.support.models.raft import (
    SEARCH_S_MAX,
    Entry,
    Found,
    Listed,
    Node,
    Raft,
    Who,
    World,
    elect,
    explore,
    listed_in,
    member_list,
    node_id,
    replicate,
    storage_in,
    voters_in,
    who_is,
    wiped,
    with_node,
)

STALE: Final = "a read misses a committed entry"


class Guard(Enum):
    """The parts of the rule. An instance can drop each of them."""

    FOLLOWER_PUBLISHES_FIRST = "A follower publishes an index before it acknowledges it."
    LEADER_PUBLISHES_FIRST = "A leader publishes an index before it counts its own log."
    SAME_MEMORY = "A gateway never answers from memory that its node's later cores do not write."
    BARRIER_AFTER_START = "A core publishes nothing until it has passed a read index barrier."
    FRESH_ANSWERS = "Every answer is sampled after the read began."
    MAJORITY = "The answers come from a majority."
    MEMBERS_ONLY = "Only members count."
    VOTERS_ONLY = "A storage node does not count, not even for its own reads."
    INCARNATIONS = "A member is identified by its incarnation."
    SAME_EPOCH = "Only answers from the reader's epoch count."
    WAIT_FOR_APPLY = "The reader has applied the highest index among the answers."
    LIST_AFTER_WAIT = "The member list is the one at the index that the reader then uses."
    LEADER_ANSWERS = "One of the answers comes from a leader."
    SAME_TERM = "Only answers from the leader's term count."
    COMMIT_PUBLISHED_FIRST = "A leader publishes a commit index before anything depends on it."
    OWN_TERM_COMMITTED = "A leader answers with its last index until it has committed in its term."


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules(Raft):
    """The bounds of an instance, in which n0 starts as the leader.

    - ``by_commit``: reads follow the commit rule instead of the log rule.
    - ``changing``: the nodes that a leader may add or remove, any number of times.
    - ``switching``: the members that a leader may promote or demote, any number of times.
    - ``syncs_late``: a leader syncs in a separate step, and a restart drops the unsynced entries.
    - ``faults``: the kinds of faults, by the names in ``_FAULTS``. One fault occurs on each path.
    """

    by_commit: bool = False
    nodes: int = 3
    entries: int = 3
    changing: tuple[Who, ...] = ()
    switching: tuple[Who, ...] = ()
    writes: bool = True
    syncs_late: bool = False
    snapshots: bool = False
    faults: tuple[str, ...] = ()
    without: frozenset[Guard] = frozenset()


class Record(NamedTuple):
    """What a core has published, and its gateways answer."""

    who: Who
    index: int
    is_leader: bool = False
    epoch: int = 0
    term: int = 0


class State(NamedTuple):
    """A state of the model.

    - ``records``: each node's shared memory, or None while it gives no answer.
    - ``abandoned``: memory that no core writes any more, but a gateway still reads.
    - ``answers``: for each index A, the answers that were possible after A + 1 was committed.
    - ``unsynced``: the number of entries at the end of each log that are not durable.
    """

    world: World
    records: tuple[Record | None, ...]
    unsynced: tuple[int, ...]
    abandoned: frozenset[Record] = frozenset()
    answers: tuple[frozenset[Record], ...] = ()
    has_failed: bool = False
    epoch: int = 0

    @property
    def committed(self) -> tuple[Entry, ...]:
        return self.world.committed


Step = tuple[str, State]


# --- The reader -----------------------------------------------------------------------------------
def is_enough(
    rules: Rules,
    answers: frozenset[Record],
    listed: Listed,
    epoch: int,
    storage: Listed = frozenset(),
) -> bool:
    """Whether a reader in ``epoch`` with the voters ``listed`` accepts ``answers``."""
    without = rules.without
    if len(terms := {one.term for one in answers}) > 1 and Guard.SAME_TERM not in without:
        groups = (frozenset(one for one in answers if one.term == term) for term in terms)
        return any(is_enough(rules, group, listed, epoch, storage) for group in groups)
    counted = {one for one in answers if one.epoch == epoch or Guard.SAME_EPOCH in without}
    if Guard.INCARNATIONS in without:
        counted = {
            replace(one, who=who) for one in counted for who in listed if who[0] == one.who[0]
        }
    if Guard.MEMBERS_ONLY not in without:
        known = listed | storage if Guard.VOTERS_ONLY in without else listed
        counted = {one for one in counted if one.who in known}
    if Guard.LEADER_ANSWERS not in without and not any(one.is_leader for one in counted):
        return False
    count = len({one.who for one in counted})
    return count * 2 >= len(listed) - 1 if Guard.MAJORITY in without else count * 2 > len(listed)


@cache
def _is_stale(rules: Rules, log: tuple[Entry, ...], answers: frozenset[Record], epoch: int) -> bool:
    """Whether a read passes with ``answers`` although its catalog has applied only ``log``."""
    first = 0 if Guard.LIST_AFTER_WAIT in rules.without else len(log)
    logs = (log[:index] for index in range(first, len(log) + 1))
    lists = {(voters_in(rules, one), storage_in(rules, one)) for one in logs}
    return any(is_enough(rules, answers, voters, epoch, storage) for voters, storage in lists)


def _collect(rules: Rules, before: State, state: State) -> State:
    """Add the answers that the gateways can give now. Only low indexes can cause a stale read."""
    records = {*state.records, *state.abandoned}
    if Guard.FRESH_ANSWERS in rules.without:
        records.update(before.records)
    waits = Guard.WAIT_FOR_APPLY not in rules.without
    earlier = state.answers + (frozenset(),) * (len(state.committed) - len(state.answers))
    answers = tuple(
        some | {replace(one, index=0) for one in records if one and (one.index <= at or not waits)}
        for at, some in enumerate(earlier)
    )
    return replace(state, answers=answers)


# --- The cores ------------------------------------------------------------------------------------
def _with_record(state: State, place: int, record: Record | None) -> State:
    return replace(state, records=(*state.records[:place], record, *state.records[place + 1 :]))


def _with_unsynced(state: State, place: int, count: int) -> State:
    return replace(state, unsynced=(*state.unsynced[:place], count, *state.unsynced[place + 1 :]))


def _record_of(rules: Rules, state: State, place: int) -> Record:
    node = state.world.nodes[place]
    # The flag only multiplies the states of an instance whose reader ignores it.
    is_leader = node.match is not None and Guard.LEADER_ANSWERS not in rules.without
    record = Record(who_is(state.world, place), len(node.log), is_leader, state.epoch)
    if not rules.by_commit:
        return record
    return replace(record, index=_read_index(rules, state, place), term=node.term)


def _read_index(rules: Rules, state: State, place: int) -> int:
    """Return the lowest index that an answer of ``place`` can require under the commit rule."""
    node = state.world.nodes[place]
    if node.match is None:
        return 0
    if state.committed[-1].term == node.term:
        return len(state.committed)
    if (record := state.records[place]) is not None and record.term == node.term:
        return record.index  # A deposed leader knows nothing of later commits.
    return 1 if Guard.OWN_TERM_COMMITTED in rules.without else len(node.log)


def _publish(rules: Rules, state: State, place: int) -> State:
    if state.records[place] is None:
        return state
    return _with_record(state, place, _record_of(rules, state, place))


def _with_follower_log(rules: Rules, state: State, world: World, place: int) -> State:
    """Adopt ``world``, in which the log of ``place`` is durable and may have become shorter."""
    after, record = _with_unsynced(replace(state, world=world), place, 0), state.records[place]
    is_shorter = record is not None and len(world.nodes[place].log) < record.index
    return _publish(rules, after, place) if is_shorter and not rules.by_commit else after


def _commit(rules: Rules, state: State, place: int) -> State:
    """Apply the commit rule. The leader counts itself only for the entries that it has synced."""
    node, committed = state.world.nodes[place], state.committed
    assert node.match is not None
    listed = voters_in(rules, node.log)
    durable = {*node.match, (who_is(state.world, place), len(node.log) - state.unsynced[place])}
    indexes = sorted((index for who, index in durable if who in listed), reverse=True)
    index = indexes[len(listed) // 2] if len(indexes) > len(listed) // 2 else 0
    if index <= len(committed) or node.log[index - 1].term != node.term:
        return state
    assert node.log[: len(committed)] == committed, "the instance breaks Raft itself"
    after = replace(state, world=replace(state.world, committed=node.log[:index]))
    publishes = rules.by_commit and Guard.COMMIT_PUBLISHED_FIRST not in rules.without
    return _publish(rules, after, place) if publishes else after


def _sync(rules: Rules, state: State, place: int) -> State:
    if Guard.LEADER_PUBLISHES_FIRST not in rules.without:
        state = _publish(rules, state, place)
    return _commit(rules, _with_unsynced(state, place, 0), place)


def _appended(rules: Rules, state: State, world: World, place: int) -> State:
    """Adopt ``world``, in which the leader ``place`` has appended one entry."""
    after = _with_unsynced(replace(state, world=world), place, state.unsynced[place] + 1)
    return after if rules.syncs_late else _sync(rules, after, place)


def _proposals(rules: Rules, state: State, place: int) -> Iterator[tuple[str, Entry]]:
    node, committed = state.world.nodes[place], state.committed
    if rules.writes:
        yield "a write", Entry(node.term, write=1)
    listed, storage = listed_in(rules, node.log), storage_in(rules, node.log)
    known = [entry for entry, same in zip(node.log, committed, strict=False) if entry == same]
    changes = [(listed ^ {who}, storage - {who}) for who in rules.changing]
    changes += [(listed, storage ^ {who}) for who in rules.switching if who in listed]
    for proposed, without_vote in changes:
        if not proposed or len({name for name, _ in proposed}) < len(proposed):
            continue
        refusal = check_change(
            member_list(listed, storage=storage),
            member_list(proposed, storage=without_vote),
            leader=node_id(who_is(state.world, place)),
            own_term_committed=any(entry.term == node.term for entry in known),
            last_list_committed=all(entry.listed is None for entry in node.log[len(known) :]),
        )
        if refusal is None:
            entry = Entry(node.term, listed=proposed, storage=without_vote)
            yield f"the list {sorted(proposed)} with storage nodes {sorted(without_vote)}", entry


def _leading(rules: Rules, state: State, place: int, others: list[int]) -> Iterator[Step]:
    world = state.world
    node = world.nodes[place]
    if len(node.log) < rules.entries:
        for label, entry in _proposals(rules, state, place):
            longer = with_node(world, place, replace(node, log=(*node.log, entry)))
            yield f"n{place} appends {label}", _appended(rules, state, longer, place)
    if state.unsynced[place]:
        yield f"n{place} syncs", _sync(rules, state, place)
    for other in others:
        sent = replicate(world, place, other, acknowledged=False)
        acknowledged = replicate(world, place, other, acknowledged=True)
        if sent is None or acknowledged is None:
            continue
        yield f"n{other} appends from n{place}", _with_follower_log(rules, state, sent, other)
        after = _with_follower_log(rules, state, acknowledged, other)
        if Guard.FOLLOWER_PUBLISHES_FIRST not in rules.without:
            after = _publish(rules, after, other)
        yield f"n{other} acknowledges to n{place}", _commit(rules, after, place)


def _following(rules: Rules, state: State, place: int, others: list[int]) -> Iterator[Step]:
    world, committed = state.world, state.committed
    node = world.nodes[place]
    term = max(one.term for one in world.nodes) + 1
    if term <= rules.terms and len(node.log) < rules.entries:
        for voters in (some for size in range(rules.nodes) for some in combinations(others, size)):
            if (led := elect(rules, world, place, voters, term)) is not None:
                after = _appended(rules, state, replace(led, led=frozenset()), place)
                yield f"n{place} is elected in term {term} by {voters}", after
    for index in range(1, len(committed) + 1) if rules.snapshots else ():
        if node.log[:index] != (log := committed[:index]):
            installed = with_node(
                world, place, Node(node.incarnation, max(node.term, log[-1].term), log)
            )
            after = _with_follower_log(rules, state, installed, place)
            yield f"n{place} installs a snapshot at {index}", after


# --- Faults ---------------------------------------------------------------------------------------
def _started(rules: Rules, state: State, world: World, place: int) -> State:
    """Adopt ``world``, in which ``place`` has a new core."""
    after = _with_unsynced(replace(state, world=world), place, 0)
    if Guard.SAME_MEMORY in rules.without:
        after = _abandon(after, place)
    waits = Guard.BARRIER_AFTER_START not in rules.without
    return _with_record(after, place, None if waits else _record_of(rules, after, place))


def _abandon(state: State, place: int) -> State:
    record = state.records[place]
    return state if record is None else replace(state, abandoned=state.abandoned | {record})


def _restart(rules: Rules, state: State, place: int) -> Iterator[Step]:
    node = state.world.nodes[place]
    durable = node.log[: len(node.log) - state.unsynced[place]]
    world = with_node(state.world, place, replace(node, log=durable, match=None))
    yield f"the core of n{place} restarts", _started(rules, state, world, place)


def _wipe(rules: Rules, state: State, place: int) -> Iterator[Step]:
    """Wipe a node. A gateway of its old incarnation keeps answering."""
    label, world, _ = wiped(state.world, place)
    yield label, _started(rules, _abandon(state, place), world, place)


def _rollbacks(state: State, place: int) -> Iterator[World]:
    """Shorten a follower's log. The leader learns of it when the follower connects."""
    node, who = state.world.nodes[place], who_is(state.world, place)
    nodes = tuple(
        replace(one, match=one.match and frozenset(row for row in one.match if row[0] != who))
        for one in state.world.nodes
    )
    for index in range(len(node.log)) if node.match is None else ():
        yield with_node(
            replace(state.world, nodes=nodes), place, replace(node, log=node.log[:index])
        )


def _disk_rollback(rules: Rules, state: State, place: int) -> Iterator[Step]:
    for world in _rollbacks(state, place):
        yield f"n{place} starts on an old disk", _started(rules, state, world, place)


def _memory_rollback(rules: Rules, state: State, place: int) -> Iterator[Step]:
    for world in _rollbacks(state, place):
        after = _publish(rules, replace(state, world=world), place)
        yield f"n{place} resumes with old memory and an old disk", after


def _recovery(rules: Rules, state: State, place: int) -> Iterator[Step]:
    """Recover a sole survivor. The excluded nodes commit nothing more, but keep answering."""
    node = state.world.nodes[place]
    if node.log[: len(state.committed)] != state.committed:
        return  # The operator has accepted a loss.
    term = rules.terms + 1
    entry = Entry(term, listed=frozenset({who_is(state.world, place)}))
    world = with_node(
        state.world, place, Node(node.incarnation, term, (*node.log, entry), frozenset())
    )
    # Reads that began earlier belong to the old epoch.
    after = replace(state, world=world, epoch=1, answers=())
    yield f"n{place} is recovered alone", _sync(rules, after, place)


_FAULTS: Final = {
    "restart": _restart,
    "wipe": _wipe,
    "disk rollback": _disk_rollback,
    "memory rollback": _memory_rollback,
    "recovery": _recovery,
}


# --- The search -----------------------------------------------------------------------------------
def _node_steps(rules: Rules, state: State, place: int, running: list[int]) -> Iterator[Step]:
    node = state.world.nodes[place]
    others = [other for other in running if other != place]
    yield from (_following if node.match is None else _leading)(rules, state, place, others)
    if state.records[place] is None and node.log[: len(state.committed)] == state.committed:
        record = _record_of(rules, state, place)
        yield f"n{place} passes a barrier", _with_record(state, place, record)
    if rules.by_commit and node.log and node.log[-1].term == node.term:
        yield f"n{place} publishes its term early", _publish(rules, state, place)
    for name in () if state.has_failed else rules.faults:
        yield from _FAULTS[name](rules, replace(state, has_failed=True), place)


def _steps(rules: Rules, state: State) -> Iterator[tuple[str, State, str]]:
    nodes = state.world.nodes
    running = [at for at, node in enumerate(nodes) if not state.epoch or node.term > rules.terms]
    for place in running:
        for label, moved in _node_steps(rules, state, place, running):
            if moved == state:
                continue
            after = _collect(rules, state, moved)
            is_stale = any(
                _is_stale(rules, after.committed[:index], answers, after.epoch)
                for index, answers in enumerate(after.answers)
            )
            yield label, after, STALE if is_stale else ""


def search(rules: Rules, *, seconds_max: float = SEARCH_S_MAX) -> Found:
    """Search the model for a stale read."""
    log = (Entry(1),)
    followers = (
        Node(term=1, log=log if at in rules.places else ()) for at in range(1, rules.nodes)
    )
    world = World(nodes=(Node(term=1, log=log, match=frozenset()), *followers), committed=log)
    empty = State(world=world, records=(), unsynced=(0,) * rules.nodes)
    records = tuple(_record_of(rules, empty, place) for place in range(rules.nodes))
    return explore(replace(empty, records=records), partial(_steps, rules), None, seconds_max)
