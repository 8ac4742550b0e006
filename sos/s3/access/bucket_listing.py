"""Decides which buckets a caller sees in ListBuckets and in the console.

A caller with ``s3:ListAllMyBuckets`` sees the account's buckets, within the limits of its key. Any
other caller sees the buckets that were granted to it by name, and that it may browse. A grant by
wildcard reveals no bucket, because it would otherwise replace that permission. MinIO mode follows
MinIO's rule instead.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Final

from sos.catalog.schema.model import AccessKeyRecord, BucketRecord, BucketSetting
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.decisions import decide
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.principals.principal import Principal
from sos.s3.access.reports.prediction import Target
from sos.s3.access.reports.rights import RightsSummary

LIST_ALL: Final = "s3:ListAllMyBuckets"
_BROWSE: Final = "ListObjectsV2"


class BucketListing:
    """The buckets that one principal sees with one key. ``decision`` is for ``LIST_ALL``."""

    def __init__(
        self,
        principal: Principal,
        key: AccessKeyRecord,
        context: Mapping[str, str],
        rules: RulesCache,
    ) -> None:
        self._principal = principal
        self._key = key
        self._context = context
        self._rules = rules
        self.decision = decide(principal, LIST_ALL, ARN_PREFIX + "*", context)

    def visible(self, view: View, *, minio_compat: bool) -> list[BucketRecord] | None:
        """Return the buckets that ListBuckets shows, sorted by name, or None if it is denied."""
        buckets = [bucket for bucket in view.buckets() if bucket.owner == self._principal.account]
        if not self.decision.is_allowed:
            if minio_compat:
                buckets = list(filter(self._is_listed_by_minio, buckets))
            else:
                buckets = [bucket for bucket in buckets if self.is_granted(view, bucket)]
            if not buckets:
                return None
        limits = self._key.buckets
        return [bucket for bucket in buckets if not limits or bucket.name in limits]

    def is_granted(self, view: View, bucket: BucketRecord) -> bool:
        """Whether a caller without ``LIST_ALL`` sees ``bucket`` because it was granted by name."""
        if self.decision.is_explicit_deny or bucket.owner != self._principal.account:
            return False
        if bucket.name not in self._rights.named and not self._names_caller(view, bucket):
            return False
        rules = self._rules.of(view, bucket)
        return self._rights.allows(_BROWSE, Target(bucket.name), rules, always=False)

    def folders(self, view: View, bucket: BucketRecord) -> list[str]:
        """Return the prefixes to which the caller's listings of ``bucket`` are limited, if any."""
        extent = self._rights.extent(_BROWSE, bucket.name, self._rules.of(view, bucket))
        return [prefix for prefix in extent or () if prefix]

    @cached_property
    def _rights(self) -> RightsSummary:
        return RightsSummary(self._principal, self._key, self._context)

    def _names_caller(self, view: View, bucket: BucketRecord) -> bool:
        identity_id = self._principal.identity_id
        if not (identity_id and bucket.has(BucketSetting.POLICY)):
            return False
        # A stored policy holds the ids that its names are bound to, so most need not be parsed.
        if identity_id.encode() not in (
            view.setting(bucket.bucket_id, BucketSetting.POLICY) or b""
        ):
            return False
        policy = self._rules.of(view, bucket).policy
        return policy is not None and identity_id in policy.principals

    def _is_listed_by_minio(self, bucket: BucketRecord) -> bool:
        context = {**self._context, "s3:prefix": "", "s3:delimiter": "/"}
        return any(
            decide(self._principal, action, ARN_PREFIX + bucket.name, context).is_allowed
            for action in ("s3:listbucket", "s3:getbucketlocation")
        )
