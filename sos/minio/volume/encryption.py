"""Opens the versions that MinIO has encrypted under its static key, MINIO_KMS_SECRET_KEY."""

import base64
import posixpath
from contextlib import suppress
from copy import replace
from typing import Final

import msgspec

from sos.base.crypto.minio_encryption import unseal_data_key
from sos.base.crypto.minio_objects import (
    SEAL_ALGORITHM,
    decrypt_value,
    plaintext_size,
    unseal_object_key,
)
from sos.minio.volume.model import Fault, ObjectKey, Part, Problem, Unreadable, Version
from sos.minio.volume.versions import parse_checksums

_FIELD: Final = "server-side-encryption-"
_HEADER: Final = "x-amz-server-side-encryption"
_MD5_CHARS: Final = 32


def decrypted(version: Version, kms_key: str) -> Version:
    """Return an encrypted version as MinIO serves it, or with the reason why it stays unreadable.

    ``kms_key`` is the text of MINIO_KMS_SECRET_KEY. Any other version is returned unchanged.
    """
    is_kms = f"{_FIELD}kms-sealed-key" in version.envelope
    has_known_seal = version.envelope.get(f"{_FIELD}seal-algorithm") == SEAL_ALGORITHM
    if not has_known_seal or not (is_kms or f"{_FIELD}s3-sealed-key" in version.envelope):
        return version
    try:
        return _as_served(version, _object_key(version, kms_key, is_kms=is_kms), is_kms=is_kms)
    except Fault as error:
        fault = error
    except (ValueError, RecursionError) as error:
        fault = Fault(f"its encryption metadata is invalid: {error}")
    unreadable = Unreadable(fault, version.bucket, version.key, version.version_id)
    return replace(version, unreadable=unreadable)


def _field(version: Version, name: str) -> bytes:
    return base64.b64decode(version.envelope.get(_FIELD + name, b""))


def _key_name(version: Version) -> str:
    return version.envelope.get(f"{_FIELD}s3-kms-key-id", b"").decode(errors="replace")


def _object_key(version: Version, kms_key: str, *, is_kms: bool) -> bytes:
    """Raises: Fault if ``kms_key`` does not open the version, and ValueError."""
    path = posixpath.normpath(f"{version.bucket}/{version.key}")
    given = msgspec.json.decode(_field(version, "context") or b"{}", type=dict[str, str])
    context = {version.bucket: path} | given
    data_key = unseal_data_key(_field(version, "s3-kms-sealed-key"), context, kms_key)
    if data_key is None:
        finding = "does not open it" if kms_key else "is not set"
        raise Fault(
            f"the key is {_key_name(version)!r}, and MINIO_KMS_SECRET_KEY {finding}",
            Problem.SEALED,
        )
    sealed = _field(version, "kms-sealed-key" if is_kms else "s3-sealed-key")
    mode = "SSE-KMS" if is_kms else "SSE-S3"
    return unseal_object_key(sealed, data_key, _field(version, "iv"), mode, path)


def _as_served(version: Version, secret: bytes, *, is_kms: bool) -> Version:
    """Raises: ValueError."""
    etag = version.etag
    if len(etag) > _MD5_CHARS and "-" not in etag:  # The MD5 is encrypted.
        md5 = decrypt_value(secret, b"SSE-etag", bytes.fromhex(etag))
        # With SSE-KMS, MinIO hides the MD5, and serves the end of its ciphertext instead.
        etag = etag[-_MD5_CHARS:] if is_kms else md5.hex()
    checksums = {}
    with suppress(ValueError):  # A copy can keep its source's checksum, under the source's key.
        stored = decrypt_value(secret, b"object-checksum", version.envelope.get("crc", b""))
        checksums = parse_checksums(stored, etag)
    headers = {_HEADER: "aws:kms" if is_kms else "AES256"}
    if is_kms:
        headers[f"{_HEADER}-aws-kms-key-id"] = f"arn:aws:kms:{_key_name(version)}"
    if context := version.envelope.get(f"{_FIELD}context"):
        headers[f"{_HEADER}-context"] = context.decode()
    parts = tuple(Part(part.number, plaintext_size(part.size_bytes)) for part in version.parts)
    if sum(part.size_bytes for part in version.parts) != version.size_bytes:
        raise ValueError("the parts do not add up to its size")
    return replace(
        version,
        size_bytes=sum(part.size_bytes for part in parts),
        etag=etag,
        parts=parts,
        headers=version.headers | headers,
        checksums=checksums,
        unreadable=None,
        object_key=ObjectKey(
            secret=secret,
            stored_parts=version.parts,
            has_part_keys="encrypted-multipart" in version.envelope,
        ),
    )
