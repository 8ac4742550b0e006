"""Renewal of a damaged directory: write order, quarantine, the damage note and `sos rejoin`."""

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_REMOVED, StartRefused
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import DataDirectory, Empty, Formed, read_identity
from sos.cluster.bootstrap.quarantine import DamageNote
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import SystemDisk
from tests.support.clock import ManualIds
from tests.support.faults.calls import failing
from tests.support.faults.simdisk import SimDisk

CLUSTER = bytes(range(16))
WALL_MS = 1_790_000_000_000


class _Other(ManualIds):
    """An id source whose ids differ from the first incarnation's and from each other."""

    def __init__(self, first: int) -> None:
        super().__init__()
        self._first = first

    def random_bytes(self, count: int) -> bytes:
        self._first += 1
        return bytes([self._first]) * count


def _member() -> tuple[SimDisk, DataDirectory]:
    """Create a formed member with data in each part of its directory."""
    disk = SimDisk()
    disk.mkdir("/n1")
    disk.fsync_directory("/")
    directory = DataDirectory.create(disk, "/n1", name="n1", ids=ManualIds())
    directory.write_formed(cluster_id=CLUSTER, record=b"r")
    for path in ("/n1/journal/vote", "/n1/catalog/current", "/n1/blobs/blob"):
        disk.create(path).fsync()
        disk.fsync_directory(os.path.dirname(path))
    return disk, directory


def _renew(disk: SimDisk, *, first: int = 0xE0, wall_ms: int = WALL_MS) -> DataDirectory:
    return DataDirectory.renew(
        disk, "/n1", name="n1", ids=_Other(first), wall_ms=wall_ms, why="journal is damaged"
    )


def _load(disk: SimDisk) -> DataDirectory:
    directory = DataDirectory.load(disk, "/n1", name="n1")
    assert directory is not None
    return directory


def test_renewed_member_keeps_only_its_blobs() -> None:
    """P16: the new incarnation may rejoin but not form a cluster. The old files are quarantined."""
    disk, old = _member()

    new = _renew(disk)

    assert new.identity.node != old.identity.node
    formation = new.identity.formation
    assert isinstance(formation, Empty)
    assert formation.returned is not None
    assert formation.returned.was_formed
    assert new.wiped_parts() == ()
    assert disk.listing("/n1/journal") == disk.listing("/n1/catalog") == ["incarnation"]
    assert disk.listing("/n1/blobs") == ["blob", "incarnation"]
    (aside,) = quarantine.list_entries(disk, "/n1")
    assert aside.path.endswith(old.identity.incarnation)
    assert aside.why == "journal is damaged"
    assert disk.exists(f"{aside.path}/journal/vote")
    assert disk.exists(f"{aside.path}/catalog/current")
    assert _load(disk).identity == new.identity


def test_crash_never_leaves_the_old_incarnation_without_its_data() -> None:
    """P16: after a power cut at any point, the node is either intact or a new incarnation."""
    disk, old = _member()
    points: list[SimDisk] = []
    disk.on_change = lambda: points.append(disk.clone())
    _renew(disk)

    renewed = 0
    for point in points:
        for state in point.power_loss_states():
            loaded = _load(state)
            assert state.exists("/n1/blobs/blob")
            assert loaded.wiped_parts() == ()
            if loaded.identity.node == old.identity.node:
                assert state.exists("/n1/journal/vote")
                assert state.exists("/n1/catalog/current")
            else:
                renewed += 1
                assert not state.exists("/n1/journal/vote")
                assert not state.exists("/n1/catalog/current")
                (aside,) = quarantine.list_entries(state, "/n1")
                assert state.exists(f"{aside.path}/journal/vote")
                assert state.exists(f"{aside.path}/catalog/current")
    assert renewed > 20


def test_only_blobs_of_this_incarnation_are_kept() -> None:
    """P16: a missing part is created, and blobs of another incarnation are quarantined."""
    disk, _ = _member()
    disk.lose_file("/n1/blobs/incarnation")
    _renew(disk)
    (aside,) = quarantine.list_entries(disk, "/n1")
    assert disk.exists(f"{aside.path}/blobs/blob")
    assert disk.listing("/n1/blobs") == ["incarnation"]


@pytest.mark.parametrize("bit", [0, 7], ids=["another digit", "no digit"])
def test_blobs_with_a_corrupt_marker_are_kept(bit: int) -> None:
    """P7: the blobs may be the last replicas, and quarantined data is never read again."""
    disk, _ = _member()
    disk.flip_bit("/n1/blobs/incarnation", bit)

    assert _renew(disk).wiped_parts() == ()

    assert disk.exists("/n1/blobs/blob")


