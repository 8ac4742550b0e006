"""What `sos recover` makes of a damaged directory, on real files (protocols.md 3.7)."""

from __future__ import annotations

import errno
import itertools
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import lmdb
import pytest

from sos.base.clock import ManualClock, SystemIds
from sos.base.errors import EXIT_DAMAGE, EXIT_SHORT, StartRefused
from sos.base.limits import MIB
from sos.blob.store.layout import blob_path, prepare_directories
from sos.catalog.integrity.probe import probe
from sos.catalog.schema import keys
from sos.catalog.schema.codec import encode_formation
from sos.catalog.schema.commands import Command, ReportHolders
from sos.catalog.schema.model import FormationRecord, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cli.recover import _picture, next_steps
from sos.cli.rejoin import rejoin
from sos.cluster.bootstrap.identity import (
    MARK_NAME,
    PARTS,
    DataDirectory,
    lock_directory,
    read_identity,
)
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.force_recover import Survey, listed_members, recover
from sos.cluster.recovery.quarantine import Note
from sos.cluster.recovery.salvage import Use, journal_of
from sos.cluster.schedulers.snapshot_install import encode_point
from sos.host.disk import SystemDisk
from sos.raft.api import EntryKind, LogEntry
from sos.raft.engine import COMMAND, NO_OP
from sos.raft.epochs import count_of
from sos.raft.log.journal import open_journal
from sos.raft.snapshot import SnapshotPoint, check_attached
from sos.tools.verify.directory import verify_directory
from sos.tools.verify.findings import Progress
from tests.support.samples.catalog import (
    ROOT,
    Log,
    blob_body,
    blob_id,
    copy,
    create_bucket,
    formation,
    inline_body,
    put,
    run,
)

APPLIED, LAST = 4, 6
BODY = b"a small body"


class _Killed(BaseException):
    """The command ends here."""


class _DyingDisk(SystemDisk):
    """Ends the command instead of its ``at``-th change of a name."""

    def __init__(self, at: int) -> None:
        self._left = at

    def _change(self) -> None:
        self._left -= 1
        if self._left < 0:
            raise _Killed

    def rename(self, old: str, new: str) -> None:
        self._change()
        super().rename(old, new)

    def unlink(self, path: str) -> None:
        self._change()
        super().unlink(path)

    def mkdir(self, path: str) -> None:
        self._change()
        super().mkdir(path)


def _member(
    path: Path, *, first: int = 1, last: int = LAST, is_listed: bool = True
) -> FormationRecord:
    """A member whose log goes on after its catalog; ``first``, ``last``: where its journal begins and ends.

    ``is_listed``: else its list has another incarnation of it.
    """
    disk = SystemDisk()
    directory = DataDirectory.create(disk, str(path), name="n1", ids=SystemIds())
    own, *others = formation().members
    own = replace(
        own, name="n1", node=directory.identity.node if is_listed else NodeId(f"n1@{0:016x}")
    )
    record = replace(formation(), members=(own, *others))
    directory.write_formed(cluster_id=record.cluster_id, record=encode_formation(record))
    store = CatalogStore.create(path / "catalog", record)
    log = Log()
    for command in (create_bucket(), put("the-key", inline_body(9, BODY)), copy("the-key", "copy")):
        run(store, log, command)
    assert store.applied() == (APPLIED, 1)
    store.close()
    journal = open_journal(
        disk,
        str(path / "journal"),
        incarnation=directory.identity.incarnation,
        segment_bytes=MIB,
    )
    for index in range(first, last + 1):
        journal.add(NO_OP, index, int(index > 1))
    journal.setCurrentTerm(1, None)
    journal.close()
    return record


def _damage_journal(path: Path) -> None:
    (segment,) = (path / "journal").glob("*.seg")
    data = bytearray(segment.read_bytes())
    data[580] ^= 1
    segment.write_bytes(data)


def _damage_vote(path: Path) -> None:
    (path / "journal" / "vote").write_bytes(b"rot")


