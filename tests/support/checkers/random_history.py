"""Random valid and invalid histories, and a brute-force reference model, to test the checkers.

This command compares the checker with brute force on 250,000 histories, and then runs it on 100
histories with an injected anomaly:

    .venv-scripts/bin/python -m tests.support.checkers.random_history 250000
"""

import random
import sys
import time
from collections.abc import Callable, Iterator
from copy import replace
from functools import partial

from sos.tools.checkers.prove.history import UNMET, UNSEEN, part_name
from tests.support.checkers import linearizability
from tests.support.checkers.history import ANY, NONE, WRITES, Kind, Op, verdict

Seen = str | dict[str, str] | None
UPLOAD = "u"
_UPLOADS = frozenset({Kind.PART, Kind.PARTS, Kind.COMPLETE, Kind.ABORT})
_CONDITIONAL = frozenset({Kind.CONDITIONAL_PUT, Kind.CONDITIONAL_DELETE})


def effect(state: dict[str, str], op: Op) -> tuple[Seen, ...]:
    """Apply ``op`` to ``state`` in place and return its valid responses, the usual one first."""
    if op.kind is Kind.LIST:
        return ({key: state[key] for key in op.keys if key in state},)
    if op.kind in (Kind.GET, Kind.HEAD):
        return (state.get(op.key),)
    if op.kind is Kind.COPY:
        value = state.get(op.source)
        if value is not None:
            state[op.key] = value
        return (value,) if value is None else (value, UNSEEN)
    if op.kind in _UPLOADS:
        return _upload_effect(state, op)
    if op.kind is Kind.DELETE and op.key not in state:
        return ("ok", "404")
    answer = verdict(op.condition, state.get(op.key)) if op.kind in _CONDITIONAL else "ok"
    if answer == "ok":
        if op.kind in (Kind.PUT, Kind.CONDITIONAL_PUT):
            state[op.key] = op.value
        else:
            state.pop(op.key, None)
    if answer == "404" and op.is_absent_ok:
        return (answer, UNMET, "ok")
    return (answer,) if answer == "ok" else (answer, UNMET)


def _upload_effect(state: dict[str, str], op: Op) -> tuple[Seen, ...]:
    closed = state.get(op.upload)
    if closed is not None:
        if op.kind is Kind.PARTS:
            return (None, {})
        is_repeated = op.kind is Kind.ABORT or (op.kind is Kind.COMPLETE and closed == "completed")
        refusals = ("404", "400") if op.kind is Kind.COMPLETE else ("404",)
        return (*refusals, "ok") if is_repeated else refusals
    if op.kind is Kind.PARTS:
        return ({name: state[name] for name in op.keys if name in state},)
    if op.kind is Kind.PART:
        state[op.key] = op.value
    elif op.kind is Kind.ABORT:
        state[op.upload] = "aborted"
    else:
        if any(state.get(part_name(op.upload, number)) != value for number, value in op.parts):
            return ("400",)
        answer = verdict(op.condition, state.get(op.key)) if op.condition else "ok"
        if answer != "ok":
            return (answer,)
        state[op.key] = op.value
        state[op.upload] = "completed"
    return ("ok",)


def seen(op: Op) -> Seen:
    """Return the response that the client received."""
    return dict(op.listed) if op.listed is not None else op.answer


def brute_force(state: dict[str, str], left: list[Op]) -> bool:
    """Return whether any order of the operations in ``left`` explains their responses."""
    certain = [op.returned for op in left if op.returned is not None]
    if not certain:
        return True
    for n, op in enumerate(left):
        if op.called > min(certain):
            continue
        for value in op.choices or (op.value,):
            after = dict(state)
            answers = effect(after, replace(op, value=value))
            is_explained = op.returned is None or seen(op) in answers
            if is_explained and brute_force(after, left[:n] + left[n + 1 :]):
                return True
    return False


def draw(r: random.Random, n: int, keys: list[str], kind: Kind, etag: Callable[[], str]) -> Op:
    """Draw one operation without a response. ``etag`` draws the value for a condition."""
    op = Op(id=n, kind=kind, key=r.choice(keys), value=f"v{n}", called=0, returned=0)
    if kind is Kind.CONDITIONAL_PUT:
        return replace(op, condition=r.choice([NONE, etag()]))
    if kind is Kind.CONDITIONAL_DELETE:
        return replace(op, condition=r.choice([ANY, etag()]))
    if kind is Kind.LIST:
        return replace(op, keys=tuple(keys))
    if kind is Kind.COPY:
        return replace(op, source=r.choice([key for key in keys if key != op.key]))
    parts = (part_name(UPLOAD, 1), part_name(UPLOAD, 2))
    if kind is Kind.PART:
        return replace(op, upload=UPLOAD, key=r.choice(parts))
    if kind is Kind.PARTS:
        return replace(op, upload=UPLOAD, keys=parts)
    if kind is Kind.ABORT:
        return replace(op, upload=UPLOAD)
    if kind is Kind.COMPLETE:
        named = tuple((number, etag()) for number in range(1, r.randint(1, 2) + 1))
        return replace(op, upload=UPLOAD, parts=named, condition=r.choice(["", "", NONE]))
    return op


