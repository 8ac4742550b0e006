"""Parses and renders a bucket's encryption configuration (S3 API: PutBucketEncryption). Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.s3.errors import InvalidArgument
from sos.s3.protocol.encryption import AES256, kms_not_implemented
from sos.s3.protocol.xml import (
    child_named,
    child_texts,
    document,
    element,
    malformed,
    parse_document,
)

if TYPE_CHECKING:
    from sos.s3.protocol.xml import XmlNode

_ROOT: Final = "ServerSideEncryptionConfiguration"
_DEFAULT: Final = "ApplyServerSideEncryptionByDefault"
_BLOCKED: Final = "BlockedEncryptionTypes"


def parse_bucket_encryption(data: bytes) -> bytes:
    """Parse a configuration into its stored form. As in AWS, the algorithm defaults to AES256.

    Raises: MalformedXML, InvalidArgument, NotImplemented.
    """
    (rule,) = parse_document(data, _ROOT)
    if len(rule) == 0:
        raise malformed(rule, f"is empty; expected <{_DEFAULT}>")
    if (default := child_named(rule, _DEFAULT)) is not None:
        _check_default(child_texts(default))
    return BucketEncryption(
        has_bucket_key=child_texts(rule).get("BucketKeyEnabled") == "true",
        blocks_customer_keys=_blocks_customer_keys(child_named(rule, _BLOCKED)),
    ).pack()


def _check_default(fields: dict[str, str]) -> None:
    if fields["SSEAlgorithm"] != AES256:
        raise kms_not_implemented()
    if fields.get("KMSMasterKeyID"):
        raise InvalidArgument(
            _DEFAULT,
            message="a KMSMasterKeyID is not applicable if the default sse algorithm is not"
            " aws:kms or aws:kms:dsse",
        )


def _blocks_customer_keys(blocked: XmlNode | None) -> bool:
    if blocked is None:
        return False
    types = {type_node.text for type_node in blocked}
    if len(types) > 1:
        raise malformed(blocked, "has both NONE and SSE-C")
    return "SSE-C" in types


def render_bucket_encryption(stored: bytes) -> bytes:
    """Render the stored setting as a ``ServerSideEncryptionConfiguration`` document."""
    options = BucketEncryption.unpack(stored)
    rule = f"<{_DEFAULT}>{element('SSEAlgorithm', AES256)}</{_DEFAULT}>"
    rule += element("BucketKeyEnabled", "true" if options.has_bucket_key else "false")
    if options.blocks_customer_keys:
        rule += f"<{_BLOCKED}>{element('EncryptionType', 'SSE-C')}</{_BLOCKED}>"
    return document(_ROOT, f"<Rule>{rule}</Rule>")
