"""The tests and commands that the documentation names exist."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from pathlib import Path

from tests.support.mutants.definitions import MUTANTS

ROOT = Path(__file__).parents[3]
_FOLDERS = ("", "tests", "tests/integration")


def test_every_test_that_the_documents_name_exists() -> None:
    """A file is named by path or by name, and a test must be in a file of the same table row."""
    missing = []
    for line in (ROOT / "docs" / "testing.md").read_text().splitlines():
        names = re.findall(r"`(?:python3 )?(\w+/[\w/]+\.py|test_\w+\.py)\b", line)
        files = [file for name in names if (file := _find(name)) is not None]
        missing += [name for name in names if _find(name) is None]
        text = "".join(file.read_text() for file in files)
        missing += [
            name for name in re.findall(r"`(test_\w+)`", line) if f"def {name}(" not in text
        ]

    assert missing == []


def test_every_promise_has_tests() -> None:
    """Each test in the table of consistency.md exists and names its promise, as each mutant
    does.
    """
    text = (ROOT / "docs" / "consistency.md").read_text()
    promises, checks = text.split("\n## What checks them\n")
    rows = re.findall(r"^\| (.+?) \| (P\d+|-) \| (.+) \| (.+) \|$", checks, re.MULTILINE)

    assert {f"P{number}" for number in range(1, 23)} == {row[1] for row in rows} - {"-"}
    assert set(re.findall(r"^\| (\w+) \| [A-Z]", promises, re.MULTILINE)) <= {r[0] for r in rows}
    for _, number, tests, bugs in rows:
        named = re.findall(r"`([\w/.]+)::(\w+)`", tests)
        assert named
        for file, name in named:
            assert number == "-" or int(number[1:]) in _promises_of(file, name), (number, name)
        breaking = [mutant.name for mutant in MUTANTS if number in mutant.promises]
        assert bugs == (" ".join(breaking) or "-"), number
    for file, name in re.findall(r"`([\w/.]+)::(\w+)`", text):
        _promises_of(file, name)


def test_documented_scripts_run_with_a_bare_python() -> None:
    """Each documented script starts with a bare Python, and installs its own packages."""
    bare = Path(sys.base_prefix) / "bin" / "python3"
    text = "".join(file.read_text() for file in [ROOT / "README.md", *ROOT.glob("docs/*.md")])
    scripts = sorted(set(re.findall(r"python3 (scripts/\w+\.py)", text)))

    assert "scripts/simulate.py" in scripts
    for script in scripts:
        done = subprocess.run([bare, ROOT / script, "--help"], capture_output=True, text=True)
        assert (done.returncode, done.stderr) == (0, ""), script


def _promises_of(file: str, name: str) -> set[int]:
    """The promise numbers in a test's docstring, with ranges such as "P1-P3" expanded."""
    tree = ast.parse((ROOT / "tests" / file).read_text())
    (test,) = (n for n in tree.body if isinstance(n, ast.FunctionDef) and n.name == name)
    ranges = re.findall(r"\bP(\d+)(?:-P(\d+))?\b", ast.get_docstring(test) or "")
    return {n for first, last in ranges for n in range(int(first), int(last or first) + 1)}


def _find(name: str) -> Path | None:
    places = [ROOT / folder / name for folder in _FOLDERS]
    beside = sorted(ROOT.glob(f"tests/**/{name}")) if "/" not in name else []
    return next((place for place in [*places, *beside] if place.exists()), None)
