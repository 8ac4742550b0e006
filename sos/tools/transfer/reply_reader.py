"""Reads a whole HTTP response, for the clients of S3 and of STS."""

from __future__ import annotations

import aiohttp

from sos.tools.transfer.s3_replies import Reply, S3ClientError


async def read_reply(response: aiohttp.ClientResponse, bytes_max: int) -> Reply:
    """Read the whole body. Raises: S3ClientError if it exceeds ``bytes_max``."""
    chunks = []
    size = 0
    try:
        while chunk := await response.content.readany():
            size += len(chunk)
            if size > bytes_max:
                raise S3ClientError(
                    f"{response.method} {response.url}: the reply exceeds {bytes_max} bytes"
                )
            chunks.append(chunk)
    finally:
        response.release()
    return Reply(
        status=response.status,
        headers=response.headers,
        raw_headers=response.raw_headers,
        body=b"".join(chunks),
    )
