"""Reads the protection of a bucket from a live view or from the rows of a backup."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING

from sos.catalog.rules.encryption_default import has_cluster_default
from sos.catalog.rules.history.leased_snapshots import has_own_history
from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.rules.lifecycle import is_paused
from sos.catalog.rules.stored_policies import mentioning
from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.feed.changes import FeedSetting
from sos.catalog.schema.model import (
    ROOT_ACCOUNT,
    AccountId,
    BucketRecord,
    BucketSetting,
    account_named,
)
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS, IDENTITIES, POLICIES
from sos.catalog.schema.tables import SCHEDULES
from sos.s3.access.acl import accounts_in
from sos.s3.access.actions import WITH_SOS_ACTIONS
from sos.s3.access.policy.binding import find_account
from sos.s3.access.policy.model import ARN_PREFIX, S3_SCOPE, Effect, PolicyKind, Resource
from sos.s3.access.policy.namesakes import names_of
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import Reference, number_in, references
from sos.s3.access.principal import principal_of
from sos.s3.access.stored_principals import identity_arn
from sos.s3.protection.named_policy import UNCONFIRMED, NamedPolicy

if TYPE_CHECKING:
    from sos.catalog.store.row_reader import RowReader

_Rules = tuple[tuple[bool, str], ...]  # Whether each rule denies, and what it covers.


def describe(rows: RowReader, bucket: BucketRecord) -> BucketProtection:
    """Return the protection of ``bucket``. This scans the cluster's identities and keys."""
    documents = {setting: rows.setting(bucket.bucket_id, setting) for setting in BucketSetting}
    feed = FeedSetting.unpack(documents[BucketSetting.CHANGES])
    documents[BucketSetting.CHANGES] = feed._replace(lease=0).pack()  # Listeners come and go.
    schedule = rows.get(SCHEDULES, bucket.name)
    protection = BucketProtection(
        bucket=bucket.name,
        versioning=bucket.versioning,
        is_lifecycle_paused=is_paused(rows, bucket.name),
        quota=bucket.quota,
        is_erasure_exempt=rows.get(EXEMPT_BUCKETS, bucket.name) is not None,
        window_s=bucket.window.keep_s if bucket.window else 0,
        schedule=(schedule.every_s, schedule.keep) if schedule else None,
        snapshots_of=bucket.bucket_id if _has_snapshots(rows, bucket) else 0,
    )
    return in_cluster(rows, protection.with_documents(documents), bucket.owner)


def _has_snapshots(rows: RowReader, bucket: BucketRecord) -> bool:
    history = bucket.history._replace(window=None) if bucket.history else None
    return has_own_history(rows, replace(bucket, history=history))


def for_policy_reader(protection: BucketProtection) -> BucketProtection:
    """Leave out the names of identities, and the settings that have their own S3 permission.

    An empty document tells an older importer that a setting exists which it does not know.
    """
    settings = tuple(
        (each.value, stored if each is BucketSetting.POLICY or not SETTINGS[each].selector else b"")
        for each, stored in protection.documents.items()
    )
    denies = tuple(("users or keys", digest) for _, digest in protection.identity_denies)
    return replace(protection, settings=settings, identity_denies=denies)


def in_cluster(rows: RowReader, protection: BucketProtection, owner: AccountId) -> BucketProtection:
    """Fill in what the cluster of ``rows`` contributes to a bucket with these settings."""
    root_id = rows.formation().owner_id
    policy = NamedPolicy(replace(protection, accounts=(), identities=()))
    found = references(policy.rows)
    identities = {each: _arn_of(rows, each) for each in map(policy.unique_id, found) if each}
    acl = protection.documents.get(BucketSetting.ACL, b"").decode()
    mentioned = (owner, *accounts_in(acl), *identities.values(), *(each.text for each in found))
    records = filter(None, map(rows.account, filter(None, map(number_in, mentioned))))
    accounts = {(root_id, str(ROOT_ACCOUNT)), *((each.account, each.name) for each in records)}
    inactive = {(each.text, each.is_grant) for each in found if not _can_match(rows, policy, each)}
    # The id in a foreign ARN is missing here without having been deleted.
    foreign = {
        policy.unique_id(each) for each in found if find_account(rows, number_in(each.text)) is None
    }
    drops_slash = BucketSetting.LEADING_SLASH in protection.documents
    rules = sorted(set(_identity_rules(rows, protection.bucket, owner, drops_slash)))
    return replace(
        protection,
        root_id=root_id,
        owner_id=owner or root_id,
        has_cluster_encryption=has_cluster_default(rows),
        accounts=tuple(sorted(accounts)),
        identities=tuple(sorted(each for each in identities.items() if each[0] not in foreign)),
        inactive=tuple(sorted(inactive)),
        identity_denies=tuple((holder, digest) for is_deny, holder, digest in rules if is_deny),
        identity_grants=tuple(digest for is_deny, _, digest in rules if not is_deny),
    )


