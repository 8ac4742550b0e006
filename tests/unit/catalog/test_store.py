"""The catalog store: transactions, deduplication, digests, snapshots and corruption."""

import errno
import os
import signal
import stat
import subprocess
import sys
import threading
from contextlib import closing
from copy import replace
from pathlib import Path

import lmdb
import pytest

from sos.base.errors import (
    EXIT_BUG,
    EXIT_DAMAGE,
    EXIT_SHORT,
    Corruption,
    FatalStop,
    Unavailable,
    is_shortage,
)
from sos.base.packing import pack
from sos.catalog.integrity.probe import probe
from sos.catalog.rules.view import AddBlob
from sos.catalog.schema import keys
from sos.catalog.schema.codec import decode_result, encode_command, encode_entry, encode_members
from sos.catalog.schema.commands import Command, CreateBucket, Operation, ReportHolders
from sos.catalog.schema.model import BucketRecord, NodeId, Removal, Stored
from sos.catalog.schema.records import decode_inline, encode_inline, seal
from sos.catalog.schema.results import ForgottenBlob, MemberList, Rejection
from sos.catalog.store.catalog_store import (
    CatalogStore,
    check_snapshot,
    verify_snapshot,
)
from sos.catalog.store.environment import READERS_MAX, begin, read_pointer, used_bytes
from sos.catalog.store.reader import CatalogReader, ViewBehind
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.writer import RowWriter
from sos.node.core.watchdogs import GatewayWatchdog
from sos.workers.gc import _unreferenced
from tests.support.catalog.missing_replicas import missing_replica_rows
from tests.support.faults import tmpfs
from tests.support.faults.calls import failing, failing_for
from tests.support.faults.capabilities import needs
from tests.support.faults.corruption import overwrite_bytes
from tests.support.faults.readers import reading
from tests.support.samples.catalog import (
    NODES,
    ROOT,
    Entry,
    Log,
    blob_body,
    blob_id,
    create_bucket,
    delete,
    formation,
    inline_body,
    member,
    put,
    run,
)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "catalog"


def bucket_of(view: View) -> BucketRecord:
    bucket = view.bucket("bucket")
    assert bucket is not None
    return bucket


def flip(path: Path, needle: bytes) -> None:
    """Change one byte of the database file inside the last occurrence of ``needle``."""
    data = bytearray(path.read_bytes())
    at = data.rfind(needle)
    assert at >= 0
    data[at] ^= 0x20
    path.write_bytes(data)


# --- formation and opening ------------------------------------------------------------------------
def test_a_new_catalog_is_the_formation_record_at_index_1(path: Path) -> None:
    """P11: all founding members start from the same state, so equal digests mean equal
    histories.
    """
    one = CatalogStore.create(path, formation())
    other = CatalogStore.create(path.with_name("other"), formation())

    with one.view() as view, other.view() as other_view:
        assert one.applied() == (1, 0)
        assert view.formation() == formation()
        assert one.members() == MemberList(index=1, members=formation().members)
        root = view.access_key(ROOT)
        assert root is not None
        assert (root.secret_key, root.root, root.enabled) == ("root-secret", True, True)
        assert view.digests() == other_view.digests()
        assert view.scan_digest() == view.digests().record_sum


def test_a_catalog_is_never_created_over_another(path: Path) -> None:
    """A second formation must not empty a catalog."""
    CatalogStore.create(path, formation()).close()

    with pytest.raises(FileExistsError):
        CatalogStore.create(path, formation())


def test_files_are_private(path: Path) -> None:
    """The catalog holds secrets, so files are 0600 and directories 0700."""
    store = CatalogStore.create(path, formation())
    run(store, Log(), create_bucket())
    store.copy_snapshot(path / "copy")

    modes = {item.name: stat.S_IMODE(item.stat().st_mode) for item in path.rglob("*")}
    assert modes == {
        "1": 0o700,
        "current": 0o600,
        "copy": 0o600,
        "data.mdb": 0o600,
        "lock.mdb": 0o600,
    }
    assert stat.S_IMODE(path.stat().st_mode) == 0o700


def test_the_lock_file_is_allocated_before_it_is_mapped(path: Path) -> None:
    """On a full disk, a hole in the mapped lock file would raise SIGBUS."""
    CatalogStore.create(path, formation())

    assert (path / "1" / "lock.mdb").stat().st_blocks * 512 >= READERS_MAX * 64


def test_reopening_gives_what_was_applied(path: Path) -> None:
    """P22: the applied index is committed in the same transaction as its effects."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    run(store, log, put("a", inline_body(1)))
    with store.view() as view:
        digests = view.digests()
    store.close()

    store = CatalogStore.open(path)

    assert store.applied() == (log.index, 1)
    with store.view() as view:
        assert view.digests() == digests
    assert run(store, log, delete("a"))


# --- applying -------------------------------------------------------------------------------------
def test_a_batch_that_fails_changes_nothing_and_ends_the_store(path: Path) -> None:
    """A failed batch leaves no part of itself, and nothing is acknowledged after it (P19, P22)."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    with store.view() as view:
        before = view.digests()
    good, bad = log.entry(put("a", inline_body(1))), log.payload(b"\x01 not an entry")

    with pytest.raises(FatalStop) as caught:
        store.apply([good, bad])

    assert caught.value.exit_code == EXIT_BUG
    with pytest.raises(FatalStop):
        store.apply([good])
    store.close()
    store = CatalogStore.open(path)
    with store.view() as view:
        assert view.digests() == before
        assert view.object(bucket_of(view).bucket_id, "a") is None
    assert len(store.apply([good])) == 1


