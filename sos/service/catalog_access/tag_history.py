"""Raises the feature level of an upgraded cluster when a policy needs objects' last tags."""

from typing import Final

from sos.base.features import LEVEL_PROTECTION
from sos.base.timing.clock import Clock
from sos.catalog.rules.history.leased_snapshots import has_own_history
from sos.catalog.rules.security.stored_policies import identity_policies
from sos.catalog.schema.model import BucketSetting
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.session import CatalogSession

_TAG_CONDITION: Final = "s3:existingobjecttag/"


class TagHistory:
    """Raises the level before a change of tags, but only if a policy depends on tags.

    The higher level rules out a downgrade, so tags that no policy reads must not raise it.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._is_enabled = False
        self._scanned_s = -1  # The identities are scanned at most once in a second.
        self._identities_use_tags = False

    async def prepare(self, session: CatalogSession, bucket: str) -> None:
        """Call this before an object's tags are changed."""
        if not self._is_enabled and session.peek(lambda view: self._needs_level(view, bucket)):
            await session.raise_level(LEVEL_PROTECTION)

    def _needs_level(self, view: View, name: str) -> bool:
        self._is_enabled = view.level() >= LEVEL_PROTECTION
        bucket = view.bucket(name)
        if self._is_enabled or bucket is None or not has_own_history(view, bucket):
            return False
        if (now_s := self._clock.wall_ms() // 1000) != self._scanned_s:
            texts = (policy.text.lower() for policy in identity_policies(view, _TAG_CONDITION))
            self._identities_use_tags = any(_TAG_CONDITION in text for text in texts)
            self._scanned_s = now_s
        policy = view.setting(bucket.bucket_id, BucketSetting.POLICY) or b""
        return self._identities_use_tags or _TAG_CONDITION.encode() in policy.lower()
