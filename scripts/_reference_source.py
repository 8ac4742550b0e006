"""Reads metrics and exit codes from the source text, because importing SOS does not reveal them.

Only a running node registers its metrics, and Python discards the docstrings of constants.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from _environment import ROOT, fail

_METRIC_NAME = re.compile(r"sos_[a-z0-9_]+")


@dataclass(frozen=True, slots=True, order=True)
class Metric:
    """A metric under the name that Prometheus sees."""

    name: str
    kind: str
    labels: tuple[str, ...]
    help: str


def declared_metrics() -> list[Metric]:
    """Find every call or tuple in ``sos`` that starts with a metric name and a help text."""
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "sos").rglob("*.py"))
    nodes = (node for text in sources if '"sos_' in text for node in ast.walk(ast.parse(text)))
    metrics = [metric for node in nodes if (metric := _metric(node))]
    disks = [metric for metric in metrics if metric.name.startswith("sos_blob_disk_")]
    return sorted([*metrics, *map(_by_member, disks)])


def _by_member(disk: Metric) -> Metric:
    """The gauge that ``sos.cluster.reporting.capacity_metrics`` derives from a disk's gauge."""
    name = disk.name.replace("sos_", "sos_member_")
    return Metric(name, disk.kind, ("member", *disk.labels), f"{disk.help}, by member")


def _metric(node: ast.AST) -> Metric | None:
    match node:
        case ast.Call(args=[ast.Constant(str(name)), ast.Constant(str(text)), *rest]):
            function = ast.unparse(node.func).rpartition(".")[2]
            kind = function if function in ("counter", "histogram") else "gauge"
            labels = tuple(_strings(rest))
        case ast.Tuple(elts=[ast.Constant(str(name)), ast.Constant(str(text)), _]):
            kind, labels = "gauge", _row_labels(name)
        case _:
            return None
    if not _METRIC_NAME.fullmatch(name):
        return None
    return Metric(f"{name}_total" if kind == "counter" else name, kind, labels, text)


def _row_labels(name: str) -> tuple[str, ...]:
    """The labels of a row in a table of gauges for each drive, member, bucket or mirror."""
    if name.startswith("sos_drive_"):
        return ("drive", "device", "member", "state")
    return ("member" if name.startswith("sos_member_") else "bucket",)


def _strings(nodes: list[ast.expr]) -> Iterator[str]:
    """The string literals among ``nodes``, including those inside tuples."""
    for node in nodes:
        match node:
            case ast.Constant(str(text)):
                yield text
            case ast.Tuple(elts=items):
                yield from _strings(items)


def declared_exit_codes() -> list[tuple[int, str]]:
    """The value and the docstring of each ``EXIT_*`` constant in ``sos.base.errors``."""
    module = ast.parse((ROOT / "sos/base/errors.py").read_text(encoding="utf-8"))
    codes = []
    for statement, following in pairwise([*module.body, None]):
        match statement, following:
            case ast.AnnAssign(target=ast.Name(name)), _ if not name.startswith("EXIT_"):
                pass
            case ast.AnnAssign(value=ast.Constant(int(code))), ast.Expr(ast.Constant(str(text))):
                codes.append((code, text))
            case ast.AnnAssign(target=ast.Name(name)), _:
                fail(f"sos.base.errors.{name} needs an integer value, followed by a docstring")
    return sorted(codes)
