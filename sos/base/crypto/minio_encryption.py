"""Decrypts the files in a stopped MinIO's ``.minio.sys/config``.

With a KMS, a file is the byte 1, the length of a JSON header, that header, and an encrypted stream.
The header holds the stream's key, which is sealed with the KMS key and bound to the file's path.
Until April 2021, MinIO encrypted with the root login instead, and later releases still read that.
"""

import base64
import hmac
import re
import struct
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Literal

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.ciphers.algorithms import ChaCha20
from msgspec import Struct

from sos.base.crypto import minio_payload
from sos.base.errors import SosError

_FOLDER: Final = ".minio.sys"
_KMS_FILE: Final = re.compile(rb'\x01.{4}\{"keyid"', re.DOTALL)
_KEY_BYTES: Final = 32
_HEADER_START: Final = 5
_PACKED_KEY: Final = struct.Struct("48s16s12s")  # The first three fields of a ``_SealedKey``.
# A context is authenticated as JSON, so its text must be escaped exactly as MinIO does it.
_ESCAPES: Final = {
    **{code: f"\\u{code:04x}" for code in (*range(0x20), *map(ord, "<>&\u2028\u2029"))},
    **str.maketrans({"\n": "\\n", "\r": "\\r", "\t": "\\t", '"': '\\"', "\\": "\\\\"}),
}


class _Header(Struct, frozen=True):
    keyid: str
    kmskey: bytes
    algorithm: Literal["AES-256-GCM", "ChaCha20-Poly1305"]
    nonce: bytes


class _SealedKey(Struct, frozen=True, rename={"ciphertext": "bytes"}):
    ciphertext: bytes
    iv: bytes
    nonce: bytes
    aead: Literal["AES-256-GCM-HMAC-SHA-256", "ChaCha20Poly1305"] = "AES-256-GCM-HMAC-SHA-256"


def decrypt_file(path: str, data: bytes, *, kms_key: str, root_login: str) -> bytes:
    """Return the text of a file, which need not be encrypted. Raises: SosError."""
    path = f"{_FOLDER}/{path}"
    if _KMS_FILE.match(data):
        try:
            return _decrypt_with_kms(path, data, kms_key)
        except (ValueError, RecursionError) as error:
            raise SosError(f"{path} is encrypted, and damaged or in an unknown format") from error
    if not minio_payload.has_header(data):
        return data
    if root_login:
        with suppress(ValueError):
            return minio_payload.decrypt(data, root_login)
    raise SosError(
        f"{path} is damaged, or encrypted with the root password, as MinIO did until April 2021:"
        " set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD to the values that MinIO had"
    )


def _decrypt_with_kms(path: str, data: bytes, kms_key: str) -> bytes:
    end = _HEADER_START + int.from_bytes(data[1:_HEADER_START], "little")
    header = msgspec.json.decode(data[_HEADER_START:end], type=_Header)
    # MinIO also accepts a key that is bound to the path without the folder.
    contexts = ({_FOLDER: path}, {_FOLDER: path.removeprefix(f"{_FOLDER}/")})
    keys = (unseal_data_key(header.kmskey, context, kms_key) for context in contexts)
    if (key := next(filter(None, keys), None)) is None:
        finding = "does not open it" if kms_key else "is not set"
        raise SosError(
            f"{path} is encrypted with the KMS key {header.keyid!r}, and MINIO_KMS_SECRET_KEY"
            f" {finding}: set it to MinIO's NAME:BASE64, unless MinIO used an external KMS"
        )
    cipher = AESGCM(key) if header.algorithm == "AES-256-GCM" else ChaCha20Poly1305(key)
    return minio_payload.decrypt_stream(cipher, header.nonce, data[end:])


def unseal_data_key(sealed: bytes, context: Mapping[str, str], kms_key: str) -> bytes | None:
    """Unseal a key with any of the KMS keys, whatever their names. None if all fail."""
    members = ",".join(
        f'"{name.translate(_ESCAPES)}":"{text.translate(_ESCAPES)}"'
        for name, text in sorted(context.items())
    )
    for named_key in kms_key.split(","):
        with suppress(ValueError, InvalidTag):
            key = base64.b64decode(named_key.partition(":")[2])
            if len(key) == _KEY_BYTES:  # HMAC would pad a shorter key with zeros.
                return _unseal(sealed, key, f"{{{members}}}".encode())
    return None


def _unseal(data: bytes, key: bytes, context: bytes) -> bytes:
    if len(data) == _PACKED_KEY.size:
        sealed = _SealedKey(*_PACKED_KEY.unpack(data))
    else:  # MinIO 2024.02 and older releases write JSON.
        sealed = msgspec.json.decode(data, type=_SealedKey)
    cipher = (
        ChaCha20Poly1305(_hchacha20(key, sealed.iv))
        if sealed.aead == "ChaCha20Poly1305"
        else AESGCM(hmac.digest(key, sealed.iv, "sha256"))
    )
    return cipher.decrypt(sealed.nonce, sealed.ciphertext, context)


def _hchacha20(key: bytes, nonce: bytes) -> bytes:
    """Return the first and the last row of a ChaCha20 block, without the added initial state."""
    block = struct.unpack("<16I", Cipher(ChaCha20(key, nonce), None).encryptor().update(bytes(64)))
    initial = struct.unpack("<16I", b"expand 32-byte k" + key + nonce)
    words = [(word - added) % 2**32 for word, added in zip(block, initial, strict=True)]
    return struct.pack("<8I", *words[:4], *words[12:])
