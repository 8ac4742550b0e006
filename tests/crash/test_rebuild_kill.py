"""Kills a subprocess at every failpoint while it resets a damaged member, on a real disk."""

import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from sos.base import failpoints
from sos.base.errors import FatalStop
from sos.base.failpoints import NAMES
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.schema.codec import encode_formation
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.bootstrap.quarantine import DamageNote
from sos.cluster.recovery.rebuild import rejoin_empty
from sos.host.storage.disk import SystemDisk
from tests.support.clock import ManualIds
from tests.support.faults.points import armed
from tests.support.samples.catalog import formation

# The start-up steps of a core, up to the point where its directory is usable.
STARTER = """
import sys
from sos.base import failpoints
from sos.base.timing.clock import SystemClock, SystemIds
from sos.config.loader import load
from sos.cluster.recovery.rebuild import load_or_rebuild, replace_damaged
from sos.host.storage.disk import SystemDisk
flags = {"data": sys.argv[1], "name": "n1", "seeds": "n1=127.0.0.1:9300,n2=127.0.0.1:9400"}
config = load(flags, environment={"SOS_CLUSTER_KEY": "k" * 32})
failpoints.arm(sys.argv[2], test_mode=True)
disk, clock = SystemDisk(), SystemClock()
directory = load_or_rebuild(config, disk=disk, ids=SystemIds(), clock=clock)
if directory.damage is not None:
    replace_damaged(directory, disk=disk, path=sys.argv[1], clock=clock)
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


def test_every_failpoint_has_a_case() -> None:
    """Fails if a failpoint in this area is added without a test case."""
    reached = {point.partition("=")[0] for point in POINTS}
    assert reached == {name for name in NAMES if name.startswith("wipe.")}


@pytest.mark.parametrize("point", POINTS)
def test_interrupted_rebuild_creates_one_new_incarnation(tmp_path: Path, point: str) -> None:
    """P16: after a restart, the node is empty and has exactly one new incarnation.

    The damaged parts are in quarantine, the blobs are kept, and the damage note is removed.
    """
    disk, path = SystemDisk(), tmp_path / "n1"
    path.mkdir()
    old = DataDirectory.create(disk, str(path), name="n1", ids=ManualIds())
    old.write_formed(cluster_id=b"c" * 16, record=b"r")
    for part in ("journal/vote", "catalog/current", "blobs/blob"):
        (path / part).write_bytes(b"old")
    note = DamageNote(incarnation=old.identity.incarnation, why="catalogs differ")
    quarantine.leave_note(disk, str(path), note)

    assert _start(path, point) == -signal.SIGKILL
    first = DataDirectory.load(disk, str(path), name="n1")
    assert first is not None
    assert _start(path, "") == 0

    restarted = DataDirectory.load(disk, str(path), name="n1")
    assert restarted is not None
    assert restarted.identity.node != old.identity.node
    if first.identity.node != old.identity.node:
        assert restarted.identity.node == first.identity.node
    assert restarted.wiped_parts() == ()
    assert os.listdir(path / "journal") == os.listdir(path / "catalog") == ["incarnation"]
    assert (path / "blobs" / "blob").read_bytes() == b"old"
    (quarantined,) = quarantine.list_entries(disk, str(path))
    assert (Path(quarantined.path) / "journal" / "vote").read_bytes() == b"old"
    assert (Path(quarantined.path) / "catalog" / "current").read_bytes() == b"old"
    assert not (path / "damaged").exists()


@pytest.mark.parametrize("point", ["wipe.after_identity", "wipe.after_part"])
def test_interrupted_rejoin_can_be_repeated(tmp_path: Path, point: str) -> None:
    """P16: the blobs stay in place for the member to serve, and the only-copy marker is kept."""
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
    (quarantined,) = quarantine.list_entries(disk, path)
    assert quarantined.why.startswith(quarantine.ONLY_COPY)
