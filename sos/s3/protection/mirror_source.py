"""Builds the description that a source sends to a mirror: a bucket's protection and its users."""

from collections.abc import Iterator
from copy import replace
from itertools import islice
from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.mirroring.mirror_tables import INHERITED_DENIES, MIRRORS
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.security.identities import IdentityKind
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS, DELETED_HOLDERS, holder_digest
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.actions import DELETE, GET, LIST, PUT
from sos.s3.access.buckets.bucket_settings import Ownership, ownership_of
from sos.s3.access.decisions import decide
from sos.s3.access.policy.model import Effect, Policy
from sos.s3.access.policy.references import references
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.principals.stored_principals import as_user, narrowed_by_key
from sos.s3.access.reports.holders import Holder, KeyHolder, SignOnHolder, holders_of
from sos.s3.auth.caller import Caller
from sos.s3.protection.description import describe, paths_in
from sos.s3.protection.identity_rights import COMPARED_ACTIONS, RuleReader
from sos.s3.protection.kms import (
    identity_statements,
    kms_default,
    names_a_key,
    policy_statements,
)
from sos.s3.protection.mirrors import MirrorProtection
from sos.s3.protection.named_policy import NamedPolicy
from sos.s3.protection.session_rights import session_rights
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import (
    Description,
    FailoverFacts,
    HolderRights,
    SourceRights,
)

USERS_MAX: Final = 1000
_HOLDERS_MAX: Final = 5000
_RIGHTS_BYTES_MAX: Final = 256_000  # The target stores the rights in its Raft log with each round.
# Bounds the searches for an ACL or an unencrypted object, which run on the event loop.
_OBJECTS_MAX: Final = 500


def describe_source(
    caller: Caller, kms_key: KmsKey, rows: RowReader, bucket: BucketRecord
) -> Description:
    """Describe ``bucket`` to a mirror.

    If the bucket is itself a mirror, describe the protection that it would have after a promotion.
    Users, keys and their rights are included only if ``caller`` may list them.
    """
    mirror = rows.get(MIRRORS, bucket.name)
    if mirror is not None and mirror.states:
        sides = MirrorProtection(rows, bucket, mirror)
        protection = sides.completed(sides.promoted())
    else:
        is_minio_mode = kms_key_in(rows, kms_key).minio_compat
        protection = replace(describe(rows, bucket), is_minio_mode=is_minio_mode)
    users = None
    rights = None
    sessions = b""
    if _may_list_users(caller, bucket):
        others = (
            label
            for label in users_of(rows, bucket, protection)
            if label != f"key {caller.access_key}"
        )
        users = tuple(islice(others, USERS_MAX))
        drops_slash = BucketSetting.LEADING_SLASH in protection.documents
        reader = RuleReader(rows, bucket, COMPARED_ACTIONS, drops_leading_slash=drops_slash)
        holders = list(holders_of(rows, bucket.owner))
        rights = _rights_in(rows, bucket, reader, holders)
        if not _is_denied(caller, "iam:ListOpenIDConnectProviders"):
            sessions = encode(session_rights(rows, reader, holders))
    else:
        nameless = tuple(("an identity", digest) for _, digest in protection.identity_denies)
        protection = replace(protection, identity_denies=nameless)
    present = {
        "versions": bucket.version_count,
        "uploads": bucket.upload_count,
        "object_acls": may_have_object_acls(rows, bucket, protection),
    }
    if _uses_kms(rows, bucket, protection, with_identities=users is not None):
        protection = replace(protection, kms_key_names=kms_key.names)
    omitted = tuple(aspect for aspect, is_present in present.items() if is_present)
    inherited = rows.get(INHERITED_DENIES, bucket.name)
    facts = FailoverFacts(rights=rights, inherited_denies=inherited.digests if inherited else ())
    return Description(
        protection=replace(protection, failover=encode(facts), sessions=sessions).pack(),
        users=users,
        omitted=omitted,
        has_clear_objects=_has_clear_objects(rows, bucket),
    )


