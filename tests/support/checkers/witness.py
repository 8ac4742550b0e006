"""The witness check, which uses the log position in each response. It takes O(n log n) time.

The check trusts the positions that the server reports (``x-sos-index`` in test mode) and works for
any number of keys. It verifies that the positions explain every response, never decrease in real
time, and are unique among writes.
"""

from collections.abc import Iterable

from tests.support.checkers.history import WRITES, Kind, Op, verdict


def check(ops: Iterable[Op]) -> list[str]:
    """Return one line per violation, or an empty list if the positions explain the history."""
    known = [op for op in ops if op.position is not None]
    return _replay(known) + freshness(known)


def _replay(known: list[Op]) -> list[str]:
    problems: list[str] = []
    log = sorted((op for op in known if op.kind in WRITES), key=lambda op: op.position or (0, 0))
    if len({op.position for op in log}) != len(log):
        problems.append("two writes claim one log position")
    reads = sorted(
        (op for op in known if op.kind not in WRITES), key=lambda op: op.position or (0, 0)
    )
    state: dict[str, str] = {}
    at = 0
    for op in reads:
        while at < len(log) and (log[at].position or (0, 0)) <= (op.position or (0, 0)):
            problems += _apply(state, log[at])
            at += 1
        if op.kind in (Kind.GET, Kind.HEAD):
            if state.get(op.key) != op.answer:
                problems.append(
                    f"read {op.id} of {op.key}: {op.answer}, the log says {state.get(op.key)}"
                )
        elif any(state.get(key) != (op.listed or {}).get(key) for key in op.keys):
            problems.append(f"list {op.id} differs from the log at {op.position}")
    for op in log[at:]:
        problems += _apply(state, op)
    return problems


def _apply(state: dict[str, str], op: Op) -> list[str]:
    current = state.get(op.key)
    certain = op.returned is not None
    if op.kind is Kind.PUT:
        state[op.key] = op.value
        return []
    if op.kind is Kind.DELETE:
        state.pop(op.key, None)
        return []
    if op.kind is Kind.COPY:
        value = state.get(op.source)
        wrong = certain and op.answer != value
        if value is not None:
            state[op.key] = value
        return [f"copy {op.id}: {op.answer}, the log says {value}"] if wrong else []
    answer = verdict(op.condition, current)
    if answer == "ok":
        if op.kind is Kind.CONDITIONAL_PUT:
            state[op.key] = op.value
        else:
            state.pop(op.key, None)
    if certain and op.answer != answer:
        return [f"{op.kind.value} {op.id} of {op.key}: answered {op.answer}, the log says {answer}"]
    return []


def freshness(ops: Iterable[Op]) -> list[str]:
    """P8: check that no operation reflects a position below one acknowledged before it was sent.

    A write's position must be strictly greater. Operations without a known position are skipped. A
    rejected write counts as a read, because the rejection may have been decided from a catalog
    view.
    """
    problems = []
    known = [op for op in ops if op.position is not None]
    finished = sorted(
        (op for op in known if op.returned is not None), key=lambda op: op.returned or 0.0
    )
    highest = (0, 0)
    at = 0
    for op in sorted(known, key=lambda op: op.called):
        while at < len(finished) and (finished[at].returned or 0.0) < op.called:
            highest = max(highest, finished[at].position or (0, 0))
            at += 1
        position = op.position or (0, 0)
        is_write = op.kind in WRITES and not _was_rejected(op)
        if position < highest or (position == highest and is_write and highest != (0, 0)):
            problems.append(
                f"{op.kind.value} {op.id} of {op.key} is at position {position}, "
                f"but {highest} was acknowledged before"
            )
    return problems


def _was_rejected(op: Op) -> bool:
    if op.kind is Kind.COPY:
        return op.returned is not None and op.answer is None  # The source was missing.
    return op.answer in ("412", "404")
