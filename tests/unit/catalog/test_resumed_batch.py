"""A store that resumes its batch writes the rows of one that rereads everything for each entry."""

import random
from contextlib import closing

import lmdb
import pytest

from sos.base.errors import FatalStop
from sos.base.features import LEVEL
from sos.catalog.rules.view import AddHolder
from sos.catalog.schema import keys
from sos.catalog.schema.codec import encode_members
from sos.catalog.schema.commands import DeleteBucket, RaiseLevel
from sos.catalog.schema.replicas.erasure import SetErasure
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.writing import (
    blob_writer,
    encodable_index,
    holder_index,
    part_counter,
    upload_writer,
)
from sos.shared.redundancy import Scheme
from tests.support.faults.corruption import overwrite_bytes
from tests.support.samples.catalog import (
    NODES,
    ROOT,
    Log,
    blob_body,
    blob_id,
    create_bucket,
    delete,
    formation,
    inline_body,
    put,
    run,
    with_calls,
)
from tests.support.samples.uploads import Catalog
from tests.support.seeds import seed_of


class ForgetfulStore(CatalogStore):
    """Builds a new batch for each entry, which therefore also looks for all deferred work."""

    def apply(self, entries, /, *, hold=False):
        (entry,) = entries
        self._committed = None
        self.results = super().apply([entry])
        self.history.append((entry, self.results, self._state.chain))
        return self.results


@pytest.fixture
def store(tmp_path):
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        yield store


@pytest.fixture
def reference(tmp_path):
    with closing(ForgetfulStore.create(tmp_path / "reference", formation())) as store:
        store.history = []
        yield store


@pytest.fixture
def small_steps(monkeypatch):
    """Deferred work on a few rows takes several entries."""
    monkeypatch.setattr(blob_writer, "_DISCARDED_PER_ENTRY", 2)
    monkeypatch.setattr(encodable_index, "BLOBS_INDEXED_MAX", 3)
    monkeypatch.setattr(holder_index, "BLOBS_INDEXED_MAX", 3)
    monkeypatch.setattr(part_counter, "PARTS_COUNTED_MAX", 2)
    monkeypatch.setattr(upload_writer, "PARTS_RELEASED_MAX", 3)
    monkeypatch.setattr(upload_writer, "UPLOADS_DROPPED_MAX", 1)


def write_history(catalog, rng):
    """Start every kind of deferred work, with pauses in which the earlier work can end."""

    def start_upload(part_count):
        upload = catalog.create()
        for number in range(1, part_count + 1):
            catalog.part(upload, number, catalog.body(9))
        return upload

    def put_some():
        for _ in range(5):
            catalog.bodies += 1
            body = blob_body(catalog.bodies, NODES[:2], size=rng.randrange(1, 99_000))
            catalog.do(put(f"k{rng.randrange(30)}", body))

    def recreate_bucket():
        catalog.do(create_bucket("other"))
        for number in range(30):
            catalog.do(delete(f"k{number}"))
        catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=True))
        catalog.do(create_bucket())

    def set_members():
        members = formation(rng.choice((2, 3, 4))).members
        catalog.store.apply([catalog.log.payload(encode_members(members))])

    def abort_two():
        for upload in [start_upload(rng.choice((2, 7))) for _ in range(2)]:
            catalog.abort(upload)

    early = [put_some, put_some, lambda: start_upload(5), abort_two, set_members]
    late = [
        recreate_bucket,
        lambda: catalog.do(RaiseLevel(level=rng.choice((8, 9, 10, 13, LEVEL)))),
        lambda: catalog.do(SetReplicas(replicas=rng.choice((None, 2)))),
        lambda: catalog.do(SetErasure(scheme=Scheme(2, 1), min_bytes=rng.randrange(1, 99_000))),
    ]
    catalog.do(create_bucket())
    for step in range(30):
        rng.choice(early if step < 6 else early + late)()
        for _ in range(rng.choice((0, 1, 12))):
            catalog.store.apply([catalog.log.payload(b"")])


def assert_same_rows(store, reference):
    store.commit()
    with store.view() as view, reference.view() as expected:
        assert view.digests() == expected.digests()
        assert view.scan_digest() == expected.digests().record_sum


