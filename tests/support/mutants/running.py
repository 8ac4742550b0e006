"""Runs tests against a temporary copy of the repository that contains one mutant.

``sos/`` has no mutant support. The copy comes first on ``PYTHONPATH``, so every process that a
test starts also runs the mutated code.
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
import threading
import time
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Final

from tests.support.mutants.definitions import Mutant
from tests.support.mutants.edits import MutantError, Patch, make_patch

ROOT: Final = Path(__file__).resolve().parents[3]
_COPIED: Final = ("sos", "tests", "scripts", "docs", "pyproject.toml", "README.md")
# Only these failures show a broken promise: an assertion, a violation in the simulation, or a
# missing exception. Import errors, timeouts and nodes that did not start (``Unreached``) do not.
_PROMISE_FAILURE: Final = re.compile(
    r"^(?:AssertionError|assert |(?:[\w.]+\.)?Violation\b|Failed: DID NOT RAISE|"
    r"(?:hypothesis\.errors\.)?FlakyFailure|ExceptionGroup: Hypothesis)"
)
_PROMISE: Final = re.compile(r"\bP[1-3]?[0-9]\b")
_PROVE_MINUTES: Final = "4"  # `sos prove` stops earlier, at its first finding.
_TRACING_SLOWDOWN: Final = 3
# Installed as sitecustomize.py, which every Python process imports at startup.
_TRACER: Final = """
import sys, threading
def _line(frame, event, argument):
    if event == "line" and frame.f_lineno in {lines!r}:
        open({marker!r}, "w").close()
    return _line
def _call(frame, event, argument):
    return _line if frame.f_code.co_filename.endswith({file!r}) else None
threading.settrace(_call)
sys.settrace(_call)
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of running one layer's tests against a mutant."""

    layer: str
    caught_by: str | None  # The first test that named a broken promise.
    other_failures: tuple[str, ...]
    seconds: float
    is_reached: bool | None = None  # Whether the mutated code ran; None if that was not traced.


def patch_for(mutant: Mutant, root: Path = ROOT) -> Patch:
    """Return the mutated source files. Raises MutantError if an edit does not apply."""
    try:
        return make_patch(mutant.edits, root)
    except MutantError as error:
        raise MutantError(f"{mutant.name}: {error}") from error


def resolve_tests(mutant: Mutant, layer: str, root: Path = ROOT) -> list[str]:
    """Return pytest node IDs. Raises MutantError unless each test exists once in the layer."""
    node_ids = []
    for test in mutant.tests[layer]:
        name, bracket, parameters = test.partition("[")
        files = _test_files(root, layer).get(name, [])
        if len(files) != 1:
            problem = f"is ambiguous ({', '.join(files)})" if files else "was not found"
            raise MutantError(f"{mutant.name}: {name} {problem} in tests/{layer}")
        node_ids.append(f"{files[0]}::{name}{bracket}{parameters}")
    return node_ids


@cache
def _test_files(root: Path, layer: str) -> dict[str, list[str]]:
    """Map each module-level test function of a layer to the files that define it."""
    files: dict[str, list[str]] = {}
    for path in sorted((root / "tests" / layer).rglob("test_*.py")):
        source = path.read_text(encoding="utf-8")
        for name in re.findall(r"^(?:async )?def (test_\w+)\(", source, re.MULTILINE):
            files.setdefault(name, []).append(path.relative_to(root).as_posix())
    return files


def split_ports(ports: str, count: int) -> list[str]:
    """Divide the inclusive range ``FIRST-LAST`` into ``count`` disjoint ranges."""
    first, last = map(int, ports.split("-"))
    size = (last - first + 1) // count
    return [f"{first + size * job}-{first + size * (job + 1) - 1}" for job in range(count)]


