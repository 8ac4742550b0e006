"""What tests of chosen schedules on whole nodes begin with."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.crash.calls import PATHS, Run
from tests.sim.nodes.schedule import listening


@pytest.fixture
def run() -> Iterator[Run]:
    """Three nodes; ``run.machine`` is the one that ``run.ask`` asks."""
    run = Run(PATHS["put_elsewhere"])
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.cluster.keep_up(lambda: 0.2)
        yield run
