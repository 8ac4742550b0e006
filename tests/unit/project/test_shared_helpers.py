"""Code that several test files share lives in ``tests/support``."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def imported_names(source, package):
    """Yield the full name of everything that ``source`` imports, also inside functions."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) - node.level + 1] if node.level else ()
            module = (*parent, node.module) if node.module else parent
            yield from (".".join((*module, alias.name)) for alias in node.names)


def forbidden_imports(source, package):
    """Return the imports of test modules and conftests, and those that leave the support code."""
    is_support = package[:2] == ("tests", "support")
    forbidden = []
    for name in imported_names(source, package):
        parts = name.split(".")
        if parts[0] != "tests" or parts[:2] == ["tests", "support"]:
            continue
        if is_support or any(part.startswith("test_") or part == "conftest" for part in parts):
            forbidden.append(name)
    return forbidden


def test_no_file_imports_from_a_test_module():
    found = {}
    for path in (*(ROOT / "tests").rglob("*.py"), *(ROOT / "scripts").rglob("*.py")):
        file = path.relative_to(ROOT)
        if names := forbidden_imports(path.read_text(encoding="utf-8"), file.parent.parts):
            found[file.as_posix()] = names

    assert not found, "move the shared code to tests/support"


@pytest.mark.parametrize(
    ("package", "source", "is_forbidden"),
    [
        ("tests.unit", "from tests.sim.test_spares import followers", True),
        ("tests.unit", "from tests.sim import test_spares as spares", True),
        ("tests.unit", "def late():\n    import tests.sim.test_spares", True),
        ("tests.unit", "from . import test_other", True),
        ("tests.unit.cli", "from ..conftest import node", True),
        ("scripts", "from tests.compat.conftest import site", True),
        ("tests.support.s3", "from tests.deployed.stored import Stored", True),
        ("tests.deployed", "from tests.deployed.stored import Stored", False),
        ("tests.unit", "from tests.support.seeds import seeds", False),
        ("tests.support.s3", "from ..clock import ManualClock", False),
    ],
)
def test_every_form_of_import_is_judged(package, source, is_forbidden):
    assert bool(forbidden_imports(source, tuple(package.split(".")))) == is_forbidden
