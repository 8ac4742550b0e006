"""The operation ``undo`` in the cases that a client cannot arrange: log entries and references."""

from copy import replace

import pytest

from sos.catalog.rules.objects.undo import change_id
from sos.catalog.schema.codec import command_level, encode_command
from sos.catalog.schema.commands import SetVersioning
from sos.catalog.schema.model import CopySourceCondition, Encryption, EncryptionMode, Versioning
from sos.catalog.schema.results import Rejection, Transacted
from sos.catalog.schema.snapshots.history import SetHistoryWindow
from sos.catalog.schema.transaction import DeleteKey, UndoKey
from tests.support.samples.catalog import ROOT, blob_body, put, run, transact
from tests.support.samples.uploads import NOW, open_catalog

HISTORY = SetHistoryWindow(access_key=ROOT, bucket="bucket", keep_s=3600, now_ms=NOW)
VERSIONS = SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
DELETE = transact(DeleteKey(key="k"))
either_holder = pytest.mark.parametrize("holder", [HISTORY, VERSIONS], ids=["history", "versions"])


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as opened:
        yield opened
        opened.check()


def undo(result):
    replaced = CopySourceCondition(if_match=("*",))
    return transact(UndoKey(key="k", change=change_id(result, 0), replaced=replaced))


def current(catalog):
    with catalog.store.view() as view:
        return view.object(view.bucket("bucket").bucket_id, "k")


@either_holder
def test_undo_shares_the_parts_of_an_object_too_large_to_copy(catalog, holder):
    catalog.do(holder)
    upload = catalog.create()
    for number in (1, 2):
        catalog.part(upload, number, catalog.body(4 << 30))
    catalog.complete(upload, 1, 2)
    before = current(catalog)
    command = undo(catalog.do(DELETE))
    assert command_level(encode_command(command)) == 21
    assert isinstance(catalog.do(command), Transacted)
    after = current(catalog)
    assert (after.manifest, after.etag, after.size_bytes) == (upload, before.etag, 8 << 30)
    assert catalog.do(command).reason is Rejection.KEY_CHANGED_SINCE


@either_holder
def test_undo_keeps_the_encryption_and_makes_nothing_public(catalog, holder):
    encryption = Encryption(EncryptionMode.SSE_C, "", b"w" * 48, b"s" * 16)
    catalog.do(holder)
    catalog.do(replace(put("k", blob_body(1)), encryption=encryption))
    overwritten = catalog.do(replace(put("k", blob_body(2)), acl="public-read"))
    catalog.do(undo(overwritten))
    assert (current(catalog).encryption, current(catalog).acl) == (encryption, "")


def test_the_bytes_of_an_undo_are_pinned():
    command = transact(UndoKey(key="k", change=7, replaced=CopySourceCondition(if_match=("e",))))
    assert encode_command(command).hex() == (
        "940015c430996e01a7524f4f544b4559a66275636b6574cf00000199c82cc315919804a16b079491"
        "a165c0c0c0c0c2a0c290c4000080"
    )


@either_holder
def test_undo_keeps_a_later_write_in_the_same_log_entry(catalog, holder):
    catalog.do(holder)
    catalog.do(put("k", blob_body(1)))
    deleted, _ = run(catalog.store, catalog.log, DELETE, put("k", blob_body(2)))
    later = current(catalog)
    assert catalog.do(undo(deleted)).reason is Rejection.KEY_CHANGED_SINCE
    assert current(catalog) == later


def test_undo_refuses_a_change_from_before_the_history_was_reopened(catalog):
    catalog.do(HISTORY)
    catalog.do(put("k", blob_body(1)))
    deleted = catalog.do(DELETE)
    catalog.do(replace(HISTORY, keep_s=0))
    catalog.do(put("k", blob_body(2)))
    catalog.do(HISTORY)
    later = current(catalog)
    assert catalog.do(undo(deleted)).reason is Rejection.EARLIER_STATE_GONE
    assert current(catalog) == later
