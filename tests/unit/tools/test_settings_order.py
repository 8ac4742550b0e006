"""The order in which an import and a bucket restore write the settings of a bucket."""

from copy import replace

import pytest

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.feed.changes import FeedSetting
from sos.catalog.schema.model import BucketSetting, Quota
from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.tools.transfer.settings_order import LateStep, SettingsOrder

RESTORE = SettingsOrder.for_restore()
IMPORT = SettingsOrder.for_import(adds_leading_slash=False, has_event_rules=False)
CONVERSION = SettingsOrder.for_import(adds_leading_slash=True, has_event_rules=True)
BLOCKING = BucketEncryption(has_bucket_key=True, blocks_customer_keys=True)
PLAIN = BucketProtection(bucket="photos")
RESTRICTED = replace(PLAIN, quota=Quota(size_bytes=1)).with_documents(
    {BucketSetting.ENCRYPTION: BLOCKING.pack(), BucketSetting.CHANGES: FeedSetting(60).pack()}
)


@pytest.mark.parametrize("order", [RESTORE, IMPORT, CONVERSION])
def test_restrictions_precede_grants_and_objects(order):
    settings = order.before_objects()

    assert settings[:3] == [
        BucketSetting.PUBLIC_ACCESS_BLOCK,
        BucketSetting.OWNERSHIP,
        BucketSetting.POLICY,
    ]
    assert settings[-1] is BucketSetting.ACL
    assert {BucketSetting.OBJECT_LOCK, BucketSetting.ENCRYPTION} <= set(settings)


@pytest.mark.parametrize("order", [RESTORE, IMPORT, CONVERSION])
def test_copied_objects_cause_no_events(order):
    assert {BucketSetting.CHANGES, BucketSetting.NOTIFICATION}.isdisjoint(order.before_objects())


def test_restore_encrypts_at_once_and_blocks_customer_keys_after_the_objects():
    early = RESTORE.early_document(BucketSetting.ENCRYPTION, BLOCKING.pack())

    assert BucketEncryption.unpack(early) == replace(BLOCKING, blocks_customer_keys=False)
    assert list(RESTORE.after_objects(RESTRICTED)) == [
        LateStep.BLOCK_CUSTOMER_KEYS,
        LateStep.ENABLE_FEED,
        LateStep.SET_QUOTA,
    ]


def test_import_blocks_customer_keys_before_the_objects():
    assert IMPORT.early_document(BucketSetting.ENCRYPTION, BLOCKING.pack()) == BLOCKING.pack()
    assert list(IMPORT.after_objects(RESTRICTED)) == [LateStep.SET_QUOTA]


def test_conversion_drops_slashes_and_stores_event_rules_after_the_objects():
    assert list(CONVERSION.after_objects(RESTRICTED)) == [
        LateStep.DROP_LEADING_SLASH,
        LateStep.SET_QUOTA,
        LateStep.STORE_EVENT_RULES,
    ]


@pytest.mark.parametrize("order", [RESTORE, IMPORT])
def test_plain_bucket_needs_no_step_after_the_objects(order):
    assert not list(order.after_objects(PLAIN))
