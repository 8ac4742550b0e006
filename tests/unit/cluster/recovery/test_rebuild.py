"""Tests of when a damaged node rebuilds automatically, and when it waits for an operator."""

import errno
import os
from collections.abc import Set
from contextlib import closing
from copy import replace
from pathlib import Path

import pytest

from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_REMOVED,
    EXIT_SHORT,
    FatalStop,
    StartRefused,
)
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.schema.codec import encode_formation
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.identity import PARTS, DataDirectory, Formed, lock_stopped, read_identity
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.cluster.bootstrap.quarantine import DamageNote, leave_note
from sos.cluster.recovery.rebuild import (
    load_or_rebuild,
    note_damage,
    rejoin_empty,
    replace_damaged,
    warnings,
)
from sos.config.loader import load
from sos.config.model import Config
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.node.core.startup import open_directory, undo_first_start
from sos.node.startup.launcher import SystemLauncher
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.processes import NodeProcesses
from sos.node.supervisor import RestartPolicy
from sos.raft.transport.boot_numbers import PeerBoots
from tests.support.clock import ManualClock
from tests.support.samples.catalog import formation

DISK = SystemDisk()
OTHER = NodeId(f"n2@{2:016x}")
THREE = frozenset(NodeId(f"n{number}@{number:016x}") for number in (1, 2, 3))


def _config(path: Path, *, seeds: str = "n1=127.0.0.1:9300") -> Config:
    flags = {"data": str(path), "name": "n1", "seeds": seeds}
    return load(flags, environment={"SOS_CLUSTER_KEY": "k" * 32})


def _member(path: Path, *, count: int) -> DataDirectory:
    """Create a formed directory of a cluster that started with ``count`` members."""
    directory = DataDirectory.create(DISK, str(path), name="n1", ids=SystemIds())
    record = replace(formation(), members=formation().members[:count])
    directory.write_formed(cluster_id=record.cluster_id, record=encode_formation(record))
    return directory


def _start(config: Config, clock: ManualClock) -> DataDirectory:
    """Return the directory that a start ends up with while the other members are running."""
    directory = load_or_rebuild(config, disk=DISK, ids=SystemIds(), clock=clock)
    assert directory is not None
    if directory.damage is not None:
        replace_damaged(directory, disk=DISK, path=config.node.data, clock=clock)
    return directory


def test_the_only_member_leaves_no_note(tmp_path: Path) -> None:
    """The only member stops with advice, and nothing is moved or deleted."""
    directory, config = _member(tmp_path, count=1), _config(tmp_path)
    identity = directory.identity
    for listed in (None, frozenset({identity.node})):
        assert not note_damage(config, disk=DISK, identity=identity, listed=listed, why="x")
    with pytest.raises(StartRefused, match="only member"):
        _rejoin(tmp_path)
    assert _start(config, ManualClock()).identity == identity

    with (tmp_path / "identity").open("ab") as file:
        file.write(b"x")
    with pytest.raises(StartRefused) as refused:
        _start(config, ManualClock())
    assert refused.value.exit_code == EXIT_DAMAGE


@pytest.mark.parametrize("known", ["list", "formation", "peers"])
def test_node_with_peers_leaves_a_note(tmp_path: Path, known: str) -> None:
    """The catalog's member list decides. Without it, the formation record or any known peer
    does.
    """
    directory = _member(tmp_path, count=3 if known == "formation" else 1)
    identity, config = directory.identity, _config(tmp_path)
    if known == "peers":
        PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 3)
    listed = frozenset({identity.node, OTHER}) if known == "list" else None

    assert note_damage(config, disk=DISK, identity=identity, listed=listed, why="catalogs differ")
    back = _start(config, ManualClock())

    assert back.identity.node != identity.node
    assert back.identity.formation == identity.formation
    assert not (tmp_path / "damaged").exists()
    (warning,) = warnings(DISK, str(tmp_path), is_member=False)
    assert "catalogs differ" in warning
    assert identity.incarnation in warning
    assert "keep it until this node is a member again" in warning


