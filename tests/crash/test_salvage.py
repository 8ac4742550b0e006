"""Tests `sos recover` on damaged directories with real files (docs/internals/raft.md)."""

import errno
import itertools
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, closing
from copy import replace
from functools import partial
from pathlib import Path

import lmdb
import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_SHORT, StartRefused
from sos.base.limits import MIB
from sos.base.timing.clock import SystemIds
from sos.blob.store.layout import blob_path, prepare_directories
from sos.catalog.integrity.probe import probe
from sos.catalog.schema import keys
from sos.catalog.schema.codec import encode_formation
from sos.catalog.schema.commands import Command, ReportHolders
from sos.catalog.schema.model import Encryption, EncryptionMode, FormationRecord, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cli.offline.recover import describe_plan, next_steps
from sos.cli.offline.rejoin import rejoin
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import (
    MARK_NAME,
    PARTS,
    DataDirectory,
    lock_directory,
    read_identity,
)
from sos.cluster.bootstrap.quarantine import DamageNote
from sos.cluster.recovery.force_recover import Survey, listed_members, recover
from sos.cluster.recovery.salvage import SalvageMode, journal_of
from sos.cluster.schedulers.snapshot_install import encode_point
from sos.host.storage.disk import SystemDisk
from sos.raft.api import EntryKind, LogEntry
from sos.raft.engine import COMMAND, NO_OP
from sos.raft.epochs import count_of
from sos.raft.log.format import HEADER_BYTES, RECORD_BYTES
from sos.raft.log.journal import open_journal
from sos.raft.snapshot import SnapshotPoint, check_attached
from sos.tools.checkers.verify.directory import verify_directory
from sos.tools.checkers.verify.findings import Progress
from tests.support.clock import ManualClock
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
BODY = b"a small body, longer than a tag"
SSE_C = Encryption(EncryptionMode.SSE_C, "", bytes(48), bytes(16))


class _Killed(BaseException):
    """Simulates the command being killed."""


class _DyingDisk(SystemDisk):
    """Allows ``at`` directory changes and kills the command at the next one."""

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
    path: Path,
    *,
    first: int = 1,
    last: int = LAST,
    is_listed: bool = True,
    encryption: Encryption | None = None,
) -> FormationRecord:
    """Create a member whose log spans ``first`` to ``last``, by default beyond its catalog.

    If ``is_listed`` is false, the member list names a different incarnation of the node.
    """
    disk = SystemDisk()
    directory = DataDirectory.create(disk, str(path), name="n1", ids=SystemIds())
    own, *others = formation().members
    own = replace(own, node=directory.identity.node if is_listed else NodeId(f"n1@{0:016x}"))
    record = replace(formation(), members=(own, *others))
    directory.write_formed(cluster_id=record.cluster_id, record=encode_formation(record))
    store = CatalogStore.create(path / "catalog", record)
    log = Log()
    run(store, log, create_bucket())
    for command in (put("the-key", inline_body(9, BODY)), copy("the-key", "copy")):
        run(store, log, replace(command, encryption=encryption))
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


def _damage_journal(path: Path, index: int = APPLIED + 1) -> None:
    """Corrupt record ``index`` of the first segment, counted from 1, or its header for 0."""
    segment = min((path / "journal").glob("*.seg"))
    data = bytearray(segment.read_bytes())
    data[HEADER_BYTES + (index - 1) * (RECORD_BYTES + len(NO_OP)) + 2] ^= 1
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
    """Advance the catalog beyond the end of the otherwise intact journal."""
    store = CatalogStore.open(path / "catalog")
    later = range(APPLIED + 1, LAST + 2)
    store.apply([LogEntry(index=i, term=1, kind=EntryKind.NOOP, payload=b"") for i in later])
    store.close()


def _forked_journal(path: Path) -> None:
    """Advance the catalog in a newer term, so that the journal has a longer, uncommitted tail."""
    with closing(CatalogStore.open(path / "catalog")) as store:
        store.apply([LogEntry(index=APPLIED + 1, term=2, kind=EntryKind.NOOP, payload=b"")])


