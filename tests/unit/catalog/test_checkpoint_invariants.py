"""A broken invariant of checkpoints stops the writer before the catalog's file changes."""

import sys
from contextlib import closing

import pytest

from sos.base.errors import EXIT_BUG, FatalStop
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.checkpoints import Checkpoints, read_records
from tests.support.samples.catalog import Log, create_bucket, formation, inline_body, put

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")


@pytest.fixture
def log():
    return Log()


@pytest.fixture
def store(tmp_path, log):
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        store.apply([log.entry(create_bucket())])
        yield store
        store._is_failed = True  # Closing must not checkpoint the state that a test has broken.


def commit_unsynced(store, log):
    store.wants_checkpoints = True
    store.apply([log.entry(put("unsynced", inline_body(1)))])
    assert store.unsynced_bytes
    return store._checkpoints


def assert_commit_stops(store, log, message):
    content = store.file.read_bytes()
    with pytest.raises(FatalStop, match=message) as stop:
        store.apply([log.entry(put("refused", inline_body(2)))])
    assert stop.value.exit_code == EXIT_BUG
    assert store.file.read_bytes() == content


def test_commit_before_the_first_checkpoint_stops(store, log, monkeypatch):
    monkeypatch.setattr(Checkpoints, "take", lambda _: None)
    store.wants_checkpoints = True

    assert_commit_stops(store, log, "precedes the first checkpoint")


def test_commit_after_the_pin_was_released_stops(store, log):
    commit_unsynced(store, log).abandon()

    assert_commit_stops(store, log, "could overwrite the pages of the checkpoint")


def test_unsynced_commit_without_checkpoints_stops(store, log):
    assert store._reopen(syncs=False)

    assert_commit_stops(store, log, "sync mode is inconsistent")


def test_switch_to_synced_commits_without_a_last_checkpoint_stops(store, log, monkeypatch):
    monkeypatch.setattr(commit_unsynced(store, log), "take", lambda: None)
    store.wants_checkpoints = False

    assert_commit_stops(store, log, "pin ends while commits are unsynced")


def test_commit_cannot_lower_the_applied_index(store, log):
    checkpoints = commit_unsynced(store, log)

    with (
        pytest.raises(AssertionError, match="lowers the applied index"),
        checkpoints.committing(store.applied()[0] - 1, 0),
    ):
        pytest.fail("the commit ran")


def test_record_is_not_erased_while_commits_are_unsynced(store, log, monkeypatch):
    checkpoints = commit_unsynced(store, log)
    monkeypatch.setattr(checkpoints, "take", lambda: None)

    with pytest.raises(AssertionError, match="erased while commits are unsynced"):
        checkpoints.finish()

    assert len(read_records(store.file)) == 2


def test_checkpoint_is_not_taken_after_a_pin_was_lost(store, log):
    commit_unsynced(store, log)._pins.pop().abort()
    content = store.file.read_bytes()

    with pytest.raises(AssertionError, match="each record needs one pin"):
        store.take_checkpoint()

    assert store.file.read_bytes() == content