def _damage_catalog(path: Path) -> None:
    os.truncate(path / "catalog" / "1" / "data.mdb", 8192)


def _damage_body(path: Path, part: bytes = BODY) -> None:
    file = path / "catalog" / "1" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(part, part.upper()))


def _damage_identity(path: Path) -> None:
    with (path / "identity").open("ab") as file:
        file.write(b"rot")


def _older_journal(path: Path) -> None:
    """Sound in itself, and of a time before the last entry of the catalog."""
    store = CatalogStore.open(path / "catalog")
    later = range(APPLIED + 1, LAST + 2)
    store.apply([LogEntry(index=i, term=1, kind=EntryKind.NOOP, payload=b"") for i in later])
    store.close()


def _forked_journal(path: Path) -> None:
    """Of an earlier term, and longer than what the catalog has applied since: its end was never committed."""
    with closing(CatalogStore.open(path / "catalog")) as store:
        store.apply([LogEntry(index=APPLIED + 1, term=2, kind=EntryKind.NOOP, payload=b"")])


def _note(path: Path) -> None:
    """Damage that only others saw."""
    found = DataDirectory.load(SystemDisk(), str(path), name="n1")
    assert found is not None
    note = Note(incarnation=found.identity.incarnation, why="catalogs differ")
    quarantine.leave_note(SystemDisk(), str(path), note)


def _recover(path: Path, disk: SystemDisk | None = None, *, is_sure: bool = True) -> Survey:
    survey, _ = recover(
        disk or SystemDisk(), str(path), ["n1"], clock=ManualClock(), is_sure=is_sure
    )
    return survey


def _check_starts(path: Path, applied: int) -> None:
    """As a start does: whole, in a new epoch, and the journal goes on where the catalog ends."""
    disk = SystemDisk()
    directory = DataDirectory.load(disk, str(path), name="n1")
    assert directory is not None
    assert directory.wiped_parts() == ()
    assert directory.identity.epoch > 0
    assert not (path / "damaged").exists()
    store = CatalogStore.open(path / "catalog")
    journal = open_journal(disk, str(path / "journal"), incarnation=directory.identity.incarnation)
    check_attached(journal, store.applied())
    assert store.applied()[0] == applied
    journal.close()
    store.close()


CASES = [
    (_damage_catalog, 1, Use.LOG, True, 1, LAST),
    (_damage_body, 1, Use.LOG, True, 1, LAST),
    (_damage_body, 3, Use.MENDED, True, APPLIED, LAST),
    (_note, 1, Use.LOG, False, 1, LAST),
    (_damage_journal, 1, Use.CATALOG, False, APPLIED, APPLIED),
    (_damage_vote, 3, Use.VOTE, True, APPLIED, LAST),
    (lambda path: (path / "journal" / "vote").unlink(), 1, Use.VOTE, True, APPLIED, LAST),
    (_older_journal, 1, Use.CATALOG, False, LAST + 1, LAST + 1),
    (lambda _: None, APPLIED + 1, Use.CATALOG, False, APPLIED, APPLIED),  # an older catalog
    (_forked_journal, 1, Use.CATALOG, False, APPLIED + 1, APPLIED + 1),
    (_note, 3, Use.ALL, False, APPLIED, LAST),
    (_damage_identity, 1, Use.ALL, False, APPLIED, LAST),
]


@pytest.mark.parametrize(("damage", "first", "use", "is_whole", "applied", "last"), CASES)
def test_what_is_left_is_used(
    tmp_path: Path,
    damage: Callable[[Path], None],
    first: int,
    use: Use,
    is_whole: bool,
    applied: int,
    last: int,
) -> None:
    """The whole log before all; a catalog alone, with what it lacks told."""
    _member(tmp_path, first=first)
    damage(tmp_path)

    survey = _recover(tmp_path)

    assert survey.salvage is not None
    assert (survey.salvage.use, survey.salvage.is_whole) == (use, is_whole)
    assert (survey.applied_index, survey.last_index) == (applied, last)
    assert len(survey.members.members) == 3
    # until another survivor told what came after, a second recover says that it may be lost
    assert _recover(tmp_path, is_sure=False).lacks_after == (None if is_whole else last)
    _check_starts(tmp_path, applied)


