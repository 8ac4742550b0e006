"""Reads the protection of a bucket from a live view or from the rows of a backup."""

import hashlib
from collections.abc import Iterator
from copy import replace
from functools import lru_cache

from sos.catalog.rules.buckets.encryption_default import has_cluster_default
from sos.catalog.rules.buckets.lifecycle import is_paused
from sos.catalog.rules.history.leased_snapshots import has_own_history
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.rules.security.stored_policies import mentioning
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
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.actions import WITH_SOS_ACTIONS
from sos.s3.access.buckets.acl import accounts_in
from sos.s3.access.policy.binding import find_account
from sos.s3.access.policy.model import ARN_PREFIX, S3_SCOPE, Effect, PolicyKind, Resource
from sos.s3.access.policy.namesakes import names_of
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import Reference, number_in, references
from sos.s3.access.principals.group_lockout import without_stale_lockout
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.principals.stored_principals import identity_arn
from sos.s3.protection.named_policy import UNCONFIRMED, NamedPolicy

# For each rule: whether it denies, and a text of what it covers.
_Rules = tuple[tuple[bool, str], ...]


def describe(rows: RowReader, bucket: BucketRecord) -> BucketProtection:
    """Return the protection of ``bucket``. This scans the cluster's identities and keys."""
    documents = {setting: rows.setting(bucket.bucket_id, setting) for setting in BucketSetting}
    feed = FeedSetting.unpack(documents[BucketSetting.CHANGES])
    # The listeners' lease is temporary state, not a setting, so leave it out.
    documents[BucketSetting.CHANGES] = feed._replace(lease=0).pack()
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
    """Whether the bucket has snapshots, apart from its history window and those of mirrors."""
    history = bucket.history._replace(window=None) if bucket.history else None
    return has_own_history(rows, replace(bucket, history=history))


def for_policy_reader(protection: BucketProtection) -> BucketProtection:
    """Return the part of a description that a caller who may read the bucket policy may see.

    This hides the names of identities, and empties each setting that has its own S3 permission. The
    empty document still shows an older importer that the bucket has a setting that the importer
    does not know.
    """
    settings = tuple(
        (
            setting.value,
            stored if setting is BucketSetting.POLICY or not SETTINGS[setting].selector else b"",
        )
        for setting, stored in protection.documents.items()
    )
    denies = tuple(("users or keys", digest) for _, digest in protection.identity_denies)
    return replace(protection, settings=settings, identity_denies=denies)


def in_cluster(rows: RowReader, protection: BucketProtection, owner: AccountId) -> BucketProtection:
    """Return ``protection`` with the fields that depend on the cluster of ``rows``.

    These are the owner, the default encryption, the names behind the policy's ids, the references
    that match nobody, and the rules of identities and keys about the bucket.
    """
    root_id = rows.formation().owner_id
    policy = NamedPolicy(replace(protection, accounts=(), identities=()))
    found = references(policy.rows)
    identities = {
        unique_id: _arn_of(rows, unique_id)
        for unique_id in map(policy.unique_id, found)
        if unique_id
    }
    acl = protection.documents.get(BucketSetting.ACL, b"").decode()
    mentioned = (
        owner,
        *accounts_in(acl),
        *identities.values(),
        *(reference.text for reference in found),
    )
    records = filter(None, map(rows.account, filter(None, map(number_in, mentioned))))
    accounts = {
        (root_id, str(ROOT_ACCOUNT)),
        *((record.account, record.name) for record in records),
    }
    inactive = {
        (reference.text, reference.is_grant)
        for reference in found
        if not _can_match(rows, policy, reference)
    }
    # An empty ARN in ``identities`` means that the identity was deleted. An identity of another
    # cluster's account is also absent here, but was not deleted, so it is left out.
    foreign = {
        policy.unique_id(reference)
        for reference in found
        if find_account(rows, number_in(reference.text)) is None
    }
    drops_slash = BucketSetting.LEADING_SLASH in protection.documents
    rules = sorted(set(_identity_rules(rows, protection.bucket, owner, drops_slash)))
    return replace(
        protection,
        root_id=root_id,
        owner_id=owner or root_id,
        has_cluster_encryption=has_cluster_default(rows),
        accounts=tuple(sorted(accounts)),
        identities=tuple(sorted(pair for pair in identities.items() if pair[0] not in foreign)),
        inactive=tuple(sorted(inactive)),
        identity_denies=tuple((holder, digest) for is_deny, holder, digest in rules if is_deny),
        identity_grants=tuple(digest for is_deny, _, digest in rules if not is_deny),
    )


