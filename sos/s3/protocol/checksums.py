"""Parses the digests that a client declares for a body, computes them, and compares them. Pure.

Digests are raw bytes everywhere except in headers. See S3 User Guide, Checking object integrity.

Every object has a checksum. SOS computes CRC64NVME if the client sends none. A request may carry
one checksum, in a header or a trailer, and also Content-MD5. All are verified before the commit.

A composite checksum is the hash of the parts' checksums, so every part must send one. A full-object
checksum is combined from the parts' CRCs without reading the data. On CompleteMultipartUpload, a
checksum header describes the object, not the request body.

A read returns checksums only with ``x-amz-checksum-mode: ENABLED``. SDKs verify them against the
bytes received, so a response for part of an object must not carry the whole object's checksum.
"""

import binascii
import hashlib
from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from sos.base.checksum import (
    Buffer,
    Hasher,
    RunningChecksum,
    RunningXxHash,
    crc32,
    crc32c,
    crc64nvme,
    xxhash3,
    xxhash64,
    xxhash128,
)
from sos.catalog.schema.fields import DIGEST_BYTES
from sos.catalog.schema.model import Checksum, ChecksumAlgorithm
from sos.s3.auth.sigv4 import Payload, PayloadMode
from sos.s3.errors import (
    BadDigest,
    InvalidDigest,
    InvalidRequest,
    MalformedTrailerError,
    XAmzContentSHA256Mismatch,
)
from sos.s3.http.head import PLAIN_NAMES

HEADER_PREFIX: Final = "x-amz-checksum-"
TYPE_HEADER: Final = "x-amz-checksum-type"
FULL_OBJECT: Final = "FULL_OBJECT"
COMPOSITE: Final = "COMPOSITE"  # a checksum of the parts' checksums
# Headers with the prefix that carry no digest.
_NOT_DIGESTS: Final = frozenset(
    {"x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"}
)


class _Crc:
    """A CRC with the interface of a hash."""

    __slots__ = ("_function", "_size_bytes", "_value")

    def __init__(self, function: RunningChecksum, size_bytes: int) -> None:
        self._function = function
        self._size_bytes = size_bytes
        self._value = 0

    def update(self, data: Buffer, /) -> None:
        self._value = self._function(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size_bytes, "big")


def _md5() -> Hasher:
    return hashlib.md5(usedforsecurity=False)  # for the ETag, not for security


_HASHERS: Final[dict[ChecksumAlgorithm, Callable[[], Hasher]]] = {
    ChecksumAlgorithm.CRC32: lambda: _Crc(crc32, 4),
    ChecksumAlgorithm.CRC32C: lambda: _Crc(crc32c, 4),
    ChecksumAlgorithm.CRC64NVME: lambda: _Crc(crc64nvme, 8),
    ChecksumAlgorithm.SHA1: lambda: hashlib.sha1(usedforsecurity=False),
    ChecksumAlgorithm.SHA256: hashlib.sha256,
    ChecksumAlgorithm.SHA512: hashlib.sha512,
    ChecksumAlgorithm.MD5: _md5,
    ChecksumAlgorithm.XXHASH64: lambda: RunningXxHash(xxhash64),
    ChecksumAlgorithm.XXHASH3: lambda: RunningXxHash(xxhash3),
    ChecksumAlgorithm.XXHASH128: lambda: RunningXxHash(xxhash128),
}
_BY_HEADER: Final = {f"{HEADER_PREFIX}{algorithm.value}": algorithm for algorithm in _HASHERS}
_HEADER_OF: Final = {algorithm: name for name, algorithm in _BY_HEADER.items()}


class DigestPlan(Struct, frozen=True):
    """The digests that the client declared.

    None means that a digest was not declared. The checksum for ``algorithm`` is always computed and
    stored. ``trailer`` is the header name from ``x-amz-trailer``, whose value follows the body.
    """

    algorithm: ChecksumAlgorithm
    checksum: bytes | None = None
    trailer: str | None = None
    md5: bytes | None = None
    sha256: bytes | None = None
    also: ChecksumAlgorithm | None = None  # a second checksum to compute

    @property
    def has_checksum(self) -> bool:
        """Whether the request has a checksum, in a header or in a trailer."""
        return self.checksum is not None or self.trailer is not None

    @property
    def has_digest(self) -> bool:
        """Whether the request has Content-MD5 or a checksum, which DeleteObjects requires."""
        return self.has_checksum or self.md5 is not None


_DEFAULT_PLAN: Final = DigestPlan(algorithm=ChecksumAlgorithm.CRC64NVME)