def test_a_blob_that_is_added_twice_is_a_bug_and_no_damage(path: Path) -> None:
    """Such a rule would fail on every member. Treating it as corruption would wipe them all."""
    with closing(CatalogStore.create(path, formation())) as store:
        run(store, Log(), create_bucket(), put("key", blob_body(1)))
        with store.view() as view:
            (record,), state = view.blobs(), view.state()

        writer = RowWriter(begin(store._environment, write=True), state)
        with pytest.raises(AssertionError):
            BlobRowWriter(writer).perform(AddBlob(record))
        writer.transaction.abort()


@needs("tmpfs")
def test_reserved_space_survives_a_full_disk(tmp_path: Path) -> None:
    """Another process fills the disk between the reservation and the commit."""
    with tmpfs.small_disk(tmp_path, 8 << 20):
        store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
        store.apply([log.entry(create_bucket())])
        assert store.keep_room(1 << 20)
        tmpfs.fill(tmp_path)

        for number in range(10):  # 200 KiB of bodies, each in its own pages.
            assert store.keep_room(100 << 10)
            store.apply([log.entry(put(f"key-{number}", inline_body(number, bytes(20_000))))])
        assert not store.keep_room(4 << 20), "the disk is full"

        tmpfs.free(tmp_path)
        assert store.keep_room(4 << 20)
        store.close()
        again = CatalogStore.open(tmp_path / "catalog")
        with again.view() as view:
            assert view.object(bucket_of(view).bucket_id, "key-9") is not None
        again.close()


def test_held_entries_are_invisible_until_commit(tmp_path: Path, path: Path) -> None:
    """P8, P22: held entries become visible with their index, and a replay gives the same
    results.
    """
    store, log = CatalogStore.create(path, formation()), Log()
    twin = CatalogStore.create(path.with_name("twin"), formation())
    commands = (create_bucket(), put("a"), put("b", inline_body(7, b"b")))
    entries = [log.entry(command) for command in commands]
    results = [*store.apply(entries[:2], hold=True), *store.apply(entries[2:], hold=True)]

    assert store.applied() == (1, 0)
    with store.view() as view:
        assert view.bucket("bucket") is None
    assert store.copy_snapshot(tmp_path / "copy").index == 1
    store.sync()
    assert store.durable_index == 1

    store.commit()

    assert store.applied() == (4, 1)
    assert store.durable_index == 1  # A power loss can undo the last commit.
    assert twin.apply(entries) == results
    with store.view() as view, twin.view() as other:
        assert bucket_of(view).object_count == 2
        assert view.digests() == other.digests()
    twin.apply([log.payload(b"")], hold=True)
    twin.close()
    assert CatalogStore.open(path.with_name("twin")).applied() == (5, 1)
    store.close()


def test_an_entry_out_of_order_stops_the_process(path: Path) -> None:
    """P22: entries apply in order, each once."""
    log = Log()
    store = CatalogStore.create(path, formation())
    first, second = log.entry(create_bucket()), log.entry(create_bucket())

    with pytest.raises(FatalStop):
        store.apply([second])
    store = reopened(store, path)
    store.apply([first])
    with pytest.raises(FatalStop):
        store.apply([first])


def reopened(store: CatalogStore, path: Path) -> CatalogStore:
    store.close()
    return CatalogStore.open(path)


def test_entries_of_no_operations_move_the_index_alone(path: Path) -> None:
    """The no-op of a new leader advances the applied index."""
    store = CatalogStore.create(path, formation())

    assert store.apply(
        [Entry(index=2, term=4, payload=b""), Entry(index=3, term=5, payload=b"")]
    ) == [
        None,
        None,
    ]
    assert store.applied() == (3, 5)
    assert store.apply([]) == []


def test_undecodable_command_is_rejected_and_the_result_stored(path: Path) -> None:
    """Bytes that are not a command in any release never stop the cluster."""
    log = Log()
    store = CatalogStore.create(path, formation())
    operation = Operation(request_id=log.request_id(), first_index=1, command=pack([1, 1]))

    (results,) = store.apply([log.payload(encode_entry([operation]))])

    assert results is not None
    assert decode_result(results[0]) is Rejection.UNKNOWN_COMMAND


# --- remembered results ---------------------------------------------------------------------------
def resend(log: Log, operation: Operation) -> Entry:
    return log.payload(encode_entry([operation]))


