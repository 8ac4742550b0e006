"""The catalog's map grows in a small address space, and no write or view is lost when it does."""

import os
import re
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import lmdb
import pytest

from sos.base.errors import EXIT_SHORT, FatalStop, Unavailable
from sos.base.limits import MIB
from sos.catalog.integrity.free_pages import highest_page
from sos.catalog.integrity.probe import probe
from sos.catalog.store import environment
from sos.catalog.store.catalog_store import CatalogStore, verify_snapshot
from sos.catalog.store.environment import DATA_FILE, map_bytes
from sos.catalog.store.reader import CatalogReader, StoreReader, ViewBehind
from tests.support.catalog.writers import new_store, puts, write_in_another_process

_MAPS = Path("/proc/self/maps")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "catalog"


class AddressSpace:
    """Stands in for the kernel: a map fits if it is at most ``size_bytes``."""

    size_bytes = 1 << 30

    def can_map(self, size_bytes, replaced_bytes=0):
        return size_bytes <= self.size_bytes


@pytest.fixture
def space(monkeypatch):
    """A small address space, in which the first map has 1 MiB."""
    space = AddressSpace()
    monkeypatch.setattr(environment, "can_map", space.can_map)
    monkeypatch.setattr(environment, "HEADROOM_BYTES", MIB)
    monkeypatch.setattr(environment, "HEADROOM_BYTES_MIN", MIB)
    return space


def test_transaction_that_outgrows_the_map_equals_one_that_fits(path, request):
    roomy, log = new_store(path.with_name("roomy"))
    entries = puts(log, 300)
    expected = roomy.apply(entries)
    request.getfixturevalue("space")
    store, _ = new_store(path)

    results = []
    for start in range(0, len(entries), 7):
        results += store.apply(entries[start : start + 7], hold=True)
    assert store.applied() == (2, 1)
    store.commit()

    assert results == expected
    with store.view() as view, roomy.view() as roomy_view:
        assert view.digests() == roomy_view.digests()
        assert view.scan_digest() == view.digests().record_sum


def test_commit_that_finds_the_map_full_is_repeated(path, space):
    store, log = new_store(path)
    store.apply(puts(log, 3), hold=True)

    def fail():
        raise lmdb.MapFullError("no page for the free list")

    store._batch.commit = fail
    store.commit()

    with store.view() as view:
        assert (view.applied_index, view.counters().object_count) == (log.index, 3)
        assert view.scan_digest() == view.digests().record_sum


def test_exhausted_address_space_stops_the_writer_and_applies_nothing(path, space):
    store, log = new_store(path)
    space.size_bytes = 3 * MIB
    entries = puts(log, 300)

    with pytest.raises(FatalStop, match="address space is exhausted") as caught:
        store.apply(entries)
    store.close()

    assert caught.value.exit_code == EXIT_SHORT
    space.size_bytes = 100 * MIB
    probe(path)
    with closing(CatalogStore.open(path)) as store:
        assert store.applied() == (2, 1)
        store.apply(entries)
        assert store.applied() == (log.index, 1)


def test_writer_waits_for_a_snapshot_copy_before_it_remaps(path, space, monkeypatch):
    store, log = new_store(path)
    has_begun, may_copy = threading.Event(), threading.Event()

    def slow_copy(*arguments):
        has_begun.set()
        may_copy.wait()
        environment.copy_environment(*arguments)

    monkeypatch.setattr("sos.catalog.store.catalog_store.copy_environment", slow_copy)
    copier = threading.Thread(target=store.copy_snapshot, args=(path / "copy",))
    copier.start()
    has_begun.wait()
    threading.Timer(0.3, may_copy.set).start()

    store.apply(puts(log, 100))
    copier.join()

    assert verify_snapshot(path / "copy").index == 2
    assert store.applied() == (log.index, 1)


def test_reader_follows_growth_but_never_remaps_under_an_open_view(path, space):
    new_store(path)[0].close()
    with closing(CatalogReader(path)) as reader:
        with reader.view() as old:
            index = write_in_another_process(path, 200)
            with pytest.raises(Unavailable, match="must grow"):
                reader.view()
            assert old.scan_digest() == old.digests().record_sum

        space.size_bytes = 2 * MIB
        with pytest.raises(Unavailable, match="address space is exhausted"):
            reader.view()

        space.size_bytes = 100 * MIB
        reader.refresh()
        reader.copy_snapshot(path / "copy")
        assert verify_snapshot(path / "copy").index == index
        with reader.view(index) as view:
            assert view.counters().object_count == 200
        assert map_bytes(reader._environment) < 100 * MIB


def test_reader_reopens_after_a_failed_remap(path, space, monkeypatch):
    new_store(path)[0].close()
    with closing(CatalogReader(path)) as reader:
        index = write_in_another_process(path, 100)
        with monkeypatch.context() as patch:
            patch.setattr(environment, "HEADROOM_BYTES", 1 << 60)
            space.size_bytes = 1 << 61  # the kernel refuses what the estimate allowed
            with pytest.raises(Unavailable, match="address space is exhausted"):
                reader.view()
        space.size_bytes = 100 * MIB

        with reader.view(index) as view:
            assert view.counters().object_count == 100