class Digests(Struct, frozen=True):
    """The verified digests of a whole body."""

    md5: bytes
    checksum: Checksum
    also: Checksum | None = None

    @property
    def etag(self) -> str:
        """The unquoted ETag of a single-part object (S3 API: Object)."""
        return self.md5.hex()


def parse_digests(headers: Mapping[str, str], payload: Payload) -> DigestPlan:
    """Parse all digests that the request declares. At most one may be a checksum.

    Raises: InvalidRequest, InvalidDigest, MalformedTrailerError.
    """
    found: tuple[ChecksumAlgorithm, bytes] | None = None
    for name in headers:
        if name in PLAIN_NAMES:
            continue
        if name.startswith(HEADER_PREFIX) and name not in _NOT_DIGESTS:
            if found is not None:
                raise InvalidRequest(
                    message="Expecting a single x-amz-checksum- header. Multiple checksum Types"
                    " are not allowed."
                )
            found = _parse_checksum(name, headers[name])
    trailer = _parse_trailer_name(headers, payload)
    if found is not None and trailer is not None:
        raise InvalidRequest(
            message="Expecting a single x-amz-checksum- header. A header and a trailer are not"
            " allowed."
        )
    if headers.get("x-amz-sdk-checksum-algorithm"):
        _check_sdk_algorithm(headers["x-amz-sdk-checksum-algorithm"])
        if found is None and trailer is None:
            raise InvalidRequest(
                message="x-amz-sdk-checksum-algorithm specified, but no corresponding"
                " x-amz-checksum-*"
                " or x-amz-trailer headers were found."
            )
    md5 = parse_content_md5(headers["content-md5"]) if "content-md5" in headers else None
    if found is None and trailer is None and md5 is None and payload.sha256 is None:
        return _DEFAULT_PLAN
    algorithm = ChecksumAlgorithm.CRC64NVME
    if found is not None:
        algorithm = found[0]
    elif trailer is not None:
        algorithm = _BY_HEADER[trailer]
    return DigestPlan(
        algorithm=algorithm,
        checksum=found[1] if found is not None else None,
        trailer=trailer,
        md5=md5,
        sha256=payload.sha256,
    )


def parse_algorithm(text: str) -> ChecksumAlgorithm:
    """Parse a case-insensitive ``x-amz-checksum-algorithm`` value. Raises: InvalidRequest."""
    algorithm = _BY_HEADER.get(f"{HEADER_PREFIX}{text.lower()}")
    if algorithm is None:
        raise InvalidRequest(
            message="Checksum algorithm provided is unsupported. Please try again with any of the"
            " valid types:"
            f" [{', '.join(supported.name for supported in _HASHERS)}]"
        )
    return algorithm


def _check_sdk_algorithm(text: str) -> None:
    parse_algorithm(text)  # as on AWS, the checksum that is actually sent selects the algorithm


def _parse_checksum(name: str, text: str) -> tuple[ChecksumAlgorithm, bytes]:
    algorithm = _BY_HEADER.get(name)
    if algorithm is None:
        raise InvalidRequest(
            message=f"The algorithm type you specified in {name} header is invalid."
        )
    digest = _decode(text, DIGEST_BYTES[algorithm])
    if digest is None:
        raise InvalidRequest(message=f"Value for {name} header is invalid.")
    return algorithm, digest


def _parse_trailer_name(headers: Mapping[str, str], payload: Payload) -> str | None:
    """Return the name of the trailer that will follow the body, or None."""
    text = headers.get("x-amz-trailer")
    mode = payload.mode
    if not text:
        if mode is PayloadMode.CHUNKED_SIGNED_TRAILER:
            raise MalformedTrailerError()
        return None
    name = text.lower()
    if name not in _BY_HEADER:
        raise InvalidRequest(
            message="The value specified in the x-amz-trailer header is not supported"
        )
    if mode not in (PayloadMode.CHUNKED_SIGNED_TRAILER, PayloadMode.CHUNKED_UNSIGNED_TRAILER):
        raise MalformedTrailerError()  # this payload mode cannot carry the announced trailer
    return name


def parse_content_md5(text: str) -> bytes:
    """The digest in ``Content-MD5``. Raises: InvalidDigest."""
    digest = _decode(text, 16)
    if digest is None:
        raise InvalidDigest(text)
    return digest


def _decode(text: str, size_bytes: int) -> bytes | None:
    """Standard base64 of exactly ``size_bytes`` bytes, or ``None``."""
    try:
        digest = binascii.a2b_base64(text, strict_mode=True)
    except ValueError:  # includes binascii.Error and non-ASCII text
        return None
    # Re-encoding rejects nonzero padding bits, which strict mode accepts.
    if len(digest) != size_bytes or binascii.b2a_base64(digest, newline=False).decode() != text:
        return None
    return digest


