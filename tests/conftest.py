"""Settings, hooks and fixtures for every test run."""

import gc
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from sos.host.platform import can_supervise
from tests.support.faults import points

# A failed assertion in a helper shows its values, as in a test. pytest can rewrite only modules
# that nothing has imported yet. The simulators are left out because their assertions run in hot
# loops, and `scripts/check.py` imports its own package and `faults` before this file.
_REWRITTEN = (
    *("blob_directory", "catalog", "cluster", "console", "fakes", "moves", "oidc", "platforms"),
    *("node_sim.erasure_scenario", "release", "s3", "samples", "user_project", "waiting"),
)
pytest.register_assert_rewrite(*(f"tests.support.{name}" for name in _REWRITTEN))

from tests.support.cluster.fork_server import FORK_SERVERS  # noqa: E402

# Container images often disable bytecode caching. Nodes that compile their modules at every start
# use more than twice the CPU.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# The same thresholds as in a node. With the defaults, collecting the tests takes much longer.
gc.set_threshold(50_000, 20, 20)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A script's background job ignores SIGINT, and every process that a test starts would inherit
    # that.
    signal.signal(signal.SIGINT, signal.default_int_handler)


_PARTLY_RUN_FILES: set[Path] = set()


def pytest_itemcollected(item: pytest.Function) -> None:
    mark = item.get_closest_marker("long_except")
    if mark is not None and item.callspec.id not in mark.args:
        item.add_marker("long")


def pytest_deselected(items: list[pytest.Item]) -> None:
    _PARTLY_RUN_FILES.update(item.path for item in items)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the fault injection capabilities that this run probed."""
    capabilities = sys.modules.get("tests.support.faults.capabilities")
    for line in capabilities.table() if capabilities is not None else ():
        terminalreporter.write_line(line)


@pytest.fixture(scope="module", autouse=True)
def _failpoints_fired(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """Fail a test file that did not trigger all the failpoints that it is listed for."""
    if not points.expected_of(request.path):
        yield
        return
    record = tmp_path_factory.mktemp("failpoints") / "acted"
    failed_before = request.session.testsfailed
    with points.recorded(record):
        yield
    ran_all_tests = not (
        request.path in _PARTLY_RUN_FILES
        or any("::" in argument for argument in request.config.args)
    )
    if ran_all_tests and request.session.testsfailed == failed_before:
        missing = points.missing_of(request.path, record)
        assert not missing, f"failpoints that were armed but never fired: {sorted(missing)}"


@pytest.fixture(scope="module", autouse=True)
def _nodes_are_forked(request: pytest.FixtureRequest) -> Iterator[None]:
    is_new = request.node.get_closest_marker("new_interpreters")
    with nullcontext() if is_new else FORK_SERVERS.used():
        yield


@pytest.fixture(scope="module", params=["supervised", "single"] if can_supervise() else ["single"])
def mode_flags(request: pytest.FixtureRequest) -> list[str]:
    """The flags of `sos serve` for each way in which this system can run a single node."""
    return ["--single-process"] if request.param == "single" else []


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[object]:
    """A real MinIO server for the tests of one file."""
    # Imported late, because boto3 slows the start of every test run.
    from tests.support.s3.minio import PROGRAM, serve_minio

    if not PROGRAM.exists():
        pytest.skip("MinIO is not installed: run python3 scripts/clients.py --install")
    with serve_minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


def pytest_unconfigure() -> None:
    FORK_SERVERS.close()


def pytest_collection_finish() -> None:
    """Freeze modules and tests, so that the full GC after each simulated run skips them."""
    gc.collect()
    gc.freeze()
