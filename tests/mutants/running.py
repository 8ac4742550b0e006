"""Runs tests against a copy of this repository that holds one deliberate bug.

Nothing in ``sos/`` knows of mutants. The copy stands first on ``PYTHONPATH``, so every process that a test starts runs
it as well.
"""

from __future__ import annotations

import ast
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.mutants.switchboard import Mutant

ROOT: Final = Path(__file__).resolve().parents[2]
_COPIED: Final = ("sos", "tests", "scripts", "docs", "pyproject.toml", "README.md")
# A promise is reported by an assertion, a violation of the simulation's checks, or an error that did not come.
# An import error, a time-out, or nodes that did not start or ended (``tests.unreached.Unreached``) say nothing about one.
_REPORTS: Final = re.compile(
    r"^(?:AssertionError|assert |(?:[\w.]+\.)?Violation\b|Failed: DID NOT RAISE|"
    r"(?:hypothesis\.errors\.)?FlakyFailure|ExceptionGroup: Hypothesis)"
)
_PROMISE: Final = re.compile(r"\bP(?:1?[0-9]|2[0-2])\b")
_REACHED: Final = "SOS_MUTANT_REACHED"
_LONGER: Final = {"SOS_PROVE_MINUTES": "4"}  # it ends with the first finding
_TRACER: Final = '''"""Tells whether any process came by the lines of a mutant; Python imports this file by its name."""
import os, sys, threading
_file, _first, _last, _told = os.environ["SOS_MUTANT_REACHED"].split("|")
def _line(frame, event, argument):
    if event == "line" and int(_first) <= frame.f_lineno <= int(_last):
        open(_told, "w").close()
    return _line
def _call(frame, event, argument):
    return _line if frame.f_code.co_filename.endswith(_file) else None
threading.settrace(_call)
sys.settrace(_call)
'''


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """``reported_by``: the first test that named the promise; None: the mutant survived these tests.

    ``others``: tests that failed without naming it, each with the first line of its failure.
    """

    layer: str
    reported_by: str | None
    others: tuple[str, ...]
    seconds: float
    is_reached: bool | None = None  # of a survivor: whether the tests ran the changed lines at all


def apply(mutant: Mutant, tree: Path) -> tuple[str, int, int]:
    """Put the bug into ``tree``; file, first and last line of its first edit.

    Raises: ValueError if a text is not there exactly once.
    """
    where: list[tuple[str, int, int]] = []
    for edit in mutant.edits:
        path = tree / edit.file
        text = path.read_text(encoding="utf-8")
        if text.count(edit.find) != 1:
            raise ValueError(
                f"{mutant.name}: its text stands {text.count(edit.find)} times in {edit.file}"
            )
        first = text[: text.index(edit.find)].count("\n") + 1
        path.write_text(text.replace(edit.find, edit.put), encoding="utf-8")
        where.append((edit.file, first, first + edit.put.count("\n")))
    return where[0]


@contextmanager
def copied_tree() -> Iterator[Path]:
    """A copy of the sources in a temporary directory of its own."""
    with tempfile.TemporaryDirectory(prefix="sos-mutant-") as directory:
        tree = Path(directory)
        for name in _COPIED:
            source = ROOT / name
            if source.is_dir():
                # Compiled modules come along: they are known by the time of their source, which is kept.
                ignored = shutil.ignore_patterns("node_modules", "*.egg-info")
                shutil.copytree(source, tree / name, ignore=ignored)
            else:
                shutil.copy(source, tree / name)
        yield tree


def run(mutant: Mutant, layer: str) -> Outcome:
    """Run the tests of one layer that must catch ``mutant``. Raises: ValueError if it cannot be applied."""
    with copied_tree() as tree:
        file, first, last = apply(mutant, tree)
        outcome = _run_tests(mutant, layer, tree, {})
        if outcome.reported_by is None:
            (tree / "sitecustomize.py").write_text(_TRACER, encoding="utf-8")
            told = tree / "reached"
            where = f"{file}|{first}|{last}|{told}"
            _run_tests(mutant, layer, tree, {_REACHED: where})
            return Outcome(
                layer=layer,
                reported_by=None,
                others=outcome.others,
                seconds=outcome.seconds,
                is_reached=told.exists(),
            )
        return outcome


def _run_tests(mutant: Mutant, layer: str, tree: Path, extra: dict[str, str]) -> Outcome:
    report = tree / "report.xml"
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--maxfail=5",
        "-p",
        "no:cacheprovider",
        f"--junitxml={report}",
    ]
    started = time.monotonic()
    process = subprocess.Popen(
        [*command, *mutant.tests_of(layer)],
        cwd=tree,
        env={**os.environ, **_LONGER, "PYTHONPATH": str(tree), **extra},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # its nodes end with it
    )
    try:
        process.wait(timeout=mutant.seconds_max * (3 if extra else 1))
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        return Outcome(layer=layer, reported_by=None, others=("took too long",), seconds=0.0)
    seconds = time.monotonic() - started
    reported_by, others = judge(report, mutant, tree)
    return Outcome(layer=layer, reported_by=reported_by, others=others, seconds=seconds)


def judge(report: Path, mutant: Mutant, tree: Path) -> tuple[str | None, tuple[str, ...]]:
    """The first test of pytest's ``report`` that says which promise is broken, and those that failed before it."""
    if not report.exists():
        return None, ("pytest wrote no report",)
    wanted = set(mutant.promises)
    others: list[str] = []
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname')}::{case.get('name')}"
        for failure in (*case.iter("failure"), *case.iter("error")):
            message = failure.get("message") or ""
            # What the failure names counts; else what its test says it guards.
            named = set(_PROMISE.findall(message)) or set(_PROMISE.findall(_docstring(case, tree)))
            if failure.tag == "failure" and named & wanted and _REPORTS.match(message.lstrip()):
                return name, tuple(others)
            others.append(f"{name}: {message.splitlines()[0][:150] if message else failure.tag}")
    return None, tuple(others)


def _docstring(case: ElementTree.Element, tree: Path) -> str:
    """What the test says it guards."""
    path = tree / ((case.get("classname") or "").replace(".", "/") + ".py")
    if not path.exists():
        return ""
    wanted = (case.get("name") or "").split("[")[0]
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == wanted:
            return ast.get_docstring(node) or ""
    return ""
