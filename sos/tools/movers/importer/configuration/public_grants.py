"""Asks the source whether its public grants are in effect.

A bucket's settings do not show everything that restricts it. At AWS, the account has a public
access block of its own, which only another service shows. The import therefore sends anonymous
requests to the source's endpoint, and gives the copy a block for the grants that none confirms.
"""

from contextlib import aclosing, suppress
from itertools import takewhile
from typing import Final

from sos.base.concurrency import for_each
from sos.base.names.kms_key import KmsKey, is_minio_key_id
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets.acl import is_public
from sos.s3.access.buckets.bucket_settings import block_of, pack_block
from sos.s3.access.policy.model import Statement
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.policy.patterns import WILDCARD, Pattern
from sos.s3.protection.description import paths_in
from sos.s3.protection.kms import (
    KMS_READERS_WITHHELD,
    refuses_kms_readers,
    without_anonymous_readers,
    without_kms_readers,
)
from sos.shared.differences import Consequence
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.options import OBJECT_ACLS, Options
from sos.tools.movers.importer.report import BucketReport
from sos.tools.movers.importer.sources.listing import Listing, NoSuchListing, SourceVersion
from sos.tools.movers.importer.sources.s3_bucket import S3Bucket

_BLOCK: Final = "public_access_block"
_SAMPLES_MAX: Final = 8  # For each resource. A Deny or aws:kms can keep some objects private.


async def withhold_unserved(
    source: S3Bucket, original: BucketProtection, options: Options, report: BucketReport
) -> BucketProtection:
    """Return ``original`` with a block that voids its unconfirmed grants. Raises: S3ClientError.

    This also makes ``source`` confirm the public ACL of each object.
    """
    documents = original.documents
    # SOS and MinIO have no block above the bucket, and an unknown block voids the grants anyway.
    if source.settings.is_sos or source.settings.is_minio or _BLOCK in original.unknown:
        return original

    def message(grants: str, aspect: str) -> str:
        command = options.command_for(source.name, [aspect], allows_more_open=True)
        cause = "no anonymous request to the source has confirmed them"
        return f"{grants} are withheld, because {cause}. To add them: {command}"

    stated = block = block_of(documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
    has_public_acl = is_public(documents.get(BucketSetting.ACL, b"").decode())
    if has_public_acl and not block.ignore_acls and not await source.lists_anonymously():
        block = block._replace(ignore_acls=True)
    if (policy := documents.get(BucketSetting.POLICY)) and not block.restrict:
        statements = parse_bucket_policy(policy, original.bucket).statements
        public = [statement for statement in statements if statement.is_public]
        if public and not await _is_any_served(source, public, tries_listing=not has_public_acl):
            block = block._replace(restrict=True)
    if not block.ignore_acls:
        source.unconfirmed_acls = message("Some public ACLs", OBJECT_ACLS)
    if block == stated:
        return original
    report.differs(_BLOCK, Consequence.STRICTER, message("The bucket's public grants", _BLOCK))
    documents[BucketSetting.PUBLIC_ACCESS_BLOCK] = pack_block(block)
    return original.with_documents(documents)


async def withhold_kms_readers(
    source: S3Bucket,
    original: BucketProtection,
    present: BucketProtection | None,
    inventory: Inventory,
    kms_key: KmsKey,
    options: Options,
    report: BucketReport,
) -> BucketProtection:
    """Return ``original`` without the grants that would open its ``aws:kms`` objects here.

    ``present`` describes the bucket in the cluster, if it exists. No listing shows the encryption,
    so this may ask for each version. Raises: S3ClientError.
    """
    if options.decrypt:  # The copies lose the label that keeps anonymous clients out.
        closed = without_anonymous_readers(original)
    else:
        closed = without_kms_readers(original, kms_key)
    if closed == original or source.settings.is_minio:
        return original
    key_ids = await _find_kms_keys(source, inventory, options)
    # SOS reports this form of the key's id only where public grants cover such objects.
    if key_ids and source.settings.is_sos and is_minio_key_id(key_ids[0]):
        return original
    if not key_ids and not (present and _guards_former_objects(present, closed, inventory)):
        return original
    aspect, consequence, message = KMS_READERS_WITHHELD
    command = options.command_for(source.name, [aspect, "policy"], allows_more_open=True)
    report.differs(aspect, consequence, f"{message} To add them: {command}")
    return closed


async def find_refused_kms_objects(
    source: S3Bucket,
    original: BucketProtection,
    inventory: Inventory,
    kms_key: KmsKey,
    options: Options,
) -> None:
    """Show ``source.kms`` the objects that an earlier run has copied. Raises: S3ClientError."""
    may_serve_them = source.settings.is_minio or source.settings.is_sos
    if may_serve_them and not options.decrypt and refuses_kms_readers(original, kms_key):
        for key_id in await _find_kms_keys(source, inventory, options):
            source.kms.note_object(key_id)


async def _find_kms_keys(source: S3Bucket, inventory: Inventory, options: Options) -> list[str]:
    """Ask for each version until one has ``aws:kms``, and return the keys that were seen."""
    key_ids: list[str] = []

    async def examine(version: SourceVersion) -> None:
        if not version.is_marker and (key_id := await source.kms_key_id(version)) is not None:
            key_ids.append(key_id)

    versions = (step.version for key in inventory.source_keys() for step in inventory.history(key))
    await for_each(takewhile(lambda _: not key_ids, versions), examine, options.parallel)
    return key_ids


def _guards_former_objects(
    present: BucketProtection, closed: BucketProtection, inventory: Inventory
) -> bool:
    """Whether the grants are already withheld, and the copy has versions that the source lacks.

    The source can no longer tell whether those versions have ``aws:kms``.
    """
    block = BucketSetting.PUBLIC_ACCESS_BLOCK
    return (
        present.documents.get(block) == closed.documents.get(block)
        and without_anonymous_readers(present) == present
        and any(any(inventory.surplus(key)) for key in inventory.target_keys())
    )


async def _is_any_served(
    source: S3Bucket, statements: list[Statement], *, tries_listing: bool
) -> bool:
    """Whether an anonymous request succeeds that only one of these statements can allow."""
    for statement in statements:
        lists = tries_listing and statement.covers("s3:listbucket")
        if lists and await source.lists_anonymously():
            return True
        if not statement.covers("s3:getobject"):
            continue
        paths = {path for part in statement.resources for path in paths_in(part, source.name)}
        for path in ["/*"] if statement.is_not_resources else sorted(paths - {""}):
            if await _serves_a_match(source, path.removeprefix("/")):
                return True
    return False


async def _serves_a_match(source: S3Bucket, pattern: str) -> bool:
    matches = Pattern(pattern).matches
    samples_left = _SAMPLES_MAX
    pages = source.pages(Listing.OBJECTS, prefix=WILDCARD.split(pattern)[0])
    with suppress(NoSuchListing):
        async with aclosing(pages):
            async for page in pages:
                for version in (version for version in page.versions if matches(version.key)):
                    is_served = await source.serves_anonymously(version.key)
                    if is_served and not await source.may_have_public_acl(version.key):
                        return True
                    samples_left -= 1
                    if not samples_left:
                        return False
    return False
