"""Parses, stores and renders a bucket's ownership controls and public access block. Pure.

A bucket without a stored setting has AWS's defaults: its owner owns every object, and all public
access is blocked. A deleted setting is stored as an empty value, which enables ACLs or unblocks
public access. Sources: S3 API: PutBucketOwnershipControls, PutPublicAccessBlock, CreateBucket.
"""

from enum import Enum
from typing import Final, NamedTuple

from sos.s3.errors import AccessControlListNotSupported, AccessDenied
from sos.s3.protocol.xml import child_texts, parse_document
from sos.shared.xml_text import document, element

REMOVED: Final = b""


class Ownership(Enum):
    """Determines which account owns a bucket's objects. The value is the stored form."""

    ENFORCED = "BucketOwnerEnforced"  # the bucket's owner; ACLs are disabled
    PREFERRED = "BucketOwnerPreferred"  # the writer, unless it grants the owner full control
    WRITER = "ObjectWriter"


class PublicAccessBlock(NamedTuple):
    """The four flags that reject or ignore public access (S3 User Guide, Block Public Access)."""

    block_acls: bool
    ignore_acls: bool
    block_policy: bool
    restrict: bool


BLOCKED: Final = PublicAccessBlock(True, True, True, True)
OPEN: Final = PublicAccessBlock(False, False, False, False)
BLOCK_FLAGS: Final = (
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
)


# --- errors ---------------------------------------------------------------------------------------
# These texts describe a bucket's configuration: use them only after the request is authorized.
OPEN_NEW_BUCKETS_HINT: Final = (
    "Nodes started with --s3-new-bucket-acl open create buckets with ACLs enabled and without a"
    " public access block. With --s3-compat minio, new buckets accept public ACLs and ignore them."
)


def public_access_blocked(what: str, flag: str) -> AccessDenied:
    """Return the error for a public policy or ACL (``what``) that ``flag`` blocks."""
    return AccessDenied(
        flag,
        message=f"Access Denied: the {what} is public, and the bucket's public access block has"
        f" {flag} set. Remove the block with DeletePublicAccessBlock. {OPEN_NEW_BUCKETS_HINT}",
    )


def acls_disabled() -> AccessControlListNotSupported:
    """Return the error for an ACL on a bucket whose ownership is ``BucketOwnerEnforced``."""
    return AccessControlListNotSupported(
        message="The bucket does not allow ACLs. Enable them with PutBucketOwnershipControls"
        " (ObjectWriter); a public ACL also needs DeletePublicAccessBlock."
        f" {OPEN_NEW_BUCKETS_HINT}"
    )


# --- stored form ----------------------------------------------------------------------------------
def ownership_of(stored: bytes | None) -> Ownership:
    """Decode the stored ownership setting. None means that the bucket has no such setting."""
    if stored is None:
        return Ownership.ENFORCED
    return Ownership(stored.decode()) if stored else Ownership.WRITER


def block_of(stored: bytes | None) -> PublicAccessBlock:
    """Decode the stored public access block: four digits, or None if the bucket has no setting."""
    if stored is None:
        return BLOCKED
    return PublicAccessBlock(*(digit == ord("1") for digit in stored)) if stored else OPEN


def pack_block(block: PublicAccessBlock) -> bytes:
    """Return the stored form of a public access block."""
    return b"".join(b"1" if flag else b"0" for flag in block)


# --- documents ------------------------------------------------------------------------------------
def parse_ownership(data: bytes) -> bytes:
    """Parse an ``OwnershipControls`` document into its stored form. Raises: MalformedXML."""
    (rule,) = parse_document(data, "OwnershipControls")
    return child_texts(rule)["ObjectOwnership"].encode()


def render_ownership(stored: bytes) -> bytes:
    """Render the stored setting as an ``OwnershipControls`` document."""
    return document(
        "OwnershipControls", f"<Rule>{element('ObjectOwnership', stored.decode())}</Rule>"
    )


def parse_block(data: bytes) -> bytes:
    """Parse a ``PublicAccessBlockConfiguration`` into its stored form. A missing flag is false.

    Raises: MalformedXML.
    """
    given = child_texts(parse_document(data, "PublicAccessBlockConfiguration"))
    return pack_block(PublicAccessBlock(*(given.get(name) == "true" for name in BLOCK_FLAGS)))


def render_block(stored: bytes) -> bytes:
    """Render the stored setting as a ``PublicAccessBlockConfiguration`` document."""
    flags = zip(BLOCK_FLAGS, block_of(stored), strict=True)
    return document(
        "PublicAccessBlockConfiguration",
        *(element(name, "true" if flag else "false") for name, flag in flags),
    )
