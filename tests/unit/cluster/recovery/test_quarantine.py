"""A damaged directory comes back as an empty member: order, quarantine, the note, `sos rejoin` (protocols.md 1.2, 1.3)."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from sos.base.clock import ManualIds
from sos.base.errors import EXIT_DAMAGE, EXIT_REMOVED, StartRefused
from sos.cluster.bootstrap.identity import DataDirectory, Empty, Formed, read_identity
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.quarantine import Note
from sos.host.atomic_file import write_file
from sos.host.disk import SystemDisk
from tests.support.faults.calls import failing
from tests.support.faults.simdisk import SimDisk

CLUSTER = bytes(range(16))
WALL_MS = 1_790_000_000_000


class _Other(ManualIds):
    """Ids that differ from those of the first incarnation, and from one another."""

    def __init__(self, first: int) -> None:
        super().__init__()
        self._first = first

    def random_bytes(self, count: int) -> bytes:
        self._first += 1
        return bytes([self._first]) * count


def _member() -> tuple[SimDisk, DataDirectory]:
    """A formed member with something in each part."""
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


def test_a_renewed_member_is_empty_but_for_its_blobs() -> None:
    """P16: another incarnation, which may join its cluster and not make one; what it had is put aside with the reason."""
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
    (aside,) = quarantine.list_aside(disk, "/n1")
    assert aside.path.endswith(old.identity.incarnation)
    assert aside.why == "journal is damaged"
    assert disk.exists(f"{aside.path}/journal/vote")
    assert disk.exists(f"{aside.path}/catalog/current")
    assert _load(disk).identity == new.identity


def test_no_crash_leaves_the_old_incarnation_without_what_it_promised() -> None:
    """P16, protocols.md 1.2: at every point, and in every state a power cut may leave, it is whole, or it is new."""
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
                (aside,) = quarantine.list_aside(state, "/n1")
                assert state.exists(f"{aside.path}/journal/vote")
                assert state.exists(f"{aside.path}/catalog/current")
    assert renewed > 20


def test_only_blobs_of_this_incarnation_are_kept() -> None:
    """P16: a part that is missing is made; blobs that belong to somebody else are put aside too."""
    disk, _ = _member()
    disk.lose_file("/n1/blobs/incarnation")
    _renew(disk)
    (aside,) = quarantine.list_aside(disk, "/n1")
    assert disk.exists(f"{aside.path}/blobs/blob")
    assert disk.listing("/n1/blobs") == ["incarnation"]


@pytest.mark.parametrize("bit", [0, 7], ids=["another digit", "no digit"])
def test_blobs_are_kept_whose_mark_has_rotted(bit: int) -> None:
    """P7: they may be the last copies, and nothing reads a quarantine before it is deleted."""
    disk, _ = _member()
    disk.flip_bit("/n1/blobs/incarnation", bit)

    assert _renew(disk).wiped_parts() == ()

    assert disk.exists("/n1/blobs/blob")


def test_blobs_are_kept_whose_new_mark_rots_while_the_node_waits() -> None:
    """P7: its start takes that for a renewal that was cut short, and the mark is far from the old one."""
    disk, _ = _member()
    _renew(disk)
    disk.flip_bit("/n1/blobs/incarnation", 0)

    assert _load(disk).wiped_parts() == ()

    assert disk.exists("/n1/blobs/blob")


@pytest.mark.parametrize("damage", ["flip", "lose"])
def test_an_unreadable_identity_is_renewed_too(damage: str) -> None:
    """Protocols.md 1.2: nobody can tell what it promised, so it is another one, which must not make a cluster."""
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
def test_another_cluster_does_not_sweep_the_blobs_that_were_kept(
    cluster: bytes, renewals: int
) -> None:
    """P7: after a wrong `--join` no catalog names them, and they may be the last copies. So at every power cut."""
    disk, _ = _member()
    for at in range(renewals):
        _renew(disk, first=0xA0 + at)
    emptied, points = _load(disk), []
    disk.on_change = lambda: points.append(disk.clone())

    emptied.write_formed(cluster_id=cluster, record=b"r")

    states = [state for point in points for state in point.power_loss_states()]
    kept = {quarantine.has_only_copy(state, "/n1") for state in states if _load(state).is_formed}
    assert kept == {cluster != CLUSTER}


def test_a_successor_remembers_the_cluster_of_an_identity_that_was_made_again() -> None:
    """A kill while it takes its place leaves it empty, and free to join anybody."""
    disk, old = _member()
    disk.flip_bit("/n1/identity", 80)
    successor = DataDirectory.successor(disk, "/n1", name="n1", ids=_Other(0xA0), why="damage")
    successor.take_after(old.identity)
    points: list[SimDisk] = []
    disk.on_change = lambda: points.append(disk.clone())
    successor.take_place(wall_ms=WALL_MS)
    killed = next(point for point in points if point.exists("/n1/quarantine"))

    _load(killed).write_formed(cluster_id=bytes(16), record=b"r")

    assert quarantine.has_only_copy(killed, "/n1")


def test_two_are_kept_in_quarantine() -> None:
    """It is bounded, once the node is a member again; what may be the only copy stays."""
    disk, _ = _member()
    for at in range(4):
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS + 5000 * at)
    names = [os.path.basename(aside.path) for aside in quarantine.list_aside(disk, "/n1")]
    assert len(names) == 4
    write_file(disk, f"/n1/quarantine/{names[0]}", "why", f"{quarantine.ONLY_COPY} of k".encode())

    quarantine.drop_oldest(disk, "/n1")

    kept = [os.path.basename(aside.path) for aside in quarantine.list_aside(disk, "/n1")]
    assert kept == [names[0], *names[-2:]]


def test_the_newest_two_are_kept_though_the_clock_was_set_back() -> None:
    """Their names say that they are the oldest."""
    disk, _ = _member()
    incarnations = [
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS - 5000 * at).identity.incarnation
        for at in range(4)
    ]

    quarantine.drop_oldest(disk, "/n1")

    kept = {quarantine.made_by(aside) for aside in quarantine.list_aside(disk, "/n1")}
    assert kept == set(incarnations[1:3])


def test_a_quarantine_with_blobs_or_with_a_name_that_a_person_gave_stays() -> None:
    """P7: the cluster admits a node whatever blobs are lost, and nothing brings those back from there."""
    disk, _ = _member()
    disk.lose_file("/n1/blobs/incarnation")
    _renew(disk)
    (with_blobs,) = quarantine.list_aside(disk, "/n1")
    disk.mkdir("/n1/quarantine/mine")
    for at in range(1, 4):
        _renew(disk, first=0xA0 + at, wall_ms=WALL_MS + 5000 * at)

    quarantine.drop_oldest(disk, "/n1")

    assert disk.exists(f"{with_blobs.path}/blobs/blob")
    assert disk.exists("/n1/quarantine/mine")
    assert len(quarantine.list_aside(disk, "/n1")) == 4


@pytest.mark.parametrize("lost", ["a bit of why", "why", "only-copy"])
def test_the_only_copy_is_known_by_either_of_two_files(lost: str) -> None:
    """Else one flipped bit hands its catalog to ``drop_oldest``, and its blobs to the sweep."""
    disk, _ = _member()
    why = f"{quarantine.ONLY_COPY} of k"
    DataDirectory.renew(disk, "/n1", name="n1", ids=_Other(0xA0), wall_ms=WALL_MS, why=why)
    (aside,) = quarantine.list_aside(disk, "/n1")

    if lost == "a bit of why":
        disk.flip_bit(f"{aside.path}/why", 9)
    else:
        disk.unlink(f"{aside.path}/{lost}")

    assert quarantine.has_only_copy(disk, "/n1")


def test_a_quarantine_with_a_rotten_inode_is_not_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else the sweep unlinks the blobs that only its catalog names."""
    (tmp_path / quarantine.QUARANTINE_NAME).mkdir()

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.EUCLEAN))
        patch.setattr(os, "listdir", failing(errno.EUCLEAN))
        with pytest.raises(OSError, match="needs cleaning"):
            quarantine.has_only_copy(SystemDisk(), str(tmp_path))