@pytest.mark.parametrize(
    "command", [put("a", inline_body(1)), create_bucket(), put("a", None, bucket="absent")]
)
def test_a_resend_gets_the_first_answer_and_changes_nothing(path: Path, command: Command) -> None:
    """P4: a request id takes effect at most once. Rejections are stored too."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    operation = log.operation(command)
    first = store.apply([resend(log, operation)])
    run(store, log, delete("a"))
    run(store, log, create_bucket("absent"))

    again = store.apply([resend(log, operation), log.payload(encode_entry([operation, operation]))])

    assert again == [first[0], [*(first[0] or []), *(first[0] or [])]]
    with store.view() as view:
        assert view.object(bucket_of(view).bucket_id, "a") is None
        assert view.stored_result(operation.request_id) == (first[0] or [])[0]


def test_results_are_forgotten_by_index_and_late_resends_refused(path: Path) -> None:
    """Results expire deterministically, and a request whose result may be gone is not reapplied."""
    log = Log()
    store = CatalogStore.create(path, formation(), dedupe_entries=5)
    run(store, log, create_bucket())
    early = log.operation(put("a", None))
    never_sent = log.operation(put("b", None))
    first = store.apply([resend(log, early)])
    index = log.index
    while log.index < index + 4:
        store.apply([log.payload(b"")])

    remembered = store.apply([resend(log, early)])
    forgotten = store.apply([resend(log, early)])
    late = store.apply([resend(log, never_sent)])

    assert remembered == first
    assert [decode_result(result[0]) for result in (forgotten[0], late[0]) if result] == [
        Rejection.TOO_OLD_TO_REMEMBER
    ] * 2
    with store.view() as view:
        assert view.stored_result(early.request_id) is None
        assert view.object(bucket_of(view).bucket_id, "b") is None
        assert view.scan_digest() == view.digests().record_sum


# --- digests --------------------------------------------------------------------------------------
def test_the_chain_is_kept_at_the_last_64_indexes_divisible_by_1024(path: Path) -> None:
    """Members compare chain digests at the same index."""
    log = Log()
    store = CatalogStore.create(path, formation())
    while log.index < 67 * 1024:
        store.apply([log.payload(b"") for _ in range(1021)])

    with store.view() as view:
        kept = view.digests().kept
        assert view.scan_digest() == view.digests().record_sum

    last = log.index // 1024
    assert [index for index, _ in kept] == [1024 * at for at in range(last - 63, last + 1)]
    assert len({chain for _, chain in kept}) == 64


def test_the_chain_finds_another_decision_at_once(path: Path) -> None:
    """P11: different decisions give different chains, even if the rows become equal again."""
    one = CatalogStore.create(path, formation())
    other = CatalogStore.create(path.with_name("other"), formation())
    for store, key in ((one, "a"), (other, "b")):
        log = Log()
        run(store, log, create_bucket())
        run(store, log, put(key, None))
        run(store, log, delete("a"))
        run(store, log, delete("b"))

    with one.view() as view, other.view() as other_view:
        assert view.digests().chain != other_view.digests().chain


# --- members, owed and forgotten blobs ------------------------------------------------------------
def test_members_entries_put_a_list_in_force(path: Path) -> None:
    """P12: holders are counted against the members at apply. A removed member misses no
    replicas.
    """
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    run(store, log, put("a", blob_body(1, NODES[:2])))
    members = tuple(member(node) for node in (NODES[0], NODES[1], NODES[3]))

    store.apply([log.payload(encode_members(members))])

    assert store.members() == MemberList(index=log.index, members=members)
    assert run(store, log, put("b", blob_body(2, (NODES[0], NODES[2])))) == [
        Rejection.HOLDERS_TOO_FEW
    ]
    run(store, log, put("c", blob_body(3, NODES[:2])))
    with store.view() as view:
        assert missing_replica_rows(view, NODES[2]) == {}
        assert view.member_replicas(NODES[2]) is None
        copies = view.member_replicas(NODES[3])
        assert copies is not None
        assert (copies.since_index, copies.blobs_missing, copies.bytes_missing) == (4, 1, 100_000)
        assert view.scan_digest() == view.digests().record_sum


def test_a_learner_reports_copies_before_it_is_a_member(path: Path) -> None:
    """A learner collects replicas before it votes, and they count once it is promoted."""
    log = Log()
    store = CatalogStore.create(path, formation(2))
    run(store, log, create_bucket())
    run(store, log, put("a", blob_body(1, NODES[:2])))

    run(store, log, ReportHolders(node=NODES[2], sequence=1, gained=(blob_id(1),), lost=()))
    store.apply([log.payload(encode_members(formation(3).members))])

    with store.view() as view:
        assert view.holders(blob_id(1)) == NODES[:3]
        assert view.report_sequence(NODES[2]) == 1


def test_removed_incarnations_are_recorded(path: Path) -> None:
    """A removed incarnation never rejoins. Its name can, unless it was decommissioned."""
    log = Log()
    store = CatalogStore.create(path, formation(3))
    first, second, third = formation(3).members
    with store.view() as view:
        assert view.removals() == ()

    store.apply([log.payload(encode_members((first, second)))])
    store.apply([log.payload(encode_members((first, replace(second, leaving=True))))])
    store.apply([log.payload(encode_members((first,)))])

    expected = (
        Removal(node=third.node, leaving=False),
        Removal(node=second.node, leaving=True),
    )
    with store.view() as view:
        assert view.removals() == expected
        assert view.scan_digest() == view.digests().record_sum
    entries = []
    for number in range(1000):
        extra = member(NodeId(f"n9@{number:016x}"))
        for members in ((first, extra), (first,)):
            entries.append(log.payload(encode_members(members)))
    store.apply(entries)
    with store.view() as view:
        assert len(view.removals()) == 1000  # The oldest two are dropped.
        assert view.removals()[0].node == NodeId(f"n9@{0:016x}")


def test_long_missing_replica_list_is_deleted_incrementally(path: Path) -> None:
    """P17: a long missing-replica list is deleted incrementally, and identically on all nodes."""
    log, count = Log(), 700
    one = CatalogStore.create(path, formation(3))
    other = CatalogStore.create(path.with_name("other"), formation(3))
    commands = [put(f"k{number}", blob_body(number, NODES[:2])) for number in range(1, count + 1)]
    entries = [log.entry(create_bucket()), log.entry(*commands)]
    members = formation(3).members
    entries += [
        log.payload(encode_members(members[:2])),
        # The removed member sends a late report about a blob that is still on its list.
        log.entry(ReportHolders(node=NODES[2], sequence=1, gained=(blob_id(count),), lost=())),
    ]
    for entry in entries:
        one.apply([entry])
    other.apply(entries)  # The grouping into transactions must not matter.

    with one.view() as view:
        left = len(missing_replica_rows(view, NODES[2]))
        assert 0 < left < count - 256
    entries = [log.entry(put(f"l{number}", inline_body(count + number))) for number in range(1, 4)]
    for entry in entries:
        one.apply([entry])
    other.apply(entries)
    with one.view() as view, other.view() as other_view:
        assert missing_replica_rows(view, NODES[2]) == {}
        assert view.digests() == other_view.digests()
        assert view.scan_digest() == view.digests().record_sum


def test_missing_and_forgotten_blobs_are_read_in_pages(path: Path) -> None:
    """Resync and GC can page through lists of any length to the end."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    numbers = range(1, 8)
    run(store, log, *[put(f"k{number}", blob_body(number, NODES[:2])) for number in numbers])

    with store.view() as view:
        owed = missing_replica_rows(view, NODES[2])
        blobs = view.blobs(limit=4)
        blobs += view.blobs(blobs[-1].blob, limit=4)
        assert view.blobs(blobs[-1].blob) == []
        assert missing_replica_rows(view, NODES[0]) == {}
    run(store, log, *[delete(f"k{number}") for number in numbers])
    with store.view() as view:
        forgotten: list[ForgottenBlob] = []
        while rows := view.forgotten(forgotten[-1] if forgotten else None, 3):
            forgotten += rows
        assert missing_replica_rows(view, NODES[2]) == {}

    assert list(owed) == [blob_id(number) for number in numbers]
    assert [record.blob for record in blobs] == [blob_id(number) for number in numbers]
    assert [row.blob for row in forgotten] == [blob_id(number) for number in numbers]


