"""Runs `scripts/check.py` in a small repository with planted tests."""

import os
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.check.selection import ROOT
from tests.support.cluster.objects import until

# The script uses this test's environment, and installs nothing.
LAUNCHER = """
import pathlib, sys
sys.path.insert(0, "scripts")
import check
check.run_inside = check.install_for = lambda *_, **__: None
check._PYTEST = (sys.executable, *check._PYTEST[1:])
sys.exit(check.main())
"""
PLANTED = """
import os, pathlib, time, pytest

@pytest.mark.parametrize("name", ["a", "it's [b]", pytest.param("c", marks=pytest.mark.long)])
def test_planted(name, record_property, request):
    with open("ran", "a") as log:
        print(name, file=log)
    record_property("operations", 7)
    if "b" in name:
        exec(os.environ["FAULT"])
"""
SEEDED = """
from hypothesis import given, strategies
from tests.support.seeds import seed_of

def test_seeded():
    drawn = []
    given(strategies.integers())(lambda number: drawn.append(number))()
    with open("ran", "a") as log:
        print(seed_of(0), hash(tuple(drawn)), sep="\\n", file=log)
    assert False
"""
SUPPORT_FILES = ("tests/support/ports.py", "tests/support/seeds.py")
A, B, C = "a", "it's [b]", "c"


class Repository:
    def __init__(self, root):
        self.root = root
        for folder in ("scripts", "tests/support/check", "tests/support/faults"):
            ignored = shutil.ignore_patterns("javascript", "benchmarks")
            shutil.copytree(ROOT / folder, root / folder, ignore=ignored)
        for file in ("pyproject.toml", "tests/__init__.py", *SUPPORT_FILES):
            shutil.copy(ROOT / file, root / file)
        self.planted = root / "tests/unit/test_planted.py"
        self.planted.parent.mkdir()
        self.planted.write_text(PLANTED)

    def start(self, *arguments, fault=""):
        (self.root / "ran").write_text("")
        return subprocess.Popen(
            [sys.executable, "-c", LAUNCHER, *arguments],
            cwd=self.root,
            env=os.environ | {"FAULT": fault, "TMPDIR": str(self.root), "PYTEST_ADDOPTS": ""},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def check(self, *arguments, fault=""):
        """Return the exit code and the cases that ran."""
        with self.start(*arguments, fault=fault) as process:
            self.output = process.stdout.read()
        sys.stdout.write(self.output)
        return process.returncode, self.ran()

    def ran(self):
        return (self.root / "ran").read_text().splitlines()


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_failure_prints_the_command_that_repeats_it(repository):
    assert repository.check("--all", "unit", fault="assert 0") == (1, [A, B, C])
    assert "operations: 21" in repository.output
    assert repository.output.endswith("\n2 passed, 1 failed, 0 skipped\n")

    printed = repository.output.split("repeat: python3 scripts/check.py ")[1].splitlines()[0]

    assert repository.check(*shlex.split(printed), fault="assert 0") == (1, [B])


def test_all_draws_a_seed_that_resuming_and_repeating_keep(repository):
    repository.planted.write_text(SEEDED)
    _, (seed, examples) = repository.check("--all", "unit")
    assert f"with seed {seed}\n" in repository.output
    printed = repository.output.split("repeat: python3 scripts/check.py ")[1].splitlines()[0]

    assert repository.check(*shlex.split(printed)) == (1, [seed, examples])
    assert repository.check("--all", "unit") == (1, [seed, examples])
    _, (next_seed, next_examples) = repository.check("--all", "unit", "--restart")
    assert next_seed != seed
    assert next_examples != examples
    assert repository.check("tests/unit")[1][0] == "0"


def test_stopped_run_resumes_with_the_interrupted_test(repository):
    with repository.start("--all", "unit", fault="time.sleep(200)") as process:
        until(lambda: B in repository.ran(), "the second test starts", 120)
        assert repository.check("--all", "unit") == (2, [])
        assert "another run" in repository.output
        process.send_signal(signal.SIGTERM)
        process.stdout.read()
    assert process.returncode == 130

    assert repository.check("--all", "unit") == (0, [B, C])


def test_results_from_other_sources_count_only_on_request(repository):
    repository.check("--all", "unit", fault="pytest.skip('not installed')")
    assert "skipped 1: not installed" in repository.output
    repository.planted.write_text(PLANTED + "# changed")

    assert repository.check("--all", "unit") == (2, [])
    assert repository.check("--all", "unit", "--resume") == (0, [B])
    assert "before files changed: 2" in repository.output
    assert repository.check("--all", "unit", "--restart") == (0, [A, B, C])


@pytest.mark.parametrize("fault", ["os._exit(0)", "import atexit; atexit.register(os._exit, 1)"])
def test_abnormal_exit_of_pytest_fails_and_is_repeated(repository, fault):
    assert repository.check("--all", "unit", fault=fault)[0] == 1
    assert repository.check("--all", "unit") == (0, [A, B, C])


def test_failed_teardown_repeats_the_whole_file(repository):
    fault = "request.node.parent.addfinalizer(pytest.fail)"

    assert repository.check("--all", "unit", fault=fault) == (1, [A, B, C])
    assert "check.py tests/unit/test_planted.py --seed=" in repository.output
    assert repository.check("--all", "unit", fault=fault) == (1, [A, B, C])


def test_file_that_cannot_be_imported_fails_alone(repository):
    repository.planted.with_name("test_broken.py").write_text("import no_such_module")

    assert repository.check("tests/unit") == (1, [A, B, C])
    assert "check.py tests/unit/test_broken.py\n" in repository.output


def test_name_that_matches_no_test_fails(repository):
    assert repository.check("tests/unit/test_planted.py::test_plant") == (1, [])


def test_other_systems_run_the_portable_tests_and_list_the_rest(repository):
    repository.planted.with_name("test_linux.py").write_text("import no_such_module")
    with (repository.root / "scripts/_check_parts.py").open("a") as parts:
        parts.write("IS_LINUX = False\n")
    with (repository.root / "tests/support/check/portable_tests.py").open("a") as names:
        names.write("PORTABLE = ['tests/unit/test_planted.py']\n")
        names.write("EXCEPT = ['tests/unit/test_planted.py::*[c]']\n")

    assert repository.check("unit") == (0, [A, B])
    assert "1 of 2 test files; some cases in 1 of the files that run" in repository.output
    assert repository.check("chaos") == (2, [])
    assert "on Linux" in repository.output


def test_long_runs_only_the_marked_cases(repository):
    assert repository.check("--long") == (0, [C])


@pytest.mark.parametrize(
    "arguments",
    ["--all --shard 3/2", "--shard 1/2", "--share 1", "--long lint", "--record-times", "tests/no"],
)
def test_bad_arguments_are_refused(repository, arguments):
    assert repository.check(*arguments.split()) == (2, [])
    assert "error: " in repository.output
