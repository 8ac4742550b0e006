"""Shrinks a violation to a short history, and computes the responses that were allowed."""

from collections.abc import Iterator, Sequence
from copy import replace
from itertools import combinations, islice, product
from math import comb

from msgspec import Struct

from sos.tools.checkers.prove.history import NONE, READS, Kind, Op
from sos.tools.checkers.prove.linearizability import Undecided, find_culprit, noticed_values
from sos.tools.checkers.prove.model import changes_nothing

# A search that exceeds this counts as "no violation". The result is then longer, but never wrong.
_EXPANSIONS_MAX = 800
_PARTS_MAX = 3_000  # subsets of one size to try exhaustively
_ANSWERS_MAX = 81  # candidate responses of a LIST: three values for each of four keys
_UNCONDITIONAL = {Kind.CONDITIONAL_PUT: Kind.PUT, Kind.CONDITIONAL_DELETE: Kind.DELETE}

ExpectedResult = str | dict[str, str] | None


class Violation(Struct, frozen=True, kw_only=True):
    """Operations, in call order, that no linearization explains.

    ``right`` lists the responses that ``culprit`` could correctly have received.
    """

    ops: tuple[Op, ...]
    culprit: Op
    right: tuple[ExpectedResult, ...]


def shortest(group: list[Op], *, is_thorough: bool = False) -> Violation | None:
    """Return a minimal subset of ``group`` that is not linearizable, or None if ``group`` is.

    No operation can be removed from the result. ``is_thorough`` also searches for a different,
    smaller subset, which may take seconds.

    Removing a read is always sound. Removing a write is not, because its value would have no
    origin. A removed write is therefore treated as having an unknown outcome, which can only allow
    more histories. It is still shown if a response contains its value.

    Raises: Undecided.
    """
    culprit = find_culprit(group)
    if culprit is None:
        return None
    ops = _single(group) or _small(group, culprit)
    if is_thorough:
        ops = _fewer(group, ops)
    last = _culprit_of(ops) or culprit
    return Violation(ops=tuple(ops), culprit=last, right=tuple(_right_answers(ops, last)))


def _single(group: list[Op]) -> list[Op]:
    """Return a response that is impossible on its own, with the writes that it names, or []."""
    answered = [op for op in group if op.returned is not None]
    whole = _History(answered, [op for op in group if op.returned is None], is_start_known=True)
    found = next((op for op in answered if whole.is_violated([op])), None)
    return [] if found is None else _shown([found], group)


def _small(group: list[Op], culprit: Op) -> list[Op]:
    """Reduce the history up to the return of ``culprit`` until no operation can be removed."""
    assert culprit.returned is not None
    seen = [op for op in group if op.called <= culprit.returned]
    certain = [op for op in seen if op.returned is not None and op.returned <= culprit.returned]
    late = [op for op in seen if op.returned is None or op.returned > culprit.returned]
    history = _last_part(sorted(certain, key=lambda op: op.called), late)
    # Reads are removed first, because a write whose value is observed is shown in any case.
    oldest_first = sorted(history.certain, key=lambda op: (_may_write(op), op.called))
    newest_first = sorted(history.certain, key=lambda op: (_may_write(op), -op.called))
    tries = [_reduce(history, oldest_first), _reduce(history, newest_first)]
    return min((_shown(_without_past(history, kept), group) for kept in tries), key=len)


class _History:
    """A section of a history. ``late`` are the operations still in flight at its end."""

    def __init__(self, certain: Sequence[Op], late: Sequence[Op], *, is_start_known: bool) -> None:
        self.certain = certain
        self._late = late
        self.is_start_known = is_start_known
        self._unknown_writes = {
            id(op): _as_unknown(op) for op in (*late, *certain) if _may_write(op)
        }

    def is_violated(self, kept: Sequence[Op]) -> bool:
        """Whether ``kept`` is impossible even if all other writes have an unknown outcome."""
        ids = {id(op) for op in kept}
        doubts = [doubt for op_id, doubt in self._unknown_writes.items() if op_id not in ids]
        return _find([*kept, *doubts], is_start_known=self.is_start_known) is not None

    def since(self, begin: float) -> _History:
        """Drop the operations that returned before ``begin``, and allow any initial state."""
        certain = [op for op in self.certain if op.returned is None or op.returned >= begin]
        return _History(certain, self._late, is_start_known=False)


def _last_part(certain: list[Op], late: list[Op]) -> _History:
    """Return a short suffix that is impossible from any initial state, or else the whole history.

    A longer suffix allows fewer orders, so doubling finds one, and short suffixes are cheapest to
    check. The result is twice as long as necessary, because a write explains more to the reader
    than a later read of its value.
    """
    size = 1
    while size < 2 * len(certain):
        end = _end_of(certain, late, size)
        if end.is_violated(end.certain):
            longer = _end_of(certain, late, 2 * size + 2)
            return longer if longer.is_violated(longer.certain) else end
        size *= 2
    return _History(certain, late, is_start_known=True)


