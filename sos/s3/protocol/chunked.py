"""Decodes aws-chunked bodies, signed or unsigned, with or without a trailer. Pure.

Chunks are not buffered, so their bytes are passed on before their signature is verified. Nothing
may be committed until ``finish`` has returned. The output and the errors do not depend on how the
input is split. Source: S3 API, Signature Version 4 chunked uploads and trailing headers.
"""

import hashlib
import hmac
import re
from typing import Final

from msgspec import Struct

from sos.s3.auth.sigv4 import Verified
from sos.s3.errors import (
    IncompleteBody,
    InvalidChunkSizeError,
    MalformedTrailerError,
    SignatureDoesNotMatch,
)
from sos.shared.signing_keys import EMPTY_SHA256, SigningKey

CHUNK_BYTES_MIN: Final = 8192  # AWS's minimum for every chunk but the last
# Where small chunks are allowed, these bound the CPU time that a byte of the object can cost.
SMALL_CHUNKS_FREE: Final = 4096
CHUNK_BYTES_MEAN_MIN: Final = 32  # of the chunks beyond SMALL_CHUNKS_FREE
_VIEWS_MAX: Final = 64  # More pieces are joined, because a view takes about 200 bytes.
SIZE_LINE_BYTES_MAX: Final = 128
TRAILER_BYTES_MAX: Final = 1024  # one checksum and one signature

_SIZE_LINE: Final = re.compile(
    rb"([0-9A-Fa-f]{1,16})(?:;chunk-signature=([0-9a-f]{64}))?", re.ASCII
)
_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", re.ASCII)  # token, RFC 9110, 5.6.2
_SIGNATURE_NAME: Final = "x-amz-trailer-signature"


class ChunkSigning(Struct, frozen=True, kw_only=True):
    """The values from the request's signature that seed the chain of chunk signatures."""

    signing_key: SigningKey
    timestamp: str
    scope: str
    seed_signature: str

    @classmethod
    def continue_from(cls, verified: Verified) -> ChunkSigning | None:
        """The chain for this request, or ``None`` if its chunks are not signed."""
        if not verified.payload.has_signed_chunks:
            return None
        return cls(
            signing_key=verified.signing_key,
            timestamp=verified.timestamp,
            scope=verified.scope,
            seed_signature=verified.seed_signature,
        )