def test_dangling_quarantine_link_is_refused(tmp_path: Path) -> None:
    """Both the start and `sos rejoin` must fail cleanly, before a new incarnation exists."""
    identity, config = _member(tmp_path, count=3).identity, _config(tmp_path)
    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="rot")
    (tmp_path / "quarantine").symlink_to(tmp_path / "not-mounted")

    with pytest.raises(StartRefused, match="quarantine is a link that leads nowhere"):
        _start(config, ManualClock())
    with pytest.raises(StartRefused, match="quarantine is a link that leads nowhere"):
        _rejoin(tmp_path)

    (tmp_path / "not-mounted").mkdir()
    assert _start(config, ManualClock()).identity.formation == identity.formation


def _damaged(path: Path, *, epoch: int = 0) -> DataDirectory:
    """Return the successor of a damaged member."""
    directory = _member(path, count=3)
    if epoch:
        directory.write_recovered(epoch=epoch, members=b"list")
    identity, config = directory.identity, _config(path)
    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="rot")
    successor = load_or_rebuild(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
    assert successor is not None
    return successor


def _rejoin(
    path: Path,
    *,
    listed: Set[NodeId] | None = THREE,
    name: str | None = None,
    is_served: bool = True,
    is_forced: bool = False,
) -> str:
    return rejoin_empty(
        DISK,
        str(path),
        ids=SystemIds(),
        clock=ManualClock(),
        listed=listed,
        is_served=lambda _: is_served,
        name=name,
        is_forced=is_forced,
    )


def _content(path: Path) -> dict[str, bytes]:
    return {str(file): file.read_bytes() for file in path.rglob("*") if file.is_file()}


def test_a_damaged_directory_stays_as_it_is_while_its_successor_waits(tmp_path: Path) -> None:
    """No change to the successor reaches the disk before it takes the old directory's place."""
    successor = _damaged(tmp_path)
    before = _content(tmp_path)

    successor.raise_boot()

    assert successor.damage == "rot"
    assert _content(tmp_path) == before
    replace_damaged(successor, disk=DISK, path=str(tmp_path), clock=ManualClock())
    back = _start(_config(tmp_path), ManualClock()).identity
    assert back == successor.identity
    assert isinstance(back.formation, Formed)


def test_unformed_node_rebuilds_at_once(tmp_path: Path) -> None:
    """A node that is damaged before formation has no majority to wait for."""
    old = DataDirectory.create(DISK, str(tmp_path), name="n1", ids=SystemIds()).identity
    config = _config(tmp_path)
    assert note_damage(config, disk=DISK, identity=old, listed=None, why="rot")
    back = load_or_rebuild(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
    assert back is not None
    assert back.damage is None
    assert back.identity.node != old.node


def test_damaged_node_from_an_old_epoch_waits_for_an_operator(tmp_path: Path) -> None:
    """The node keeps its old epoch, and only records the later epoch in its identity file."""
    successor = _damaged(tmp_path, epoch=5 << 32)
    assert successor.identity.epoch == 5 << 32
    before, old = _content(tmp_path), successor.old
    assert old is not None

    successor.write_left_behind(6 << 32)

    after = _content(tmp_path)
    assert {path for path in after if after[path] != before[path]} == {str(tmp_path / "identity")}
    found = read_identity(DISK, str(tmp_path))
    assert found is not None
    assert found.identity == replace(old, left_behind=6 << 32)
    with pytest.raises(StartRefused, match="stayed behind") as refused:
        _start(_config(tmp_path), ManualClock())
    assert refused.value.exit_code == EXIT_REMOVED
    two = frozenset({old.node, OTHER})
    said = _rejoin(tmp_path, listed=two, is_served=False)
    assert "a majority of the others rebuilds it" in said


def test_a_cluster_that_shrank_to_one_is_alone(tmp_path: Path) -> None:
    """If the catalog is readable, the current members count, not the former ones."""
    directory = _member(tmp_path, count=3)
    identity = directory.identity
    listed = frozenset({identity.node})
    assert not note_damage(_config(tmp_path), disk=DISK, identity=identity, listed=listed, why="x")


def test_only_member_is_recognized_without_catalog_and_identity(tmp_path: Path) -> None:
    """P1: whatever is damaged, and whichever peers existed once, no other node could restore the
    data.
    """
    identity = _member(tmp_path, count=3).identity
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 3)
    config = _config(tmp_path, seeds="n1=127.0.0.1:9300,n2=127.0.0.1:9400")
    OnlyMember(DISK, str(tmp_path)).mark(is_only=True)
    assert not note_damage(config, disk=DISK, identity=identity, listed=None, why="x")
    with pytest.raises(StartRefused, match="only member"):
        _rejoin(tmp_path)
    sound = (tmp_path / "identity").read_bytes()
    (tmp_path / "identity").write_bytes(b"rot")
    with pytest.raises(StartRefused) as refused:
        _start(config, ManualClock())
    assert refused.value.exit_code == EXIT_DAMAGE
    (tmp_path / "identity").write_bytes(sound)

    OnlyMember(DISK, str(tmp_path)).mark(is_only=False)

    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="x")