def _note(path: Path) -> None:
    """Leave a note about damage that only other members detected."""
    found = DataDirectory.load(SystemDisk(), str(path), name="n1")
    assert found is not None
    note = DamageNote(incarnation=found.identity.incarnation, why="catalogs differ")
    quarantine.leave_note(SystemDisk(), str(path), note)


def _recover(path: Path, disk: SystemDisk | None = None, *, is_sure: bool = True) -> Survey:
    survey, _ = recover(
        disk or SystemDisk(), str(path), ["n1"], clock=ManualClock(), is_sure=is_sure
    )
    return survey


def _check_starts(path: Path, applied: int) -> None:
    """Check as start-up does: no damage, a new epoch, and a journal that continues the catalog."""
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
    (_damage_catalog, 1, SalvageMode.LOG, True, 1, LAST),
    (_damage_body, 1, SalvageMode.LOG, True, 1, LAST),
    (_damage_body, 3, SalvageMode.REPAIRED, True, APPLIED, LAST),
    (_note, 1, SalvageMode.LOG, False, 1, LAST),
    (_damage_journal, 1, SalvageMode.CATALOG, False, APPLIED, APPLIED),
    (partial(_damage_journal, index=2), 1, SalvageMode.TAIL, False, APPLIED, LAST),
    (lambda _: None, APPLIED + 1, SalvageMode.TAIL, False, APPLIED, LAST),
    (_damage_vote, 3, SalvageMode.VOTE, True, APPLIED, LAST),
    (lambda path: (path / "journal" / "vote").unlink(), 1, SalvageMode.VOTE, True, APPLIED, LAST),
    (_older_journal, 1, SalvageMode.CATALOG, False, LAST + 1, LAST + 1),
    # The catalog is older than the start of the journal.
    (lambda _: None, APPLIED + 2, SalvageMode.CATALOG, False, APPLIED, APPLIED),
    (_forked_journal, 1, SalvageMode.CATALOG, False, APPLIED + 1, APPLIED + 1),
    (_note, 3, SalvageMode.ALL, False, APPLIED, LAST),
    (_damage_identity, 1, SalvageMode.ALL, False, APPLIED, LAST),
]


@pytest.mark.parametrize(("damage", "first", "use", "is_whole", "applied", "last"), CASES)
def test_recovery_uses_the_intact_parts(
    tmp_path: Path,
    damage: Callable[[Path], None],
    first: int,
    use: SalvageMode,
    is_whole: bool,
    applied: int,
    last: int,
) -> None:
    """Recovery prefers a complete log. With only a catalog, it reports what may be missing."""
    _member(tmp_path, first=first)
    damage(tmp_path)

    survey = _recover(tmp_path)

    assert survey.salvage is not None
    assert (survey.salvage.use, survey.salvage.is_whole) == (use, is_whole)
    assert (survey.applied_index, survey.last_index) == (applied, last)
    assert len(survey.members.members) == 3
    # A second recover still warns of lost entries, until another survivor reports the log's end.
    assert _recover(tmp_path, is_sure=False).lacks_after == (None if is_whole else last)
    _check_starts(tmp_path, applied)


def _journal(path: Path):
    return closing(journal_of(SystemDisk(), DataDirectory.load(SystemDisk(), str(path), name="n1")))


@pytest.mark.parametrize(("corrupt", "last"), [(0, LAST), (2, LAST), (APPLIED, LAST), (LAST, 5)])
def test_intact_entries_after_the_catalog_are_kept(tmp_path: Path, corrupt: int, last: int) -> None:
    _member(tmp_path)
    _damage_journal(tmp_path, corrupt)

    assert _recover(tmp_path).lacks_after == last

    _check_starts(tmp_path, APPLIED)
    with _journal(tmp_path) as journal:
        assert (journal.last_index, journal.getRaftCommitIndex()) == (last, 1)


