"""The identity of a data directory (docs/internals/raft.md)."""

import os
import shutil
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, FatalStop, StartRefused
from sos.cluster.bootstrap.identity import (
    PARTS,
    DataDirectory,
    Empty,
    Formed,
    Prepared,
    lock_directory,
)
from sos.host.storage.atomic_file import decode_document, write_file
from sos.host.storage.disk import SystemDisk
from tests.support.clock import ManualIds
from tests.support.faults.simdisk import SimDisk

CLUSTER = bytes(range(16))


def _disk() -> SimDisk:
    disk = SimDisk()
    disk.mkdir("/n1")
    disk.fsync_directory("/")
    return disk


def _create(disk: SimDisk) -> DataDirectory:
    return DataDirectory.create(disk, "/n1", name="n1", ids=ManualIds())


def _load(disk: SimDisk) -> DataDirectory:
    loaded = DataDirectory.load(disk, "/n1", name="n1")
    assert loaded is not None
    return loaded


def test_what_was_written_is_loaded() -> None:
    """The name, incarnation, boot number and formation state survive a restart."""
    disk = _disk()
    assert DataDirectory.load(disk, "/n1", name="n1") is None
    made = _create(disk)
    assert made.identity.node == "n1@0000000000000001"
    assert made.identity.formation == Empty()

    made.raise_boot()
    made.write_prepared(round_number=3, cluster_id=CLUSTER, record=b"\x00record")

    assert _load(disk).identity == made.identity
    assert _load(disk).identity.boot == 1
    assert _load(disk).identity.formation == Prepared(
        round_number=3, cluster_id=CLUSTER, record=b"\x00record"
    )

    made.write_formed(cluster_id=CLUSTER, record=b"\x00record")
    made.write_formed(cluster_id=CLUSTER, record=b"\x00record")

    assert _load(disk).identity.formation == Formed(cluster_id=CLUSTER, record=b"\x00record")


def test_a_promise_is_kept_within_its_round_and_formed_is_never_left() -> None:
    """Only a higher round replaces a promise, and nothing replaces the formed state."""
    made = _create(_disk())
    made.write_prepared(round_number=2, cluster_id=CLUSTER, record=b"a")
    with pytest.raises(AssertionError):
        made.write_prepared(round_number=2, cluster_id=CLUSTER, record=b"b")
    made.write_prepared(round_number=3, cluster_id=CLUSTER, record=b"b")
    made.write_formed(cluster_id=CLUSTER, record=b"b")

    with pytest.raises(AssertionError):
        made.write_prepared(round_number=4, cluster_id=CLUSTER, record=b"c")
    with pytest.raises(AssertionError):
        made.write_formed(cluster_id=CLUSTER, record=b"c")


def test_a_name_is_checked_and_belongs_to_its_directory() -> None:
    """The error is one line with a remedy, and nothing is written."""
    disk = _disk()
    for bad in ("", "N1", "a" * 33, "n@1", "n1\n"):
        with pytest.raises(StartRefused, match="node name"):
            DataDirectory.create(disk, "/n1", name=bad, ids=ManualIds())
    assert disk.listing("/n1") == []
    _create(disk)

    with pytest.raises(StartRefused, match="belongs to node 'n1'"):
        DataDirectory.load(disk, "/n1", name="n2")


def test_a_copied_directory_does_not_start(tmp_path: Path) -> None:
    """On a real disk, a copy is detected even with all metadata, and a rename is accepted."""
    disk = SystemDisk()
    original = str(tmp_path / "a")
    os.mkdir(original)
    DataDirectory.create(disk, original, name="n1", ids=ManualIds())
    shutil.copytree(original, tmp_path / "b", copy_function=shutil.copy2)

    with pytest.raises(StartRefused, match="sos rejoin"):
        DataDirectory.load(disk, str(tmp_path / "b"), name="n1")
    os.rename(original, tmp_path / "c")
    assert DataDirectory.load(disk, str(tmp_path / "c"), name="n1") is not None


def test_a_copy_put_back_in_place_does_not_start() -> None:
    """A backup that is restored to the original path is a rollback."""
    disk = _disk()
    _create(disk).write_formed(cluster_id=CLUSTER, record=b"r")
    disk.copy_tree("/n1", "/backup")
    disk.lose_file("/n1/identity")
    disk.copy_tree("/backup", "/n1")

    with pytest.raises(StartRefused, match="is a copy"):
        _load(disk)