def test_old_forgotten_rows_are_purged_by_new_ones(path: Path) -> None:
    """The list of forgotten blobs is bounded, and every node drops the same rows."""
    log = Log()
    store = CatalogStore.create(path, formation(), dedupe_entries=3)
    run(store, log, create_bucket())
    for number in range(1, 9):
        run(store, log, put("a", blob_body(number)))

    with store.view() as view:
        rows = view.forgotten()
        assert view.counters().forgotten_count == len(rows)
        assert all(row.index >= log.index - 3 for row in rows)
        assert view.scan_digest() == view.digests().record_sum


# --- damage ---------------------------------------------------------------------------------------
def test_a_damaged_record_is_never_returned(path: Path) -> None:
    """P7, P11: a checksum failure names the table and key, and the core stops."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    run(store, log, put("a", inline_body(1, b"precious bytes")), put("b", inline_body(2)))
    store.close()
    flip(path / "1" / "data.mdb", b"precious")
    store = CatalogStore.open(path)

    with store.view() as view:
        with pytest.raises(Corruption, match="inline_bodies, key 0000000000000001"):
            view.inline_body(blob_id(1))
        assert view.inline_body(blob_id(2)) == b"inline"
        with pytest.raises(Corruption):
            view.scan_digest()


def test_a_damaged_record_stops_apply_with_its_exit_code(path: Path) -> None:
    """A record with an invalid checksum stops the core as an I/O error does."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    run(store, log, put("precious-key", inline_body(1)))
    store.close()
    flip(path / "1" / "data.mdb", b"text/plain")
    store = CatalogStore.open(path)

    with pytest.raises(FatalStop) as caught:
        run(store, log, delete("precious-key"))

    assert caught.value.exit_code == EXIT_DAMAGE


def run_probe(path: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "sos.catalog.integrity.probe", str(path)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOMEM, errno.EACCES])
def test_the_probe_does_not_report_an_unreadable_catalog_as_missing(path, monkeypatch, number):
    CatalogStore.create(path, formation()).close()
    monkeypatch.setattr(os, "stat", failing_for(os.stat, "data.mdb", number))

    with pytest.raises(OSError, match=os.strerror(number)):
        probe(path)