def new_hasher(algorithm: ChecksumAlgorithm, *, crc32: RunningChecksum = crc32) -> Hasher:
    """A running hash. ``crc32`` may be a faster form of the checksum that most SDKs choose."""
    return _Crc(crc32, 4) if algorithm is ChecksumAlgorithm.CRC32 else _HASHERS[algorithm]()


def checksum_headers(checksum: Checksum, composite_parts: int = 0) -> tuple[tuple[str, str], ...]:
    """Return the checksum and type headers. ``composite_parts`` is 0 for a full-object checksum."""
    name = _HEADER_OF[checksum.algorithm]
    kind = COMPOSITE if composite_parts else FULL_OBJECT
    return ((name, checksum_text(checksum, composite_parts)), (TYPE_HEADER, kind))


def checksum_text(checksum: Checksum, composite_parts: int = 0) -> str:
    """Return an object's checksum in base64. A composite checksum ends with ``-<part count>``."""
    text = binascii.b2a_base64(checksum.digest, newline=False).decode()
    return f"{text}-{composite_parts}" if composite_parts else text


def checksum_header(checksum: Checksum) -> tuple[str, str]:
    """The response header of a part's checksum, which has no type."""
    return _HEADER_OF[checksum.algorithm], checksum_text(checksum)


def parse_object_checksum(name: str, text: str) -> Checksum | None:
    """Parse a header with an object's checksum. Return None if the header carries no digest.

    A composite checksum may end with its part count, as in responses. Raises: InvalidRequest.
    """
    if name in _NOT_DIGESTS:
        return None
    value, dash, count = text.rpartition("-")
    algorithm, digest = _parse_checksum(name, value if dash and count.isdigit() else text)
    return Checksum(algorithm=algorithm, digest=digest)


def parse_checksum_element(name: str, text: str) -> Checksum:
    """Parse a part's checksum element, such as ``<ChecksumCRC32>``. Raises: InvalidRequest."""
    header = f"{HEADER_PREFIX}{name.removeprefix('Checksum').lower()}"
    algorithm, digest = _parse_checksum(header, text)
    return Checksum(algorithm=algorithm, digest=digest)


class BodyDigests:
    """Computes a body's MD5, the checksum to store and, for a signed payload, its SHA-256."""

    __slots__ = ("_also", "_checksum", "_md5", "_plan", "_sha256")

    def __init__(self, plan: DigestPlan, *, crc32: RunningChecksum = crc32) -> None:
        self._plan = plan
        self._md5 = _md5()
        self._checksum = new_hasher(plan.algorithm, crc32=crc32)
        self._sha256: Hasher | None = None
        if plan.sha256 is not None:
            shared = plan.algorithm is ChecksumAlgorithm.SHA256
            self._sha256 = self._checksum if shared else hashlib.sha256()
        self._also = None if plan.also is None else new_hasher(plan.also)

    def update(self, data: Buffer) -> None:
        """Hash the next decoded bytes. The GIL is released for large buffers."""
        self._md5.update(data)
        self._checksum.update(data)
        if self._sha256 is not None and self._sha256 is not self._checksum:
            self._sha256.update(data)
        if self._also is not None:
            self._also.update(data)

    def finish(self, trailer_value: str | None = None) -> Digests:
        """Compare each declared digest with the computed one.

        ``trailer_value`` comes from the chunk decoder. Raises: XAmzContentSHA256Mismatch,
        BadDigest, InvalidRequest (malformed trailer value).
        """
        plan = self._plan
        if self._sha256 is not None and plan.sha256 is not None:
            computed = self._sha256.digest()
            if computed != plan.sha256:
                raise XAmzContentSHA256Mismatch(plan.sha256.hex(), computed.hex())
        md5 = self._md5.digest()
        if plan.md5 is not None and plan.md5 != md5:
            raise BadDigest(b64encode(plan.md5).decode(), b64encode(md5).decode())
        expected = plan.checksum
        if plan.trailer is not None:
            assert trailer_value is not None, "the decoder requires the announced trailer"
            expected = _parse_checksum(plan.trailer, trailer_value)[1]
        digest = self._checksum.digest()
        if expected is not None and expected != digest:
            raise BadDigest(
                message=f"The {plan.algorithm.name} you specified did not match the calculated"
                " checksum."
            )
        also = None
        if self._also is not None and plan.also is not None:
            also = Checksum(algorithm=plan.also, digest=self._also.digest())
        checksum = Checksum(algorithm=plan.algorithm, digest=digest)
        return Digests(md5=md5, checksum=checksum, also=also)
