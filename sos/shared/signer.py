"""Signs outgoing S3 requests with Signature Version 4, in a header or in the URL. Pure.

Source: IAM User Guide, "Create a signed AWS API request".
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from sos.base.text.redaction import repr_without
from sos.shared.dates import format_iso
from sos.shared.signing_keys import ALGORITHM, UNSIGNED_PAYLOAD, SigningKeys

Query = Sequence[tuple[str, str]]  # names and values that are not percent-encoded

_DATE_CHARS: Final = len("YYYYMMDD")


class Credentials(Struct, frozen=True):
    """An access key and its secret. Temporary credentials also have a session token."""

    access_key: str
    secret_key: str
    session_token: str = ""

    __repr__ = repr_without("secret_key", "session_token")


def object_path(bucket: str = "", key: str = "") -> str:
    """Return the percent-encoded, path-style path of an object, a bucket or the service.

    Browsers and proxies remove the segments ``.`` and ``..`` from a path. A key that has such a
    segment is therefore encoded as one segment.
    """
    path = f"/{quote(bucket, safe='')}"
    if not key:
        return path
    has_dot_segment = not {".", ".."}.isdisjoint(key.split("/"))
    return f"{path}/{quote(key, safe='' if has_dot_segment else '/')}"


def encode_query(query: Query) -> str:
    """Return the canonical query string, which is also valid in a URL."""
    pairs = sorted((quote(name, safe=""), quote(value, safe="")) for name, value in query)
    return "&".join(f"{name}={value}" for name, value in pairs)


class Signer:
    """Signs requests for one region. A ``path`` must be percent-encoded, as by ``object_path``."""

    def __init__(self, region: str) -> None:
        self._region = region
        self._keys = SigningKeys()

    def sign(
        self,
        credentials: Credentials,
        *,
        method: str,
        host: str,
        path: str,
        query: Query = (),
        headers: Mapping[str, str],
        payload_hash: str = UNSIGNED_PAYLOAD,
        service: str = "s3",
        now_ms: int,
    ) -> dict[str, str]:
        """Return ``headers`` with lower-case names, and with the headers that authenticate them."""
        timestamp = _timestamp(now_ms)
        signed = {name.lower(): value for name, value in headers.items()}
        signed |= {"host": host, "x-amz-date": timestamp, "x-amz-content-sha256": payload_hash}
        if credentials.session_token:
            signed["x-amz-security-token"] = credentials.session_token
        canonical = _canonical_request(method, path, query, signed, payload_hash)
        signed["authorization"] = (
            f"{ALGORITHM} Credential={credentials.access_key}/{self._scope(timestamp, service)}, "
            f"SignedHeaders={';'.join(sorted(signed))}, "
            f"Signature={self._signature(credentials, timestamp, canonical, service)}"
        )
        return signed

    def presign(
        self,
        credentials: Credentials,
        *,
        method: str,
        host: str,
        path: str,
        query: Query = (),
        expires_s: int,
        now_ms: int,
    ) -> str:
        """Return the path and the query of a presigned URL."""
        timestamp = _timestamp(now_ms)
        query = [
            *query,
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", f"{credentials.access_key}/{self._scope(timestamp)}"),
            ("X-Amz-Date", timestamp),
            ("X-Amz-Expires", str(expires_s)),
            ("X-Amz-SignedHeaders", "host"),
        ]
        if credentials.session_token:
            query.append(("X-Amz-Security-Token", credentials.session_token))
        canonical = _canonical_request(method, path, query, {"host": host}, UNSIGNED_PAYLOAD)
        signature = self._signature(credentials, timestamp, canonical)
        return f"{path}?{encode_query(query)}&X-Amz-Signature={signature}"

    def _scope(self, timestamp: str, service: str = "s3") -> str:
        return f"{timestamp[:_DATE_CHARS]}/{self._region}/{service}/aws4_request"

    def _signature(
        self, credentials: Credentials, timestamp: str, canonical: str, service: str = "s3"
    ) -> str:
        digest = hashlib.sha256(canonical.encode()).hexdigest()
        key = self._keys.derive(
            credentials.secret_key, timestamp[:_DATE_CHARS], self._region, service
        )
        return key.sign("\n".join((ALGORITHM, timestamp, self._scope(timestamp, service), digest)))


def _timestamp(now_ms: int) -> str:
    return format_iso(now_ms // 1000).replace("-", "").replace(":", "").replace(".000", "")


def _canonical_request(
    method: str, path: str, query: Query, headers: Mapping[str, str], payload_hash: str
) -> str:
    names = sorted(headers)
    lines = "".join(f"{name}:{' '.join(headers[name].split())}\n" for name in names)
    return "\n".join((method, path, encode_query(query), lines, ";".join(names), payload_hash))
