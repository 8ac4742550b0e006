"""Ownership controls and the public access block of a bucket: their documents, and what a bucket begins with. Pure.

Source: s3.md 1.3 (S3 API: PutBucketOwnershipControls, PutPublicAccessBlock, CreateBucket). A bucket without a row of
either has what AWS gives new buckets: its owner owns everything, and nothing is public. Removing one of them is stored
as an empty document: then objects have ACLs, or nothing is blocked.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

from sos.s3.errors import AccessControlListNotSupported, AccessDenied
from sos.s3.protocol.xml import child_texts, document, element, parse_document

REMOVED: Final = b""


class Ownership(Enum):
    """Who owns the objects of a bucket. The value is what is stored."""

    ENFORCED = "BucketOwnerEnforced"  # the bucket's owner; there are no ACLs
    PREFERRED = "BucketOwnerPreferred"  # the writer, unless it grants the owner full control
    WRITER = "ObjectWriter"


class PublicAccessBlock(NamedTuple):
    """What is refused or ignored of public access (UG: access-control-block-public-access)."""

    block_acls: bool
    ignore_acls: bool
    block_policy: bool
    restrict: bool


BLOCKED: Final = PublicAccessBlock(True, True, True, True)
OPEN: Final = PublicAccessBlock(False, False, False, False)
_FLAGS: Final = (
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
)


# --- refusals -------------------------------------------------------------------------------------
# These texts describe a bucket's configuration: use them only after the request is authorized.
OPEN_NEW_BUCKETS_HINT: Final = (
    "Nodes started with --s3-new-bucket-acl open or --s3-compat minio create buckets with ACLs"
    " enabled and without a public access block."
)


def public_access_blocked(what: str, flag: str) -> AccessDenied:
    """The refusal of a public policy or ACL (``what``) by ``flag`` of the public access block."""
    return AccessDenied(
        message=f"Access Denied: the {what} is public, and the bucket's public access block has"
        f" {flag} set. Remove the block with DeletePublicAccessBlock. {OPEN_NEW_BUCKETS_HINT}"
    )


def acls_disabled() -> AccessControlListNotSupported:
    """The refusal of an ACL by a bucket whose ownership is ``BucketOwnerEnforced``."""
    return AccessControlListNotSupported(
        message="The bucket does not allow ACLs. Enable them with PutBucketOwnershipControls"
        " (ObjectWriter); a public ACL also needs DeletePublicAccessBlock."
        f" {OPEN_NEW_BUCKETS_HINT}"
    )


# --- as they are stored ---------------------------------------------------------------------------
def ownership_of(stored: bytes | None) -> Ownership:
    """What a bucket's row says; None: it has none."""
    if stored is None:
        return Ownership.ENFORCED
    return Ownership(stored.decode()) if stored else Ownership.WRITER


def block_of(stored: bytes | None) -> PublicAccessBlock:
    """The same for the public access block, which is stored as four digits."""
    if stored is None:
        return BLOCKED
    return PublicAccessBlock(*(digit == ord("1") for digit in stored)) if stored else OPEN


# --- documents ------------------------------------------------------------------------------------
def parse_ownership(data: bytes) -> bytes:
    """What ``OwnershipControls`` ask for, as it is stored. Raises: MalformedXML."""
    (rule,) = parse_document(data, "OwnershipControls")
    return child_texts(rule)["ObjectOwnership"].encode()


def render_ownership(stored: bytes) -> bytes:
    """``OwnershipControls``."""
    return document(
        "OwnershipControls", f"<Rule>{element('ObjectOwnership', stored.decode())}</Rule>"
    )


def parse_block(data: bytes) -> bytes:
    """What a ``PublicAccessBlockConfiguration`` asks for, as it is stored; a flag that is missing is off.

    Raises: MalformedXML.
    """
    given = child_texts(parse_document(data, "PublicAccessBlockConfiguration"))
    return b"".join(b"1" if given.get(name) == "true" else b"0" for name in _FLAGS)


def render_block(stored: bytes) -> bytes:
    """``PublicAccessBlockConfiguration``."""
    flags = zip(_FLAGS, block_of(stored), strict=True)
    return document(
        "PublicAccessBlockConfiguration",
        *(element(name, "true" if flag else "false") for name, flag in flags),
    )
