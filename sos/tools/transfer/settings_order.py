"""Decides when an import or a bucket restore writes each setting of a bucket.

A setting precedes the objects whenever it can, so that no object is ever stored without its
protection. These settings keep the order of ``SETTINGS``: the public access block and the object
ownership come first, then the policy, and the ACL last. An interrupted run therefore never leaves a
grant without the settings that restrict it.

A setting follows the objects only if it could refuse an object, or would report each copied object
as a new write. ``LateStep`` lists these settings.
"""

from collections.abc import Iterator
from enum import Enum, auto

from msgspec import Struct

from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, RESTORED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.feed.changes import FeedSetting
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.security.encryption_default import BucketEncryption


class LateStep(Enum):
    """A write that must follow the objects."""

    # The original may hold SSE-C objects that are older than its block of SSE-C.
    BLOCK_CUSTOMER_KEYS = auto()
    # MinIO drops leading slashes without a setting, and may still hold a key or a Deny that begins
    # with one. If this step came first, SOS would refuse that key or that policy. As a late step,
    # it is refused itself, and nothing is lost.
    DROP_LEADING_SLASH = auto()
    # The feed would report each copied version as a change.
    ENABLE_FEED = auto()
    # The original may hold more than its quota allows.
    SET_QUOTA = auto()
    # The rules would send an event for each copied version.
    STORE_EVENT_RULES = auto()


class SettingsOrder(Struct, frozen=True, kw_only=True):
    """The order of the settings for one import or restore."""

    carried: frozenset[BucketSetting]  # The settings that the copy takes from the original.
    copies_customer_keys: bool = False  # Whether the copied objects can include SSE-C objects.
    adds_leading_slash: bool = False  # Whether the original drops slashes without the setting.

    @classmethod
    def for_import(cls, *, adds_leading_slash: bool, has_event_rules: bool) -> SettingsOrder:
        """An import cannot read SSE-C objects, so it blocks SSE-C before the first object."""
        event_rules = {BucketSetting.NOTIFICATION} if has_event_rules else set()
        carried = frozenset({*IMPORTED_SETTINGS, *event_rules})
        return cls(carried=carried, adds_leading_slash=adds_leading_slash)

    @classmethod
    def for_restore(cls) -> SettingsOrder:
        """A restore copies stored bytes, so it needs no customer key to copy an SSE-C object."""
        return cls(carried=frozenset(RESTORED_SETTINGS), copies_customer_keys=True)

    def before_objects(self) -> list[BucketSetting]:
        """Return the settings to write before the first object, in order."""
        early = self.carried - {BucketSetting.CHANGES, BucketSetting.NOTIFICATION}
        return [setting for setting in SETTINGS if setting in early]

    def early_document(self, setting: BucketSetting, stored: bytes) -> bytes:
        """Return a stored document without the part that a late step adds."""
        if setting is BucketSetting.ENCRYPTION and self.copies_customer_keys:
            return BucketEncryption.unpack(stored)._replace(blocks_customer_keys=False).pack()
        return stored

    def after_objects(self, original: BucketProtection) -> Iterator[LateStep]:
        """Yield the steps that the copy of ``original`` needs after its last object, in order."""
        documents = original.documents
        if self.copies_customer_keys and _blocks_customer_keys(original):
            yield LateStep.BLOCK_CUSTOMER_KEYS
        if self.adds_leading_slash:
            yield LateStep.DROP_LEADING_SLASH
        carries_feed = BucketSetting.CHANGES in self.carried
        if carries_feed and FeedSetting.unpack(documents.get(BucketSetting.CHANGES)).keep_s:
            yield LateStep.ENABLE_FEED
        if original.quota is not None:
            yield LateStep.SET_QUOTA
        if BucketSetting.NOTIFICATION in self.carried:
            yield LateStep.STORE_EVENT_RULES


def _blocks_customer_keys(bucket: BucketProtection) -> bool:
    stored = bucket.documents.get(BucketSetting.ENCRYPTION)
    return BucketEncryption.unpack(stored).blocks_customer_keys if stored else False
