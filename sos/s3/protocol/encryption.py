"""Parses and renders the headers of SSE-S3, SSE-KMS and SSE-C. Pure.

SSE-KMS is a label on SSE-S3: the master key is the only KMS key. An encryption context is checked
and not stored, because no read names it.

No error quotes a customer key. Source: S3 User Guide, Protecting data with server-side encryption.

A customer key is compared with the object only after authorization, and before the read's
conditions. Parts, ListParts and CompleteMultipartUpload may repeat the upload's encryption headers,
which must then match. Only parts need the customer key.

With SSE-C, a read without the key gets 400 InvalidRequest, and one with a wrong key 403. ListParts
and CompleteMultipartUpload need the key only if the upload has a checksum algorithm. Without the
key they return no checksums, which would confirm a guess of the content.
"""

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from sos.catalog.schema.model import Encryption, EncryptionMode, KmsLabel
from sos.s3.errors import (
    AccessDenied,
    FeatureNotImplemented,
    InvalidArgument,
    InvalidEncryptionAlgorithmError,
    InvalidRequest,
    KmsKeyNotFound,
    S3Error,
)
from sos.service.encryption.key_requests import (
    KEY_BYTES,
    SSE_S3,
    CustomerKey,
    CustomerKeyError,
    CustomerKeyMissing,
    CustomerKeyWrong,
    EncryptionRequest,
    ServerKey,
    check_customer_key,
)

if TYPE_CHECKING:
    from sos.base.names.kms_key import KmsKey

AES256: Final = "AES256"
AWS_KMS: Final = "aws:kms"
SSE_HEADER: Final = "x-amz-server-side-encryption"
KEY_ID_HEADER: Final = f"{SSE_HEADER}-aws-kms-key-id"
_CONTEXT_HEADER: Final = f"{SSE_HEADER}-context"
# The names of the algorithm, the key and the key's MD5.
_SUFFIXES: Final = ("customer-algorithm", "customer-key", "customer-key-md5")
_CUSTOMER: Final = tuple(f"{SSE_HEADER}-{suffix}" for suffix in _SUFFIXES)
_SOURCE: Final = tuple(f"x-amz-copy-source-server-side-encryption-{suffix}" for suffix in _SUFFIXES)
ALGORITHM_HEADER: Final = _CUSTOMER[0]
BUCKET_KEY_HEADER: Final = f"{SSE_HEADER}-bucket-key-enabled"

KMS_HEADERS: Final = frozenset({SSE_HEADER, KEY_ID_HEADER, _CONTEXT_HEADER})
ENCRYPTION_HEADERS: Final = KMS_HEADERS | {BUCKET_KEY_HEADER, *_CUSTOMER}
SOURCE_KEY_HEADERS: Final = frozenset(_SOURCE)

_REQUESTS: Final = "Requests specifying Server Side Encryption with Customer provided keys must"
_NOT_APPLICABLE: Final = "The encryption parameters are not applicable to this object."


# --- requests -------------------------------------------------------------------------------------
def parse_encryption(headers: Mapping[str, str], *, is_secure: bool) -> EncryptionRequest | None:
    """Return the encryption that a write asks for. ``is_secure`` permits a customer key.

    ``check_key_id`` and ``parse_bucket_key`` handle the options of SSE-KMS.

    Raises: InvalidArgument, InvalidEncryptionAlgorithmError, NotImplemented.
    """
    if headers.keys().isdisjoint(ENCRYPTION_HEADERS):
        return None
    algorithm = headers.get(SSE_HEADER)
    if algorithm == "aws:kms:dsse":
        raise algorithm_not_implemented(algorithm)
    if algorithm not in (None, AES256, AWS_KMS):
        raise _invalid("The encryption method specified is not supported", algorithm)
    if algorithm != AWS_KMS and (KEY_ID_HEADER in headers or _CONTEXT_HEADER in headers):
        raise _invalid(
            "Server Side Encryption with AWS KMS managed key requires HTTP header"
            f" {SSE_HEADER} : {AWS_KMS}"
        )
    if algorithm is None:
        return _parse_key(headers, _CUSTOMER, is_secure=is_secure)
    if not headers.keys().isdisjoint(_CUSTOMER):
        raise _invalid(
            "Server Side Encryption with Customer provided key is incompatible with the encryption"
            " method specified",
            algorithm,
        )
    if _CONTEXT_HEADER in headers:
        _check_context(headers[_CONTEXT_HEADER])
    return ServerKey.SSE_KMS if algorithm == AWS_KMS else SSE_S3


def _check_context(text: str) -> None:
    try:
        msgspec.json.decode(b64decode(text, validate=True), type=dict[str, str])
    except ValueError as error:
        message = (
            f"The header '{_CONTEXT_HEADER}' shall be Base64-encoded UTF-8 string holding JSON"
            " which represents a string-string map"
        )
        raise InvalidArgument(_CONTEXT_HEADER, message=message) from error


def parse_bucket_key(headers: Mapping[str, str]) -> bool | None:
    """Return the choice of a bucket key, which only SSE-KMS reports. Raises: InvalidArgument."""
    text = headers.get(BUCKET_KEY_HEADER)
    if text is None:
        return None
    if text.lower() not in ("true", "false"):
        message = f"{BUCKET_KEY_HEADER} must be true or false."
        raise InvalidArgument(BUCKET_KEY_HEADER, text, message=message)
    return text.lower() == "true"


def check_key_id(key_id: str | None, kms_key: KmsKey) -> None:
    """Check that a request names the store's KMS key, or none. Raises: KmsKeyNotFound."""
    if key_id and not kms_key.is_named_by(key_id):
        raise KmsKeyNotFound(
            message=f"Invalid keyId {key_id!r}. The only KMS key of this store is {kms_key.name!r}."
        )


