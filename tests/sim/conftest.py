"""Fixtures for tests that play a fixed schedule on simulated nodes."""

import os
from collections.abc import Iterator
from contextlib import closing

import pytest

from sos.base.limits import GIB
from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.schedule import capturing_logs


@pytest.fixture
def cluster_type() -> type[Cluster]:
    """The cluster class that ``run`` uses. A test module may override this fixture."""
    return Cluster


@pytest.fixture
def run(cluster_type: type[Cluster]) -> Iterator[Run]:
    """A running three-node cluster. ``run.ask`` sends its requests to ``run.machine``."""
    run = Run(PATHS["put_elsewhere"], cluster_type=cluster_type)
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        run.cluster.keep_up(lambda: 0.2)
        yield run


@pytest.fixture
def free_bytes(run: Run, monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """The free space that ``statvfs`` reports, by machine name. Writes do not change it.

    The disk reserve of a simulated node is 1 MiB.
    """
    statvfs, home, free = os.statvfs, f"{run.cluster.home}/", dict[str, int]()

    def reported(path: str | os.PathLike[str]) -> os.statvfs_result:
        real, name = statvfs(path), str(path).removeprefix(home).partition("/")[0]
        if name not in free:
            return real
        blocks = free[name] // real.f_frsize
        return os.statvfs_result((*real[:3], blocks, blocks, *real[5:]))

    monkeypatch.setattr(os, "statvfs", reported)
    return free


@pytest.fixture
def idle(run: Run, free_bytes: dict[str, int]) -> Run:
    free_bytes.update(dict.fromkeys(run.cluster.machines, 20 * GIB))
    run.cluster.world.run_for(8.0)
    return run
