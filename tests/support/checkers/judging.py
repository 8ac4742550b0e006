"""Runs all checks on a history, the same way for simulated and real nodes."""

from collections.abc import Iterator, Sequence

from sos.tools.checkers.prove.total_order import finds_order
from tests.support.checkers import linearizability, witness
from tests.support.checkers.history import Kind, Op


def check_history(ops: Sequence[Op]) -> Iterator[tuple[str, str]]:
    """Yield (promise, explanation) for each violation of "P2", "P6" or "P8".

    The promise is "load" if the history has too many possible orders to decide.
    """
    report = linearizability.check(ops)
    for group, culprit in report.violations:
        yield "P6" if culprit.kind is Kind.LIST else "P2", linearizability.explain(group, culprit)
    for group in report.undecided:
        if finds_order(group):
            continue
        keys = sorted({key for op in group for key in op.touched()})
        yield "load", f"{len(group)} operations on {', '.join(keys[:5])} are too hard to judge"
    for problem in witness.freshness(ops):
        yield "P8", problem