def parse_read_key(headers: Mapping[str, str], *, is_secure: bool) -> CustomerKey | None:
    """Return the customer key of a read. Raises: as ``parse_encryption``."""
    if SSE_HEADER in headers:
        message = f"{SSE_HEADER} header is not supported for this operation."
        raise _invalid(message, headers[SSE_HEADER])
    return customer_key_of(parse_encryption(headers, is_secure=is_secure))


def parse_source_key(headers: Mapping[str, str], *, is_secure: bool) -> CustomerKey | None:
    """Return the customer key of a copy's source. Raises: as ``parse_encryption``."""
    return _parse_key(headers, _SOURCE, is_secure=is_secure)


def customer_key_of(request: EncryptionRequest | None) -> CustomerKey | None:
    return request if isinstance(request, CustomerKey) else None


def _parse_key(
    headers: Mapping[str, str], names: tuple[str, ...], *, is_secure: bool
) -> CustomerKey | None:
    if headers.keys().isdisjoint(names):
        return None
    algorithm, key_text, md5_text = (headers.get(name) for name in names)
    if not is_secure:
        raise _invalid(f"{_REQUESTS} be made over a secure connection.")
    if algorithm is None:
        raise _invalid(f"{_REQUESTS} provide a valid encryption algorithm.")
    if algorithm != AES256:
        # The value is not quoted, because swapped arguments would put the key there.
        raise InvalidEncryptionAlgorithmError(SSE_HEADER)
    if key_text is None:
        raise _invalid(f"{_REQUESTS} provide an appropriate secret key.")
    if md5_text is None:
        raise _invalid(f"{_REQUESTS} provide the client calculated MD5 of the secret key.")
    secret = _decode(key_text, "The secret key", "The secret key")
    md5 = _decode(md5_text, "The MD5 hash of the secret key", "The MD5 hash")
    if len(secret) != KEY_BYTES:
        raise _invalid("The secret key was invalid for the specified algorithm.")
    if md5 != _md5(secret):
        raise _invalid(
            "The calculated MD5 hash of the key did not match the hash that was provided."
        )
    return CustomerKey(secret)


def _decode(text: str, subject: str, short_subject: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except ValueError as error:
        message = f"{subject} was improperly encoded. {short_subject} must be Base64 encoded."
        raise _invalid(message) from error


def _md5(secret: bytes) -> bytes:
    return hashlib.md5(secret, usedforsecurity=False).digest()


def check_upload_encryption(stored: Encryption | None, request: EncryptionRequest | None) -> None:
    """Check the headers of a request against its upload. Raises: InvalidRequest."""
    try:
        check_customer_key(stored, customer_key_of(request))
    except CustomerKeyMissing as error:
        raise InvalidRequest(
            message="The multipart upload initiate requested encryption. Subsequent part requests"
            " must include the appropriate encryption parameters."
        ) from error
    except CustomerKeyWrong as error:
        raise InvalidRequest(
            message="The provided encryption parameters did not match the ones used originally."
        ) from error
    except CustomerKeyError as error:
        raise InvalidRequest(message=_NOT_APPLICABLE) from error
    # AWS refuses the SSE-S3 header here, but MinIO's SDKs repeat it.
    if isinstance(request, ServerKey) and (
        stored is None or (stored.kms_label is None) != (request.kms_label is None)
    ):
        raise InvalidRequest(message=_NOT_APPLICABLE)


# --- responses ------------------------------------------------------------------------------------
def encryption_headers(
    mode: EncryptionMode | None,
    label: KmsLabel | None,
    request: EncryptionRequest | None,
    kms_key: KmsKey,
) -> list[tuple[str, str]]:
    """Return the headers that report ``mode``. SSE-C is confirmed only to a request with a key."""
    if label is not None:
        headers = [(SSE_HEADER, AWS_KMS), (KEY_ID_HEADER, kms_key.reported_id)]
        if label is KmsLabel.WITH_BUCKET_KEY:
            headers.append((BUCKET_KEY_HEADER, "true"))
        return headers
    if mode is EncryptionMode.SSE_S3:
        return [(SSE_HEADER, AES256)]
    if mode is None or not isinstance(request, CustomerKey):
        return []
    return [(ALGORITHM_HEADER, AES256), (_CUSTOMER[2], b64encode(_md5(request.secret)).decode())]


def mode_of(request: EncryptionRequest | None) -> EncryptionMode | None:
    """Return the mode of an object that is written with ``request``."""
    if request is None:
        return None
    return EncryptionMode.SSE_S3 if isinstance(request, ServerKey) else EncryptionMode.SSE_C


def customer_key_error(error: CustomerKeyError) -> S3Error:
    """Return the error for a key that does not fit the object of a read or the source of a copy."""
    if isinstance(error, CustomerKeyMissing):
        return InvalidRequest(
            "SSE-C",
            message="The object was stored using a form of Server Side Encryption. The correct"
            " parameters must be provided to retrieve the object.",
        )
    if isinstance(error, CustomerKeyWrong):
        return AccessDenied(message=f"{_REQUESTS} provide the correct secret key.")
    return InvalidRequest(message=_NOT_APPLICABLE)


def algorithm_not_implemented(algorithm: str) -> FeatureNotImplemented:
    return FeatureNotImplemented(
        SSE_HEADER,
        message=f"{algorithm} is not implemented. Set {SSE_HEADER} to {AES256} or {AWS_KMS}.",
    )


def _invalid(message: str, *value: str) -> InvalidArgument:
    return InvalidArgument(SSE_HEADER, *value, message=message)
