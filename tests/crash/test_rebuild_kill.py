"""SIGKILL at every failpoint between damage and an empty member, in a process of its own on a real disk."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from sos.base import failpoints
from sos.base.clock import ManualIds, SystemClock, SystemIds
from sos.base.errors import FatalStop
from sos.base.failpoints import NAMES
from sos.catalog.schema.codec import encode_formation
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.quarantine import Note
from sos.cluster.recovery.rebuild import rejoin_empty
from sos.host.disk import SystemDisk
from tests.support.faults.points import armed
from tests.support.samples.catalog import formation

# What a core does first, up to a directory that it may use.
STARTER = """
import sys
from sos.base import failpoints
from sos.base.clock import SystemClock, SystemIds
from sos.config.loader import load
from sos.cluster.recovery.rebuild import load_or_return, take_place
from sos.host.disk import SystemDisk
flags = {"data": sys.argv[1], "name": "n1", "seeds": "n1=127.0.0.1:9300,n2=127.0.0.1:9400"}
config = load(flags, environment={"SOS_CLUSTER_KEY": "k" * 32})
failpoints.arm(sys.argv[2], test_mode=True)
disk, clock = SystemDisk(), SystemClock()
directory = load_or_return(config, disk=disk, ids=SystemIds(), clock=clock)
if directory.damage is not None:
    take_place(directory, disk=disk, path=sys.argv[1], clock=clock)
"""
POINTS = [
    "wipe.before_identity=kill",
    "wipe.after_identity=kill",
    *(f"wipe.after_part=kill:{count}" for count in (1, 2, 3)),
    "wipe.before_note_removed=kill",
]


def _start(path: Path, specification: str) -> int:
    done = subprocess.run(
        [sys.executable, "-c", STARTER, str(path), armed(specification)],
        check=False,
        timeout=120,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    )
    return done.returncode


def test_the_list_of_points_is_whole() -> None:
    """A test enumerates the failpoints and fails for one that nothing reaches."""
    reached = {point.partition("=")[0] for point in POINTS}
    assert reached == {name for name in NAMES if name.startswith("wipe.")}


@pytest.mark.parametrize("point", POINTS)
def test_it_comes_back_once_whatever_was_killed(tmp_path: Path, point: str) -> None:
    """P16, protocols.md 1.2: after the restart it is new and empty, the damage in quarantine, blobs kept, note gone."""
    disk, path = SystemDisk(), tmp_path / "n1"
    path.mkdir()
    old = DataDirectory.create(disk, str(path), name="n1", ids=ManualIds())
    old.write_formed(cluster_id=b"c" * 16, record=b"r")
    for part in ("journal/vote", "catalog/current", "blobs/blob"):
        (path / part).write_bytes(b"old")
    note = Note(incarnation=old.identity.incarnation, why="catalogs differ")
    quarantine.leave_note(disk, str(path), note)

    assert _start(path, point) == -signal.SIGKILL
    first = DataDirectory.load(disk, str(path), name="n1")
    assert first is not None
    assert _start(path, "") == 0

    back = DataDirectory.load(disk, str(path), name="n1")
    assert back is not None
    assert back.identity.node != old.identity.node
    if first.identity.node != old.identity.node:
        assert back.identity.node == first.identity.node
    assert back.wiped_parts() == ()
    assert os.listdir(path / "journal") == os.listdir(path / "catalog") == ["incarnation"]
    assert (path / "blobs" / "blob").read_bytes() == b"old"
    (aside,) = quarantine.list_aside(disk, str(path))
    assert (Path(aside.path) / "journal" / "vote").read_bytes() == b"old"
    assert (Path(aside.path) / "catalog" / "current").read_bytes() == b"old"
    assert not (path / "damaged").exists()


@pytest.mark.parametrize("point", ["wipe.after_identity", "wipe.after_part"])
def test_rejoin_that_was_cut_short_is_repeated(tmp_path: Path, point: str) -> None:
    """P16: the blobs stay where a member gives them back from, and the only copy stays marked as that."""
    disk, path = SystemDisk(), str(tmp_path)
    old = DataDirectory.create(disk, path, name="n1", ids=ManualIds())
    old.write_formed(cluster_id=b"c" * 16, record=encode_formation(formation()))
    old.write_knows_more()
    (tmp_path / "blobs" / "blob").write_bytes(b"old")
    rejoin = partial(
        rejoin_empty,
        disk,
        path,
        ids=SystemIds(),
        clock=SystemClock(),
        listed=None,
        is_served=lambda _: True,
        is_forced=True,
    )
    failpoints.arm(f"{point}=eio", test_mode=True)
    try:
        with pytest.raises((OSError, FatalStop)):
            rejoin()
    finally:
        failpoints.arm(None, test_mode=True)

    rejoin()

    assert (tmp_path / "blobs" / "blob").read_bytes() == b"old"
    (aside,) = quarantine.list_aside(disk, path)
    assert aside.why.startswith(quarantine.ONLY_COPY)
