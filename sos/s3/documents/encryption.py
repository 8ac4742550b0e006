"""Parses and renders a bucket's encryption configuration (S3 API: PutBucketEncryption). Pure."""

from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.s3.errors import InvalidArgument
from sos.s3.protocol.encryption import AES256, AWS_KMS, algorithm_not_implemented
from sos.s3.protocol.xml import XmlNode, child_named, child_texts, malformed, parse_document
from sos.shared.xml_text import document, element

_ROOT: Final = "ServerSideEncryptionConfiguration"
_DEFAULT: Final = "ApplyServerSideEncryptionByDefault"
_BLOCKED: Final = "BlockedEncryptionTypes"


def parse_bucket_encryption(data: bytes) -> bytes:
    """Parse a configuration into its stored form. As in AWS, the algorithm defaults to AES256.

    The caller checks the key id, which an import must map instead of refusing it.

    Raises: MalformedXML, InvalidArgument, NotImplemented.
    """
    (rule,) = parse_document(data, _ROOT)
    if len(rule) == 0:
        raise malformed(rule, f"is empty; expected <{_DEFAULT}>")
    default = child_named(rule, _DEFAULT)
    fields = {} if default is None else child_texts(default)
    algorithm = fields.get("SSEAlgorithm", AES256)
    key_id = fields.get("KMSMasterKeyID", "")
    _check_default(algorithm, key_id)
    return BucketEncryption(
        has_bucket_key=child_texts(rule).get("BucketKeyEnabled") == "true",
        blocks_customer_keys=_blocks_customer_keys(child_named(rule, _BLOCKED)),
        is_kms=algorithm == AWS_KMS,
        kms_key_id=key_id,
    ).pack()


def _check_default(algorithm: str, key_id: str) -> None:
    if algorithm not in (AES256, AWS_KMS):
        raise algorithm_not_implemented(algorithm)
    if key_id and algorithm != AWS_KMS:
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


def with_own_key(stored: bytes, kms_key: KmsKey) -> bytes:
    """Replace a key id that is not the store's, as after a change of name, with the store's."""
    options = BucketEncryption.unpack(stored)
    if not options.kms_key_id or kms_key.is_named_by(options.kms_key_id):
        return stored
    key_id = kms_key.name if kms_key.minio_compat else kms_key.reported_id
    return options._replace(kms_key_id=key_id).pack()


def render_bucket_encryption(stored: bytes) -> bytes:
    """Render the stored setting as a ``ServerSideEncryptionConfiguration`` document."""
    options = BucketEncryption.unpack(stored)
    default = element("SSEAlgorithm", AWS_KMS if options.is_kms else AES256)
    if options.kms_key_id:
        default += element("KMSMasterKeyID", options.kms_key_id)
    rule = f"<{_DEFAULT}>{default}</{_DEFAULT}>"
    rule += element("BucketKeyEnabled", "true" if options.has_bucket_key else "false")
    if options.blocks_customer_keys:
        rule += f"<{_BLOCKED}>{element('EncryptionType', 'SSE-C')}</{_BLOCKED}>"
    return document(_ROOT, f"<Rule>{rule}</Rule>")
