"""Validates the location, tags, ACL and object ownership that a CreateBucket asks for. Pure."""

from copy import replace
from typing import Final

from msgspec import Struct

from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets.acl import is_public
from sos.s3.access.buckets.bucket_settings import (
    OPEN,
    OPEN_NEW_BUCKETS_HINT,
    REMOVED,
    Ownership,
    ownership_of,
    pack_block,
)
from sos.s3.documents.tagging import BUCKET_TAGS_MAX, Tags, parse_tag_nodes
from sos.s3.errors import (
    IllegalLocationConstraintException,
    InvalidBucketAclWithBlockPublicAccessError,
    InvalidBucketAclWithObjectOwnership,
    InvalidLocationConstraint,
)
from sos.s3.protocol.xml import local_name, parse_document
from sos.s3.settings import S3Settings
from sos.shared.canned_acls import OWNER_ONLY_ACLS

_ANY_REGION_HINT: Final = "Nodes started with --s3-any-region true accept every constraint."
_NEEDS_OWNERSHIP: Final = (
    f"{InvalidBucketAclWithObjectOwnership.default_message}."
    " Send x-amz-object-ownership: ObjectWriter."
)


class BucketConfiguration(Struct, frozen=True):
    """A ``CreateBucketConfiguration``. ``constraint`` is None if it has no LocationConstraint."""

    constraint: str | None = None
    tags: Tags = ()


def parse_create_bucket(data: bytes) -> BucketConfiguration:
    """Parse the body of a CreateBucket.

    Raises: MalformedXML, NotImplemented, InvalidTag, BadRequest.
    """
    if not data:
        return BucketConfiguration()
    found = BucketConfiguration()
    for child in parse_document(data, "CreateBucketConfiguration"):
        name = local_name(child)
        if name == "LocationConstraint":
            found = replace(found, constraint=(child.text or "").strip())
        elif name == "Tags":
            found = replace(found, tags=parse_tag_nodes(child, BUCKET_TAGS_MAX))
    return found


def check_location(constraint: str | None, settings: S3Settings) -> None:
    """Check a CreateBucket's LocationConstraint; ``None`` or empty means that there was none.

    The constraint is not stored: every bucket is in the cluster's region.
    Raises: InvalidLocationConstraint, IllegalLocationConstraintException.
    """
    region = settings.region
    if settings.any_region or (settings.minio_compat and constraint in (None, "", region)):
        return
    if region == "us-east-1":
        if constraint:
            raise InvalidLocationConstraint(
                constraint,
                message="The specified location-constraint is not valid. Send none for us-east-1."
                f" {_ANY_REGION_HINT}",
            )
        return
    if constraint == "EU":
        constraint = "eu-west-1"
    if constraint != region:
        raise IllegalLocationConstraintException(
            message=f"The {constraint or 'unspecified'} location constraint is incompatible for the"
            f" region specific endpoint this request was sent to. Send {region}. {_ANY_REGION_HINT}"
        )


def new_bucket_settings(
    s3: S3Settings, acl: str = "", ownership: str = ""
) -> tuple[tuple[BucketSetting, bytes], ...]:
    """Return the settings to store with a new bucket.

    A bucket with AWS's defaults since 2023 (no ACLs, public access blocked) needs none. ``acl`` and
    ``ownership`` come from the request, and are empty if it omits them.

    Raises: InvalidBucketAclWithObjectOwnership, InvalidBucketAclWithBlockPublicAccessError.
    """
    is_open = s3.opens_new_buckets
    default = Ownership.WRITER if is_open else Ownership.ENFORCED
    owners = Ownership(ownership) if ownership else default
    has_acl = acl not in OWNER_ONLY_ACLS
    if has_acl and ownership and owners is Ownership.ENFORCED:
        raise InvalidBucketAclWithObjectOwnership(message=_NEEDS_OWNERSHIP)
    if is_public(acl) and not is_open:
        raise InvalidBucketAclWithBlockPublicAccessError(
            message=f"{InvalidBucketAclWithBlockPublicAccessError.default_message}. Create the"
            " bucket with x-amz-object-ownership: ObjectWriter and no ACL, then call"
            f" DeletePublicAccessBlock and PutBucketAcl. {OPEN_NEW_BUCKETS_HINT}"
        )
    if has_acl and owners is Ownership.ENFORCED:
        raise InvalidBucketAclWithObjectOwnership(
            message=f"{_NEEDS_OWNERSHIP} {OPEN_NEW_BUCKETS_HINT}"
        )
    settings = []
    if owners is not Ownership.ENFORCED:
        settings.append((BucketSetting.OWNERSHIP, owners.value.encode()))
    if is_open:
        block = pack_block(OPEN._replace(ignore_acls=True)) if s3.ignores_public_acls else REMOVED
        settings.append((BucketSetting.PUBLIC_ACCESS_BLOCK, block))
    if has_acl:
        settings.append((BucketSetting.ACL, acl.encode()))
    return tuple(settings)


def has_initial_settings(acl: str, ownership: str, rows: tuple[bytes | None, bytes | None]) -> bool:
    """Return whether an existing bucket has the ACL and ownership that a CreateBucket asks for.

    ``rows`` are the bucket's stored ACL and ownership.
    """
    stored_acl, stored_ownership = rows
    there = (stored_acl or b"").decode()
    return (not ownership or Ownership(ownership) is ownership_of(stored_ownership)) and (
        not acl or acl == there or {acl, there} <= OWNER_ONLY_ACLS
    )