def test_superseded_entries_after_the_catalog_are_not_kept(tmp_path: Path) -> None:
    _member(tmp_path, last=LAST + 2)
    (segment,) = (tmp_path / "journal").glob("*.seg")
    untruncated = segment.read_bytes()
    with _journal(tmp_path) as journal:
        journal.setCurrentTerm(2, None)
        journal.deleteEntriesFrom(LAST - 1)
        journal.add(NO_OP, LAST, 2)
        journal.sync()
    segment.write_bytes(untruncated)
    _damage_journal(tmp_path, 2)

    _recover(tmp_path)

    with _journal(tmp_path) as journal:
        assert journal[-2:] == [(NO_OP, LAST - 1, 1), (NO_OP, LAST, 2)]


def test_entries_after_the_catalog_survive_a_killed_recovery(tmp_path: Path) -> None:
    class Disk(SystemDisk):
        def rename(self, old: str, new: str) -> None:
            super().rename(old, new)
            if Path(old).name == "journal":
                raise _Killed

    _member(tmp_path)
    _damage_journal(tmp_path, 2)
    with pytest.raises(_Killed):
        _recover(tmp_path, Disk())

    _recover(tmp_path)

    with _journal(tmp_path) as journal:
        assert journal.last_index == LAST


def test_recreated_identity_has_boot_numbers_to_spare(tmp_path: Path) -> None:
    """The boot number comes from the clock's seconds and must leave room for later starts.

    It forms the upper half of the 63-bit sequence number of replica reports.
    """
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
    """Corrupt a separator key in a branch page. Every row stays intact."""
    with closing(CatalogStore.open(path / "catalog")) as store:
        run(store, Log(index=APPLIED, requests=APPLIED), *(put(f"many-{n:03}") for n in range(99)))
    file = path / "catalog" / "1" / "data.mdb"
    data = bytearray(file.read_bytes())
    found = re.finditer(rb"many-\d{3}", data)
    # Byte 10 of an LMDB page holds its flags, and 1 marks a branch page.
    data[next(one.start() for one in found if data[one.start() // 4096 * 4096 + 10] == 1) + 5] += 1
    file.write_bytes(data)


def _damage_body_and_lose_key(path: Path) -> None:
    with lmdb.open(str(path / "catalog" / "1")) as opened, opened.begin(write=True) as transaction:
        assert transaction.delete(keys.access_key_key(ROOT))
    _damage_body(path)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (_damage_body, "LOST: the bytes of 1 small objects"),
        (_damage_body_and_lose_key, "MAY BE LOST: a change of an access key"),
        (_damage_branch, "nothing that was acknowledged is lost"),
    ],
)
def test_catalog_repair_reports_what_is_lost(
    tmp_path: Path, damage: Callable[[Path], None], expected: str
) -> None:
    """The record sum shows whether the repair lost anything besides inline bodies."""
    _member(tmp_path, first=3)
    damage(tmp_path)

    survey, plan = recover(SystemDisk(), str(tmp_path), ["n1"], clock=ManualClock(), is_sure=True)

    assert survey.salvage is not None
    assert survey.salvage.use is SalvageMode.REPAIRED
    assert describe_plan(survey, replace(plan, may_lose=False))[-1].startswith(expected)
    probe(tmp_path / "catalog")


@pytest.mark.parametrize(
    ("part", "only", "expected"),
    [(b"the-key", ["n1"], "cannot be repaired"), (BODY, ["n1", "n2"], "with this node alone")],
)
def test_repair_drops_only_bodies_and_only_for_a_sole_survivor(
    tmp_path: Path, part: bytes, only: list[str], expected: str
) -> None:
    """An object must not vanish, and a repaired catalog would differ from another survivor's."""
    _member(tmp_path, first=3)
    _damage_body(tmp_path, part)
    before = {*tmp_path.rglob("*"), tmp_path / "lock"}

    with pytest.raises(StartRefused, match=expected):
        recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=True)

    assert set(tmp_path.rglob("*")) == before