def test_the_probe_passes_a_good_catalog_and_changes_nothing(path: Path) -> None:
    """The first open after a start happens in a child process."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    store.close()

    result = run_probe(path)

    assert (result.returncode, result.stderr) == (0, "")
    with CatalogStore.open(path).view() as view:
        assert view.applied_index == log.index
        assert view.scan_digest() == view.digests().record_sum


@pytest.mark.parametrize("damage", ["truncated", "zeroed", "missing", "pointer", "endless"])
def test_the_probe_finds_damage_in_a_child(path: Path, damage: str) -> None:
    """Damaged pages can crash LMDB, which must kill a child process and not the core."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    run(store, log, *[put(f"{number}", inline_body(number, b"x" * 9000)) for number in range(50)])
    store.close()
    data = path / "1" / "data.mdb"
    match damage:
        case "truncated":
            os.truncate(data, data.stat().st_size // 8)
        case "zeroed":
            data.write_bytes(bytes(data.stat().st_size))
        case "missing":
            data.unlink()
        case "pointer":
            (path / "current").write_bytes(b"x")
        case "endless":  # No map can be that large, which must not look like a lack of memory.
            content = bytearray(data.read_bytes())
            # The last-page number in both meta pages.
            content[136 + 5] = content[4096 + 136 + 5] = 1
            data.write_bytes(content)

    code = run_probe(path).returncode

    assert code == EXIT_DAMAGE or -code in (signal.SIGBUS, signal.SIGABRT, signal.SIGSEGV)


# --- snapshots and readers ------------------------------------------------------------------------
def test_a_snapshot_is_the_catalog_and_becomes_a_new_generation(tmp_path: Path, path: Path) -> None:
    """P4, P11, P22: a snapshot has the state, digests and stored results of its index."""
    log = Log()
    leader = CatalogStore.create(path, formation())
    run(leader, log, create_bucket())
    operation = log.operation(put("a", inline_body(1)))
    first = leader.apply([resend(log, operation)])
    point = leader.copy_snapshot(tmp_path / "copy")
    behind = CatalogStore.create(tmp_path / "behind", formation())
    old_view = behind.view()

    installed = behind.install_snapshot(tmp_path / "copy", b"boundary entries")

    assert installed == point
    assert (point.index, point.term) == leader.applied() == behind.applied()
    assert (behind.generation, behind.boundary()) == (2, b"boundary entries")
    assert old_view.applied_index == 1
    assert old_view.formation() == formation()
    old_view.close()
    with leader.view() as view, behind.view() as other:
        assert view.digests() == other.digests()
    assert behind.apply([resend(log, operation)]) == first
    behind.close()
    behind = CatalogStore.open(tmp_path / "behind")
    assert behind.generation == 2
    assert sorted(item.name for item in (tmp_path / "behind").iterdir()) == ["2", "current"]


def test_a_damaged_snapshot_is_refused_and_the_old_generation_stays(
    tmp_path: Path, path: Path
) -> None:
    """A snapshot that fails to load must not be partly installed."""
    store = CatalogStore.create(path, formation())
    store.copy_snapshot(tmp_path / "copy")
    os.truncate(tmp_path / "copy", 2 * 4096 + 100)
    (tmp_path / "empty").write_bytes(b"")

    for name in ("copy", "empty", "absent"):
        with pytest.raises(Corruption):
            store.install_snapshot(tmp_path / name)

    assert (store.generation, read_pointer(path), store.applied()) == (1, 1, (1, 0))
    assert len(store.apply([Entry(index=2, term=1, payload=b"")])) == 1


def test_a_crash_before_the_pointer_leaves_the_old_generation(tmp_path: Path, path: Path) -> None:
    """The next open undoes an install that did not update the pointer."""
    store = CatalogStore.create(path, formation())
    store.copy_snapshot(tmp_path / "copy")
    (path / "2").mkdir()
    os.rename(tmp_path / "copy", path / "2" / "data.mdb")
    store.close()

    store = CatalogStore.open(path)

    assert (store.generation, (path / "2").exists()) == (1, False)


def test_corrupt_snapshot_fails_its_scan(tmp_path: Path, path: Path) -> None:
    """P11: every record of a snapshot, and their sum, is verified before the install."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket(), put("a", inline_body(1, b"precious bytes")))
    point = store.copy_snapshot(tmp_path / "copy")

    assert verify_snapshot(tmp_path / "copy") == point
    flip(tmp_path / "copy", b"precious")
    with pytest.raises(Corruption):
        verify_snapshot(tmp_path / "copy")


READER = """
import sys
from sos.catalog.store.reader import CatalogReader, ViewBehind
reader = CatalogReader(sys.argv[1])
for line in sys.stdin:
    index, generation = map(int, line.split())
    try:
        with reader.view(index, generation) as view:
            print(view.generation, view.applied_index, view.counters().object_count, flush=True)
    except ViewBehind:
        print("behind", flush=True)
"""


def test_startup_removes_a_partial_snapshot(path: Path) -> None:
    """P14: the node may now catch up from the log, and no later fetch would remove the file."""
    CatalogStore.create(path, formation()).close()
    (path / "incoming").mkdir()
    (path / "incoming" / "token").write_bytes(b"half a catalog")

    CatalogStore.open(path).close()

    assert list(path.glob("incoming/*")) == []


def test_commit_without_memory_is_not_a_disk_error(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node refuses to start after two exits with code 74, which is meant for disk faults."""

    def refuse(_: object) -> None:
        raise lmdb.MemoryError("mdb_txn_commit: Cannot allocate memory")

    with closing(CatalogStore.create(path, formation())) as store:
        monkeypatch.setattr("sos.catalog.store.writing.apply.Batch.commit", refuse)
        with pytest.raises(FatalStop) as stopped:
            run(store, Log(), create_bucket())

    assert stopped.value.exit_code == EXIT_SHORT


def test_a_copy_needs_no_room_for_free_pages(tmp_path: Path, path: Path) -> None:
    """Otherwise a node with a mostly free catalog file could never serve a snapshot."""
    log = Log()
    with closing(CatalogStore.create(path, formation())) as store:
        run(store, log, create_bucket())
        run(store, log, *(put(f"key-{n}", inline_body(n + 1, bytes(16_000))) for n in range(100)))
        run(store, log, *(put(f"key-{n}") for n in range(90)))

    with closing(CatalogReader(path)) as reader:
        reader.copy_snapshot(tmp_path / "copy")
        size_bytes = (tmp_path / "copy").stat().st_size
        assert (
            size_bytes - 16 * 1024
            <= reader.live_bytes()
            <= size_bytes
            < used_bytes(reader._environment) / 4
        )


def test_the_generation_that_is_being_installed_is_no_old_one(path: Path) -> None:
    """P16: a thread removes old generations while the core may be installing the next."""
    with closing(CatalogStore.create(path, formation())) as store:
        coming = path / str(store.generation + 1)
        coming.mkdir()
        store.remove_old_generations()

    assert coming.exists()


def test_a_reader_in_another_process_follows_the_writer(tmp_path: Path, path: Path) -> None:
    """P8: a view includes the requested index, even after the environment is replaced."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())
    command = [sys.executable, "-c", READER, str(path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as reader:

        def ask(index: int, generation: int = 0) -> str:
            assert reader.stdin is not None
            assert reader.stdout is not None
            reader.stdin.write(f"{index} {generation}\n")
            reader.stdin.flush()
            return reader.stdout.readline().strip()

        answers = [ask(2), ask(3)]
        run(store, log, put("a", None))
        answers.append(ask(3))
        store.copy_snapshot(tmp_path / "copy")
        run(store, log, put("b", None))
        answers.append(ask(0))
        store.install_snapshot(tmp_path / "copy")
        store.remove_old_generations()
        answers += [ask(3, 1), ask(3, 2), ask(4, 2)]
        assert reader.stdin is not None
        reader.stdin.close()
        assert reader.wait(10) == 0

    assert answers == ["1 2 0", "behind", "1 3 1", "1 4 2", "1 4 2", "2 3 1", "behind"]
    assert store.clear_stale_readers() == 0


def _with_small_body(path: Path, members: int = 3) -> tuple[CatalogStore, bytes, bytes]:
    """Return a catalog, and the key and value of the row of its only inline body."""
    store = CatalogStore.create(path, formation(members))
    log = Log()
    run(store, log, create_bucket(), put("key", inline_body(1, bytes(range(256)) * 12)))
    with store.view() as view:
        row = view.inline_row(blob_id(1))
    assert row is not None
    return store, *row


def _overwrite(store: CatalogStore, value: bytes, *spans: slice) -> None:
    """Invert bytes of a value in the file while the catalog is open."""
    corrupt = bytearray(value)
    for span in spans:
        corrupt[span] = bytes(byte ^ 0xFF for byte in value[span])
    overwrite_bytes(store.file, value, bytes(corrupt))


@pytest.mark.parametrize(
    "span", [slice(2, 3), slice(11, 12), slice(900, 1412)], ids=["checksum", "count", "sector"]
)
def test_corrupt_inline_body_is_restored(path: Path, span: slice) -> None:
    """Restoring the row changes no digest."""
    store, row_key, value = _with_small_body(path)
    with store.view() as view:
        digests = view.digests()
    _overwrite(store, value, span)

    assert store.restore_row(row_key, value)

    assert not store.restore_row(row_key, value)
    assert not store.restore_row(keys.inline_key(blob_id(2)), value)
    with store.view() as view:
        assert (view.digests(), view.scan_digest()) == (digests, digests.record_sum)


def test_startup_tolerates_a_repairable_inline_body(path: Path) -> None:
    """Only a start tolerates the body. `sos recover` must not consider that catalog intact."""
    store, _, value = _with_small_body(path)
    _overwrite(store, value, slice(900, 901))
    store.close()

    with pytest.raises(Corruption):
        probe(path)
    assert not (path / "rotten").exists()

    assert probe(path, will_serve=True) == NODES[:3]
    assert (path / "rotten").exists()


@pytest.mark.parametrize(
    ("members", "span", "marks"),
    [
        (1, slice(900, 901), ()),
        (3, slice(900, 901), ("suspect",)),
        (3, slice(2, 3), ()),
        (3, slice(9, 10), ()),
    ],
    ids=["alone", "exited for corruption", "sum is inconclusive", "maybe not an inline body"],
)
def test_startup_fails_for_an_unrepairable_inline_body(
    path: Path, members: int, span: slice, marks: tuple[str, ...]
) -> None:
    store, _, value = _with_small_body(path, members)
    _overwrite(store, value, span)
    store.close()
    for mark in marks:
        (path / mark).touch()

    with pytest.raises(Corruption):
        probe(path, will_serve=True)


def test_inline_body_with_zeroed_sectors_is_restored(path: Path) -> None:
    store, row_key, value = _with_small_body(path)
    overwrite_bytes(store.file, value, value[:496].ljust(len(value), b"\0"))

    assert store.restore_row(row_key, value)

    with store.view() as view:
        assert view.scan_digest() == view.digests().record_sum


@pytest.mark.parametrize(
    ("spans", "count"),
    [
        ((slice(900, 901),), 2),
        ((slice(2, 3),), 2),
        ((slice(2, 3), slice(900, 901)), 1),
        ((slice(900, 1413),), 1),
    ],
    ids=["stale", "stale without checksum", "unidentifiable", "too much damage"],
)
def test_row_that_may_not_be_the_original_is_not_restored(
    path: Path, spans: tuple[slice, ...], count: int
) -> None:
    """A reference count from another index would free the body too early or never."""
    store, row_key, value = _with_small_body(path)
    offered = seal(row_key, encode_inline(count, decode_inline(row_key, value)[1]))
    _overwrite(store, value, *spans)

    with pytest.raises(FatalStop) as stop:
        store.restore_row(row_key, offered)

    assert stop.value.exit_code == EXIT_DAMAGE


def test_searches_in_other_tables_tolerate_a_corrupt_inline_body(path: Path) -> None:
    """Gateways poll the neighbouring tables every second, which must not stop the node."""
    store, log = CatalogStore.create(path, formation()), Log()
    body = bytes(range(256)) * 12
    run(store, log, create_bucket(), put("key", inline_body(1, body)))
    _overwrite(store, body, slice(900, 901))

    assert isinstance(run(store, log, put("last"))[0], Stored)

    with store.view() as view:
        assert (view.blobs(), missing_replica_rows(view, NODES[0]), view.forgotten()) == (
            [],
            {},
            [],
        )
        assert view.holders(blob_id(2)) == ()
        for search in (lambda: view.blob(blob_id(2)), view.scan_digest):
            with pytest.raises(Corruption):
                search()


def test_blob_file_lookup_tolerates_a_corrupt_inline_body(path: Path) -> None:
    """The GC and holder reports look up forgotten blobs, and must not trip over inline bodies."""
    store, log = CatalogStore.create(path, formation()), Log()
    body, forgotten = bytes(range(256)) * 12, blob_id(2)
    run(store, log, create_bucket(), put("key", inline_body(1, body)))
    _overwrite(store, body, slice(900, 901))

    run(store, log, ReportHolders(node=NODES[0], sequence=1, gained=(), lost=(forgotten,)))

    with store.view() as view:
        assert not view.has_blob_file(forgotten)
        assert _unreferenced(view, [forgotten]) == (view.applied_index, [forgotten])


def test_key_corrupted_into_the_inline_table_is_detected(path: Path) -> None:
    """The two table prefixes differ by one bit, and a blob without a row would lose its file."""
    store = CatalogStore.create(path, formation())
    run(store, Log(), create_bucket(), put("key", blob_body(1)))
    overwrite_bytes(store.file, keys.blob_key(blob_id(1)), keys.INLINE)

    with store.view() as view:
        for search in (view.blobs, lambda: view.has_blob_file(blob_id(1))):
            with pytest.raises(Corruption):
                search()


def test_the_slot_of_a_killed_reader_is_freed(path: Path) -> None:
    """P18: a killed reader pins old pages until its slot is cleared (M54)."""
    store = CatalogStore.create(path, formation())
    with reading(path) as reader:
        reader.kill()
        reader.wait(10)

        assert store.clear_stale_readers() == 1
        assert store.clear_stale_readers() == 0


def test_a_reader_that_was_stopped_is_killed(path: Path) -> None:
    """A stopped process with a view pins old pages, so the catalog would fill the disk."""
    store = CatalogStore.create(path, formation())
    stopped = GatewayWatchdog(os.getpid(), checks_max=2)
    with reading(path) as reader, reading(path) as other:
        assert store.reading_processes() == {reader.pid, other.pid}
        reader.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, reader.pid, os.WSTOPPED | os.WNOWAIT)

        stopped.look(store.reading_processes())
        assert reader.poll() is None
        stopped.look(store.reading_processes())

        assert reader.wait(10) == -signal.SIGKILL
        assert other.poll() is None
        assert store.clear_stale_readers() == 1
        assert store.reading_processes() == {other.pid}


def test_a_gateway_that_spins_is_killed_but_much_later() -> None:
    """A spinning gateway blocks its node's jobs. An overloaded one still shows progress."""
    stopped = GatewayWatchdog(os.getpid(), checks_max=2)
    with subprocess.Popen(
        [sys.executable, "-c", "print(flush=True)\nwhile True: pass"], stdout=subprocess.PIPE
    ) as spinning:
        try:
            assert spinning.stdout is not None
            spinning.stdout.readline()
            for silent in [{spinning.pid}] * 19 + [set()] + [{spinning.pid}] * 19:
                stopped.look(set(), silent)
            with pytest.raises(subprocess.TimeoutExpired):
                spinning.wait(0.05)

            stopped.look(set(), {spinning.pid})

            assert spinning.wait(5) == -signal.SIGKILL
        finally:
            spinning.kill()


@pytest.mark.parametrize(
    ("raised", "expected"),
    [
        (lmdb.CorruptedError, Corruption),
        (lmdb.PageNotFoundError, Corruption),
        (lmdb.BadRslotError, Corruption),
        (lmdb.DiskError, Unavailable),  # ENOSPC
        (lmdb.ReadersFullError, Unavailable),
        (lmdb.BadValsizeError, lmdb.BadValsizeError),
    ],
)
def test_lmdb_errors_are_translated_for_readers(
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    raised: type[lmdb.Error],
    expected: type[Exception],
) -> None:
    """Corruption stops the node, a full reader table does not, and no client input is
    corruption.
    """
    CatalogStore.create(path, formation()).close()
    reader = CatalogReader(path)

    with pytest.raises(expected), reader.view():
        raise raised("in a query")

    def fail(*_: object, **__: object) -> None:
        raise raised("at its start")

    monkeypatch.setattr("sos.catalog.store.idle_readers.begin", fail)
    with pytest.raises(expected):
        reader.view()
    monkeypatch.setattr("sos.catalog.store.reader.open_reader", fail)
    with pytest.raises(expected):
        CatalogReader(path)
    reader.close()


def test_a_reader_without_a_descriptor_for_the_pointer_is_asked_again(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A lack of descriptors after a generation change is retryable, and not a 500."""
    CatalogStore.create(path, formation()).close()
    with closing(CatalogReader(path)) as reader:
        opening = "sos.catalog.store.environment.open"
        monkeypatch.setattr(opening, failing(errno.EMFILE), raising=False)

        with pytest.raises(Unavailable, match="out of file descriptors"):
            reader.view(generation=2)


def test_a_reader_of_no_catalog_says_so(path: Path) -> None:
    """A gateway that starts before the formation gets a plain error."""
    path.mkdir()

    with pytest.raises(FileNotFoundError):
        CatalogReader(path)
    with pytest.raises(FileNotFoundError):
        probe(path)


def test_a_map_that_another_process_enlarged_is_adopted(path: Path) -> None:
    """Readers continue after the map has grown."""
    CatalogStore.create(path, formation()).close()
    script = (
        "import sys, lmdb\n"
        "from sos.catalog.store import environment\n"
        "environment.MAP_BYTES = 1 << 20\n"
        "from sos.catalog.store.reader import CatalogReader\n"
        "reader = CatalogReader(sys.argv[1]); print('open', flush=True); sys.stdin.readline()\n"
        "with reader.view(2) as view: print(view.applied_index, flush=True)\n"
    )
    command = [sys.executable, "-c", script, str(path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as reader:
        assert reader.stdin is not None
        assert reader.stdout is not None
        assert reader.stdout.readline() == "open\n"
        store, log = CatalogStore.open(path), Log()
        run(store, log, create_bucket())
        for number in range(40):
            run(store, log, put(f"{number}", inline_body(number, b"x" * 30_000)))
        reader.stdin.write("\n")
        reader.stdin.flush()
        assert reader.stdout.readline() == f"{log.index}\n"
        reader.stdin.close()


# --- sharp edges ----------------------------------------------------------------------------------
def test_set_range_trap_is_as_we_know_it(tmp_path: Path) -> None:
    """After a failed set_range, the library iterates from the first key."""
    with lmdb.open(str(tmp_path)) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"a", b"1")
        cursor = transaction.cursor()

        assert not cursor.set_range(b"b")
        assert [bytes(key) for key in cursor.iternext(values=False)] == [b"a"]
        assert environment.max_key_size() == 511


def test_pages_at_the_end_of_the_database_end(path: Path) -> None:
    """Paging never restarts at the first row."""
    store = CatalogStore.create(path, formation())

    with store.view() as view:
        assert view.blobs(b"\xff" * 16) == []
        assert view.forgotten(ForgottenBlob(index=2**63, blob=blob_id(1))) == []
        assert view.list_keys(2**63, limit=10).objects == []
        assert view.digests().kept == ()


def test_describe_names_table_and_key() -> None:
    """An operator must be able to find the damaged record."""
    assert keys.describe(keys.blob_key(blob_id(5))) == (
        "catalog table blobs, key 00000000000000010000000000000005"
    )
    assert keys.describe(b"") == "catalog table unknown, key "


def test_a_create_bucket_command_has_one_encoding() -> None:
    """The encoding is canonical: equal values have equal bytes."""
    command = CreateBucket(access_key=ROOT, bucket="b", created_ms=1)

    assert encode_command(command) == encode_command(
        CreateBucket(access_key=ROOT, bucket="b", created_ms=1)
    )


def test_stored_results_carry_their_index(path: Path) -> None:
    """The commit index of a result is the log index of its entry."""
    log = Log()
    store = CatalogStore.create(path, formation())
    run(store, log, create_bucket())

    (result,) = run(store, log, put("a", None))

    assert isinstance(result, Stored)
    assert result.commit_index == log.index


def test_reader_never_returns_a_stale_view(path: Path) -> None:
    """P8: a view that is behind raises an error instead of returning stale data."""
    CatalogStore.create(path, formation()).close()
    reader = CatalogReader(path)

    with reader.view(1) as view:
        assert view.applied_index == 1
    with pytest.raises(ViewBehind):
        reader.view(2)
    with pytest.raises(ViewBehind):
        reader.view(1, 2)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (
            "sos.catalog.integrity.probe.begin",
            lmdb.MemoryError("mdb_txn_begin: Cannot allocate memory"),
        ),
        ("sos.catalog.store.catalog_store.begin", lmdb.ReadersFullError("MDB_READERS_FULL")),
        ("sos.catalog.store.environment.lmdb.open", lmdb.Error("copy: Too many open files")),
    ],
)
def test_a_shortage_in_lmdb_is_no_damage(
    path: Path, monkeypatch: pytest.MonkeyPatch, call: str, error: Exception
) -> None:
    """A shortage must neither wipe a healthy member nor be reported as a bug."""
    with closing(CatalogStore.create(path, formation())) as store:
        store.copy_snapshot(path / "copy")

    def refuse(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr(call, refuse)
    with pytest.raises(Unavailable) as raised:
        probe(path) if "probe" in call else check_snapshot(path / "copy")

    assert is_shortage(raised.value)


def test_failure_to_start_a_thread_is_a_shortage() -> None:
    """The core starts the first thread of its pool for a snapshot, and that can fail."""
    before = threading.stack_size(1 << 62)
    try:
        with pytest.raises(RuntimeError) as raised:
            threading.Thread(target=int).start()
    finally:
        threading.stack_size(before)

    assert is_shortage(raised.value)
    assert not is_shortage(RuntimeError("a bug"))