def test_an_identity_that_cannot_be_read_is_found_by_the_seeds(tmp_path: Path) -> None:
    """The flags supply the node's name, and the seed list supplies its cluster."""
    old = _member(tmp_path, count=3).identity
    (tmp_path / "identity").write_bytes(b"rot")
    config = _config(tmp_path, seeds="n1=127.0.0.1:9300,n2=127.0.0.1:9400")
    assert _start(config, ManualClock()).identity.node != old.node


def test_rejoin_needs_the_name_if_the_identity_is_unreadable(tmp_path: Path) -> None:
    """The start-up error for such a directory recommends `sos rejoin DIR`."""
    _member(tmp_path, count=3)
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 1)
    with (tmp_path / "identity").open("ab") as file:
        file.write(b"x")
    with pytest.raises(StartRefused, match=r"rejoin .* --name NAME"):
        _rejoin(tmp_path)
    said = _rejoin(tmp_path, name="n1")
    assert said.startswith("n1 is now n1@")
    assert _start(_config(tmp_path), ManualClock()).identity.node in said
    with pytest.raises(StartRefused, match="belongs to node 'n1'"):
        _rejoin(tmp_path, name="n2")


@pytest.mark.parametrize(("name", "why"), [("n2", "belongs to node 'n1'"), ("N1", "must be 1 to")])
def test_rejoin_rejects_a_wrong_name(tmp_path: Path, name: str, why: str) -> None:
    """Once a wrong name is written, the right one would be refused."""
    listed = THREE | {_member(tmp_path, count=3).identity.node}
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 1)
    (tmp_path / "identity").write_bytes(b"rot")
    with pytest.raises(StartRefused, match=why):
        _rejoin(tmp_path, name=name, listed=listed)
    assert not (tmp_path / "quarantine").exists()


def test_rejoin_of_one_of_two_members_needs_force(tmp_path: Path) -> None:
    """The other member alone is not a majority, so it could not promote this node again."""
    directory = _member(tmp_path, count=2)
    two = frozenset({directory.identity.node, OTHER})
    with pytest.raises(StartRefused, match=r"n2 alone is no majority.*--only n2.*--force") as no:
        _rejoin(tmp_path, listed=two)
    # The other member may be rolled back or damaged too.
    assert f"`sos recover {tmp_path} --only n1,n2`" in str(no.value).partition("--only n2")[0]
    assert _start(_config(tmp_path), ManualClock()).identity == directory.identity

    said = _rejoin(tmp_path, listed=two, is_forced=True)

    assert "`sos recover DIR --only n2` there comes first" in said


def test_rejoin_needs_force_if_the_members_are_unknown(tmp_path: Path) -> None:
    """The node may be one of two members. Losing only the identity file does not hide the
    members.
    """
    _member(tmp_path, count=3)
    with pytest.raises(
        StartRefused, match=r"who the members .*--force.* `sos recover` left it out"
    ):
        _rejoin(tmp_path, listed=None)
    (tmp_path / "identity").write_bytes(b"rot")
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 1)
    with pytest.raises(StartRefused, match="n2 alone is no majority"):
        _rejoin(tmp_path, listed=frozenset({NodeId(f"n1@{1:016x}"), OTHER}), name="n1")


