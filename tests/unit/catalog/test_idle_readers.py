"""Transactions that are kept open on an idle catalog neither hide a write nor outlast it."""

import os
from contextlib import closing
from unittest.mock import Mock

from sos.catalog.store.environment import reading_processes
from sos.catalog.store.idle_readers import QUIET_CHECKS, IdleReaders
from sos.catalog.store.reader import CatalogReader
from tests.support.catalog.writers import new_store, puts, write_in_another_process


def rest(catalog):
    for _ in range(QUIET_CHECKS):
        catalog.check_idle()
    with catalog.view(), catalog.view():
        pass
    assert reading_processes(catalog._environment) == {os.getpid()}


def test_first_view_after_a_write_shows_it_and_an_open_view_does_not(tmp_path):
    new_store(tmp_path)[0].close()
    with closing(CatalogReader(tmp_path)) as reader:
        rest(reader)
        with reader.view() as old:
            index = write_in_another_process(tmp_path, 1)
            with reader.view() as new:
                assert new.applied_index == index
            assert old.scan_digest() == old.digests().record_sum
        assert not reading_processes(reader._environment)

        rest(reader)
        write_in_another_process(tmp_path, 1)
        reader.check_idle()
        assert not reading_processes(reader._environment)


def test_writer_pins_no_pages_while_it_writes(tmp_path):
    store, log = new_store(tmp_path)
    with closing(store):
        rest(store)
        store.apply(puts(log, 1), hold=True)
        assert not store.reading_processes()


def test_transaction_that_began_during_a_commit_is_not_kept():
    environment, readers = Mock(info=lambda: {"last_txnid": 8}), IdleReaders()
    environment.begin.return_value = outdated = Mock(id=lambda: 7)
    for _ in range(QUIET_CHECKS):
        readers.check(environment)
    readers.begin(environment).abort()
    outdated.abort.assert_called_once()