def test_blobs_are_kept_if_the_new_marker_is_corrupted_while_waiting() -> None:
    """P7: the start treats this as an interrupted renewal, although the marker is unlike the old
    one.
    """
    disk, _ = _member()
    _renew(disk)
    disk.flip_bit("/n1/blobs/incarnation", 0)

    assert _load(disk).wiped_parts() == ()

    assert disk.exists("/n1/blobs/blob")


@pytest.mark.parametrize("damage", ["flip", "lose"])
def test_an_unreadable_identity_is_renewed_too(damage: str) -> None:
    """The node's promises are unknown, so it becomes a new incarnation that must not form a
    cluster.
    """
    disk, old = _member()
    if damage == "flip":
        disk.flip_bit("/n1/identity", 80)
    else:
        disk.lose_file("/n1/identity")
    with pytest.raises(StartRefused) as refused:
        _load(disk)
    assert refused.value.exit_code == EXIT_DAMAGE

    new = _renew(disk)

    assert isinstance(new.identity.formation, Empty)
    assert new.identity.formation.returned is not None
    assert new.identity.formation.returned.was_formed
    assert new.identity.formation.returned.incarnation == old.identity.incarnation
    assert disk.exists("/n1/blobs/blob")


@pytest.mark.parametrize("renewals", [1, 2])
@pytest.mark.parametrize("cluster", [CLUSTER, bytes(16)], ids=["its own", "another"])
def test_another_cluster_does_not_collect_the_kept_blobs(cluster: bytes, renewals: int) -> None:
    """P7: after a wrong `--join`, no catalog references the blobs, which may be the last replicas.

    The protection must survive a power cut at any point.
    """
    disk, _ = _member()
    for at in range(renewals):
        _renew(disk, first=0xA0 + at)
    emptied, points = _load(disk), []
    disk.on_change = lambda: points.append(disk.clone())

    emptied.write_formed(cluster_id=cluster, record=b"r")

    states = [state for point in points for state in point.power_loss_states()]
    kept = {quarantine.has_only_copy(state, "/n1") for state in states if _load(state).is_formed}
    assert kept == {cluster != CLUSTER}


def test_successor_inherits_the_cluster_of_a_reconstructed_identity() -> None:
    """A kill during the renewal leaves the node empty, and free to join any cluster."""
    disk, old = _member()
    disk.flip_bit("/n1/identity", 80)
    successor = DataDirectory.successor(disk, "/n1", name="n1", ids=_Other(0xA0), why="damage")
    successor.inherit_cluster(old.identity)
    points: list[SimDisk] = []
    disk.on_change = lambda: points.append(disk.clone())
    successor.replace_damaged(wall_ms=WALL_MS)
    killed = next(point for point in points if point.exists("/n1/quarantine"))

    _load(killed).write_formed(cluster_id=bytes(16), record=b"r")

    assert quarantine.has_only_copy(killed, "/n1")


def test_quarantine_keeps_the_newest_two_directories() -> None:
    """The quarantine is pruned once the node is a member again, but a possible only copy is
    kept.
    """
    disk, _ = _member()
    for at in range(4):
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS + 5000 * at)
    names = [os.path.basename(aside.path) for aside in quarantine.list_entries(disk, "/n1")]
    assert len(names) == 4
    write_file(disk, f"/n1/quarantine/{names[0]}", "why", f"{quarantine.ONLY_COPY} of k".encode())

    quarantine.drop_oldest(disk, "/n1")

    kept = [os.path.basename(aside.path) for aside in quarantine.list_entries(disk, "/n1")]
    assert kept == [names[0], *names[-2:]]


def test_the_newest_two_are_kept_though_the_clock_was_set_back() -> None:
    """By their names, the newest directories appear to be the oldest."""
    disk, _ = _member()
    incarnations = [
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS - 5000 * at).identity.incarnation
        for at in range(4)
    ]

    quarantine.drop_oldest(disk, "/n1")

    kept = {quarantine.made_by(aside) for aside in quarantine.list_entries(disk, "/n1")}
    assert kept == set(incarnations[1:3])


def test_renamed_quarantine_or_one_with_blobs_is_kept() -> None:
    """P7: a node is readmitted even if blobs are lost, and nothing restores them from a
    quarantine.
    """
    disk, _ = _member()
    disk.lose_file("/n1/blobs/incarnation")
    _renew(disk)
    (with_blobs,) = quarantine.list_entries(disk, "/n1")
    disk.mkdir("/n1/quarantine/mine")
    for at in range(1, 4):
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS + 5000 * at)

    quarantine.drop_oldest(disk, "/n1")

    assert disk.exists(f"{with_blobs.path}/blobs/blob")
    assert disk.exists("/n1/quarantine/mine")
    assert len(quarantine.list_entries(disk, "/n1")) == 4


