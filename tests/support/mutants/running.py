"""Runs tests against a temporary copy of the repository that contains one mutant.

``sos/`` has no mutant support. The copy comes first on ``PYTHONPATH``, so every process that a
test starts also runs the mutated code.
"""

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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from copy import replace
from dataclasses import dataclass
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
_PROMISE: Final = re.compile(r"\bP[1-4]?[0-9]\b")
_PROVE_MINUTES: Final = "4"  # `sos prove` stops earlier, at its first finding.
_PYTEST_OPTIONS: Final = (
    *("-q", "--tb=line", "--hypothesis-profile=ci"),
    *("-p", "no:cacheprovider", "-p", "no:xdist"),
)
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


@dataclass(frozen=True, slots=True)
class Workspace:
    """A copy of the repository that holds one mutant at a time, and the ports for its tests."""

    tree: Path
    ports: str


@contextmanager
def workspace(ports: str) -> Iterator[Workspace]:
    with tempfile.TemporaryDirectory(prefix="sos-mutant-") as directory:
        tree = Path(directory)
        for name in _COPIED:
            source = ROOT / name
            if source.is_dir():
                # Bytecode caches stay valid, because copytree keeps modification times. Other
                # processes may be writing them, under names that vanish.
                ignored = shutil.ignore_patterns("node_modules", "*.egg-info", "*.pyc.*")
                shutil.copytree(source, tree / name, ignore=ignored)
            else:
                shutil.copy(source, tree / name)
        yield Workspace(tree, ports)


def run(
    mutant: Mutant,
    layers: Sequence[str],
    space: Workspace,
    *,
    first_catch: bool,
    stop: threading.Event,
) -> list[Outcome]:
    """Run the mutant's tests in each layer, or until one catches it if ``first_catch`` is set.

    The tests of a survivor run again with a tracer, to see whether they reach the mutated code.
    Setting ``stop`` kills the tests and raises InterruptedError.
    """
    patch = patch_for(mutant)
    with changed_files(space.tree, patch.sources):
        outcomes = []
        for layer in layers:
            outcome = _run_tests(mutant, layer, space, stop, failures_max=1)
            if not outcome.caught_by and outcome.other_failures:
                outcome = _run_tests(mutant, layer, space, stop)
            outcomes.append(outcome)
            if first_catch and outcome.caught_by:
                return outcomes
        marker = space.tree / "reached"
        tracer = _TRACER.format(file=str(patch.file), lines=patch.lines, marker=str(marker))
        traced = replace(mutant, timeout_s=mutant.timeout_s * _TRACING_SLOWDOWN)
        with changed_files(space.tree, {Path("sitecustomize.py"): tracer}):
            for index, outcome in enumerate(outcomes):
                if not outcome.caught_by:
                    marker.unlink(missing_ok=True)
                    _run_tests(traced, outcome.layer, space, stop)
                    outcomes[index] = replace(outcome, is_reached=marker.exists())
        return outcomes


@contextmanager
def changed_files(tree: Path, sources: Mapping[Path, str]) -> Iterator[None]:
    """Within the block, these modules of ``tree`` have the given source."""
    with ExitStack() as stack:
        for file, source in sources.items():
            path = tree / file
            stack.callback(_replace_module, path, path.read_bytes() if path.exists() else None)
            _replace_module(path, source.encode())
        yield


def _replace_module(path: Path, source: bytes | None) -> None:
    if source is None:
        path.unlink()
    else:
        path.write_bytes(source)
    # Python would reuse the bytecode of a source with the same size, written in the same second.
    for cached in path.parent.glob(f"__pycache__/{path.stem}.*.pyc"):
        cached.unlink()


def _run_tests(
    mutant: Mutant, layer: str, space: Workspace, stop: threading.Event, failures_max: int = 5
) -> Outcome:
    tree = space.tree
    report = tree / "report.xml"
    report.unlink(missing_ok=True)
    options = [*_PYTEST_OPTIONS, f"--maxfail={failures_max}", f"--junitxml={report}"]
    started = time.monotonic()
    process = subprocess.Popen(
        [sys.executable, "-m", "pytest", *options, *resolve_tests(mutant, layer)],
        cwd=tree,
        env={
            **os.environ,
            "PYTHONPATH": str(tree),
            "SOS_PROVE_MINUTES": _PROVE_MINUTES,
            "SOS_TEST_PORTS": space.ports,
            "SOS_TEST_SEED": "0",  # Other seeds may miss the bug.
        },
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Killing the process group also kills the test's nodes.
    )
    try:
        while process.poll() is None and time.monotonic() - started < mutant.timeout_s:
            if stop.wait(0.05):
                break
        has_timed_out = process.poll() is None
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    if has_timed_out:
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