def small_history(r: random.Random) -> list[Op]:
    """Return a short history with random responses. Most such histories are not linearizable."""
    size = r.randint(2, 7)
    keys = r.choice([["a"], ["a", "b"]])
    with_uploads = r.random() < 0.3
    kinds = [
        kind
        for kind in Kind
        if (len(keys) > 1 or kind not in (Kind.COPY, Kind.LIST))
        and (with_uploads or kind not in _UPLOADS)
    ]
    if with_uploads:
        kinds += [Kind.PART, Kind.PART, Kind.COMPLETE]

    def value() -> str:
        return f"v{r.randrange(size)}"

    ops = []
    for n in range(size):
        op = draw(r, n, keys, r.choice(kinds), value)
        if op.kind is Kind.PUT and r.random() < 0.1:
            op = replace(op, value="", choices=(value(), value()))
        if op.kind is Kind.CONDITIONAL_DELETE:
            op = replace(op, is_absent_ok=r.random() < 0.5)
        called = r.randint(0, 20) + n * 0.001
        returned = called + r.randint(1, 8) + 0.5 if r.random() > 0.3 else None
        answer, listed = _drawn_answer(r, op, value)
        ops.append(replace(op, called=called, returned=returned, answer=answer, listed=listed))
    return ops


def _drawn_answer(
    r: random.Random, op: Op, value: Callable[[], str]
) -> tuple[str | None, dict[str, str] | None]:
    if op.kind is Kind.COPY:
        return r.choice([None, value(), UNSEEN]), None
    if op.kind in (Kind.GET, Kind.HEAD):
        return r.choice([None, value()]), None
    if op.kind in (Kind.LIST, Kind.PARTS):
        if op.kind is Kind.PARTS and r.random() < 0.3:
            return None, None
        return None, {key: value() for key in op.keys if r.random() < 0.6}
    if op.kind in _CONDITIONAL:
        return r.choice(["ok", "412", "404", UNMET]), None
    if op.kind is Kind.COMPLETE:
        return r.choice(["ok", "ok", "404", "400", *(["412"] if op.condition else [])]), None
    if op.kind in (Kind.PART, Kind.ABORT, Kind.DELETE):
        return r.choice(["ok", "ok", "404"]), None
    return "ok", None


def _last_value(last: dict[str, str], key: str) -> str:
    return last.get(key, "v?")


def correct_store(seed: int, *, size: int, groups: int, group_keys: int, clients: int) -> list[Op]:
    """Return a valid history, in which each operation takes effect between call and return."""
    r = random.Random(seed)
    free = [(r.random(), client) for client in range(clients)]
    names = [[f"{g}/{i}" for i in range(group_keys)] for g in range(groups)]
    kinds = (
        [Kind.PUT] * 2
        + [Kind.GET] * 4
        + [Kind.CONDITIONAL_PUT, Kind.DELETE, Kind.CONDITIONAL_DELETE]
    )
    kinds += [Kind.LIST, Kind.COPY] if group_keys > 1 else []
    timed: list[tuple[float, Op]] = []
    last: dict[str, str] = {}
    for n in range(size):
        free.sort()
        now, client = free[0]
        keys = r.choice(names)
        op = draw(r, n, keys, r.choice(kinds), partial(_last_value, last, keys[0]))
        last[op.key] = op.value
        at = now + r.random()
        returned = at + r.random()
        free[0] = (returned + 0.01, client)
        timed.append(
            (at, replace(op, called=now, returned=returned if r.random() >= 0.02 else None))
        )
    state: dict[str, str] = {}
    ops, position = [], 0
    for _, op in sorted(timed, key=lambda pair: pair[0]):
        lost = op.returned is None and r.random() < 0.5
        position += op.kind in WRITES and not lost
        answer = None if lost else effect(state, op)[0]
        silent = lost or (op.returned is None and op.kind not in WRITES)
        where = None if silent else (position, 0)
        if op.kind is Kind.LIST:
            assert answer is None or isinstance(answer, dict)
            ops.append(replace(op, listed=answer, position=where))
        else:
            assert not isinstance(answer, dict)
            ops.append(replace(op, answer=answer, position=where))
    return ops


def inject_anomaly(r: random.Random, ops: list[Op]) -> list[Op]:
    """Inject one anomaly: a stale read, a missed write, a false success or a false rejection."""
    for op in r.sample(ops, len(ops)):
        if op.returned is None:
            continue
        if op.kind is Kind.GET:
            earlier = [
                x.value
                for x in ops
                if x.kind is Kind.PUT and x.key == op.key and x.returned and x.returned < op.called
            ]
            choices = [v for v in [None, *earlier[-5:-1]] if v != op.answer] or ["never written"]
            anomaly = replace(op, answer=r.choice(choices))
        elif op.kind in _CONDITIONAL:
            anomaly = replace(op, answer="412" if op.answer == "ok" else "ok")
        else:
            continue
        return [anomaly if x is op else x for x in ops]
    raise AssertionError("the history has no response that could be falsified")


def anomalous_histories(count: int) -> Iterator[list[Op]]:
    """Yield histories of 2,000 operations with one anomaly each."""
    for seed in range(count):
        ops = correct_store(seed, size=2_000, groups=20, group_keys=1, clients=8)
        yield inject_anomaly(random.Random(seed), ops)


def compare_with_brute_force(seed: int, count: int) -> int:
    """Assert that the checker and brute force agree on ``count`` small histories.

    Returns the number of histories that were not linearizable.
    """
    r = random.Random(seed)
    impossible = 0
    for _ in range(count):
        ops = small_history(r)
        truth = brute_force({}, ops)
        assert linearizability.check(ops).holds == truth, ops
        impossible += not truth
    return impossible


def main() -> None:
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
    started = time.monotonic()
    impossible = compare_with_brute_force(time.time_ns(), count)
    sys.stdout.write(
        f"{count} random histories, {impossible} of them not linearizable: "
        f"the checker and brute force agree ({time.monotonic() - started:.0f} s)\n"
    )
    found = sum(not linearizability.check(ops).holds for ops in anomalous_histories(100))
    sys.stdout.write(f"injected anomalies found: {found} of 100 (the rest are linearizable)\n")
    raise SystemExit(0 if found >= 96 else 1)


if __name__ == "__main__":
    main()
