"""What tests of chosen schedules on whole nodes begin with."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.schedule import listening


@pytest.fixture
def cluster_type() -> type[Cluster]:
    """A module may have another."""
    return Cluster


@pytest.fixture
def run(cluster_type: type[Cluster]) -> Iterator[Run]:
    """Three nodes; ``run.machine`` is the one that ``run.ask`` asks."""
    run = Run(PATHS["put_elsewhere"], cluster_type=cluster_type)
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.cluster.keep_up(lambda: 0.2)
        yield run


@pytest.fixture
def free_bytes(run: Run, monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """By name of a machine: what its file system says is free, whatever is written. The reserve is 1 MiB."""
    statvfs, home, free = os.statvfs, f"{run.cluster.home}/", dict[str, int]()

    def told(path: str | os.PathLike[str]) -> os.statvfs_result:
        real, name = statvfs(path), str(path).removeprefix(home).partition("/")[0]
        if name not in free:
            return real
        blocks = free[name] // real.f_frsize
        return os.statvfs_result((*real[:3], blocks, blocks, *real[5:]))

    monkeypatch.setattr(os, "statvfs", told)
    return free