@pytest.mark.parametrize("part", PARTS)
def test_a_wiped_part_is_noticed(part: str) -> None:
    """A part that is missing or belongs to another incarnation means that the node was wiped."""
    disk = _disk()
    _create(disk).write_formed(cluster_id=CLUSTER, record=b"r")
    assert _load(disk).wiped_parts() == ()
    disk.lose_file(f"/n1/{part}/incarnation")

    wiped = _load(disk)
    assert wiped.wiped_parts() == (part,)
    again = DataDirectory.create(disk, "/n1", name="n1", ids=_Other())

    assert again.identity.node != wiped.identity.node
    assert again.wiped_parts() == ()
    assert _load(disk).identity == again.identity


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize("is_renewed", [False, True], ids=["new", "emptied before"])
def test_files_moved_into_a_waiting_node_are_not_deleted(part: str, is_renewed: bool) -> None:
    """P16: a part of the old disk that is moved into a waiting node may be the last replica."""
    disk = _disk()
    _create(disk)
    if is_renewed:
        # Without their mark, the blobs are quarantined too.
        disk.lose_file("/n1/blobs/incarnation")
        DataDirectory.renew(disk, "/n1", name="n1", ids=_Other(), wall_ms=0, why="damage")
    write_file(disk, f"/n1/{part}", "incarnation", b"0123456789abcdef\n")
    write_file(disk, f"/n1/{part}", "last-copy", b"")

    with pytest.raises(StartRefused, match=f"{part} is not empty"):
        _load(disk)

    assert disk.exists(f"/n1/{part}/last-copy")


def test_every_write_is_durable_and_atomic() -> None:
    """The boot number and formation state never go back after a power loss."""
    disk = _disk()
    made = _create(disk)
    promised = [made.identity]
    points: list[tuple[SimDisk, int]] = []
    disk.on_change = lambda: points.append((disk.clone(), len(promised)))
    made.raise_boot()
    promised.append(made.identity)
    made.write_prepared(round_number=1, cluster_id=CLUSTER, record=b"r" * 600)
    promised.append(made.identity)
    made.write_formed(cluster_id=CLUSTER, record=b"r" * 600)
    promised.append(made.identity)

    for point, done in points:
        for state in point.power_loss_states():
            assert _load(state).identity in promised[done - 1 : done + 1]


def test_an_interrupted_first_start_resumes() -> None:
    """A crash at any point of the first start leaves a directory that can start."""
    disk = _disk()
    points: list[SimDisk] = []
    disk.on_change = lambda: points.append(disk.clone())
    _create(disk)

    for point in points:
        for state in point.power_loss_states():
            loaded = DataDirectory.load(state, "/n1", name="n1")
            if loaded is None:
                loaded = _create(state)
            assert loaded.wiped_parts() == ()
            assert _load(state).identity == loaded.identity


def test_a_corrupt_identity_is_refused_with_a_remedy() -> None:
    """Every bit of the identity file is checked, and a lost file never leads to a fresh start."""
    disk = _disk()
    _create(disk).write_formed(cluster_id=CLUSTER, record=b"r")
    for bit in range(0, 8 * len(disk.content("/n1/identity")), 3):
        corrupt = disk.clone()
        corrupt.flip_bit("/n1/identity", bit)
        with pytest.raises(StartRefused) as refused:
            _load(corrupt)
        assert refused.value.exit_code == EXIT_DAMAGE
    for size in range(len(disk.content("/n1/identity"))):
        cut = disk.clone()
        cut.cut_file("/n1/identity", size)
        with pytest.raises(StartRefused):
            _load(cut)
    disk.lose_file("/n1/identity")
    with pytest.raises(StartRefused, match="no identity file"):
        _load(disk)


def test_a_failed_sync_stops_and_a_full_disk_refuses() -> None:
    """A failed sync stops the process, and a full disk refuses the start."""
    disk = _disk()
    made = _create(disk)
    disk.fail("create", 1, "enospc")
    with pytest.raises(StartRefused, match="no space"):
        made.raise_boot()
    disk.fail("fsync", 1, "eio")
    with pytest.raises(FatalStop) as stop:
        made.raise_boot()
    assert stop.value.exit_code == EXIT_DISK


def test_a_second_process_is_refused(tmp_path: Path) -> None:
    """Only one process may use a data directory, and the error is one line."""
    disk = SystemDisk()
    lock = lock_directory(disk, str(tmp_path))

    with pytest.raises(StartRefused, match="in use by another process"):
        lock_directory(disk, str(tmp_path))
    with pytest.raises(StartRefused, match="cannot be used"):
        lock_directory(disk, str(tmp_path / "absent"))

    lock.close()


class _Other(ManualIds):
    """An id source whose ids differ from those of ``_create``."""

    def random_bytes(self, count: int) -> bytes:
        return b"\xee" * count


def test_no_older_release_starts_on_the_only_copy(tmp_path: Path) -> None:
    """An older release would ignore the flag, join the cluster, and rewrite the file without it."""
    directory = DataDirectory.create(SystemDisk(), str(tmp_path), name="n1", ids=ManualIds())
    directory.write_knows_more()

    document = decode_document((tmp_path / "identity").read_bytes())

    assert document is not None
    assert document["version"] >= 3


def test_a_first_start_deletes_no_unrelated_files(tmp_path: Path) -> None:
    """A mistyped `--data` directory may contain an unrelated `catalog`."""
    (tmp_path / "catalog").mkdir()
    (tmp_path / "catalog" / "prices.csv").touch()

    with pytest.raises(StartRefused, match="catalog is not empty"):
        DataDirectory.load(SystemDisk(), str(tmp_path), name="n1")