@pytest.mark.parametrize("lost", ["a bit of why", "why", "only-copy"])
def test_the_only_copy_is_known_by_either_of_two_files(lost: str) -> None:
    """Otherwise one flipped bit would expose the catalog to ``drop_oldest``, and the blobs to
    GC.
    """
    disk, _ = _member()
    why = f"{quarantine.ONLY_COPY} of k"
    DataDirectory.renew(disk, "/n1", name="n1", ids=_Other(0xA0), wall_ms=WALL_MS, why=why)
    (aside,) = quarantine.list_entries(disk, "/n1")

    if lost == "a bit of why":
        disk.flip_bit(f"{aside.path}/why", 9)
    else:
        disk.unlink(f"{aside.path}/{lost}")

    assert quarantine.has_only_copy(disk, "/n1")


def test_quarantine_with_a_corrupt_inode_is_not_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise GC would delete the blobs that only the quarantined catalog references."""
    (tmp_path / quarantine.QUARANTINE_NAME).mkdir()

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.EUCLEAN))
        patch.setattr(os, "listdir", failing(errno.EUCLEAN))
        with pytest.raises(OSError, match="needs cleaning"):
            quarantine.has_only_copy(SystemDisk(), str(tmp_path))


def test_quarantine_behind_a_dangling_link_is_not_empty(tmp_path: Path) -> None:
    """The quarantine was moved to another disk that is not mounted, so GC must wait."""
    assert not quarantine.has_only_copy(SystemDisk(), str(tmp_path))
    (tmp_path / quarantine.QUARANTINE_NAME).symlink_to(tmp_path / "not-mounted")

    with pytest.raises(FileNotFoundError):
        quarantine.has_only_copy(SystemDisk(), str(tmp_path))


def test_damage_note_is_durable_and_applies_to_one_incarnation() -> None:
    """P11: diverged catalogs each pass their checks, so only the note triggers the rebuild."""
    disk, directory = _member()
    note = DamageNote(incarnation=directory.identity.incarnation, why="catalogs differ at 1024")
    quarantine.leave_note(disk, "/n1", note)
    for state in disk.power_loss_states():
        assert quarantine.read_note(state, "/n1") == note
    disk.flip_bit("/n1/damaged", 40)
    assert quarantine.read_note(disk, "/n1") is None
    quarantine.remove_note(disk, "/n1")
    for state in disk.power_loss_states():
        assert not state.exists("/n1/damaged")


def test_a_moved_directory_is_the_original_again(tmp_path: Path) -> None:
    """The operator confirms that no newer copy ever ran, so the node keeps its incarnation."""
    disk = SystemDisk()
    original, copy = str(tmp_path / "a"), str(tmp_path / "b")
    os.mkdir(original)
    made = DataDirectory.create(disk, original, name="n1", ids=ManualIds())
    made.write_formed(cluster_id=CLUSTER, record=b"r")
    shutil.copytree(original, copy, copy_function=shutil.copy2)
    found = read_identity(disk, copy)
    assert found is not None
    assert found.is_copy

    DataDirectory(disk, copy, found.identity).write_moved()

    loaded = DataDirectory.load(disk, copy, name="n1")
    assert loaded is not None
    assert loaded.identity == made.identity
    assert loaded.wiped_parts() == ()


@pytest.mark.parametrize(
    "decide",
    [
        lambda _, left: left.write_recovered(epoch=5 << 32, members=b"\x02list"),
        lambda _, left: left.write_moved(),
        lambda disk, _: _renew(disk),
    ],
    ids=["recover", "moved", "empty"],
)
def test_fenced_node_does_not_start_until_an_operator_intervenes(
    decide: Callable[[SimDisk, DataDirectory], object],
) -> None:
    """The fence is durable. `recover` with the same survivors or either form of `rejoin` lifts
    it.
    """
    disk, directory = _member()
    directory.write_left_behind(5 << 32)
    for state in disk.power_loss_states():
        with pytest.raises(StartRefused, match="`sos rejoin /n1`") as refused:
            _load(state)
        assert refused.value.exit_code == EXIT_REMOVED

    decide(disk, directory)

    assert _load(disk).identity.left_behind == 0


def test_a_recovered_epoch_is_kept_with_its_list() -> None:
    """The epoch survives restarts, and a release without epochs refuses the directory."""
    disk, directory = _member()
    directory.write_recovered(epoch=5 << 32, members=b"\x02list")

    loaded = _load(disk)

    assert (loaded.identity.epoch, loaded.identity.recovered) == (5 << 32, b"\x02list")
    assert isinstance(loaded.identity.formation, Formed)
    assert b'"version":2' in disk.content("/n1/identity")
    loaded.raise_boot()
    assert _load(disk).identity.recovered == b"\x02list"