@pytest.mark.parametrize(
    "damage", [_damage_catalog, _damage_journal, _damage_identity, _damage_body]
)
@pytest.mark.long
def test_interrupted_recovery_can_be_repeated(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    """P16: no start uses the directory until the command completes, always in the same epoch."""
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


def test_interrupted_follower_stays_in_the_shared_epoch(tmp_path: Path) -> None:
    """P16: a leftover damage note must not make the retry begin another epoch.

    A newer epoch would stop the other members.
    """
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


def test_rejoin_changes_nothing_if_the_node_starts_during_the_prompt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A supervisor may start the node at any time, and reading the member list deletes files."""
    _member(tmp_path)
    coming = tmp_path / "catalog" / "incoming" / "copy"
    coming.parent.mkdir()
    coming.touch()

    with ExitStack() as running:

        def start(_: str, **__: object) -> None:
            running.enter_context(closing(lock_directory(SystemDisk(), str(tmp_path))))

        monkeypatch.setattr("sos.cli.offline.rejoin.confirm", start)
        with pytest.raises(StartRefused, match="in use"):
            rejoin([str(tmp_path)], standalone_mode=False)

    assert coming.exists()


def test_verify_checks_the_blobs_kept_by_rejoin(tmp_path: Path) -> None:
    """These blobs may be the last replicas. A journal that does not exist yet is not damage."""
    _member(tmp_path)
    prepare_directories(str(tmp_path / "blobs"))
    corrupt = Path(blob_path(str(tmp_path / "blobs"), blob_id(1)))
    corrupt.write_bytes(b"rot" * 99)
    rejoin([str(tmp_path), "--force", "--yes"], standalone_mode=False)
    updates: list[Progress] = []

    report = verify_directory(tmp_path, on_progress=updates.append)

    assert [tmp_path / one.where for one in report.findings if one.is_damage] == [corrupt]
    assert updates[-1].done == updates[-1].total == 1


@pytest.mark.parametrize(
    "damage", [lambda _: None, _damage_catalog, _damage_journal, _damage_identity]
)
def test_member_list_is_read_from_a_damaged_directory(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    """`sos rejoin` needs the member list, usually from a damaged directory or a copy of one."""
    (tmp_path / "original").mkdir()
    record = _member(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    for name in ("original", "copy"):
        damage(tmp_path / name)
        listed = listed_members(SystemDisk(), str(tmp_path / name), ManualClock())
        assert listed == frozenset(member.node for member in record.members)


def test_directory_without_blobs_rejoins_without_force(tmp_path, monkeypatch, capsys):
    """Its catalog and its journal still record the members."""
    _member(tmp_path)
    shutil.rmtree(tmp_path / "blobs")
    monkeypatch.setattr("sos.cli.offline.rejoin.is_served_by", lambda *_: True)

    rejoin([str(tmp_path), "--yes"], standalone_mode=False)

    assert "empty: start it, and a majority of the others rebuilds it" in capsys.readouterr().out


def test_unusable_directory_error_does_not_advise_recover(tmp_path: Path) -> None:
    """The error omits the start-up advice, which would name the command that just refused."""
    _member(tmp_path)
    _damage_journal(tmp_path)
    _damage_catalog(tmp_path)

    with pytest.raises(StartRefused, match="only blob replicas can be salvaged") as refused:
        _recover(tmp_path)

    assert "sos recover" not in str(refused.value)


def test_learner_can_be_recovered_as_a_last_resort(tmp_path: Path) -> None:
    """A learner can be recovered only alone and with its address.

    The operator is warned that it may lack writes and that the other nodes would not stop.
    """
    record = _member(tmp_path, is_listed=False)
    run_only = partial(recover, SystemDisk(), str(tmp_path), clock=ManualClock(), is_sure=True)
    own, other = "n1=10.0.0.1:7000", record.members[1].node
    for only in (["n1"], ["n1=nowhere"], [own, other], [other], []):
        with pytest.raises(StartRefused, match="Only if none is: `--only n1=HOST:PORT`"):
            run_only(only)

    survey, plan = run_only([own])

    assert (plan.others, len(plan.lost)) == (f"{survey.node}=10.0.0.1:7000", 3)
    assert any("MAY BE LOST" in line for line in describe_plan(survey, plan))
    assert "they would not stop" in next_steps(survey, plan)[-1]
    _check_starts(tmp_path, APPLIED)
    assert run_only([own])[1].is_done


@pytest.mark.parametrize("is_listed", [True, False], ids=["member", "learner"])
def test_learners_quarantined_catalog_is_marked_as_the_only_copy(
    tmp_path: Path, is_listed: bool
) -> None:
    """P16: a learner's quarantined catalog may be newer than everything that it has received.

    The sweep must not delete the blobs that only that catalog references.
    """
    disk, path = SystemDisk(), str(tmp_path)
    _member(tmp_path, is_listed=is_listed)
    (tmp_path / "quarantine" / "before" / "catalog").mkdir(parents=True)

    recover(disk, path, ["n1=10.0.0.1:7000"], clock=ManualClock(), is_sure=True)

    assert quarantine.has_only_copy(disk, path) != is_listed


def test_learner_killed_after_a_snapshot_install_can_be_recovered(tmp_path: Path) -> None:
    """The learner's journal is still empty but its catalog is complete, so it is accepted."""
    _member(tmp_path, last=1, is_listed=False)
    entries = ((NO_OP, APPLIED - 1, 1), (NO_OP, APPLIED, 1))
    with closing(CatalogStore.open(tmp_path / "catalog")) as store:
        store.copy_snapshot(tmp_path / "copy")
        point = SnapshotPoint(index=APPLIED, term=1, entries=entries)
        store.install_snapshot(tmp_path / "copy", encode_point(point))

    only = ["n1=10.0.0.1:7000"]
    survey, plan = recover(SystemDisk(), str(tmp_path), only, clock=ManualClock(), is_sure=True)

    assert (plan.is_apart, survey.salvage, survey.last_index) == (True, None, APPLIED)


def test_blobs_missing_on_all_survivors_are_reported(tmp_path: Path) -> None:
    """P1: two of three members have every entry, but a member votes before it has the blobs."""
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
    assert "MAY BE LOST: the bytes of 1 objects" in describe_plan(survey, plan)[-1]


@pytest.mark.parametrize("is_listed", [True, False], ids=["founder", "learner"])
def test_missing_blobs_of_unapplied_entries_are_reported(tmp_path: Path, is_listed: bool) -> None:
    """P1: blobs of unapplied entries count too, and a learner is not sent new blobs."""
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

    assert any("the bytes of 3 objects" in line for line in describe_plan(survey, plan))


@pytest.mark.parametrize("is_as_installed", [False, True])
def test_verify_and_startup_agree_on_a_journal_behind_its_catalog(
    tmp_path: Path, is_as_installed: bool
) -> None:
    """Start-up repairs such a journal only if the catalog is exactly at its installed snapshot."""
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


def test_corrupt_boundary_file_of_an_old_snapshot_is_ignored(tmp_path: Path) -> None:
    """Only the first start after an install reads this file, and no repair would recreate it."""
    _member(tmp_path)
    (tmp_path / "catalog" / "1" / "boundary").write_bytes(b"rot" * 10)
    assert _recover(tmp_path, is_sure=False).salvage is None


@pytest.mark.parametrize("can_fork", [True, False])
def test_failed_fork_for_the_probe_is_a_resource_shortage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, can_fork: bool
) -> None:
    """If the process limit prevents the catalog probe, the exit code reports a shortage."""
    _member(tmp_path)

    def refuse(*_: object, **__: object) -> int:
        raise OSError(errno.EAGAIN, "Resource temporarily unavailable")

    # Whether the probe forks or spawns would otherwise depend on the threads of earlier tests.
    monkeypatch.setattr("sos.cluster.recovery.directory_checks.can_fork", lambda: can_fork)
    monkeypatch.setattr("os.fork" if can_fork else "subprocess.Popen", refuse)
    with pytest.raises(StartRefused) as refused:
        _recover(tmp_path)

    assert refused.value.exit_code == EXIT_SHORT


