"""Decides how to read a request body: its length, framing, digests and size limit. Pure."""

import re
from collections.abc import Mapping
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.limits import OBJECT_BYTES_MAX
from sos.s3.auth.sigv4 import Payload
from sos.s3.errors import (
    EntityTooLarge,
    FeatureNotImplemented,
    MaxMessageLengthExceeded,
    MissingContentLength,
)
from sos.s3.protocol.checksums import DigestPlan, parse_digests
from sos.s3.settings import S3Settings

_DIGITS: Final = re.compile(r"\d{1,19}", re.ASCII)


class BodyPlan(Struct, frozen=True):
    """How to read a request body.

    ``size_bytes`` is the decoded size, or None if it was not announced (superset mode only).
    ``bytes_max`` is enforced while reading. ``is_chunked`` means aws-chunked framing.
    """

    payload: Payload
    digests: DigestPlan
    size_bytes: int | None
    bytes_max: int
    is_chunked: bool


def has_body(headers: Mapping[str, str]) -> bool:
    """Return whether the request announces a body. A request without a length has none."""
    return "transfer-encoding" in headers or headers.get("content-length", "0") != "0"


def plan_object(headers: Mapping[str, str], payload: Payload, settings: S3Settings) -> BodyPlan:
    """Plan the reading of an object or a part.

    Raises: MissingContentLength, NotImplemented, EntityTooLarge.
    """
    if is_chunked := payload.is_chunked:
        size_bytes: int | None = _parse_length(headers.get("x-amz-decoded-content-length", ""))
        if settings.minio_compat:
            payload = replace(payload, allows_small_chunks=True)
    else:
        size_bytes = _plain_length(headers, settings)
    if size_bytes is not None and size_bytes > OBJECT_BYTES_MAX:
        raise EntityTooLarge(str(size_bytes), str(OBJECT_BYTES_MAX))
    return BodyPlan(
        payload=payload,
        digests=parse_digests(headers, payload),
        size_bytes=size_bytes,
        bytes_max=OBJECT_BYTES_MAX,
        is_chunked=is_chunked,
    )


def plan_document(
    headers: Mapping[str, str], payload: Payload, settings: S3Settings, bytes_max: int
) -> BodyPlan:
    """Plan the reading of a request document.

    Raises: MissingContentLength, NotImplemented, MaxMessageLengthExceeded.
    """
    size_bytes = _plain_length(headers, settings)
    if size_bytes is not None and size_bytes > bytes_max:
        raise MaxMessageLengthExceeded()
    return BodyPlan(
        payload=payload,
        digests=parse_digests(headers, payload),
        size_bytes=size_bytes,
        bytes_max=bytes_max,
        is_chunked=False,
    )


def _plain_length(headers: Mapping[str, str], settings: S3Settings) -> int | None:
    if "transfer-encoding" in headers:
        if not settings.superset:
            raise FeatureNotImplemented(
                "Transfer-Encoding",
                message=f"{FeatureNotImplemented.default_message}: Transfer-Encoding. Send"
                " Content-Length, or start the server with --s3-superset true"
                " or --s3-compat minio.",
            )
        return None
    return _parse_length(headers.get("content-length", ""))


def _parse_length(text: str) -> int:
    if not _DIGITS.fullmatch(text):
        raise MissingContentLength()
    return int(text)