class AwsChunkedDecoder:
    """An incremental decoder from aws-chunked framing to object bytes. Unusable after an error."""

    def __init__(
        self,
        *,
        decoded_bytes: int,
        trailer_name: str | None,
        signing: ChunkSigning | None,
        allows_small_chunks: bool = False,
    ) -> None:
        """Prepare to decode ``decoded_bytes`` (``x-amz-decoded-content-length``) bytes.

        ``trailer_name`` is the announced trailer, in lower case.
        """
        self._decoded_bytes = decoded_bytes
        self._undecoded = decoded_bytes
        self._allows_small_chunks = allows_small_chunks
        self._trailer_name = trailer_name
        self._signing = signing
        self._previous = signing.seed_signature if signing else ""
        self._claimed = ""  # signature in the size line of the chunk being read
        self._hasher = hashlib.sha256()
        # Holds the few bytes of an incomplete size line, the CRLF after data, or the trailer.
        self._buffer = bytearray()
        self._remaining = 0  # data bytes left in the current chunk
        self._small_chunk = 0  # the latest chunk's size if it is below the minimum, else 0
        self._chunk_count = 0
        self._state = self._read_size_line

    def feed(self, data: bytes) -> list[memoryview]:
        """The object's bytes in ``data``, as views into it.

        Raises: IncompleteBody, InvalidChunkSizeError, MalformedTrailerError, SignatureDoesNotMatch.
        """
        pieces: list[memoryview] = []
        view = memoryview(data)
        position = 0
        while position < len(data):
            if self._remaining:
                piece = view[position : position + self._remaining]
                pieces.append(piece)
                position += len(piece)
                self._remaining -= len(piece)
                if self._signing is not None:
                    self._hasher.update(piece)
                if not self._remaining:
                    self._end_chunk()
            else:
                position = self._state(data, position)
        return pieces if len(pieces) <= _VIEWS_MAX else [memoryview(b"".join(pieces))]

    def finish(self) -> str | None:
        """Check that the body is complete, and return the value of the announced trailer.

        Raises: IncompleteBody, MalformedTrailerError, SignatureDoesNotMatch.
        """
        if self._state != self._read_trailer:
            raise IncompleteBody(message="The aws-chunked body ended before its last chunk.")
        if self._undecoded:
            raise IncompleteBody()
        return self._verify_trailer(bytes(self._buffer))

    # --- states: each consumes some of data and returns the new position --------------------------
    def _read_size_line(self, data: bytes, position: int) -> int:
        end = data.find(b"\n", position, position + SIZE_LINE_BYTES_MAX + 2)
        stop = end + 1 if end >= 0 else min(len(data), position + SIZE_LINE_BYTES_MAX + 2)
        self._buffer += data[position:stop]
        if self._buffer.endswith(b"\n"):
            line = bytes(self._buffer)
            self._buffer.clear()
            if not line.endswith(b"\r\n") or len(line) > SIZE_LINE_BYTES_MAX + 2:
                raise IncompleteBody(message="A chunk-size line is not well-formed.")
            self._begin_chunk(line[:-2])
        elif len(self._buffer) >= SIZE_LINE_BYTES_MAX + 2:
            raise IncompleteBody(message="A chunk-size line is too long.")
        return stop

    def _read_data_end(self, data: bytes, position: int) -> int:
        stop = position + 2 - len(self._buffer)
        self._buffer += data[position:stop]
        if not b"\r\n".startswith(self._buffer):
            raise IncompleteBody(message="A chunk does not end where its size says.")
        if len(self._buffer) == 2:
            self._buffer.clear()
            self._state = self._read_size_line
        return min(stop, len(data))

    def _read_trailer(self, data: bytes, position: int) -> int:
        self._buffer += data[position : position + TRAILER_BYTES_MAX + 1]
        if len(self._buffer) > TRAILER_BYTES_MAX:
            raise MalformedTrailerError()
        return len(data)

    # --- chunks -----------------------------------------------------------------------------------
    def _begin_chunk(self, line: bytes) -> None:
        found = _SIZE_LINE.fullmatch(line)
        if found is None:
            raise IncompleteBody(message="A chunk-size line is not well-formed.")
        size = int(found[1], 16)
        signature = found[2]
        if self._signing is not None:
            if signature is None:
                raise IncompleteBody(message="A chunk has no signature.")
            self._claimed = signature.decode()
        self._chunk_count += 1
        if size == 0:
            self._end_chunk()
            self._state = self._read_trailer
            return
        if self._small_chunk:
            self._check_small_chunk()
        self._small_chunk = size if size < CHUNK_BYTES_MIN else 0
        if size > self._undecoded:
            raise IncompleteBody(message="The body is longer than x-amz-decoded-content-length.")
        self._undecoded -= size
        self._remaining = size
        self._state = self._read_data_end

    def _check_small_chunk(self) -> None:
        """The previous chunk was small, and was not the last. Raises: InvalidChunkSizeError."""
        count = self._chunk_count - 1
        received_bytes = self._decoded_bytes - self._undecoded
        if not self._allows_small_chunks:
            message = (
                f"{InvalidChunkSizeError.default_message}."
                " A server started with --s3-compat minio accepts smaller chunks."
            )
        elif received_bytes < (count - SMALL_CHUNKS_FREE) * CHUNK_BYTES_MEAN_MIN:
            message = (
                f"Beyond the first {SMALL_CHUNKS_FREE}, chunks must have an average size of at"
                f" least {CHUNK_BYTES_MEAN_MIN} bytes."
            )
        else:
            return
        raise InvalidChunkSizeError(str(count), str(self._small_chunk), message=message)

    def _end_chunk(self) -> None:
        if self._signing is None:
            return
        digest = self._hasher.hexdigest()
        self._hasher = hashlib.sha256()
        self._continue_chain(f"{EMPTY_SHA256}\n{digest}", "PAYLOAD", self._claimed)

    def _continue_chain(self, digests: str, kind: str, claimed: str) -> None:
        """Verify a signature and make it the seed of the next. Raises: SignatureDoesNotMatch."""
        signing = self._signing
        assert signing is not None, "only signed bodies have a chain"
        text = (
            f"AWS4-HMAC-SHA256-{kind}\n{signing.timestamp}\n{signing.scope}\n{self._previous}\n"
            f"{digests}"
        )
        expected = signing.signing_key.sign(text)
        if not hmac.compare_digest(expected, claimed):
            raise SignatureDoesNotMatch()
        self._previous = expected

    # --- trailer ----------------------------------------------------------------------------------
    def _verify_trailer(self, raw: bytes) -> str | None:
        """Return the value of the announced trailer.

        No other trailer is allowed, and the trailer must be signed if the chunks are.
        """
        lines = _parse_trailer(raw)
        signature = ""
        if lines and lines[-1][0] == _SIGNATURE_NAME:
            signature = lines.pop()[1]
        if self._trailer_name is None:
            if lines or signature:
                raise MalformedTrailerError()
            return None
        if [name for name, _ in lines] != [self._trailer_name]:
            raise MalformedTrailerError()
        value = lines[0][1]
        if self._signing is not None:
            signed = hashlib.sha256(f"{self._trailer_name}:{value}\n".encode()).hexdigest()
            if not signature.isascii():
                raise SignatureDoesNotMatch()
            self._continue_chain(signed, "TRAILER", signature)
        elif signature:
            raise MalformedTrailerError()
        return value


def _parse_trailer(raw: bytes) -> list[tuple[str, str]]:
    """Parse lines that end in CRLF or LF. The last line end may be missing.

    Raises: MalformedTrailerError.
    """
    lines = raw.replace(b"\r\n", b"\n").split(b"\n")
    while lines and not lines[-1]:
        lines.pop()
    parsed = []
    for line in lines:
        name, colon, value = line.decode("latin-1").partition(":")
        if not colon or not _NAME.fullmatch(name.strip()):
            raise MalformedTrailerError()
        parsed.append((name.strip().lower(), value.strip()))
    return parsed
