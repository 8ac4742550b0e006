"""The per-key linearizability checker, re-exported from ``sos.tools.prove.linearizability``."""

from sos.tools.prove.linearizability import EXPANSIONS_MAX, CheckResult, check, explain

__all__ = ["EXPANSIONS_MAX", "CheckResult", "check", "explain"]
