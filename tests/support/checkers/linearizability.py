"""The per-key checker: the product's own (``sos/tools/prove/linearizability.py``)."""

from sos.tools.prove.linearizability import EXPANSIONS_MAX, Report, check, explain

__all__ = ["EXPANSIONS_MAX", "Report", "check", "explain"]
