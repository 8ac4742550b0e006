"""Applies the explicit Denies on buckets to the operations of named administrators."""

import asyncio
from typing import Any, assert_never

from sos.admin.operations.buckets import PublicPrefix
from sos.admin.operations.resources import Lookup, OnBuckets
from sos.admin.stores.tasks import task_named
from sos.admin.stores.webhooks import uses_by_webhook
from sos.base.errors import Refusal
from sos.base.names.bucket_names import is_bucket_name
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.s3.access.administration import Login, bucket_denial
from sos.s3.access.buckets.rules_cache import RulesCache, read_rules
from sos.s3.access.permissions import BucketRules
from sos.shared.mirrors import ALL_BUCKETS


class _Denied(Refusal):
    status = 403


class BucketDenies:
    """Reads this node's catalog, which the request's authentication has brought up to date."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member
        self._rules = RulesCache()

    async def check(
        self, login: Login, resource: OnBuckets, body: object, names: list[str] | None
    ) -> None:
        """Check the buckets ``names``, or else those that ``body`` selects. Raises: Refusal."""
        if names is None:
            with self._member.store.view() as view:
                names = _selected(view, resource.lookup, body)
        prefix = body.prefix if isinstance(body, PublicPrefix) else ""
        for name in names:
            rules = self._rules_of(name)
            for action in resource.actions_for(body):
                if reason := bucket_denial(
                    login.caller, login.bucket_context, rules, action.lower(), prefix
                ):
                    raise _Denied(
                        f"this counts as {action} on the bucket {name}, and {reason}: "
                        "change that policy, or use the root key"
                    )
            await asyncio.sleep(0)  # Many buckets must not delay Raft's heartbeats.

    def _rules_of(self, name: str) -> BucketRules:
        """Return a bucket's rules, also for a missing one, which the caller's policies can name."""
        with self._member.store.view() as view:
            bucket = view.bucket(name)
            if bucket is not None:
                return self._rules.of(view, bucket)
            empty = BucketRecord(name=name, bucket_id=0, created_ms=0, object_count=0, size_bytes=0)
            return read_rules(view, empty)


def _selected(view: View, lookup: Lookup, body: Any) -> list[str]:  # noqa: ANN401 - any request
    match lookup:
        case Lookup.NAME:
            names = [body.name]
        case Lookup.MIRRORS if body.bucket == ALL_BUCKETS:
            names = [mirror.bucket for mirror in mirrors(view)]
        case Lookup.MIRRORS | Lookup.NEW_MIRRORS:
            names = [body.bucket]
        # An alias hides its bucket.
        case Lookup.BUCKET_OR_ALL if is_bucket_name(body.bucket or ""):
            names = [body.bucket]
        case Lookup.BUCKET_OR_ALL | Lookup.ALL:
            names = [bucket.name for bucket in view.buckets()]
        case Lookup.WEBHOOK:
            names = sorted(uses_by_webhook(view)[body.name].buckets)
        case Lookup.TASK:
            task = task_named(view, body.id)
            names = [task.bucket, task.target] if task else []
        case _:
            assert_never(lookup)
    return [name for name in names if name != ALL_BUCKETS]