def _arn_of(rows: RowReader, unique_id: str) -> str:
    """Return the ARN of a user or role, or "" if this cluster has no identity with this id."""
    record = IdentityReader(rows).identity(unique_id)
    if record is None:
        return ""
    return identity_arn(principal_of(record.account, rows.formation().owner_id), record)


def _can_match(rows: RowReader, policy: NamedPolicy, reference: Reference) -> bool:
    """Whether ``reference`` can match a caller of this cluster, including one created later."""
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
    """Yield ``(is_deny, holder, digest)`` for each identity's or key's rule about ``bucket``."""
    for account, holder, rules in _rules_by_holder(rows, bucket, drops_slash):
        # The bucket's owner can read the description, and must not learn the names in other
        # accounts.
        shown = holder if account == owner else "an identity of another account"
        for is_deny, rule in rules:
            digest = hashlib.blake2b(ascii((holder, rule)).encode(), digest_size=8).digest()
            yield is_deny, shown, digest


def _rules_by_holder(
    rows: RowReader, bucket: str, drops_slash: bool
) -> Iterator[tuple[AccountId, str, _Rules]]:
    """Yield ``(account, holder, rules)`` for each policy or key limit that may affect a bucket."""
    policies = mentioning(rows, POLICIES, "Deny", bucket)
    managed = {policy.unique_id: policy.document for policy in policies}
    for record in mentioning(rows, IDENTITIES, "Deny", bucket, *managed):
        holder = f"{record.kind.name.lower()} {record.name}"
        attached = filter(None, map(managed.get, record.attached_policies))
        inline = dict(without_stale_lockout(record).inline_policies)
        for document in (*inline.values(), *attached):
            yield record.account, holder, _rules_on(document, bucket, drops_slash)
    for key in mentioning(rows, ACCESS_KEYS, "Deny", bucket):
        if key.policy:
            yield key.account, f"key {key.access_key}", _rules_on(key.policy, bucket, drops_slash)
        if key.enabled and bucket in key.buckets:
            yield key.account, f"key {key.access_key}", ((False, "limit"),)


@lru_cache(maxsize=1024)
def _rules_on(document: str, bucket: str, drops_slash: bool) -> _Rules:
    """Return a policy's Denies that cover ``bucket``, and its Allows that name ``bucket``.

    The rules omit the bucket's name, so that they can be compared with those of a renamed copy.
    """
    found = []
    policy = parse_policy(document, PolicyKind.IDENTITY)
    statements = policy.statements
    if drops_slash and policy.has_slash_denies:
        # In a bucket that drops leading slashes, a Deny on "/key" also covers "key". Add that wider
        # form, so that a comparison misses it in a copy that keeps leading slashes.
        statements += tuple(
            row for row in policy.slashless().statements if row.effect is Effect.DENY
        )
    for statement in statements:
        is_deny = statement.effect is Effect.DENY
        if not is_deny and ARN_PREFIX + bucket not in statement.text:
            continue
        paths = {path for resource in statement.resources for path in paths_in(resource, bucket)}
        if statement.is_not_resources:
            paths = set() if paths >= {"", "/*"} else {f"not {sorted(paths)}"}
        if paths and (actions := sorted(filter(statement.covers, WITH_SOS_ACTIONS))):
            conditions = sorted(
                (condition.operator, condition.key, condition.values)
                for condition in statement.conditions
            )
            found += [(is_deny, f"{path} {actions} {conditions}") for path in paths]
    return tuple(found)


def paths_in(resource: Resource, bucket: str) -> list[str]:
    """Return the parts of ``resource`` after the bucket's name, or [] if it is for other buckets.

    "" stands for the bucket itself, and "/pattern" for its objects.
    """
    name, slash, key = resource.path.text.partition("/")
    if not (resource.scope.matches(S3_SCOPE) and Pattern(name).matches(bucket)):
        return []
    return ["", "/*"] if name.endswith("*") and not slash else [slash + key]
