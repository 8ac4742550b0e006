"""Reports what identities and keys may do. It pauses often, because Raft shares the event loop."""

import asyncio
from collections.abc import Iterable
from typing import Final

from sos.admin.console_messages import Rights
from sos.admin.messages import JsonObject
from sos.admin.operations.identities import RightsByName
from sos.admin.stores.keys import account_name
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.schema.security.signers import NO_KEY
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.s3.access.bucket_listing import BucketListing
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.principals import stored_principals
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.rights import RightsSummary
from sos.s3.access.reports.rules_index import IndexEntry, RulesIndex, index_entry
from sos.s3.auth.caller import unlimited_key

_STEPS_PER_PAUSE: Final = 4
_BUCKETS_PER_PAUSE: Final = 100


class RulesIndexer:
    """Indexes the rules of all buckets. It parses only those that changed since its last call."""

    def __init__(self) -> None:
        self._parsed: dict[tuple[str, int, int, int], IndexEntry] = {}

    async def current(self, store: CatalogStore) -> RulesIndex:
        index = RulesIndex()
        known = self._parsed
        seen = {}
        after = ""
        limit = _BUCKETS_PER_PAUSE
        while True:
            with store.view() as view:
                page = view.buckets(after=after, limit=limit)
                limit = min(2 * limit, _BUCKETS_PER_PAUSE)
                for bucket in page:
                    after = bucket.name
                    version = (
                        bucket.name,
                        bucket.bucket_id,
                        bucket.access_epoch,
                        bucket.configured,
                    )
                    # A mirror's rules also depend on other rows.
                    cached = None if bucket.is_mirror else known.get(version)
                    seen[version] = cached or index_entry(read_rules(view, bucket))
                    index.add(seen[version])
                    if cached is None:  # Parsing can take milliseconds, so pause after each.
                        limit = 1
                        break
            if not page:
                self._parsed = seen
                return index
            await asyncio.sleep(0)


async def rights_of(
    store: CatalogStore,
    buckets: RulesIndex,
    kind: str,
    names: Iterable[str],
    *,
    account: AccountId,
    now_ms: int,
    hides_buckets: bool = False,
) -> RightsByName:
    """Describe each "key", "user", "group" or "role" that exists.

    With ``hides_buckets``, the result names only the buckets that its own policies name.
    """
    found = {}
    denied_first = []
    for name in names:
        with store.view() as view:
            reader = IdentityReader(view)
            if kind == "key":
                key = reader.access_key(name)
                record = reader.identity(key.user) if key else None
            else:
                record = reader.identity_named(account, IdentityKind[kind.upper()], name)
                key = unlimited_key(NO_KEY, account) if record else None
            if key is None:
                continue
            principal = stored_principals.narrowed_by_key(listed_principal(view, key, record), key)
            names_account = not hides_buckets and (key.account or buckets.has_tenants)
            owner = account_name(view, key.account) if names_account else ""
        labels = (policy.managed_name or policy.name for policy in principal.policies or ())
        policies = tuple(dict.fromkeys(labels))
        if reason := suspension(key, record, now_ms):
            found[name] = Rights((f"nothing: {reason}",), False, policies)
            denied_first.append(name)
            continue
        summary = RightsSummary(principal, key, context_of_time(now_ms))
        for step, _ in enumerate(summary.evaluate(buckets, omits_public=True)):
            if step % _STEPS_PER_PAUSE == 0:
                await asyncio.sleep(0)
        found[name] = Rights(
            summary.lines(hides_buckets, owner), summary.can_destroy_history, policies
        )
        if summary.is_first_line_denial:
            denied_first.append(name)
    return RightsByName(found, denied_first=tuple(denied_first))


async def granted_buckets(store: CatalogStore, listing: BucketListing) -> list[JsonObject]:
    """List the buckets that were granted by name, each with the folders that may be browsed."""
    rows: list[JsonObject] = []
    after = ""
    while True:
        with store.view() as view:
            page = view.buckets(after=after, limit=_BUCKETS_PER_PAUSE)
            for bucket in page:
                after = bucket.name
                if listing.is_granted(view, bucket):
                    rows.append({"name": bucket.name, "prefixes": listing.folders(view, bucket)})
                    break  # Its policy may have been large, so pause.
        if not page:
            return rows
        await asyncio.sleep(0)


def listed_principal(view: View, key: AccessKeyRecord, record: IdentityRecord | None) -> Principal:
    reader = IdentityReader(view)
    account = principal_of(key.account, view.formation().owner_id)
    if record is None:
        return account
    if record.kind is IdentityKind.ROLE:
        return stored_principals.as_role(account, reader, record, "SESSION")
    user = stored_principals.as_user(account, reader, record)
    return (
        user.with_context({"aws:username": "USER"}) if record.kind is IdentityKind.GROUP else user
    )


def suspension(key: AccessKeyRecord, record: IdentityRecord | None, now_ms: int) -> str:
    if not key.is_usable:
        return "the key is disabled" if key.enabled else "the key is revoked"
    if key.is_expired(now_ms):
        return "the key has expired"
    if record is not None and not record.enabled:
        return f"the {record.kind.name.lower()} is disabled"
    return ""
