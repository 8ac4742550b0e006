"""Tests of how the runner finds tests, divides ports and decides that a mutant was caught."""

import subprocess
import sys
from copy import replace
from pathlib import Path

import pytest

from tests.support.mutants.definitions import MUTANTS
from tests.support.mutants.edits import MutantError
from tests.support.mutants.running import ROOT, changed_files, read_report, resolve_tests
from tests.support.ports import split_ports

_TESTS = '''
import pytest
from tests.support.unreached import Unreached

def test_node_ended():
    """P1: the test ends before it checks the promise."""
    raise Unreached("n2 ended with 70")

def test_not_in_time():
    """P1"""
    try:
        raise Unreached("not within 20.0 s: n1 is ready")
    except AssertionError as error:
        raise Unreached(f"P1: {error}") from error

def test_import():
    """P1"""
    import no_such_module

def test_time_out():
    """P1"""
    pytest.fail("Timeout (>120.0s) from pytest-timeout.")

@pytest.fixture
def cluster():
    assert not "ready"

def test_before(cluster):
    """P1"""

def test_other_promise():
    """P11"""
    assert 1 == 2

def test_lost():
    """P1: this failure shows a broken promise."""
    assert 1 == 2

def test_accepted():
    """P2"""
    with pytest.raises(ValueError):
        pass

def test_named_by_the_failure():
    """P2"""
    raise AssertionError("P3: was refused and took effect")
'''


def test_only_a_broken_promise_counts_as_a_catch(tmp_path: Path) -> None:
    """Import errors, timeouts and nodes that exited or did not start do not count."""
    (tmp_path / "test_planted.py").write_text(_TESTS)
    report = tmp_path / "report.xml"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest"]
    subprocess.run(
        [*command, f"--rootdir={tmp_path}", f"--junitxml={report}", str(tmp_path)],
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
    )

    def caught_by(promise: str) -> tuple[str, int]:
        """Return the test that caught the mutant and the number of earlier failures."""
        name, others = read_report(report, replace(MUTANTS[0], promises=(promise,)), tmp_path)
        return str(name).split("::")[-1], len(others)

    assert caught_by("P1") == ("test_lost", 6)
    assert caught_by("P2") == ("test_accepted", 7)
    assert caught_by("P3") == ("test_named_by_the_failure", 8)
    assert caught_by("P4") == ("None", 9)


def test_tests_are_found_by_name_in_subfolders(tmp_path):
    folder = tmp_path / "tests" / "unit" / "raft"
    folder.mkdir(parents=True)
    (folder / "test_a.py").write_text("def test_once(x): ...\ndef test_twice(): ...\n")
    (folder / "test_b.py").write_text("async def test_twice(): ...\n")

    def resolve(name):
        return resolve_tests(replace(MUTANTS[0], tests={"unit": [name]}), "unit", tmp_path)

    assert resolve("test_once[a b]") == ["tests/unit/raft/test_a.py::test_once[a b]"]
    with pytest.raises(MutantError, match="M1: test_twice is ambiguous"):
        resolve("test_twice")
    with pytest.raises(MutantError, match="M1: test_gone was not found in tests/unit"):
        resolve("test_gone")


def test_parallel_jobs_get_disjoint_port_ranges(monkeypatch):
    monkeypatch.setenv("SOS_TEST_PORTS", "100-200")
    assert split_ports(2) == ["100-149", "150-199"]


def test_mutant_leaves_nothing_behind_for_the_next(tmp_path):
    (tmp_path / "limit.py").write_text("print(1)")

    def imported():
        return subprocess.check_output([sys.executable, "-c", "import limit"], cwd=tmp_path)

    assert imported() == b"1\n"
    with changed_files(tmp_path, {Path("limit.py"): "print(2)", Path("tracer.py"): ""}):
        assert imported() == b"2\n"
    assert imported() == b"1\n"
    assert not (tmp_path / "tracer.py").exists()