def test_one_of_two_members_may_rejoin_after_being_left_behind(tmp_path: Path) -> None:
    """A node that `sos recover` left behind is advised to rejoin in this way."""
    directory = _member(tmp_path, count=2)
    directory.write_left_behind(5 << 32)
    two = frozenset({directory.identity.node, OTHER})
    said = _rejoin(tmp_path, listed=two)
    assert "a majority of the others rebuilds it" in said


def test_repeated_damage_does_not_cause_a_rebuild_loop(tmp_path: Path) -> None:
    """A second rebuild within minutes is refused, however often the node restarts."""
    identity, config, clock = _member(tmp_path, count=3).identity, _config(tmp_path), ManualClock()
    note_damage(config, disk=DISK, identity=identity, listed=None, why="the first")
    back = _start(config, clock).identity
    listed = frozenset({OTHER})
    note_damage(config, disk=DISK, identity=back, listed=listed, why="the second")
    for _ in range(2):
        with pytest.raises(StartRefused, match=r"the second; and .* the first") as refused:
            _start(config, clock)
        assert refused.value.exit_code == EXIT_DAMAGE

    clock.advance(601)
    assert _start(config, clock).identity.node not in (identity.node, back.node)
    assert len(os.listdir(tmp_path / "quarantine")) == 2


def test_rejoin_does_not_delay_a_later_rebuild(tmp_path: Path) -> None:
    """A recent `sos rejoin` does not count as a rebuild."""
    _member(tmp_path, count=3)
    _rejoin(tmp_path)
    config, clock = _config(tmp_path), ManualClock()
    back = _start(config, clock).identity
    note_damage(config, disk=DISK, identity=back, listed=frozenset({OTHER}), why="x")
    assert _start(config, clock).identity.node != back.node


