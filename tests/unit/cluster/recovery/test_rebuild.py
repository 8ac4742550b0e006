"""When a damaged node comes back by itself, and when it stops and waits for a person (protocols.md 1.2)."""

from __future__ import annotations

import errno
import os
from collections.abc import Set
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from sos.base.clock import ManualClock, SystemClock, SystemIds
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_REMOVED,
    EXIT_SHORT,
    FatalStop,
    StartRefused,
)
from sos.catalog.schema.codec import encode_formation
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.identity import PARTS, DataDirectory, Formed, lock_stopped, read_identity
from sos.cluster.recovery.only_member import OnlyMember
from sos.cluster.recovery.quarantine import Note, leave_note
from sos.cluster.recovery.rebuild import (
    load_or_return,
    note_damage,
    rejoin_empty,
    take_place,
    warnings,
)
from sos.config.loader import Config, load
from sos.host.disk import SystemDisk, SystemFile
from sos.node.launcher import SystemLauncher
from sos.node.startup import open_directory, remove_unpromised
from sos.node.supervisor import Node, Supervision, _Reviver
from sos.raft.transport.boot_numbers import PeerBoots
from tests.support.samples.catalog import formation

DISK = SystemDisk()
OTHER = NodeId(f"n2@{2:016x}")
THREE = frozenset(NodeId(f"n{number}@{number:016x}") for number in (1, 2, 3))


def _config(path: Path, *, seeds: str = "n1=127.0.0.1:9300") -> Config:
    flags = {"data": str(path), "name": "n1", "seeds": seeds}
    return load(flags, environment={"SOS_CLUSTER_KEY": "k" * 32})


def _member(path: Path, *, count: int) -> DataDirectory:
    """A formed directory of a cluster that began with ``count`` members."""
    directory = DataDirectory.create(DISK, str(path), name="n1", ids=SystemIds())
    record = replace(formation(), members=formation().members[:count])
    directory.write_formed(cluster_id=record.cluster_id, record=encode_formation(record))
    return directory


def _start(config: Config, clock: ManualClock) -> DataDirectory:
    """What a start goes on with, the others running."""
    directory = load_or_return(config, disk=DISK, ids=SystemIds(), clock=clock)
    assert directory is not None
    if directory.damage is not None:
        take_place(directory, disk=DISK, path=config.node.data, clock=clock)
    return directory


def test_the_only_member_leaves_no_note(tmp_path: Path) -> None:
    """In a cluster of one it stops and says what to do; nothing is moved, nothing deleted."""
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
def test_whoever_has_company_leaves_one(tmp_path: Path, known: str) -> None:
    """Protocols.md 1.2: the catalog's list decides; without it the formation, or that a peer was ever seen."""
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