def test_reader_unmaps_a_replaced_generation_that_leaves_no_room(path, space, monkeypatch):
    store, log = new_store(path)
    store.copy_snapshot(path / "copy")
    store.close()
    with closing(CatalogReader(path)) as reader:
        (path / "2").mkdir()
        (path / "copy").rename(path / "2" / DATA_FILE)
        environment.write_pointer(path, 2)
        old_file = str(path / "1" / DATA_FILE)
        monkeypatch.setattr(
            environment, "can_map", lambda *_, **__: old_file not in _MAPS.read_text()
        )

        with reader.view(generation=2) as view:
            assert (reader.generation, view.applied_index) == (2, log.index)


def test_real_limit_lets_the_catalog_grow_until_it_is_exhausted(path):
    new_store(path)[0].close()
    script = (
        "import resource, sys\n"
        "from sos.host.memory import address_space\n"
        "from tests.support.catalog.writers import CatalogStore, Log, puts\n"
        "limit = address_space._mapped_bytes() + address_space.RESERVE_BYTES + (60 << 20)\n"
        "resource.setrlimit(resource.RLIMIT_AS, (limit, limit))\n"
        "store, log = CatalogStore.open(sys.argv[1]), Log(index=2, requests=2)\n"
        "for _ in range(100):\n"
        "    store.apply(puts(log, 100)); log.entries.clear(); print(log.index)\n"
    )

    done = subprocess.run([sys.executable, "-c", script, path], capture_output=True, text=True)

    assert re.search(r"FatalStop: .*address space is exhausted.*ulimit -v", done.stderr)
    assert (path / "1" / DATA_FILE).stat().st_size > 34 * MIB  # the first map has 32 MiB
    probe(path)
    with closing(CatalogStore.open(path)) as store:
        assert store.applied()[0] == int(done.stdout.split()[-1])


def test_new_catalog_has_the_checked_layout_whatever_the_default_is(path, monkeypatch):
    monkeypatch.setenv("LMDB_DEFAULT_LIB_VERSION", "1")
    script = "import sys, tests.support.catalog.writers as t; t.new_store(sys.argv[1])[0].close()"

    subprocess.run([sys.executable, "-c", script, path], check=True)

    assert highest_page(path / "1" / DATA_FILE) != (0, 0)


def test_writer_waits_for_a_view_of_another_thread_before_it_remaps(path, space):
    store, log = new_store(path)
    view, counts = StoreReader(path).view(), []

    def finish_reading():
        with view:
            counts.append(view.counters().object_count)

    threading.Timer(0.5, finish_reading).start()
    store.apply(puts(log, 400))

    assert (counts, store.applied()) == ([0], (log.index, 1))


def test_reader_in_the_writers_process_follows_growth_and_compaction(path, space):
    store, log = new_store(path)
    reader = StoreReader(path)
    store.apply(puts(log, 100), hold=True)
    with pytest.raises(ViewBehind):
        reader.view(log.index, 1)
    store.commit()
    reader.copy_snapshot(path / "copy")

    with reader.view(log.index, 1) as old:
        store.install_snapshot(path / "copy")
        store.apply(puts(log, 200))
        assert old.counters().object_count == 100
    del old
    store.remove_old_generations()

    with reader.view(log.index, 2) as view:
        assert (store.generation, view.counters().object_count) == (2, 300)
    store.close()
    with pytest.raises(Unavailable, match="closed"):
        reader.view()


def test_restarts_do_not_enlarge_the_file(path):
    new_store(path)[0].close()
    size_bytes = (path / "1" / DATA_FILE).stat().st_size

    probe(path)
    CatalogStore.open(path).close()

    assert (path / "1" / DATA_FILE).stat().st_size == size_bytes <= 32 * MIB


@pytest.mark.parametrize(
    "read",
    [CatalogStore.last_transaction, CatalogStore.check_idle, CatalogStore.preallocated_bytes.fget],
)
def test_loop_does_not_read_a_map_that_the_apply_thread_is_replacing(path, space, read):
    """A map that was large enough at the start may have to grow later."""
    store, _ = new_store(path)
    loop = threading.Thread(target=read, args=(store,))
    waits = []

    def set_mapsize(_):
        loop.start()
        loop.join(0.1)
        waits.append(loop.is_alive())

    with closing(store):
        assert store._resizer.grow(Mock(wraps=store._environment, set_mapsize=set_mapsize))
        loop.join()
    assert waits == [True]


@pytest.mark.skipif(not _MAPS.exists(), reason="needs /proc")
def test_error_of_a_failed_copy_does_not_keep_a_replaced_file_open(path, monkeypatch):
    """Such an error lives until a garbage collection, and the file would keep its disk space."""
    store, _ = new_store(path)
    old_file = str(store.file)
    with closing(store):
        with monkeypatch.context() as patch:
            patch.setattr(
                environment.files, "open_file", lambda *_: os.open("/dev/full", os.O_RDWR)
            )
            with pytest.raises(lmdb.Error) as failure:
                store.copy_snapshot(store.compacted_file)
        assert old_file in _MAPS.read_text()

        store.copy_snapshot(store.compacted_file)
        store.install_snapshot(store.compacted_file)

        assert _MAPS.read_text().count(old_file) == 0
        assert failure.match("No space")