def _rights_in(
    rows: RowReader, bucket: BucketRecord, reader: RuleReader, all_holders: list[Holder]
) -> SourceRights:
    """Return the rules of the enabled holders, and the digests of disabled and deleted ones."""
    deleted = rows.get(DELETED_HOLDERS, bucket.owner)
    revoked = set(deleted.digests if deleted else ())
    holders: list[HolderRights] = []
    size_bytes = 0
    is_complete = True
    for holder in all_holders:
        if isinstance(holder, SignOnHolder):
            continue  # ``session_rights`` describes the sign-on groups.
        key = holder.key if isinstance(holder, KeyHolder) else None
        digest = holder_digest(holder.label)
        if not holder.is_enabled:
            revoked.add(digest)
            continue
        revoked.discard(digest)
        is_complete &= len(holders) < _HOLDERS_MAX and size_bytes < _RIGHTS_BYTES_MAX
        if is_complete and not (key and key.root):
            layers = reader.layers(holder, reader.principal(holder))
            holders.append(HolderRights(digest, key.expires_ms if key else 0, layers))
            size_bytes += len(encode(holders[-1]))
    return SourceRights(
        actions=COMPARED_ACTIONS,
        holders=tuple(holders),
        revoked=tuple(sorted(revoked)[:_HOLDERS_MAX]),
        is_complete=is_complete and len(revoked) <= _HOLDERS_MAX,
    )


def _has_clear_objects(rows: RowReader, bucket: BucketRecord) -> bool:
    """Whether one of the bucket's first ``_OBJECTS_MAX`` objects is unencrypted."""
    objects = islice(rows.objects_at(bucket.bucket_id, NUMBER_MAX), _OBJECTS_MAX)
    return any(record and record.encryption is None for _, record in objects)


def _uses_kms(
    rows: RowReader, bucket: BucketRecord, protection: BucketProtection, *, with_identities: bool
) -> bool:
    """Whether the default, a policy or one of the first ``_OBJECTS_MAX`` objects has aws:kms."""
    if kms_default(protection) or any(map(names_a_key, policy_statements(protection))):
        return True
    objects = islice(rows.objects_at(bucket.bucket_id, NUMBER_MAX), _OBJECTS_MAX)
    if any(record and record.encryption and record.encryption.kms_label for _, record in objects):
        return True
    return with_identities and any(identity_statements(rows, bucket))


def _may_list_users(caller: Caller, bucket: BucketRecord) -> bool:
    """Whether the caller belongs to the owner's account, with no bucket limit and no IAM Deny."""
    if caller.principal.account != bucket.owner or caller.key.buckets:
        return False
    return not _is_denied(caller, "iam:ListUsers", "iam:ListRoles", "iam:ListAccessKeys")


def _is_denied(caller: Caller, *actions: str) -> bool:
    return any(decide(caller.principal, action, "*", {}).is_explicit_deny for action in actions)


def users_of(rows: RowReader, bucket: BucketRecord, protection: BucketProtection) -> Iterator[str]:
    """Yield a label for each user, role and key of the owner that an Allow admits to the bucket.

    The root key is left out. Denies and conditions are ignored.
    """
    reader = IdentityReader(rows)
    users = {""}  # Unique ids. A key without a user ("") acts for the account.
    account = principal_of(bucket.owner, rows.formation().owner_id)
    policy = NamedPolicy(protection)
    named = {
        policy.unique_id(reference) for reference in references(policy.rows) if reference.is_grant
    }
    for kind in (IdentityKind.USER, IdentityKind.ROLE):
        for record in reader.identities(bucket.owner, kind):
            policies = as_user(account, reader, record).policies or ()
            is_allowed = any(_allows(own_policy, bucket.name) for own_policy in policies)
            if record.enabled and (is_allowed or record.unique_id in named):
                users.add(record.unique_id)
                yield f"{kind.name.lower()} {record.name}"
    for row in rows.scan_rows(ACCESS_KEYS.prefix, ACCESS_KEYS.prefix):
        key = ACCESS_KEYS.decode(*row)
        if key.root or not key.is_usable or key.account != bucket.owner or key.user not in users:
            continue
        is_allowed = all(
            _allows(narrowing, bucket.name) for narrowing in narrowed_by_key(account, key).narrowing
        )
        if is_allowed and (not key.buckets or bucket.name in key.buckets):
            yield f"key {key.access_key}"


def _allows(policy: Policy, bucket: str) -> bool:
    return any(
        statement.is_not_resources
        or any(paths_in(resource, bucket) for resource in statement.resources)
        for action in (GET, PUT, DELETE, LIST)
        for statement in policy.covering(action)
        if statement.effect is Effect.ALLOW
    )


def may_have_object_acls(
    rows: RowReader, bucket: BucketRecord, protection: BucketProtection
) -> bool:
    """Return False if ``protection`` disables ACLs, or if no object has an ACL or its own owner.

    A bucket that is too large to search gives True.
    """
    if ownership_of(protection.documents.get(BucketSetting.OWNERSHIP)) is Ownership.ENFORCED:
        return False
    if bucket.object_count + bucket.version_count > _OBJECTS_MAX:
        return True
    objects = rows.objects_at(bucket.bucket_id, NUMBER_MAX)
    return any(record and (record.acl or record.owner) for _, record in objects)