def run(
    mutant: Mutant, layers: Sequence[str], *, ports: str, first_catch: bool, stop: threading.Event
) -> list[Outcome]:
    """Run the mutant's tests in each layer, or until one catches it if ``first_catch`` is set.

    The tests of a survivor run again with a tracer, to see whether they reach the mutated code.
    Setting ``stop`` kills the tests and raises InterruptedError.
    """
    patch = patch_for(mutant)
    with _mutated_copy(patch) as tree:
        outcomes = []
        for layer in layers:
            outcomes.append(_run_tests(mutant, layer, tree, ports, stop))
            if first_catch and outcomes[-1].caught_by:
                return outcomes
        marker = tree / "reached"
        tracer = _TRACER.format(file=str(patch.file), lines=patch.lines, marker=str(marker))
        (tree / "sitecustomize.py").write_text(tracer, encoding="utf-8")
        traced = replace(mutant, timeout_s=mutant.timeout_s * _TRACING_SLOWDOWN)
        for index, outcome in enumerate(outcomes):
            if not outcome.caught_by:
                marker.unlink(missing_ok=True)
                _run_tests(traced, outcome.layer, tree, ports, stop)
                outcomes[index] = replace(outcome, is_reached=marker.exists())
        return outcomes


@contextmanager
def _mutated_copy(patch: Patch) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="sos-mutant-") as directory:
        tree = Path(directory)
        for name in _COPIED:
            source = ROOT / name
            if source.is_dir():
                # Bytecode caches stay valid, because copytree keeps modification times.
                ignored = shutil.ignore_patterns("node_modules", "*.egg-info")
                shutil.copytree(source, tree / name, ignore=ignored)
            else:
                shutil.copy(source, tree / name)
        for file, text in patch.sources.items():
            (tree / file).write_text(text, encoding="utf-8")
        yield tree


def _run_tests(
    mutant: Mutant, layer: str, tree: Path, ports: str, stop: threading.Event
) -> Outcome:
    report = tree / "report.xml"
    report.unlink(missing_ok=True)
    options = ["-q", "--maxfail=5", "-p", "no:cacheprovider", f"--junitxml={report}"]
    started = time.monotonic()
    process = subprocess.Popen(
        [sys.executable, "-m", "pytest", *options, *resolve_tests(mutant, layer)],
        cwd=tree,
        env={
            **os.environ,
            "PYTHONPATH": str(tree),
            "SOS_PROVE_MINUTES": _PROVE_MINUTES,
            "SOS_TEST_PORTS": ports,
        },
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Killing the process group also kills the test's nodes.
    )
    while process.poll() is None and time.monotonic() - started < mutant.timeout_s:
        if stop.wait(0.05):
            break
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        caught_by, failures = None, (f"timed out after {mutant.timeout_s} s",)
    else:
        caught_by, failures = read_report(report, mutant, tree)
    if stop.is_set():
        raise InterruptedError
    seconds = time.monotonic() - started
    return Outcome(layer=layer, caught_by=caught_by, other_failures=failures, seconds=seconds)


def read_report(report: Path, mutant: Mutant, tree: Path) -> tuple[str | None, tuple[str, ...]]:
    """Return the first test in a JUnit report that caught the mutant, and earlier failures."""
    cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
    if not cases:
        return None, ("pytest ran no tests; check the parameters in the test names",)
    wanted = set(mutant.promises)
    others: list[str] = []
    for case in cases:
        name = f"{case.get('classname')}::{case.get('name')}"
        for failure in (*case.iter("failure"), *case.iter("error")):
            message = failure.get("message") or ""
            # Promises in the failure message take precedence over those in the docstring.
            named = set(_PROMISE.findall(message) or _PROMISE.findall(_docstring(case, tree)))
            counts = failure.tag == "failure" and _PROMISE_FAILURE.match(message.lstrip())
            if counts and named & wanted:
                return name, tuple(others)
            others.append(f"{name}: {message.splitlines()[0][:150] if message else failure.tag}")
    return None, tuple(others)


def _docstring(case: ElementTree.Element, tree: Path) -> str:
    path = tree / ((case.get("classname") or "").replace(".", "/") + ".py")
    if not path.exists():
        return ""
    wanted = (case.get("name") or "").split("[")[0]
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == wanted:
            return ast.get_docstring(node) or ""
    return ""