def test_a_quarantine_behind_a_link_that_leads_nowhere_is_not_empty(tmp_path: Path) -> None:
    """It was moved to another disk for room, and that is not mounted: the sweep has to wait."""
    assert not quarantine.has_only_copy(SystemDisk(), str(tmp_path))
    (tmp_path / quarantine.QUARANTINE_NAME).symlink_to(tmp_path / "not-mounted")

    with pytest.raises(FileNotFoundError):
        quarantine.has_only_copy(SystemDisk(), str(tmp_path))


def test_a_note_is_durable_and_speaks_of_one_incarnation() -> None:
    """P11: differing catalogs both pass their checks; the note is what makes the next start come back wiped."""
    disk, directory = _member()
    note = Note(incarnation=directory.identity.incarnation, why="catalogs differ at 1024")
    quarantine.leave_note(disk, "/n1", note)
    for state in disk.power_loss_states():
        assert quarantine.read_note(state, "/n1") == note
    disk.flip_bit("/n1/damaged", 40)
    assert quarantine.read_note(disk, "/n1") is None
    quarantine.remove_note(disk, "/n1")
    for state in disk.power_loss_states():
        assert not state.exists("/n1/damaged")


def test_a_moved_directory_is_the_original_again(tmp_path: Path) -> None:
    """Protocols.md 1.3: a person states that nothing newer ever ran; the incarnation and all it promised stay."""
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
def test_who_was_left_behind_starts_no_more_until_a_person_decides(
    decide: Callable[[SimDisk, DataDirectory], object],
) -> None:
    """Protocols.md 1.4: durable; undone by `recover` with the same survivors and by `rejoin`, empty or `--moved`."""
    disk, directory = _member()
    directory.write_left_behind(5 << 32)
    for state in disk.power_loss_states():
        with pytest.raises(StartRefused, match="`sos rejoin /n1`") as refused:
            _load(state)
        assert refused.value.exit_code == EXIT_REMOVED

    decide(disk, directory)

    assert _load(disk).identity.left_behind == 0


def test_a_recovered_epoch_is_kept_with_its_list() -> None:
    """Protocols.md 3.7: it survives restarts, and a release that does not know of it refuses the directory."""
    disk, directory = _member()
    directory.write_recovered(epoch=5 << 32, members=b"\x02list")

    loaded = _load(disk)

    assert (loaded.identity.epoch, loaded.identity.recovered) == (5 << 32, b"\x02list")
    assert isinstance(loaded.identity.formation, Formed)
    assert b'"version":2' in disk.content("/n1/identity")
    loaded.raise_boot()
    assert _load(disk).identity.recovered == b"\x02list"
