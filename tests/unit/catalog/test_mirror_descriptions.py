"""No description that a target accepts from its source can hold up a promotion."""

from copy import replace

import pytest

from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.website import Pin, Website, pack_website, unpack_website
from sos.catalog.schema.mirroring.mirrors import MirrorAccess
from sos.catalog.schema.model import BucketSetting, Quota
from sos.catalog.schema.results import Done
from sos.mirror.client import MirrorError
from sos.mirror.protection import current_differences, plan_promotion
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import Description, FailoverFacts
from sos.service.mirror.source import _revision_of
from sos.shared.differences import UNCOMPARED_RIGHTS
from tests.support.samples.mirrors import (
    ADOPT,
    FEW_ACTIONS,
    POLICY,
    PROMOTE,
    Target,
    packed,
    receive,
)
from tests.support.samples.uploads import open_catalog


@pytest.fixture
def target(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(replace(ADOPT, access=MirrorAccess.SOURCE))
        yield Target(catalog)


@pytest.mark.parametrize(
    "protection", [None, b"odd", packed(settings=((BucketSetting.LIFECYCLE.value, b"odd"),))]
)
def test_an_invalid_description_opens_no_round(target, protection):
    with pytest.raises(MirrorError, match="invalid round"):
        receive(target, protection)


@pytest.mark.parametrize(
    "fields",
    [
        {"bucket": "another", "root_id": "odd", "owner_id": "x" * 600},
        {"accounts": (("123456789012", ""), ("", "x" * 600))},
        {"identities": (("id", "odd"),)},
        {"identities": (("id", "arn:aws:iam::123456789012:odd/alice"),)},
        {"settings": (POLICY, POLICY, (10, b"odd"), (11, b"odd"), (99, b"odd"))},
        {"quota": Quota(), "unknown": ("odd",)},
    ],
)
def test_an_odd_description_can_be_promoted(target, fields):
    target.copy({"a": 1}, settings=receive(target, packed(**fields)).settings)
    mirror = target.record
    with target.catalog.store.view() as view:
        current_differences(view, mirror)
        plan = plan_promotion(view, mirror, allows_namesakes=True)
    assert target.do(replace(PROMOTE, handover=plan.handover)) == Done()
    assert b"Deny" in plan.protection.documents[BucketSetting.POLICY]


def test_a_later_setting_is_stored_in_the_description(target):
    site = pack_website(Website("index.html", pin=Pin("v1", 7)))
    state = receive(target, packed(settings=((BucketSetting.WEBSITE.value, site),)))
    assert BucketSetting.WEBSITE not in dict(state.settings)
    target.copy({"a": 1}, settings=state.settings)
    mirror = target.record
    with target.catalog.store.view() as view:
        promoted = dict(plan_promotion(view, mirror).handover.settings)
    assert unpack_website(promoted[BucketSetting.WEBSITE]).pin == Pin("v1", 0)


@pytest.mark.parametrize(
    "failover",
    [b"", encode(FailoverFacts(rights=FEW_ACTIONS))],
    ids=["stored-by-0.7.0", "stored-by-0.8.0"],
)
def test_an_older_stored_state_is_promoted_with_its_deny_and_a_note(target, failover):
    stored = Description(protection=packed(settings=(), failover=failover), users=(), omitted=())
    state = receive(target, packed()).with_description(encode(stored))
    target.copy({"a": 1}, settings=state.settings)
    mirror = target.record
    with target.catalog.store.view() as view:
        plan = plan_promotion(view, mirror)
    assert target.do(replace(PROMOTE, handover=plan.handover)) == Done()
    assert b"Deny" in plan.protection.documents[BucketSetting.POLICY]
    (note,) = (found for found in plan.differences if found.aspect == UNCOMPARED_RIGHTS)
    assert "cannot tell which users and keys were revoked" in note.message


def test_the_advice_to_confirm_grants_fits_a_mirror(target):
    target.copy({"a": 1}, settings=receive(target, packed()).settings)
    mirror = target.record
    with target.catalog.store.view() as view:
        assert "promote bucket --allow-namesakes" in str(plan_promotion(view, mirror).differences)


def test_an_edit_of_a_later_levels_setting_changes_the_revision(target, monkeypatch):
    later, stored, revisions = BucketSetting.CORS, {}, set()
    monkeypatch.setitem(SETTINGS, later, replace(SETTINGS[later], level=99))
    with target.catalog.store.view() as view:
        monkeypatch.setattr(type(view), "setting", lambda _view, _id, setting: stored.get(setting))
        for document in (b"old", b"new"):
            stored[later] = document
            revisions.add(_revision_of(view, view.bucket("bucket")))
    assert len(revisions) == 2
