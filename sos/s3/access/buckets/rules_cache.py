"""A cache of the parsed access settings of buckets."""

from collections.abc import Callable
from copy import replace
from typing import Final

from msgspec import Struct

from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import AccountId, BucketRecord, BucketSetting
from sos.catalog.schema.records import CHECKSUM_BYTES
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.bucket_settings import block_of, ownership_of
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.principals.principal import principal_of
from sos.s3.protection.mirrors import MirrorProtection, source_drops_leading_slash

_RULES_MAX: Final = 1024  # the number of buckets in the cache


class _Source(Struct, frozen=True):
    """What a mirror's record says about leading slashes, as of a position in the log."""

    position: tuple[int, int]
    checksum: bytes  # Of the record.
    drops_leading_slash: bool


class RulesCache:
    """Parses a bucket's access settings once for each access epoch."""

    def __init__(self) -> None:
        self._rules: dict[tuple[int, int, int, bool], BucketRules] = {}
        self._sources: dict[int, _Source] = {}  # By the id of a mirror's bucket.

    def of(self, view: View, bucket: BucketRecord) -> BucketRules:
        """Return the rules of ``bucket`` in ``view``."""
        follows_source = bucket.is_mirror and self._source_drops_slash(view, bucket)
        cache_key = (bucket.bucket_id, bucket.access_epoch, bucket.configured, follows_source)
        rules = self._rules.get(cache_key)
        if rules is None:
            if len(self._rules) >= _RULES_MAX:
                self._rules.clear()
                self._sources.clear()
            rules = self._rules[cache_key] = read_rules(view, bucket)
        return rules

    def _source_drops_slash(self, view: View, bucket: BucketRecord) -> bool:
        """Whether the source of a mirror's bucket drops leading slashes.

        Apply does not read a source's description, so a change of this setting raises no access
        epoch. The result therefore has its own cache, which follows the checksum of the mirror's
        record.
        """
        known = self._sources.get(bucket.bucket_id)
        if known is not None and known.position == view.position:
            return known.drops_leading_slash
        checksum = (view.read_value(MIRRORS.row_key(bucket.name)) or b"")[:CHECKSUM_BYTES]
        if known is not None and known.checksum == checksum:
            drops = known.drops_leading_slash
        else:
            mirror = view.get(MIRRORS, bucket.name)
            drops = mirror is not None and source_drops_leading_slash(mirror)
        self._sources[bucket.bucket_id] = _Source(view.position, checksum, drops)
        return drops


def read_rules(view: View, bucket: BucketRecord) -> BucketRules:
    def stored(setting: BucketSetting) -> bytes | None:
        if not bucket.configured >> setting.value & 1:
            return None
        return view.setting(bucket.bucket_id, setting)

    own = policy = stored(BucketSetting.POLICY)
    drops_slash = bucket.drops_leading_slash
    if bucket.is_mirror and (mirror := view.get(MIRRORS, bucket.name)):
        current = MirrorProtection(view, bucket, mirror).current()
        policy = current.documents.get(BucketSetting.POLICY)
        # A mirror has the source's keys, so its Denies must cover them as they do at the source.
        drops_slash = drops_slash or source_drops_leading_slash(mirror)
    rules = rules_in(stored, bucket.name, policy)
    # Only a mirror can both drop leading slashes and have a Deny on keys with such a slash.
    if drops_slash and rules.policy and rules.policy.has_slash_denies:
        rules = replace(rules, policy=rules.policy.slashless())
    return replace(
        rules,
        owner=bucket.owner,
        drops_leading_slash=drops_slash,
        access_epoch=bucket.access_epoch,
        has_mirrored_denies=policy != own,
        owner_number=principal_of(bucket.owner, view.formation().owner_id).number,
    )


def rules_in(
    stored: Callable[[BucketSetting], bytes | None], bucket: str, policy: bytes | None
) -> BucketRules:
    """Parse ``policy`` and the other documents, as those of a bucket of the root account."""
    return BucketRules(
        name=bucket,
        owner=AccountId(""),
        policy=None if policy is None else parse_bucket_policy(policy, bucket),
        ownership=ownership_of(stored(BucketSetting.OWNERSHIP)),
        block=block_of(stored(BucketSetting.PUBLIC_ACCESS_BLOCK)),
        acl=(stored(BucketSetting.ACL) or b"").decode(),
    )
