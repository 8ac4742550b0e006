"""The source avoids three dense habits that the linter does not know."""

import ast
from pathlib import Path

import pytest

SOS = Path(__file__).parents[3] / "sos"
VAGUE_NAMES = {"one", "each"}


def _is_empty(node):
    return isinstance(node, ast.Tuple | ast.List) and not node.elts


def _is_parallel(assignment):
    """A swap, or taking a value while replacing it, needs one statement. Nothing else does."""
    target = assignment.targets[0]
    if not isinstance(target, ast.Tuple) or not isinstance(assignment.value, ast.Tuple):
        return False
    read = {ast.unparse(node) for node in ast.walk(assignment.value) if isinstance(node, ast.expr)}
    return read.isdisjoint(map(ast.unparse, target.elts))


def dense_lines(source):
    """Yield the number of each dense line, with advice."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name) if name in VAGUE_NAMES:
                yield node.lineno, f"name `{name}` for what it holds"
            case ast.Assign() if _is_parallel(node):
                yield node.lineno, "give each assignment a line"
            case (
                ast.For(iter=ast.IfExp() as choice) | ast.comprehension(iter=ast.IfExp() as choice)
            ):
                if _is_empty(choice.body) or _is_empty(choice.orelse):
                    yield choice.lineno, "write an `if`, and then the loop"


def test_source_has_no_dense_lines():
    found = [
        f"{path.relative_to(SOS.parent)}:{number}: {advice}"
        for path in sorted(SOS.rglob("*.py"))
        for number, advice in dense_lines(path.read_text(encoding="utf-8"))
    ]

    assert found == []


@pytest.mark.parametrize(
    ("source", "is_dense"),
    [
        ("for one in rows: pass", True),
        ("names = [each.name for each in rows]", True),
        ("rows.sort(key=lambda one: one.name)", True),
        ("for row in rows: pass", False),
        ("self.rows, self.count = [], 0", True),
        ("batch, self.rows = self.rows, []", False),
        ("host, port = address", False),
        ("for row in () if is_dry_run else rows: pass", True),
        ("names = [row.name for row in (rows if rows else [])]", True),
        ("for row in old if is_first else new: pass", False),
    ],
)
def test_check_tells_dense_lines_from_plain_ones(source, is_dense):
    assert bool(list(dense_lines(source))) == is_dense
