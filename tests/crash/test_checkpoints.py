"""Every crash state of a catalog with unsynced commits recovers. LMDB is real.

``Bed`` records each version of the file since the start of its last finished sync. A power cut
takes every sector, and the length, from any of those versions.
"""

import errno
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random
from unittest.mock import patch

import pytest

from sos.base.errors import EXIT_DISK, Corruption, FatalStop
from sos.catalog.integrity.free_pages import check_pages
from sos.catalog.integrity.probe import probe
from sos.catalog.store import catalog_store
from sos.catalog.store.catalog_store import CatalogStore, verify_snapshot
from sos.catalog.store.checkpoints import read_records, roll_back
from sos.catalog.store.environment import begin, checkpoint_index, open_for_inspection
from sos.catalog.store.reading.views import View
from sos.host.filesystem import files
from sos.raft.member_list import MemberList
from sos.raft.messages import encode_members
from tests.support.catalog.writers import PAGE, SECTOR, workload
from tests.support.samples.catalog import Log, create_bucket, formation, inline_body, put

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")

RECORD_OFFSETS = (2048, PAGE + 2048)
RECORD_BYTES = 156


class Bed:
    def __init__(self, directory):
        self.catalog = directory / "catalog"
        self.crashed = directory / "crashed"
        self.random = Random(1)
        self.log = Log()
        self.store = CatalogStore.create(self.catalog, formation())
        self.versions = [self.store.file.read_bytes()]
        self.entries = []
        self.during_sync = lambda: None
        self.commit(create_bucket())

    def commit(self, *commands):
        self.entries.append(self.log.entry(*(commands or workload(self.log, self.random))))
        self.store.apply(self.entries[-1:], hold=True)
        old_metas = self.store.file.read_bytes()[: 2 * PAGE]
        self.store.commit()
        self.versions.append(content := self.store.file.read_bytes())
        if self.store._environment.flags()["sync"]:  # See ``test_catalog_states``.
            self.versions = [old_metas + content[2 * PAGE :], content]

    def commit_unsynced(self, count=6):
        self.store.wants_checkpoints = True
        for _ in range(count):
            self.commit()

    def sync_data(self, descriptor):
        if os.path.samestat(os.fstat(descriptor), self.store.file.stat()):
            first = len(self.versions)
            self.versions.append(self.store.file.read_bytes())
            self.during_sync()
            del self.versions[:first]

    def kill(self):
        self.store._is_failed = True
        self.store.close()

    def torn_file(self):
        choose = self.random.choice
        versions = [*self.versions, self.store.file.read_bytes()]
        content = bytearray()
        for at in range(0, len(choose(versions)), SECTOR):
            content += choose(versions)[at : at + SECTOR].ljust(SECTOR, b"\0")
        for at in RECORD_OFFSETS:  # A record can even tear within its sector.
            half = slice(at, at + RECORD_BYTES // 2)
            content[half] = choose(versions)[half]
        return bytes(content)

    def write_crashed(self, content):
        file = self.crashed / "1" / "data.mdb"
        file.parent.mkdir(parents=True, exist_ok=True)
        (self.crashed / "current").write_text("1\n")
        file.write_bytes(content)
        return file

    def check_power_cuts(self, count=4):
        """Offline readers and a start see the same intact state, which the journal continues."""
        for _ in range(count):
            file = self.write_crashed(content := self.torn_file())
            try:
                check_pages(file)
                index = verify_snapshot(file).index
            except Corruption as error:
                raise AssertionError(f"P22: the catalog is torn: {error}") from error
            assert file.read_bytes() == content, "an offline reader changed the file"
            assert index >= self.store.durable_index, "P1: the journal was compacted too far"
            assert index >= (checkpoint_index(self.catalog) or 0), "P1: blobs were collected"
            probe(self.crashed)
            assert not read_records(file)
            assert verify_snapshot(file).index == index

    def restart(self):
        """Open the catalog, replay the journal, and return the index at which that began."""
        self.store = CatalogStore.open(self.catalog)
        index = self.store.applied()[0]
        for entry in self.entries:
            if entry.index > index:
                self.store.apply([entry])
        check_pages(self.store.file)
        return index

    def digests(self):
        with self.store.view() as view:
            assert view.scan_digest() == view.digests().record_sum
            return view.digests()


@pytest.fixture
def bed(tmp_path, monkeypatch):
    bed = Bed(tmp_path)
    monkeypatch.setattr(files, "sync_data", bed.sync_data)
    yield bed
    bed.kill()


def fail_sync(bed, number, code=errno.EIO):
    """Let only the sync with this number fail, as Linux reports an error once."""
    numbers = iter(range(100))

    def fail():
        if next(numbers) == number:
            raise OSError(code, os.strerror(code))

    bed.during_sync = fail


def test_power_cut_beside_commits_and_checkpoints_recovers(bed):
    """P1, P22: the writer goes on during each sync of a checkpoint."""

    def write_and_cut():
        bed.commit_unsynced(4)
        bed.check_power_cuts()

    write_and_cut()
    bed.during_sync = write_and_cut
    for _ in range(4):
        index = bed.store.applied()[0]
        bed.store.take_checkpoint()
        write_and_cut()
        assert bed.store.durable_index == checkpoint_index(bed.catalog) == index


def test_without_its_record_such_a_file_is_corrupt(bed):
    bed.commit_unsynced(20)
    content = bytearray(bed.torn_file())
    for at in RECORD_OFFSETS:
        content[at : at + RECORD_BYTES] = bytes(RECORD_BYTES)

    with pytest.raises(Corruption):
        check_pages(bed.write_crashed(content))


def test_power_cut_during_a_switch_or_a_stop_recovers(bed):
    """P1, P22."""
    bed.during_sync = bed.check_power_cuts
    for is_wanted in (True, False, True, False, True):
        bed.store.wants_checkpoints = is_wanted
        for _ in range(4):
            bed.commit()
            bed.check_power_cuts(2)
        assert bool(read_records(bed.store.file)) == is_wanted
    bed.store.close()

    assert not read_records(bed.store.file)
    assert bed.store.durable_index == bed.entries[-1].index
    bed.check_power_cuts()


def test_power_cut_during_the_roll_back_recovers(bed):
    """P1, P22."""
    for _ in range(4):
        bed.commit_unsynced()
        bed.store.take_checkpoint()
        bed.commit_unsynced()
        digests = bed.digests()
        durable_index = bed.store.durable_index
        bed.kill()
        bed.versions = [bed.torn_file()]
        bed.store.file.write_bytes(bed.versions[0])
        with patch.object(bed, "during_sync", bed.check_power_cuts):
            assert bed.restart() == durable_index
        assert bed.digests() == digests


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("number", range(3))
def test_failed_sync_is_never_retried(bed, number, code):
    bed.commit_unsynced()
    durable_index = bed.store.durable_index
    fail_sync(bed, number, code)

    for _ in range(2):
        with pytest.raises(FatalStop) as stop:
            bed.store.take_checkpoint()
        assert stop.value.exit_code == EXIT_DISK
        bed.commit_unsynced()  # The writer goes on until the loop sees the failure.

    assert bed.store.durable_index == durable_index
    bed.check_power_cuts()
    digests = bed.digests()
    bed.kill()
    assert (bed.restart() == durable_index) == (number == 0)
    assert bed.digests() == digests


@pytest.mark.parametrize("number", range(5))
def test_failed_switch_to_synced_commits_leaves_a_record(bed, number):
    bed.commit_unsynced()
    bed.store.wants_checkpoints = False
    fail_sync(bed, number)

    with pytest.raises(FatalStop):
        bed.commit()

    assert read_records(bed.store.file)
    bed.check_power_cuts()


@pytest.mark.parametrize("is_wanted", [True, False])
def test_switch_waits_for_open_views(bed, is_wanted):
    bed.store.wants_checkpoints = not is_wanted
    bed.commit()
    bed.store.wants_checkpoints = is_wanted

    with bed.store.view() as view:
        bed.commit()
        assert view.scan_digest() == view.digests().record_sum
        assert bool(read_records(bed.store.file)) != is_wanted
    bed.commit()

    assert bool(read_records(bed.store.file)) == is_wanted


def test_other_threads_read_and_take_checkpoints_beside_switches(bed, monkeypatch):
    def write():
        for number in range(200):
            store.wants_checkpoints = number % 10 < 7
            store.apply([bed.log.entry(*workload(bed.log, bed.random))])

    monkeypatch.setattr(files, "sync_data", lambda _: None)
    store = bed.store
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        while not writer.done():
            store.take_checkpoint()
            store.check_idle()
            store.clear_stale_readers()
            durable_index = store.durable_index
            with store.view() as view:
                assert view.applied_index >= durable_index
        writer.result()
    assert bed.digests().applied_index == 202


def test_catalog_of_a_live_writer_is_not_rolled_back(bed):
    bed.commit_unsynced()

    with pytest.raises(FatalStop, match="is being written"):
        roll_back(bed.store.file)

    assert bed.digests().applied_index == bed.entries[-1].index


def test_inspection_of_a_crashed_catalog_shows_its_checkpoint(bed):
    bed.commit_unsynced()
    bed.write_crashed(bed.torn_file())

    with closing(open_for_inspection(bed.crashed)) as catalog, View(begin(catalog), 0) as view:
        assert view.applied_index == bed.store.durable_index


@pytest.mark.parametrize("offsets", [RECORD_OFFSETS, RECORD_OFFSETS[::-1]])
def test_one_corrupt_copy_of_the_record_is_tolerated_and_two_are_reported(bed, offsets):
    bed.commit_unsynced()
    content = bytearray(bed.torn_file())

    content[offsets[0] + 20] ^= 1
    assert verify_snapshot(bed.write_crashed(content)).index == bed.store.durable_index
    content[offsets[1] + 20] ^= 1
    bed.write_crashed(content)
    with pytest.raises(Corruption, match="checkpoint record"):
        probe(bed.crashed)


@pytest.mark.parametrize("offset", RECORD_OFFSETS)
def test_power_cut_in_the_first_checkpoint_after_a_torn_erasure_recovers(bed, offset):
    """P22: two torn copies of the record would look like corruption."""
    with bed.store.file.open("r+b") as file:
        file.seek(offset)
        file.write(b"SOSCKPT1 torn")
    bed.store.sync()
    bed.versions = [bed.store.file.read_bytes()]

    with patch.object(bed, "during_sync", lambda: bed.check_power_cuts(16)):
        bed.commit_unsynced(1)

    assert len(read_records(bed.store.file)) == 2


def test_growth_between_checkpoints_is_bounded(bed, monkeypatch):
    monkeypatch.setattr(catalog_store, "UNSYNCED_BYTES_MAX", 1 << 19)
    bed.store.wants_checkpoints = True

    for number in range(200):
        bed.commit(put("key", inline_body(number)))

    assert bed.store.file.stat().st_size < 1 << 20


def test_snapshot_has_the_unsynced_commits_and_starts_a_new_series(bed):
    bed.commit_unsynced()
    point = bed.store.copy_snapshot(bed.store.compacted_file)
    assert point.index == bed.entries[-1].index

    bed.store.install_snapshot(bed.store.compacted_file)

    assert checkpoint_index(bed.catalog) is None
    bed.commit_unsynced()
    assert checkpoint_index(bed.catalog) == bed.store.durable_index == point.index
    bed.check_power_cuts()


def test_catalog_with_a_failed_write_back_is_not_compacted(bed):
    """P19: the copy may have read a stale page, and only a sync of the original reports that."""
    bed.commit_unsynced()
    fail_sync(bed, 0)

    with pytest.raises(FatalStop) as stop:
        bed.store.copy_snapshot(bed.store.compacted_file)

    assert stop.value.exit_code == EXIT_DISK


def test_member_list_is_durable_at_once(bed):
    bed.commit_unsynced()

    entry = bed.log.payload(encode_members(MemberList.of(bed.store.members().members)))
    bed.store.apply([entry])

    assert bed.store.durable_index == entry.index
    bed.check_power_cuts()


def test_repaired_row_is_in_the_next_checkpoint(bed):
    bed.commit(put("body", inline_body(1, b"precious")))
    bed.commit_unsynced()
    with bed.store._environment.begin() as transaction:
        (row,) = (row for row in transaction.cursor() if b"precious" in row[1])
    with bed.store.file.open("r+b") as file:
        file.write(bed.store.file.read_bytes().replace(b"precious", b"Precious"))
    bed.store.take_checkpoint()

    assert bed.store.restore_row(*row)
    bed.store.take_checkpoint()

    bed.check_power_cuts()


def test_start_after_a_failed_sync_writes_the_meta_pages_again(bed, monkeypatch):
    """Linux marks a page clean when its write-back fails, so another sync alone writes nothing."""
    on_disk = bytearray(bed.store.file.read_bytes()[: 2 * PAGE])
    bed.commit()
    bed.kill()
    pwrite = files.pwrite

    def write_through(descriptor, data, offset):
        on_disk[offset : offset + len(data)] = data
        return pwrite(descriptor, data, offset)

    monkeypatch.setattr(files, "pwrite", write_through)
    bed.restart()

    file = bed.write_crashed(on_disk + bed.store.file.read_bytes()[2 * PAGE :])
    assert verify_snapshot(file).index == bed.store.durable_index, "P1"