def test_nothing_is_put_aside_behind_a_link_that_leads_nowhere(tmp_path: Path) -> None:
    """The start ended with a traceback; `sos rejoin` failed after it had made a new incarnation."""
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
    """The successor of a damaged member."""
    directory = _member(path, count=3)
    if epoch:
        directory.write_recovered(epoch=epoch, members=b"list")
    identity, config = directory.identity, _config(path)
    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="rot")
    successor = load_or_return(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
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
    """Protocols.md 1.2: nothing that a start, or meeting the others, does to the successor reaches the disk."""
    successor = _damaged(tmp_path)
    before = _content(tmp_path)

    successor.raise_boot()

    assert successor.damage == "rot"
    assert _content(tmp_path) == before
    take_place(successor, disk=DISK, path=str(tmp_path), clock=ManualClock())
    back = _start(_config(tmp_path), ManualClock()).identity
    assert back == successor.identity
    assert isinstance(back.formation, Formed)


def test_who_never_held_anything_begins_anew_at_once(tmp_path: Path) -> None:
    """A first start that was damaged has no majority to wait for: perhaps none has formed yet."""
    old = DataDirectory.create(DISK, str(tmp_path), name="n1", ids=SystemIds()).identity
    config = _config(tmp_path)
    assert note_damage(config, disk=DISK, identity=old, listed=None, why="rot")
    back = load_or_return(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
    assert back is not None
    assert back.damage is None
    assert back.identity.node != old.node


def test_a_damaged_node_that_stayed_behind_waits_for_a_person(tmp_path: Path) -> None:
    """Decisions 81, 86: it is of its old epoch, and all that changes in its directory is what it heard of a later one."""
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
    assert "a majority of the others heals it" in said


def test_a_cluster_that_shrank_to_one_is_alone(tmp_path: Path) -> None:
    """Where its catalog can be read, who is listed now counts, not who was once."""
    directory = _member(tmp_path, count=3)
    identity = directory.identity
    listed = frozenset({identity.node})
    assert not note_damage(_config(tmp_path), disk=DISK, identity=identity, listed=listed, why="x")


def test_the_only_member_in_force_is_known_without_catalog_and_identity(tmp_path: Path) -> None:
    """P1: whatever else is damaged, and whoever was there once: nobody could give back what it would put aside."""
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
    """Protocols.md 1.2: its name is that of the flags, and its cluster that of the seed list."""
    old = _member(tmp_path, count=3).identity
    (tmp_path / "identity").write_bytes(b"rot")
    config = _config(tmp_path, seeds="n1=127.0.0.1:9300,n2=127.0.0.1:9400")
    assert _start(config, ManualClock()).identity.node != old.node


def test_a_directory_that_forgot_its_name_is_told(tmp_path: Path) -> None:
    """`sos rejoin DIR` is what the refusal of such a directory advises."""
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
def test_a_directory_that_forgot_its_name_takes_no_other(
    tmp_path: Path, name: str, why: str
) -> None:
    """Bad input: once it is written, the right one would be refused."""
    listed = THREE | {_member(tmp_path, count=3).identity.node}
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 1)
    (tmp_path / "identity").write_bytes(b"rot")
    with pytest.raises(StartRefused, match=why):
        _rejoin(tmp_path, name=name, listed=listed)
    assert not (tmp_path / "quarantine").exists()


def test_one_of_two_members_is_emptied_only_if_a_person_insists(tmp_path: Path) -> None:
    """Protocols.md 3.7: the other one is no majority, so nobody could admit it again."""
    directory = _member(tmp_path, count=2)
    two = frozenset({directory.identity.node, OTHER})
    with pytest.raises(StartRefused, match=r"n2 alone is no majority.*--only n2.*--force") as no:
        _rejoin(tmp_path, listed=two)
    # The other one may have been put back, or be damaged, too.
    assert f"`sos recover {tmp_path} --only n1,n2`" in str(no.value).partition("--only n2")[0]
    assert _start(_config(tmp_path), ManualClock()).identity == directory.identity

    said = _rejoin(tmp_path, listed=two, is_forced=True)

    assert "`sos recover DIR --only n2` there comes first" in said


def test_who_cannot_tell_the_members_is_emptied_only_if_a_person_insists(tmp_path: Path) -> None:
    """Protocols.md 3.7: it may be one of two. A lost identity alone hides nothing."""
    _member(tmp_path, count=3)
    with pytest.raises(
        StartRefused, match=r"who the members .*--force.* `sos recover` left it out"
    ):
        _rejoin(tmp_path, listed=None)
    (tmp_path / "identity").write_bytes(b"rot")
    PeerBoots.load(DISK, str(tmp_path)).saw(OTHER, 1)
    with pytest.raises(StartRefused, match="n2 alone is no majority"):
        _rejoin(tmp_path, listed=frozenset({NodeId(f"n1@{1:016x}"), OTHER}), name="n1")


def test_one_of_two_is_emptied_once_the_other_went_on(tmp_path: Path) -> None:
    """Decision 81: whoever stayed behind a `sos recover` is told to come back like this."""
    directory = _member(tmp_path, count=2)
    directory.write_left_behind(5 << 32)
    two = frozenset({directory.identity.node, OTHER})
    said = _rejoin(tmp_path, listed=two)
    assert "a majority of the others heals it" in said


def test_damage_upon_damage_does_not_spin(tmp_path: Path) -> None:
    """The second one within minutes is refused until they passed, over any number of restarts."""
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


def test_what_a_person_asked_for_is_no_damage(tmp_path: Path) -> None:
    """After `sos rejoin` a damaged directory is emptied like any other."""
    _member(tmp_path, count=3)
    _rejoin(tmp_path)
    config, clock = _config(tmp_path), ManualClock()
    back = _start(config, clock).identity
    note_damage(config, disk=DISK, identity=back, listed=frozenset({OTHER}), why="x")
    assert _start(config, clock).identity.node != back.node


def test_the_supervisor_starts_a_noted_node_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After damage, only with a note; after a shortage; and not again and again."""
    config = _config(tmp_path)
    node = Node(config, SystemLauncher(config), SystemClock())
    supervision = Supervision.__new__(Supervision)
    starts: list[None] = []
    ends: list[int] = []
    monkeypatch.setattr(node, "start", lambda: starts.append(None))
    monkeypatch.setattr(supervision, "finish", ends.append)
    reviver = _Reviver(supervision)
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

    node.exit_code = EXIT_SHORT  # scenario 44; it has its own turn
    reviver.on_dead(node)
    reviver.on_dead(node)
    assert (len(starts), ends[3:]) == (2, [EXIT_SHORT])
    assert capsys.readouterr().err.count("twice within a minute") == 2


@pytest.mark.parametrize("is_filled", [False, True], ids=["as it was made", "filled meanwhile"])
def test_a_refused_first_start_removes_only_what_it_made(tmp_path: Path, is_filled: bool) -> None:
    """P16: it may wait for days before it is refused, and a person move the blobs of the old disk here."""
    opened = open_directory(_config(tmp_path), disk=DISK, ids=SystemIds(), clock=ManualClock())
    moved = tmp_path / "blobs" / "last-copy"
    if is_filled:
        moved.touch()

    remove_unpromised(opened, str(tmp_path))

    opened.lock.close()
    assert moved.exists() if is_filled else not os.listdir(tmp_path)


def test_a_refused_first_start_leaves_what_it_cannot_look_at(tmp_path: Path) -> None:
    """As without descriptors: the reason of the refusal is told, and no traceback."""
    opened = open_directory(_config(tmp_path), disk=DISK, ids=SystemIds(), clock=ManualClock())
    (tmp_path / "blobs").rename(tmp_path / "elsewhere")
    (tmp_path / "blobs").touch()

    with closing(opened.lock):
        remove_unpromised(opened, str(tmp_path))

    assert (tmp_path / "identity").exists()


def _asides(path: Path) -> list[str]:
    return sorted(aside.name for aside in (path / "quarantine").iterdir())


def test_no_member_is_emptied_while_nobody_could_heal_it(tmp_path: Path) -> None:
    """P1: of three that were all moved by a copying tool, or are all damaged, each would have been emptied in turn."""
    _member(tmp_path, count=3)
    before = _content(tmp_path)
    with pytest.raises(StartRefused, match="nobody could heal it") as no:
        _rejoin(tmp_path, is_served=False)
    assert "`sos recover` with this node among the survivors" in str(no.value)
    assert _content(tmp_path).items() >= before.items()
    assert "is now n1@" in _rejoin(tmp_path, is_served=False, is_forced=True)


def test_what_was_put_aside_stays_until_the_node_was_a_member_again(tmp_path: Path) -> None:
    """P1: it may be all that is left; only what came after it was worth nothing."""
    old = _member(tmp_path, count=3).identity
    _rejoin(tmp_path)
    (first,) = _asides(tmp_path)
    assert first.endswith(old.incarnation)
    assert "is empty already: start it" in _rejoin(tmp_path)
    for number in range(4):  # its disk damages whatever begins on it
        (tmp_path / "journal" / "incarnation").write_text("0" * 16 + "\n")
        _rejoin(tmp_path)
        assert len(_asides(tmp_path)) == number + 2
    assert first in _asides(tmp_path)


def test_what_recover_made_again_was_no_return(tmp_path: Path) -> None:
    """A start after it, or after one that was cut short, does not speak of a node that came back empty."""
    directory = _member(tmp_path, count=3)
    directory.begin_part_anew("journal", wall_ms=ManualClock().wall_ms(), why="rot")
    config, identity = _config(tmp_path), directory.identity
    assert note_damage(config, disk=DISK, identity=identity, listed=None, why="more rot")
    back = load_or_return(config, disk=DISK, ids=SystemIds(), clock=ManualClock())
    assert back is not None
    assert back.damage == "more rot"


def test_the_only_survivor_does_not_wait_for_others_after_half_a_recover(tmp_path: Path) -> None:
    """It would have waited for ever, and held the lock that the repeated command needs."""
    identity = _member(tmp_path, count=1).identity
    OnlyMember(DISK, str(tmp_path)).mark(is_only=True)
    note = Note(incarnation=identity.incarnation, why="rot", until_epoch=1)
    leave_note(DISK, str(tmp_path), note)

    with pytest.raises(StartRefused, match="`sos recover` was cut short"):
        _start(_config(tmp_path), ManualClock())


class _ShutOut(SystemDisk):
    """As for a user without rights in ``directories``; root would have them all."""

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
    """Restored by root and without the identity: a new one was written, and the start after `chown` deleted all parts."""
    _member(tmp_path, count=1)
    (tmp_path / "identity").unlink()
    disk = _ShutOut(*(tmp_path / part for part in PARTS))

    with pytest.raises(FatalStop, match="Permission denied"):
        load_or_return(_config(tmp_path), disk=disk, ids=SystemIds(), clock=ManualClock())


def test_the_wrong_user_is_not_told_that_a_survivor_has_no_identity(tmp_path: Path) -> None:
    """Who believes that leaves it out of `sos recover`."""
    _member(tmp_path, count=3)

    with pytest.raises(StartRefused, match="Permission denied"):
        lock_stopped(_ShutOut(tmp_path), str(tmp_path))
