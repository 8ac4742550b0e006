"""What holds for every test run."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.faults import points

# Images for containers often turn compiled modules off. Nodes that compile them at each start take more than twice the CPU.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A run in the background of a script ignores Ctrl-C, and so would every node and command that a test starts.
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """What this machine can break, as far as this run asked for it."""
    asked = sys.modules.get("tests.support.faults.capabilities")
    for line in asked.table() if asked is not None else ():
        terminalreporter.write_line(line)


@pytest.fixture(scope="module", autouse=True)
def _failpoints_acted(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """A file that is there to reach failpoints has reached them all at its end (faults.md 3.1: a fault must fire)."""
    if not points.expected_of(request.path):
        yield
        return
    record = tmp_path_factory.mktemp("failpoints") / "acted"
    with points.recorded(record):
        yield
    options = request.config.option
    is_whole = not (options.keyword or any("::" in argument for argument in request.config.args))
    if is_whole and not request.session.testsfailed:
        missing = points.missing_of(request.path, record)
        assert not missing, f"armed, and never reached: {sorted(missing)}"


@pytest.fixture(scope="module", autouse=True)
def _nodes_are_forked(request: pytest.FixtureRequest) -> Iterator[None]:
    is_new = request.node.get_closest_marker("new_interpreters")
    with nullcontext() if is_new else FORK_SERVERS.used():
        yield


def pytest_unconfigure() -> None:
    FORK_SERVERS.close()


def pytest_collection_finish() -> None:
    """Each simulated run ends with a full collection, which need not walk all modules and tests again."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)  # as in a node