def find_the_map_full(store):
    """Make the next commit fail once, so that its transaction is aborted and repeated."""

    def fail():
        raise lmdb.MapFullError("no page for the free list")

    store._batch.commit = fail
    store.commit()


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("case", range(12))
def test_digests_do_not_depend_on_commits_aborts_or_checkpoints(
    store, reference, case, monkeypatch
):
    monkeypatch.setattr(store._resizer, "grow", lambda *_, **__: True)
    rng = random.Random(seed_of(case))
    write_history(Catalog(reference, Log()), rng)

    for entry, results, chain in reference.history:
        assert store.apply([entry], hold=True) == results
        assert store._batch.state.chain == chain, f"at entry {entry.index}"
        match rng.randrange(40):
            case 0:
                find_the_map_full(store)
            case 1:
                store.wants_checkpoints = not store.wants_checkpoints
            case 2:
                store.take_checkpoint()
            case number if number < 25:
                store.commit()

    assert_same_rows(store, reference)


@pytest.mark.usefixtures("small_steps")
def test_first_replica_policy_starts_a_backfill_that_later_entries_finish(store, reference):
    log = Log()
    run(reference, log, create_bucket(), RaiseLevel(level=9))
    run(reference, log, *(put(f"k{number}", blob_body(number)) for number in range(1, 12)))
    for command in (create_bucket(), SetReplicas(replicas=2), *[create_bucket()] * 4):
        run(reference, log, command)

    for entry in log.entries:
        store.apply([entry])

    assert_same_rows(store, reference)


def test_failed_batch_leaves_no_cached_rows_to_the_next_start(tmp_path, store, reference):
    log = Log()
    run(reference, log, create_bucket())
    run(reference, log, put("a", inline_body(1)))
    store.apply(log.entries[:1])

    with pytest.raises(FatalStop):
        store.apply([log.entries[1], Log(index=log.index).payload(b"\x01 not an entry")])
    with pytest.raises(FatalStop):
        store.apply(log.entries[1:])

    store.close()
    with closing(CatalogStore.open(tmp_path / "catalog")) as reopened:
        reopened.apply(log.entries[1:])
        assert_same_rows(reopened, reference)


@pytest.mark.parametrize("commit_count", [1, 2, 3])
def test_rows_of_a_replaced_generation_are_forgotten(tmp_path, store, reference, commit_count):
    """A snapshot numbers its transactions anew, so its next number can be the expected one."""
    log = Log()
    run(reference, log, create_bucket())
    for number in range(1, 5):
        run(reference, log, put(f"k{number}", inline_body(number)), RaiseLevel(level=9 + number))
    reference.copy_snapshot(tmp_path / "first")
    store.install_snapshot(tmp_path / "first")
    for number in range(commit_count):
        run(reference, log, put(f"l{number}", inline_body(10 + number)))
        store.apply(log.entries[-1:])
    run(reference, log, put("missed", inline_body(20)), RaiseLevel(level=LEVEL))
    reference.copy_snapshot(tmp_path / "second")
    store.install_snapshot(tmp_path / "second")
    for _ in range(commit_count):  # A repair advances the number without building a batch.
        with store._environment.begin(write=True) as transaction:
            transaction.put(keys.STATE_KEY, transaction.get(keys.STATE_KEY))

    run(reference, log, put("last", inline_body(21)))
    store.apply(log.entries[-1:])

    assert_same_rows(store, reference)


def test_rows_that_were_changed_offline_are_read_again(store, reference):
    log = Log()
    for each, its_log in ((store, log), (reference, Log())):
        run(each, its_log, create_bucket(), put("a", blob_body(1, NODES[:2])))
        each.add_holder_offline(AddHolder(node=NODES[2], blobs=(blob_id(1),)))
        run(each, its_log, put("b", blob_body(2, NODES[:2])))

    assert_same_rows(store, reference)


def test_apply_continues_after_a_row_repair(store, reference):
    for each in (store, reference):
        log = Log()
        run(each, log, create_bucket(), put("a", inline_body(1, b"precious" * 99)))
        with each.view() as view:
            row_key, value = view.inline_row(blob_id(1))
        overwrite_bytes(each.file, value, value.replace(b"precious", b"damaged!", 1))
        assert each.restore_row(row_key, value)
        run(each, log, delete("a"), put("b", inline_body(2)))

    assert_same_rows(store, reference)


def test_a_commit_does_not_make_the_next_entry_read_the_cluster_state_again(store, reference):
    calls = []
    for each in (store, reference):
        log = Log()
        run(each, log, create_bucket(), RaiseLevel(level=LEVEL))
        for number in (1, 2, 3):
            entry = log.entry(put(f"k{number}", inline_body(number)))
            _, count = with_calls(lambda each=each, entry=entry: each.apply([entry]))
        calls.append(count)

    assert calls[0] < 0.7 * calls[1]