def test_a_remade_identity_leaves_room_for_later_starts(tmp_path: Path) -> None:
    """Its boot number is the clock's seconds, and the upper half of the sequence of holder reports, which has 63 bits."""
    _member(tmp_path)
    _damage_identity(tmp_path)
    in_2040 = ManualClock(wall_ms=2_210_000_000_000)

    recover(SystemDisk(), str(tmp_path), ["n1"], clock=in_2040, is_sure=True)

    found = read_identity(SystemDisk(), str(tmp_path))
    assert found is not None
    assert 1 << 30 < found.identity.boot < (1 << 31) - 1_000_000


def _epoch(path: Path) -> int:
    found = read_identity(SystemDisk(), str(path))
    assert found is not None
    return count_of(found.identity.epoch)


def _damage_branch(path: Path) -> None:
    """A key that parts two leaves; every row is sound."""
    with closing(CatalogStore.open(path / "catalog")) as store:
        run(store, Log(index=APPLIED, requests=APPLIED), *(put(f"many-{n:03}") for n in range(99)))
    file = path / "catalog" / "1" / "data.mdb"
    data = bytearray(file.read_bytes())
    found = re.finditer(rb"many-\d{3}", data)
    # The flags of an LMDB page: 1 is a branch.
    data[next(one.start() for one in found if data[one.start() // 4096 * 4096 + 10] == 1) + 5] += 1
    file.write_bytes(data)


def _damage_body_and_lose_key(path: Path) -> None:
    with lmdb.open(str(path / "catalog" / "1")) as opened, opened.begin(write=True) as transaction:
        assert transaction.delete(keys.access_key_key(ROOT))
    _damage_body(path)


@pytest.mark.parametrize(
    ("damage", "told"),
    [
        (_damage_body, "LOST: the bytes of 1 small objects"),
        (_damage_body_and_lose_key, "MAY BE LOST: a change of an access key"),
        (_damage_branch, "nothing that was acknowledged is lost"),
    ],
)
def test_mending_tells_what_it_costs(
    tmp_path: Path, damage: Callable[[Path], None], told: str
) -> None:
    """Decision 95: the record sum says whether it is only that."""
    _member(tmp_path, first=3)
    damage(tmp_path)

    survey, plan = recover(SystemDisk(), str(tmp_path), ["n1"], clock=ManualClock(), is_sure=True)

    assert survey.salvage is not None
    assert survey.salvage.use is Use.MENDED
    assert _picture(survey, replace(plan, may_lose=False))[-1].startswith(told)
    probe(tmp_path / "catalog")


@pytest.mark.parametrize(
    ("part", "only", "told"),
    [(b"the-key", ["n1"], "cannot be mended"), (BODY, ["n1", "n2"], "with this node alone")],
)
def test_only_bodies_are_given_up_and_only_by_the_last_one(
    tmp_path: Path, part: bytes, only: list[str], told: str
) -> None:
    """Decision 95: an object must not vanish, and a mended catalog differs from that of another survivor."""
    _member(tmp_path, first=3)
    _damage_body(tmp_path, part)
    before = {*tmp_path.rglob("*"), tmp_path / "lock"}

    with pytest.raises(StartRefused, match=told):
        recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=True)

    assert set(tmp_path.rglob("*")) == before


@pytest.mark.parametrize(
    "damage", [_damage_catalog, _damage_journal, _damage_identity, _damage_body]
)
def test_a_command_that_was_cut_short_is_repeated(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    """P16: wherever it ends, no start uses the directory before the command has ended once; it ends in one epoch."""
    epochs = set()
    for at in itertools.count():
        path = tmp_path / str(at)
        path.mkdir()
        _member(path, first=3 if damage is _damage_body else 1)
        damage(path)
        try:
            _recover(path, _DyingDisk(at))
        except _Killed:
            note = quarantine.read_note(SystemDisk(), str(path))
            assert note is not None or not (path / "quarantine").exists()
            _recover(path)
            _check_starts(path, 1 if damage is _damage_catalog else APPLIED)
            epochs.add(_epoch(path))
        else:
            assert epochs == {_epoch(path)}
            assert at > (1 if damage is _damage_identity else 7 if damage is _damage_body else 8)
            return


def test_a_follower_that_was_cut_short_stays_in_the_epoch_of_the_others(tmp_path: Path) -> None:
    """P16: with the note of its damage left over, the repeated command began another epoch, and ended the others."""
    for at in itertools.count():
        path = tmp_path / str(at)
        path.mkdir()
        _member(path, first=3)
        _note(path)
        follow = partial(recover, path=str(path), only=["n1", "n2"], is_sure=True, begun=1)
        try:
            follow(_DyingDisk(at), clock=ManualClock())
        except _Killed:
            follow(SystemDisk(), clock=ManualClock())
            assert _epoch(path) == 1
        else:
            assert at > 1
            return


def test_rejoin_touches_nothing_of_a_node_that_started_while_it_asked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A supervisor tries again every few seconds; the look for the members cleans up as a start does."""
    _member(tmp_path)
    coming = tmp_path / "catalog" / "incoming" / "copy"
    coming.parent.mkdir()
    coming.touch()

    with ExitStack() as running:

        def start(_: str) -> None:
            running.enter_context(closing(lock_directory(SystemDisk(), str(tmp_path))))

        monkeypatch.setattr("sos.cli.rejoin.confirm", start)
        with pytest.raises(StartRefused, match="in use"):
            rejoin([str(tmp_path)], standalone_mode=False)

    assert coming.exists()


def test_verify_reads_the_blobs_that_an_emptied_member_kept(tmp_path: Path) -> None:
    """They may be the last copies; and a journal that no start has made yet is no damage."""
    _member(tmp_path)
    prepare_directories(str(tmp_path / "blobs"))
    rotten = Path(blob_path(str(tmp_path / "blobs"), blob_id(1)))
    rotten.write_bytes(b"rot" * 99)
    rejoin([str(tmp_path), "--force", "--yes"], standalone_mode=False)
    told: list[Progress] = []

    report = verify_directory(tmp_path, on_progress=told.append)

    assert [tmp_path / one.where for one in report.findings if one.is_damage] == [rotten]
    assert told[-1].done == told[-1].total == 1


@pytest.mark.parametrize(
    "damage", [lambda _: None, _damage_catalog, _damage_journal, _damage_identity]
)
def test_whatever_is_left_tells_the_members(tmp_path: Path, damage: Callable[[Path], None]) -> None:
    """Protocols.md 3.7: `sos rejoin` asks, mostly for a damaged directory; a copy tells as well as the original."""
    (tmp_path / "original").mkdir()
    record = _member(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    for name in ("original", "copy"):
        damage(tmp_path / name)
        listed = listed_members(SystemDisk(), str(tmp_path / name), ManualClock())
        assert listed == frozenset(member.node for member in record.members)


def test_a_directory_of_no_use_gets_one_advice(tmp_path: Path) -> None:
    """Not that of a start as well, which names the command that has just refused."""
    _member(tmp_path)
    _damage_journal(tmp_path)
    _damage_catalog(tmp_path)

    with pytest.raises(StartRefused, match="nothing is left to go on with") as refused:
        _recover(tmp_path)

    assert "sos recover" not in str(refused.value)


def test_a_learner_goes_on_if_nothing_else_is_left(tmp_path: Path) -> None:
    """Decision 108: only alone, with its address, and told that it may lack writes and ends nobody."""
    record = _member(tmp_path, is_listed=False)
    run_only = partial(recover, SystemDisk(), str(tmp_path), clock=ManualClock(), is_sure=True)
    own, other = "n1=10.0.0.1:7000", record.members[1].node
    for only in (["n1"], ["n1=nowhere"], [own, other], [other], []):
        with pytest.raises(StartRefused, match="Only if none is: `--only n1=HOST:PORT`"):
            run_only(only)

    survey, plan = run_only([own])

    assert (plan.others, len(plan.lost)) == (f"{survey.node}=10.0.0.1:7000", 3)
    assert any("MAY BE LOST" in line for line in _picture(survey, plan))
    assert "they would not stop" in next_steps(survey, plan)[-1]
    _check_starts(tmp_path, APPLIED)
    assert run_only([own])[1].is_done


@pytest.mark.parametrize("is_listed", [True, False], ids=["member", "learner"])
def test_what_was_put_aside_and_never_healed_is_the_only_copy(
    tmp_path: Path, is_listed: bool
) -> None:
    """P16: that catalog may be newer than all that the learner was sent; the sweep took the files that only it names."""
    disk, path = SystemDisk(), str(tmp_path)
    _member(tmp_path, is_listed=is_listed)
    (tmp_path / "quarantine" / "before" / "catalog").mkdir(parents=True)

    recover(disk, path, ["n1=10.0.0.1:7000"], clock=ManualClock(), is_sure=True)

    assert quarantine.has_only_copy(disk, path) != is_listed


def test_a_learner_goes_on_that_died_right_after_it_installed_a_copy(tmp_path: Path) -> None:
    """Decision 108: its journal is still empty, and its catalog has everything. It was refused as no member."""
    _member(tmp_path, last=1, is_listed=False)
    entries = ((NO_OP, APPLIED - 1, 1), (NO_OP, APPLIED, 1))
    with closing(CatalogStore.open(tmp_path / "catalog")) as store:
        store.copy_snapshot(tmp_path / "copy")
        point = SnapshotPoint(index=APPLIED, term=1, entries=entries)
        store.install_snapshot(tmp_path / "copy", encode_point(point))

    only = ["n1=10.0.0.1:7000"]
    survey, plan = recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=True)

    assert (plan.is_apart, survey.salvage, survey.last_index) == (True, None, APPLIED)


def test_blobs_that_no_survivor_has_are_told(tmp_path: Path) -> None:
    """P1: two of three have every entry, but a member votes before it has the blobs."""
    own, second, third = (member.node for member in _member(tmp_path).members)
    store = CatalogStore.open(tmp_path / "catalog")
    log = Log(index=APPLIED, requests=APPLIED)
    bodies = [put(str(n), blob_body(n, (second, third))) for n in (1, 2)]
    lost = ReportHolders(node=second, sequence=1, gained=(), lost=(blob_id(1),))
    run(store, log, create_bucket(), *bodies, lost)
    store.close()

    only = [own, second]
    survey, plan = recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=False)

    assert not plan.may_lose
    assert "MAY BE LOST: the bytes of 1 objects" in _picture(survey, plan)[-1]


@pytest.mark.parametrize("is_listed", [True, False], ids=["founder", "learner"])
def test_blobs_of_entries_that_are_not_applied_yet_are_told(
    tmp_path: Path, is_listed: bool
) -> None:
    """P1: the log goes on after the catalog, and nobody sends new blobs to a learner. They were not counted."""
    _, second, third = (
        one.node for one in _member(tmp_path, last=APPLIED, is_listed=is_listed).members
    )
    found = read_identity(SystemDisk(), str(tmp_path))
    assert found is not None
    own = found.identity.node
    commands: list[Command] = [
        *(put(str(n), blob_body(n, (second, third))) for n in (1, 2, 3)),
        *(put(str(n), blob_body(n, (own, second))) for n in (4, 5)),
        ReportHolders(node=own, sequence=1, gained=(blob_id(1),), lost=(blob_id(4),)),
        ReportHolders(node=third, sequence=1, gained=(blob_id(4),), lost=(blob_id(5),)),
    ]
    directory = DataDirectory(SystemDisk(), str(tmp_path), found.identity)
    with closing(journal_of(SystemDisk(), directory)) as journal:
        for entry in map(Log(index=APPLIED, requests=APPLIED).entry, commands):
            journal.add(COMMAND + entry.payload, entry.index, entry.term)
        journal.sync()

    only = ["n1=10.0.0.1:7000"]
    survey, plan = recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=False)

    assert any("the bytes of 3 objects" in line for line in _picture(survey, plan))


@pytest.mark.parametrize("is_as_installed", [False, True])
def test_verify_calls_a_journal_behind_its_catalog_what_a_start_does(
    tmp_path: Path, is_as_installed: bool
) -> None:
    """Scenario 53: only a start right after the install of a copy sets it right, however long ago the last one was."""
    _member(tmp_path)
    _older_journal(tmp_path)
    index = LAST + 1 if is_as_installed else APPLIED
    entries = ((NO_OP, index - 1, 1), (NO_OP, index, 1))
    with closing(CatalogStore.open(tmp_path / "catalog")) as store:
        store.copy_snapshot(tmp_path / "copy")
        point = SnapshotPoint(index=index, term=1, entries=entries)
        store.install_snapshot(tmp_path / "copy", encode_point(point))
    prepare_directories(str(tmp_path / "blobs"))
    (tmp_path / "lock").touch()

    report = verify_directory(tmp_path)

    assert [one.is_damage for one in report.findings if one.part == "journal"] == [
        not is_as_installed
    ]


def test_rot_beside_a_copy_that_was_installed_long_ago_is_no_damage(tmp_path: Path) -> None:
    """Only a start right after the install reads anything from that file; no repair would make it again."""
    _member(tmp_path)
    (tmp_path / "catalog" / "1" / "boundary").write_bytes(b"rot" * 10)
    assert _recover(tmp_path, is_sure=False).salvage is None


def test_no_process_for_the_first_look_is_a_shortage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 45: a start under a limit of processes ended with a traceback."""
    _member(tmp_path)

    def fork() -> int:
        raise OSError(errno.EAGAIN, "Resource temporarily unavailable")

    monkeypatch.setattr(os, "fork", fork)
    with pytest.raises(StartRefused) as refused:
        _recover(tmp_path)

    assert refused.value.exit_code == EXIT_SHORT


def test_a_sector_that_cannot_be_read_tells_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fault 40: `sos rejoin` is for disks like this one, and a damaged node goes on waiting."""
    _member(tmp_path)

    def read(*_: object) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("sos.host.disk.SystemFile.pread", read)
    assert listed_members(SystemDisk(), str(tmp_path), ManualClock()) is None


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize(
    "rot",
    [lambda mark: bytes(len(mark)), lambda mark: (b"1" if mark[:1] == b"0" else b"0") + mark[1:]],
)
def test_a_rotten_mark_costs_no_part(
    tmp_path: Path, part: str, rot: Callable[[bytes], bytes]
) -> None:
    """The only member was "no survivor" for one bit: the refusal now has the command that mends it."""
    _member(tmp_path, first=3)
    mark = tmp_path / part / MARK_NAME
    sound = mark.read_bytes()
    mark.write_bytes(rot(sound))

    with pytest.raises(StartRefused) as refused:
        _recover(tmp_path)

    assert f"`echo {sound.decode().strip()} > {mark}`" in str(refused.value)
    mark.write_bytes(sound)
    assert _recover(tmp_path).last_index == LAST
    _check_starts(tmp_path, APPLIED)


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: (path / "catalog" / "current").write_bytes(b""),
        lambda path: (path / "catalog" / "current").write_bytes(b"3\n"),
        lambda path: (path / "catalog" / "current").write_bytes(b"0\n"),  # a look deleted "1"
        lambda path: (path / "catalog" / "current").unlink(),
        lambda path: (path / "catalog" / MARK_NAME).unlink(),
        lambda path: (path / "blobs" / MARK_NAME).unlink(),
        lambda path: (path / "journal" / MARK_NAME).unlink(),
        lambda path: shutil.rmtree(path / "blobs"),
    ],
)
def test_the_last_member_is_told_how_to_write_a_small_file_again(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    """For two bytes it was sent to its backup, with all its objects sound, or lost its last writes."""
    path = tmp_path / "my data"
    path.mkdir()
    _member(path, first=3)
    damage(path)

    for _ in range(1 if (path / "blobs").exists() else 2):
        with pytest.raises(StartRefused) as refused:
            _recover(path)
        (command,) = re.findall(r"`((?:echo|mkdir) [^`]*)`", str(refused.value))
        subprocess.run(command, shell=True, check=True)

    assert _recover(path).last_index == LAST
    _check_starts(path, APPLIED)


def test_nobody_is_told_to_claim_the_blobs_of_another_node(tmp_path: Path) -> None:
    """The sweep would delete them."""
    _member(tmp_path, first=3)
    (tmp_path / "blobs" / MARK_NAME).write_text("0123456789abcdef\n")

    with pytest.raises(StartRefused, match=r"no survivor$"):
        _recover(tmp_path)


def test_a_bad_file_of_another_member_is_not_taken_for_the_own_catalog(tmp_path: Path) -> None:
    """It sent to the backup whoever had only copied that file in part."""
    _member(tmp_path, first=3)
    _damage_body(tmp_path)
    (short := tmp_path / "short").write_bytes((tmp_path / "catalog/1/data.mdb").read_bytes()[:8192])

    with pytest.raises(StartRefused, match="repeat this without it"):
        recover(
            SystemDisk(),
            str(tmp_path),
            ["n1"],
            clock=ManualClock(),
            is_sure=True,
            bodies_from=[str(short)],
        )


@pytest.mark.parametrize("is_there", [True, False])
def test_a_damaged_body_is_taken_from_the_damaged_catalog_of_another_member(
    tmp_path: Path, is_there: bool
) -> None:
    """Decision 95: each member had lost another body, and whichever went on gave one up that the others had."""
    for name in ("own", "same", "other"):
        (tmp_path / name).mkdir()
        _member(tmp_path / name, first=3)
        _damage_body(tmp_path / name, b"the-key" if name == "other" and is_there else BODY)
    own = tmp_path / "own"
    files = [str(tmp_path / name / "catalog" / "1" / "data.mdb") for name in ("same", "other")]

    survey, _ = recover(
        SystemDisk(), str(own), ["n1"], clock=ManualClock(), is_sure=True, bodies_from=files
    )

    assert survey.salvage is not None
    assert survey.salvage.bodies_lost == (not is_there)
    with closing(CatalogStore.open(own / "catalog")) as store, store.view() as view:
        assert view.inline_body(inline_body(9, BODY).blob) == (BODY if is_there else None)
    _check_starts(own, APPLIED)


def test_without_log_and_catalog_it_is_no_survivor(tmp_path: Path) -> None:
    """Said with what was found, and nothing is touched."""
    _member(tmp_path, first=3)
    _damage_catalog(tmp_path)
    assert listed_members(SystemDisk(), str(tmp_path), ManualClock()) is None
    with pytest.raises(
        StartRefused, match=r"begins at entry 3.*leave this node out of --only"
    ) as refused:
        _recover(tmp_path)
    assert refused.value.exit_code == EXIT_DAMAGE
    _damage_journal(tmp_path)
    with pytest.raises(StartRefused, match="leave this node out of --only"):
        _recover(tmp_path)
    assert not (tmp_path / "quarantine").exists()
