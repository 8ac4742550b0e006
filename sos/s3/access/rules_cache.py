"""A cache of the parsed access settings of buckets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import AccountId, BucketSetting
from sos.s3.access.bucket_settings import block_of, ownership_of
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.principal import principal_of
from sos.s3.protection.mirrors import MirrorProtection

if TYPE_CHECKING:
    from collections.abc import Callable

    from sos.catalog.schema.model import BucketRecord
    from sos.catalog.store.views import View

_RULES_MAX: Final = 1024  # the number of buckets in the cache


class RulesCache:
    """Parses a bucket's access settings once for each access epoch."""

    def __init__(self) -> None:
        self._rules: dict[tuple[int, int, int], BucketRules] = {}

    def of(self, view: View, bucket: BucketRecord) -> BucketRules:
        """Return the rules of ``bucket`` in ``view``."""
        cache_key = (bucket.bucket_id, bucket.access_epoch, bucket.configured)
        rules = self._rules.get(cache_key)
        if rules is None:
            if len(self._rules) >= _RULES_MAX:
                self._rules.clear()
            rules = self._rules[cache_key] = read_rules(view, bucket)
        return rules


def read_rules(view: View, bucket: BucketRecord) -> BucketRules:
    def stored(setting: BucketSetting) -> bytes | None:
        if not bucket.configured >> setting.value & 1:
            return None
        return view.setting(bucket.bucket_id, setting)

    own = policy = stored(BucketSetting.POLICY)
    if bucket.is_mirror and (mirror := view.get(MIRRORS, bucket.name)):
        current = MirrorProtection(view, bucket, mirror).current()
        policy = current.documents.get(BucketSetting.POLICY)
    return rules_in(stored, bucket.name, policy)._replace(
        owner=bucket.owner,
        drops_leading_slash=bucket.drops_leading_slash,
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