def _end_of(certain: list[Op], late: list[Op], size: int) -> _History:
    """Return the last ``size`` operations. Those in flight at their start have unknown outcomes."""
    last = certain[-size:]
    begin = last[0].called
    under_way = [op for op in certain[:-size] if op.returned is None or op.returned >= begin]
    return _History(last, [*late, *under_way], is_start_known=False)


def _reduce(history: _History, kept: Sequence[Op]) -> Sequence[Op]:
    """Remove operations from ``kept``, earlier ones first, while the violation remains."""
    size = max(1, len(kept) // 2)
    while True:
        at = 0
        is_smaller = False
        while at < len(kept):
            rest = [*kept[:at], *kept[at + size :]]
            if history.is_violated(rest):
                kept = rest
                is_smaller = True
            else:
                at += size
        if size == 1 and not is_smaller:
            return kept
        size = max(1, size // 2)


def _without_past(history: _History, kept: Sequence[Op]) -> Sequence[Op]:
    """Drop the leading operations, if the rest is impossible from any initial state."""
    ops = sorted(kept, key=lambda op: op.called)
    ends = (ops[at:] for at in range(len(ops) - 1, 0, -1))
    return next((end for end in ends if history.since(end[0].called).is_violated(end)), kept)


def _find(ops: list[Op], *, is_start_known: bool = True) -> Op | None:
    try:
        return find_culprit(ops, expansions_max=_EXPANSIONS_MAX, is_start_known=is_start_known)
    except Undecided:
        return None


def _may_write(op: Op) -> bool:
    return op.kind not in READS and not changes_nothing(op)


def _as_unknown(op: Op) -> Op:
    """Return ``op`` as an unconditional write with an unknown outcome."""
    kind = _UNCONDITIONAL.get(op.kind, op.kind)
    return replace(
        op, kind=kind, condition="" if kind is not op.kind else op.condition, returned=None
    )


def _fewer(group: list[Op], found: list[Op]) -> list[Op]:
    """Search all small subsets for one shorter than ``found``, while their number is bounded."""
    answered = [op for op in group if op.returned is not None]
    late = [op for op in group if op.returned is None]
    whole = _History(answered, late, is_start_known=True)
    for size in range(1, len(found)):
        if comb(len(answered), size) > _PARTS_MAX:
            break
        for part in combinations(answered, size):
            shown = _shown(part, group)
            if len(shown) < len(found) and whole.is_violated(part):
                found = shown
        if len(found) <= size + 1:
            break
    return found


def _shown(kept: Sequence[Op], group: list[Op]) -> list[Op]:
    """Return ``kept`` and the writes that it observed.

    For a failed If-None-Match, which observes only that an object exists, add the preceding write.
    """
    named = noticed_values(kept)
    ids = {id(op) for op in kept}
    for op in kept:
        if op.condition == NONE and op.answer == "412":
            before = [
                write
                for write in group
                if write.key == op.key and _has_written(write) and write.called < op.called
            ]
            ids |= {
                id(write) for write in sorted(before, key=lambda write: write.returned or 0.0)[-1:]
            }
    keys = {key for op in kept for key in op.touched()}
    for value in named:  # copies can write one value to many keys
        writes = [op for op in group if op.value == value and op.kind not in READS]
        ids.update(map(id, [op for op in writes if op.key in keys] or writes))
    return sorted((op for op in group if id(op) in ids), key=lambda op: op.called)


def _has_written(op: Op) -> bool:
    return bool(op.value) and op.answer == "ok" and op.returned is not None


def _culprit_of(ops: list[Op]) -> Op | None:
    found = _find(ops)
    return next((op for op in ops if op is found), None)


def _right_answers(ops: list[Op], culprit: Op) -> Iterator[ExpectedResult]:
    """Yield every response to ``culprit`` that some order of ``ops`` explains."""
    for answer in _possible_answers(ops, culprit):
        if isinstance(answer, dict):
            other = replace(culprit, listed=answer)
        else:
            other = replace(culprit, answer=answer)
        if _find([other if op is culprit else op for op in ops]) is None:
            yield answer


def _possible_answers(ops: list[Op], culprit: Op) -> Iterator[ExpectedResult]:
    writes = [op for op in ops if op.kind not in READS]
    values = [value for op in writes for value in (op.value, *op.choices) if value]
    match culprit.kind:
        case Kind.GET | Kind.HEAD | Kind.COPY:
            yield from [None, *values]
        case Kind.LIST:
            written = {
                key: [None, *(op.value for op in ops if op.key == key and op.value)]
                for key in culprit.keys
            }
            for row in islice(product(*written.values()), _ANSWERS_MAX):
                yield {key: value for key, value in zip(written, row, strict=True) if value}
        case Kind.PARTS:
            return
        case _:
            yield from ("ok", "404", "412")