def test_unreadable_sector_gives_no_member_list(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`sos rejoin` must work on a failing disk, and a damaged node must keep waiting."""
    _member(tmp_path)

    def read(*_: object) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("sos.host.storage.disk.SystemFile.pread", read)
    assert listed_members(SystemDisk(), str(tmp_path), ManualClock()) is None


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize(
    "corrupt_mark",
    [lambda mark: bytes(len(mark)), lambda mark: (b"1" if mark[:1] == b"0" else b"0") + mark[1:]],
)
def test_corrupt_incarnation_mark_can_be_repaired(
    tmp_path: Path, part: str, corrupt_mark: Callable[[bytes], bytes]
) -> None:
    """One flipped bit must not disqualify the only member. The error gives the repair command."""
    _member(tmp_path, first=3)
    mark = tmp_path / part / MARK_NAME
    original = mark.read_bytes()
    mark.write_bytes(corrupt_mark(original))

    with pytest.raises(StartRefused) as refused:
        _recover(tmp_path)

    assert f"`echo {original.decode().strip()} > {mark}`" in str(refused.value)
    mark.write_bytes(original)
    assert _recover(tmp_path).last_index == LAST
    _check_starts(tmp_path, APPLIED)


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: (path / "catalog" / "current").write_bytes(b""),
        lambda path: (path / "catalog" / "current").write_bytes(b"3\n"),
        # Inspecting the directory must not delete generation "1" as obsolete.
        lambda path: (path / "catalog" / "current").write_bytes(b"0\n"),
        lambda path: (path / "catalog" / "current").unlink(),
        lambda path: (path / "catalog" / MARK_NAME).unlink(),
        lambda path: (path / "blobs" / MARK_NAME).unlink(),
        lambda path: (path / "journal" / MARK_NAME).unlink(),
        lambda path: shutil.rmtree(path / "blobs"),
    ],
)
def test_error_gives_the_command_that_recreates_a_small_file(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    """A damaged two-byte file must not force a restore from backup or lose the last writes."""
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


def test_error_never_advises_claiming_another_nodes_blobs(tmp_path: Path) -> None:
    """The sweep would delete those blobs."""
    _member(tmp_path, first=3)
    (tmp_path / "blobs" / MARK_NAME).write_text("0123456789abcdef\n")

    with pytest.raises(StartRefused, match=r"no survivor$"):
        _recover(tmp_path)


def test_bad_bodies_from_file_is_not_blamed_on_the_local_catalog(tmp_path: Path) -> None:
    """An incomplete copy of that file must not lead to the advice to restore from a backup."""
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


@pytest.mark.parametrize("encryption", [None, SSE_C])
@pytest.mark.parametrize("is_there", [True, False])
def test_corrupt_body_is_restored_from_another_damaged_catalog(
    tmp_path: Path, is_there: bool, encryption: Encryption | None
) -> None:
    """Each member may have lost a different body, so a body that another one has is restored."""
    for name in ("own", "same", "other"):
        (tmp_path / name).mkdir()
        _member(tmp_path / name, first=3, encryption=encryption)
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


def test_node_without_log_and_catalog_cannot_be_recovered(tmp_path: Path) -> None:
    """The error says what was found, and the directory is unchanged."""
    _member(tmp_path, first=3)
    _damage_catalog(tmp_path)
    assert listed_members(SystemDisk(), str(tmp_path), ManualClock()) is None
    with pytest.raises(
        StartRefused, match=r"begins at entry 3.*leave this node out of --only"
    ) as refused:
        _recover(tmp_path)
    assert refused.value.exit_code == EXIT_DAMAGE
    _damage_journal(tmp_path, 3)
    with pytest.raises(StartRefused, match="leave this node out of --only"):
        _recover(tmp_path)
    assert not (tmp_path / "quarantine").exists()