def _arn_of(rows: RowReader, unique_id: str) -> str:
    record = IdentityReader(rows).identity(unique_id)
    if record is None:
        return ""
    return identity_arn(principal_of(record.account, rows.formation().owner_id), record)


def _can_match(rows: RowReader, policy: NamedPolicy, reference: Reference) -> bool:
    """Whether ``reference`` matches a caller of this cluster, now or once its name is created."""
    if not reference.is_grant and reference.text in policy.notes.names:
        return True
    if unique_id := policy.unique_id(reference):
        return IdentityReader(rows).identity(unique_id) is not None
    if UNCONFIRMED.match(reference.text) or (not reference.key and names_of(reference.text)):
        return False
    number = policy.number(reference)
    if number in policy.accounts:
        canonical_id, name = policy.accounts[number]
        return account_named(rows.formation(), name) == canonical_id
    return not number or find_account(rows, number) is not None


# --- the policies of identities and keys ----------------------------------------------------------
def _identity_rules(
    rows: RowReader, bucket: str, owner: AccountId, drops_slash: bool
) -> Iterator[tuple[bool, str, bytes]]:
    """Yield for each rule about ``bucket`` whether it denies, its holder and a digest."""
    for account, holder, rules in _holders(rows, bucket, drops_slash):
        # The bucket's owner can read a description, and must not learn others' names from it.
        shown = holder if account == owner else "an identity of another account"
        for is_deny, rule in rules:
            digest = hashlib.blake2b(ascii((holder, rule)).encode(), digest_size=8).digest()
            yield is_deny, shown, digest


def _holders(
    rows: RowReader, bucket: str, drops_slash: bool
) -> Iterator[tuple[AccountId, str, _Rules]]:
    policies = mentioning(rows, POLICIES, "Deny", bucket)
    managed = {each.unique_id: each.document for each in policies}
    for record in mentioning(rows, IDENTITIES, "Deny", bucket, *managed):
        holder = f"{record.kind.name.lower()} {record.name}"
        attached = filter(None, map(managed.get, record.attached_policies))
        for document in (*dict(record.inline_policies).values(), *attached):
            yield record.account, holder, _rules_on(document, bucket, drops_slash)
    for key in mentioning(rows, ACCESS_KEYS, "Deny", bucket):
        if key.policy:
            yield key.account, f"key {key.access_key}", _rules_on(key.policy, bucket, drops_slash)
        if key.enabled and bucket in key.buckets:
            yield key.account, f"key {key.access_key}", ((False, "limit"),)


@lru_cache(maxsize=1024)
def _rules_on(document: str, bucket: str, drops_slash: bool) -> _Rules:
    """Describe the Denies on ``bucket`` and the Allows that name it, without the bucket's name."""
    found = []
    policy = parse_policy(document, PolicyKind.IDENTITY)
    statements = policy.statements
    if drops_slash and policy.has_slash_denies:
        # A copy that keeps leading slashes lacks the wider form of such a Deny.
        statements += tuple(
            row for row in policy.slashless().statements if row.effect is Effect.DENY
        )
    for statement in statements:
        is_deny = statement.effect is Effect.DENY
        if not is_deny and ARN_PREFIX + bucket not in statement.text:
            continue
        paths = {path for each in statement.resources for path in paths_in(each, bucket)}
        if statement.is_not_resources:
            paths = set() if paths >= {"", "/*"} else {f"not {sorted(paths)}"}
        if paths and (actions := sorted(filter(statement.covers, WITH_SOS_ACTIONS))):
            conditions = sorted((one.operator, one.key, one.values) for one in statement.conditions)
            found += [(is_deny, f"{path} {actions} {conditions}") for path in paths]
    return tuple(found)


def paths_in(resource: Resource, bucket: str) -> list[str]:
    """Return the patterns that follow the name of ``bucket``, if ``resource`` may match it."""
    name, slash, key = resource.path.text.partition("/")
    if not (resource.scope.matches(S3_SCOPE) and Pattern(name).matches(bucket)):
        return []
    return ["", "/*"] if name.endswith("*") and not slash else [slash + key]
