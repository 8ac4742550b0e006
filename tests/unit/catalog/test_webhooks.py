"""The registry of webhooks in the catalog: its limit, and its rows under the master key."""

from contextlib import closing

import pytest

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema.commands import AdoptMasterKey
from sos.catalog.schema.feed.webhooks import (
    WEBHOOKS_MAX,
    PutWebhook,
    RemoveWebhook,
    WebhookRecord,
    WebhookTarget,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import WEBHOOKS
from tests.support.catalog.master_keys import BOTH, NEW, OLD, ONLY_NEW, UNCHANGED, Catalog


@pytest.fixture
def catalog(tmp_path):
    harness = Catalog(tmp_path / "catalog")
    with closing(harness.store):
        yield harness


def put(name, key_id="", *, secret="secret", replaces=False):
    plaintext = WebhookTarget(url="http://host/token", secret=secret).encode().encode()
    target = BOTH.wrap(key_id, plaintext) if key_id else WrappedKey("", plaintext)
    record = WebhookRecord(name=name, origin="http://host", created_ms=1, target=target)
    return PutWebhook(record=record, replaces=replaces)


def stored(catalog, name):
    with catalog.store.view() as view:
        return view.get(WEBHOOKS, name)


def test_number_of_webhooks_is_limited_and_names_are_unique(catalog):
    for number in range(WEBHOOKS_MAX):
        assert catalog.do(put(f"hook{number}")) == Done()
    assert catalog.do(put("more", replaces=True)) == UNCHANGED
    assert catalog.do(put("hook0", replaces=True)) == Done()
    assert catalog.do(RemoveWebhook(name="hook0")) == Done()
    assert catalog.do(put("hook1")) == UNCHANGED
    assert catalog.do(put("more")) == Done()


def test_adoption_and_rotation_of_the_master_key_cover_webhooks(catalog):
    catalog.do(put("early"))
    catalog.do(AdoptMasterKey(key_id=OLD, replaces=""))
    assert catalog.do(put("late")) is Rejection.MASTER_KEY_NOT_IN_USE
    catalog.finish()
    assert stored(catalog, "early").target.key_id == OLD

    catalog.do(put("replaced", OLD))
    catalog.rotate()
    assert catalog.do(put("late", OLD)) is Rejection.MASTER_KEY_NOT_IN_USE
    outdated = catalog.batch()
    catalog.do(put("replaced", NEW, secret="newer", replaces=True))
    catalog.do(outdated)
    catalog.finish()
    assert stored(catalog, "early").open(ONLY_NEW).secret == "secret"
    assert stored(catalog, "replaced").open(ONLY_NEW).secret == "newer"
