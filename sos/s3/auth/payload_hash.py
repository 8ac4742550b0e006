"""Signature Version 4 requests without ``x-amz-content-sha256``, for STS, IAM and MinIO mode.

Generic signers, such as ``curl --aws-sigv4`` before version 8, sign the SHA-256 of the body but do
not send it. The signature can then be verified only after the body has been read, so a sender
that is still unauthenticated gets a small buffer.
"""

import hashlib
from copy import replace
from typing import Final

from sos.base.limits import KIB
from sos.s3.errors import InvalidRequest
from sos.s3.exchange import RawBody
from sos.s3.http.head import RequestHead
from sos.s3.protocol.body import read_piece
from sos.s3.protocol.body_plan import has_body
from sos.shared.signing_keys import ALGORITHM

BUFFERED_BYTES_MAX: Final = 64 * KIB
_HEADER: Final = "x-amz-content-sha256"


def lacks_payload_hash(head: RequestHead) -> bool:
    """Whether the request has a Version 4 ``Authorization`` header but no payload hash."""
    headers = head.headers
    return _HEADER not in headers and headers.get("authorization", "").startswith(ALGORITHM)


async def add_payload_hash(head: RequestHead, raw: RawBody) -> tuple[RequestHead, RawBody]:
    """Read the body. Returns the head with the body's hash, and the body to be read again.

    Raises: InvalidRequest for a body over BUFFERED_BYTES_MAX, IncompleteBody, RequestTimeout.
    """
    data = await read_small_body(head, raw)
    if data is None:
        raise _too_large()
    return with_payload_hash(head, data), _BufferedBody(data) if has_body(head.headers) else raw


async def read_small_body(head: RequestHead, raw: RawBody) -> bytes | None:
    """Read the body of a request that is not authenticated yet.

    Returns None for a body over BUFFERED_BYTES_MAX. Raises: IncompleteBody, RequestTimeout.
    """
    data = bytearray()
    if has_body(head.headers):
        if int(head.headers.get("content-length", "0")) > BUFFERED_BYTES_MAX:
            return None
        while piece := await read_piece(raw):
            data += piece
            if len(data) > BUFFERED_BYTES_MAX:
                return None
    return bytes(data)


def with_payload_hash(head: RequestHead, body: bytes) -> RequestHead:
    """Return a head whose signature is valid only if it covers ``body``."""
    return replace(head, headers=head.headers | {_HEADER: hashlib.sha256(body).hexdigest()})


def _too_large() -> InvalidRequest:
    return InvalidRequest(
        message=f"Missing required header for this request: {_HEADER}. A body of more than"
        f" {BUFFERED_BYTES_MAX} bytes needs it: send the body's SHA-256 or UNSIGNED-PAYLOAD."
    )


class _BufferedBody:
    """A ``RawBody`` that is already in memory."""

    is_ready = True

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def read(self) -> bytes:
        data = self._data
        self._data = b""
        return data

    async def gather(self, bytes_max: int) -> None:
        """Return at once: the whole body has arrived."""
