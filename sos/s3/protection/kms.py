"""What the label ``aws:kms`` and the name of its key mean for a bucket that moves to another store.

Objects and defaults store no name that counts, so they move as they are. Applications and policies
name the key, and SOS rewrites neither. Only MinIO mode serves such objects to anonymous clients.
"""

from collections.abc import Iterable, Iterator
from copy import replace
from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.security.condition_keys import KMS_KEY_ID, SEPARATOR
from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.actions import GET
from sos.s3.access.buckets.bucket_settings import Ownership, block_of, ownership_of, pack_block
from sos.s3.access.kms import label_in
from sos.s3.access.policy.model import Effect, Statement
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.reports.holders import KeyHolder, holders_of
from sos.s3.protection.carrying import without_allows
from sos.s3.protection.description import paths_in
from sos.shared.differences import AspectDifference, Consequence

_OBJECTS_MAX: Final = 500  # Bounds a search that runs on the event loop.
KMS_READERS_WITHHELD: Final[AspectDifference] = (
    "public_access_block",
    Consequence.STRICTER,
    "Public grants are withheld, because anonymous clients could read aws:kms objects that the "
    "source may refuse them. MinIO mode serves such objects, and any mode serves decrypted copies.",
)
KMS_READERS_REFUSED: Final[AspectDifference] = (
    "policy",
    Consequence.STRICTER,
    "The policy lets anonymous clients read, but unlike the source, this store refuses them any "
    "aws:kms objects. Only MinIO mode serves those, and after AWS mode needs --s3-anonymous-kms.",
)


def kms_default(protection: BucketProtection) -> BucketEncryption | None:
    """Return the bucket's default encryption, if that is ``aws:kms``."""
    options = BucketEncryption.unpack(protection.documents.get(BucketSetting.ENCRYPTION, b""))
    return options if options.is_kms else None


def without_kms_readers(protection: BucketProtection, kms_key: KmsKey) -> BucketProtection:
    """Void the grants that would open ``aws:kms`` objects only in the store that has ``kms_key``.

    No setting can close only these objects, so the result is for a bucket that may have one. It
    equals ``protection`` if nothing would open.
    """
    if protection.is_minio_mode or not kms_key.minio_compat:
        return protection
    return without_anonymous_readers(protection)


def without_anonymous_readers(protection: BucketProtection) -> BucketProtection:
    """Void every grant that lets an anonymous client read an object."""
    documents = protection.documents
    settings = dict(protection.settings)
    stated = block = block_of(documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
    if ownership_of(documents.get(BucketSetting.OWNERSHIP)) is not Ownership.ENFORCED:
        block = block._replace(ignore_acls=True)
    statements = policy_statements(protection)
    if any(map(_lets_anyone_read, statements)):
        if any(statement.is_public for statement in statements):
            block = block._replace(restrict=True)
        # A block does not restrict a grant with a condition such as an address range.
        elif denies := without_allows(settings.pop(BucketSetting.POLICY.value)):
            settings[BucketSetting.POLICY.value] = denies
    if block != stated:
        settings[BucketSetting.PUBLIC_ACCESS_BLOCK.value] = pack_block(block)
    return replace(protection, settings=tuple(sorted(settings.items())))


def refuses_kms_readers(copy: BucketProtection, kms_key: KmsKey) -> bool:
    """Whether a policy that would open ``aws:kms`` objects at MinIO does not in this store."""
    if kms_key.minio_compat:
        return False
    is_restricted = block_of(copy.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK)).restrict
    return not is_restricted and any(map(_lets_anyone_read, policy_statements(copy)))


def _lets_anyone_read(statement: Statement) -> bool:
    is_for_anyone = statement.principals is None or statement.is_not_principals
    reads = statement.covers(GET) or statement.covers("s3:getobjectversion")
    return statement.effect is Effect.ALLOW and is_for_anyone and reads


def may_have_kms_objects(rows: RowReader, bucket: BucketRecord) -> bool:
    """Return False if no version has ``aws:kms``. A large bucket is not searched."""
    if rows.get(MASTER_KEYS, None) is None:
        return False
    if bucket.object_count + bucket.version_count > _OBJECTS_MAX:
        return True
    return any(
        record and label_in(record.encryption)
        for key, current in rows.objects_at(bucket.bucket_id, NUMBER_MAX)
        for record in (current, *rows.older_versions(bucket.bucket_id, key))
    )


def policy_statements(protection: BucketProtection) -> tuple[Statement, ...]:
    stored = protection.documents.get(BucketSetting.POLICY)
    return parse_bucket_policy(stored, protection.bucket).statements if stored else ()


def names_a_key(statement: Statement) -> bool:
    return any(condition.key == KMS_KEY_ID for condition in statement.conditions)


def identity_statements(
    rows: RowReader, bucket: BucketRecord
) -> Iterator[tuple[str, list[Statement]]]:
    """Yield each holder whose policies name a KMS key for ``bucket``, with those statements."""
    for holder in holders_of(rows, bucket.owner):
        if not holder.is_enabled:
            continue
        principal = holder.principal(rows)
        # A user's key has the user's policies, which are reported once, for the user.
        inherited = () if isinstance(holder, KeyHolder) else principal.policies or ()
        statements = [
            statement
            for policy in (*inherited, *principal.narrowing)
            for statement in policy.statements
            if names_a_key(statement)
            if statement.is_not_resources
            or any(paths_in(resource, bucket.name) for resource in statement.resources)
        ]
        if statements:
            yield holder.label, statements


def requiring_other_key(statements: Iterable[Statement], kms_key: KmsKey) -> Iterator[Statement]:
    """Yield the Denies that a write with ``kms_key`` meets, and the Allows that it misses."""
    context = {KMS_KEY_ID: SEPARATOR.join(kms_key.names)}
    for statement in statements:
        results = [
            condition.holds(context)
            for condition in statement.conditions
            if condition.key == KMS_KEY_ID
            and condition.operator != "Null"
            and not condition.templates
        ]
        if results and all(results) == (statement.effect is Effect.DENY):
            yield statement


def listing_other_keys(statements: Iterable[Statement], kms_key: KmsKey) -> Iterator[Statement]:
    """Like ``requiring_other_key``, but skip statements that exclude ``kms_key`` on purpose."""
    for statement in requiring_other_key(statements, kms_key):
        if any(
            condition.key == KMS_KEY_ID
            and condition.operator != "Null"
            and condition.is_negated == (statement.effect is Effect.DENY)
            for condition in statement.conditions
        ):
            yield statement


def policy_differences(copy: BucketProtection, kms_key: KmsKey) -> Iterator[AspectDifference]:
    """Report the statements of an imported or restored bucket that require another store's key."""
    for statement in listing_other_keys(policy_statements(copy), kms_key):
        text = f"A write with SOS's KMS key does not satisfy {statement}."
        yield "policy", Consequence.STRICTER, f"{text} List {kms_key.name!r} there."