def test_the_supervisor_starts_a_noted_node_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The supervisor restarts after damage only if there is a note, also after a shortage, and
    never in a loop.
    """
    config = _config(tmp_path)
    node = NodeProcesses(config, SystemLauncher(config), SystemClock())
    supervision = SupervisorLoop.__new__(SupervisorLoop)
    starts: list[None] = []
    ends: list[int] = []
    monkeypatch.setattr(node, "start", lambda: starts.append(None))
    monkeypatch.setattr(supervision, "finish", ends.append)
    reviver = RestartPolicy(supervision)
    node.exit_code = EXIT_DAMAGE
    reviver.on_dead(node)
    assert (len(starts), ends) == (0, [EXIT_DAMAGE])

    identity = _member(tmp_path, count=3).identity
    note_damage(config, disk=DISK, identity=identity, listed=None, why="x")
    node.exit_code = EXIT_DISK
    reviver.on_dead(node)
    assert (len(starts), ends) == (0, [EXIT_DAMAGE, EXIT_DISK])
    node.exit_code = EXIT_DAMAGE
    reviver.on_dead(node)
    reviver.on_dead(node)
    assert (len(starts), ends) == (1, [EXIT_DAMAGE, EXIT_DISK, EXIT_DAMAGE])

    node.exit_code = EXIT_SHORT  # A shortage has its own restart allowance.
    reviver.on_dead(node)
    reviver.on_dead(node)
    assert (len(starts), ends[3:]) == (2, [EXIT_SHORT])
    assert capsys.readouterr().err.count("twice within a minute") == 2


@pytest.mark.parametrize("is_filled", [False, True], ids=["as it was made", "filled meanwhile"])
def test_a_refused_first_start_removes_only_what_it_made(tmp_path: Path, is_filled: bool) -> None:
    """P16: a first start can wait for days, during which an operator may move old blobs into it."""
    opened = open_directory(_config(tmp_path), disk=DISK, ids=SystemIds(), clock=ManualClock())
    moved = tmp_path / "blobs" / "last-copy"
    if is_filled:
        moved.touch()

    undo_first_start(opened, str(tmp_path))

    opened.lock.close()
    assert moved.exists() if is_filled else not os.listdir(tmp_path)


def test_refused_first_start_keeps_what_it_cannot_list(tmp_path: Path) -> None:
    """If the directory cannot be listed, the refusal must still be reported without a traceback."""
    opened = open_directory(_config(tmp_path), disk=DISK, ids=SystemIds(), clock=ManualClock())
    (tmp_path / "blobs").rename(tmp_path / "elsewhere")
    (tmp_path / "blobs").touch()

    with closing(opened.lock):
        undo_first_start(opened, str(tmp_path))

    assert (tmp_path / "identity").exists()


def _quarantined(path: Path) -> list[str]:
    return sorted(aside.name for aside in (path / "quarantine").iterdir())


def test_rejoin_is_refused_while_no_other_member_serves(tmp_path: Path) -> None:
    """P1: if all three directories were copied or damaged, each could otherwise be wiped in
    turn.
    """
    _member(tmp_path, count=3)
    before = _content(tmp_path)
    with pytest.raises(StartRefused, match="could not be rebuilt") as no:
        _rejoin(tmp_path, is_served=False)
    assert "`sos recover` with this node among the survivors" in str(no.value)
    assert _content(tmp_path).items() >= before.items()
    assert "is now n1@" in _rejoin(tmp_path, is_served=False, is_forced=True)


def test_quarantine_is_kept_until_the_node_is_a_member_again(tmp_path: Path) -> None:
    """P1: the first quarantine may be all that is left of the data, unlike the later, empty
    ones.
    """
    old = _member(tmp_path, count=3).identity
    _rejoin(tmp_path)
    (first,) = _quarantined(tmp_path)
    assert first.endswith(old.incarnation)
    assert "is empty already: start it" in _rejoin(tmp_path)
    for number in range(4):  # The disk corrupts every new incarnation.
        (tmp_path / "journal" / "incarnation").write_text("0" * 16 + "\n")
        _rejoin(tmp_path)
        assert len(_quarantined(tmp_path)) == number + 2
    assert first in _quarantined(tmp_path)


def test_recover_does_not_delay_a_later_rebuild(tmp_path: Path) -> None:
    """A quarantine made by `sos recover`, even an interrupted one, does not count as a rebuild."""
    directory = _member(tmp_path, count=3)
    directory.reset_part("journal", wall_ms=ManualClock().wall_ms(), why="rot")
    config, identity = _config(tmp_path), directory.identity
    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="more rot")
    back = load_or_rebuild(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
    assert back is not None
    assert back.damage == "more rot"


def test_only_survivor_does_not_wait_after_an_interrupted_recover(tmp_path: Path) -> None:
    """The node would wait forever, holding the lock that the repeated command needs."""
    identity = _member(tmp_path, count=1).identity
    OnlyMember(DISK, str(tmp_path)).mark(is_only=True)
    note = DamageNote(incarnation=identity.incarnation, why="rot", until_epoch=1)
    leave_note(DISK, str(tmp_path), note)

    with pytest.raises(StartRefused, match="`sos recover` was cut short"):
        _start(_config(tmp_path), ManualClock())


class _DenyingDisk(SystemDisk):
    """A disk that denies access to ``directories``, even if the tests run as root."""

    def __init__(self, *directories: Path) -> None:
        self._below = tuple(f"{directory}/" for directory in directories)

    def exists(self, path: str) -> bool:
        return not path.startswith(self._below) and super().exists(path)

    def open(self, path: str, *, writable: bool = False) -> SystemFile:
        self._check(path)
        return super().open(path, writable=writable)

    def listing(self, path: str) -> list[str]:
        self._check(f"{path}/")
        return super().listing(path)

    def _check(self, path: str) -> None:
        if path.startswith(self._below):
            raise PermissionError(errno.EACCES, "Permission denied", path)


def test_parts_that_may_not_be_read_are_no_empty_directory(tmp_path: Path) -> None:
    """Treating them as empty would write a new identity, and the start after `chown` would delete
    them.
    """
    _member(tmp_path, count=1)
    (tmp_path / "identity").unlink()
    disk = _DenyingDisk(*(tmp_path / part for part in PARTS))

    with pytest.raises(FatalStop, match="Permission denied"):
        load_or_rebuild(_config(tmp_path), disk=disk, ids=SystemIds(), clock=ManualClock())


def test_unreadable_identity_is_not_reported_as_missing(tmp_path: Path) -> None:
    """An operator who believed that would leave the node out of `sos recover`."""
    _member(tmp_path, count=3)

    with pytest.raises(StartRefused, match="Permission denied"):
        lock_stopped(_DenyingDisk(tmp_path), str(tmp_path))
