"""The per-key linearizability checker, from ``sos.tools.checkers.prove.linearizability``."""

from sos.tools.checkers.prove.history import Kind, Op
from sos.tools.checkers.prove.linearizability import EXPANSIONS_MAX, CheckResult, check

__all__ = ["EXPANSIONS_MAX", "CheckResult", "check", "explain"]


def explain(group: list[Op], culprit: Op, *, context: int = 20) -> str:
    """Format the culprit and the operations around it as text."""
    ordered = sorted(group, key=lambda op: op.called)
    at = ordered.index(culprit)
    rows = []
    for op in ordered[max(0, at - context) : at + context // 4]:
        end = "unknown" if op.returned is None else f"{op.returned:.4f}"
        seen = op.listed if op.kind is Kind.LIST else op.answer
        mark = "  <-- no order of operations explains this response" if op is culprit else ""
        rows.append(
            f"{op.called:.4f}..{end} {op.node} {op.kind.value} {'+'.join(op.touched())}"
            f" value={op.value or '-'} condition={op.condition or '-'} -> {seen}{mark}"
        )
    return "\n".join(rows)
