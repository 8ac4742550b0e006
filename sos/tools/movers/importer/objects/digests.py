"""Decides what the source's ETags, checksums and part sizes say about a body. Pure.

The cluster normally verifies a body while it stores it. If the source contradicts itself, a
``BodyCheck`` first reads the body and tries each digest. A body that fits none of the digests that
must fit is corrupt. Any other body is stored if a second read gives the same bytes.
"""

import hashlib
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.checksum import Hasher
from sos.base.limits import OBJECT_BYTES_MAX, PART_BYTES_MIN
from sos.catalog.schema.model import Checksum, ChecksumAlgorithm
from sos.s3.protocol.checksums import (
    COMPOSITE,
    HEADER_PREFIX,
    TYPE_HEADER,
    new_hasher,
    parse_object_checksum,
)
from sos.service.ingest.messages import Part
from sos.tools.transfer.s3_replies import S3ClientError

ENCRYPTION_HEADER: Final = "x-amz-server-side-encryption"
_MD5_ETAG: Final = re.compile(r"[0-9a-f]{32}(?:-([1-9][0-9]{0,4}))?")


class Contradiction(S3ClientError):
    """The source's replies about a version disagree with each other or with its listing."""


class Digests(Struct, frozen=True, kw_only=True):
    """What a body is stored with and verified against. See ``NewVersion``."""

    etag: str
    is_etag_digest: bool
    checksum: Checksum | None
    is_composite: bool
    parts: tuple[Part, ...]
    sha256: bytes | None = None  # The digest from an earlier read of the body.


def etag_of(headers: Mapping[str, str]) -> str:
    return headers.get("etag", "").removeprefix("W/").strip('"')


def part_count(etag: str) -> int:
    """Return the number of parts that an ETag states, or 0."""
    found = _MD5_ETAG.fullmatch(etag)
    return int(found[1] or 0) if found else 0


def stated_digests(etag: str, headers: Mapping[str, str], sizes: tuple[int, ...]) -> Digests:
    """Return the digests as the source states them. Raises: Contradiction, S3Error."""
    parts = _storable_parts(sizes)
    if sizes and not parts:
        raise Contradiction("S3 does not allow the sizes of its parts")
    checksum, is_composite = _parse_checksum(headers, etag)
    if is_composite and not part_count(etag):
        raise Contradiction("its checksum states parts, and its ETag states none")
    is_etag_digest = _must_fit(etag, headers, sizes)
    if checksum is None and parts and headers.get(ENCRYPTION_HEADER) == "AES256":
        is_etag_digest = True  # It fits in most stores, and nothing else verifies the body.
    return Digests(
        etag=etag,
        is_etag_digest=is_etag_digest,
        checksum=checksum,
        is_composite=bool(parts) if is_composite is None else is_composite,
        parts=parts,
    )


class BodyCheck:
    """Computes every digest that the source's statements about a body may mean."""

    def __init__(
        self, listed_etag: str, headers: Mapping[str, str], sizes: tuple[int, ...]
    ) -> None:
        """``sizes`` are those of the parts, if they are known. Raises: S3Error."""
        self._etags = (etag_of(headers) or listed_etag, listed_etag)
        self._headers = headers
        self._sizes = sizes
        self._checksum, self._is_composite = _parse_checksum(headers, self._etags[0])
        algorithm = self._checksum.algorithm if self._checksum else ChecksumAlgorithm.CRC64NVME
        self._sums = _PartHashes(partial(new_hasher, algorithm), sizes)
        self._md5s = _PartHashes(partial(hashlib.md5, usedforsecurity=False), sizes)
        self._sha256 = hashlib.sha256()

    def update(self, chunk: bytes) -> None:
        for running in (self._sums, self._md5s, self._sha256):
            running.update(chunk)

    def conclude(self) -> Digests:
        """Return the digests for the second read. Raises: S3ClientError if the body is corrupt."""
        sizes = self._sizes
        checksum = self._checksum
        computed = (self._md5s.whole.digest().hex(), f"{self._md5s.composite.hex()}-{len(sizes)}")
        fitting_etags = [etag for etag in self._etags if etag in computed]
        stated = None if checksum is None else checksum.digest
        fits_whole = stated == self._sums.whole.digest()
        fits_parts = bool(sizes) and stated == self._sums.composite
        if not (fitting_etags or fits_whole or fits_parts):
            if checksum is not None and (sizes or self._is_composite is False):
                raise S3ClientError("the body differs from its checksum")
            for etag in self._etags:
                if _must_fit(etag, self._headers, sizes):
                    raise S3ClientError(f"the body differs from its ETag {etag}")
        parts = _storable_parts(sizes)
        is_composite = fits_parts and bool(parts) and self._is_composite is not False
        return Digests(
            etag=(fitting_etags or self._etags)[0],
            is_etag_digest=False,
            checksum=checksum if fits_whole or is_composite else None,
            is_composite=is_composite,
            parts=parts,
            sha256=self._sha256.digest(),
        )


class _PartHashes:
    """The hash of a whole body, and the hash of the hashes of its parts."""

    def __init__(self, new: Callable[[], Hasher], sizes: tuple[int, ...]) -> None:
        self.whole = new()
        self._new = new
        self._parts = [new() for _ in sizes]
        self._left_bytes = list(sizes)
        self._at = 0

    def update(self, chunk: bytes) -> None:
        self.whole.update(chunk)
        while chunk and self._at < len(self._parts):
            size_bytes = min(len(chunk), self._left_bytes[self._at])
            self._parts[self._at].update(chunk[:size_bytes])
            chunk = chunk[size_bytes:]
            self._left_bytes[self._at] -= size_bytes
            if not self._left_bytes[self._at]:
                self._at += 1

    @property
    def composite(self) -> bytes:
        running = self._new()
        running.update(b"".join(part.digest() for part in self._parts))
        return running.digest()


def _storable_parts(sizes: tuple[int, ...]) -> tuple[Part, ...]:
    has_small_part = any(size < PART_BYTES_MIN for size in sizes[:-1])
    if has_small_part or max(sizes, default=0) > OBJECT_BYTES_MAX:
        return ()
    return tuple(Part(number=number, size_bytes=size) for number, size in enumerate(sizes, 1))


def _parse_checksum(headers: Mapping[str, str], etag: str) -> tuple[Checksum | None, bool | None]:
    """Return the checksum, and whether it is composite or None if unknown. Raises: S3Error."""
    for name, text in headers.items():
        if name.startswith(HEADER_PREFIX) and (checksum := parse_object_checksum(name, text)):
            if "-" in text or headers.get(TYPE_HEADER) == COMPOSITE:
                return checksum, True
            is_whole = TYPE_HEADER in headers or checksum.algorithm is ChecksumAlgorithm.CRC64NVME
            return checksum, False if is_whole or not part_count(etag) else None
    return None, False


def _must_fit(etag: str, headers: Mapping[str, str], sizes: tuple[int, ...]) -> bool:
    """Return whether the ETag can be computed from an intact body (S3 API: Object, ETag)."""
    encryption = headers.get(ENCRYPTION_HEADER)
    if count := part_count(etag):
        # Some stores compute a multipart ETag from the encrypted parts, even with SSE-S3.
        return count == len(sizes) and encryption is None
    return _MD5_ETAG.fullmatch(etag) is not None and encryption in (None, "AES256")
