"""AWS Signature Version 4 in the ``Authorization`` header and in presigned URLs. Pure.

Verification has two steps, so that the caller can look up the secret key in between.
``parse_authorization`` checks the syntax, the region and the date, and ``verify`` checks the
signature. Signatures, secrets and signing keys are never logged, and no error contains a secret.

Source: S3 API, Authenticating Requests (AWS Signature Version 4).
"""

import hashlib
import hmac
import re
from collections.abc import Container, Iterator
from copy import replace
from enum import Enum
from functools import lru_cache
from itertools import islice
from typing import Final

from msgspec import Struct

from sos.base.limits import CLOCK_SKEW_S_MAX
from sos.catalog.schema.model import ANONYMOUS
from sos.s3.auth.canonical import canonical_request, canonical_requests, with_removed_headers
from sos.s3.auth.redaction import HIDDEN, without_secrets
from sos.s3.errors import (
    AccessDenied,
    AuthorizationHeaderMalformed,
    AuthorizationQueryParametersError,
    HeadersNotSigned,
    InvalidAccessKeyId,
    InvalidArgument,
    InvalidRequest,
    RequestExpired,
    RequestTimeTooSkewed,
    SignatureDoesNotMatch,
)
from sos.s3.http.head import RequestHead, has_sigv2_query, printable
from sos.s3.http.parser import raw_headers
from sos.shared.dates import format_amz_date, format_iso, parse_amz_date, parse_request_date
from sos.shared.signing_keys import (
    ALGORITHM,
    EMPTY_SHA256,
    UNSIGNED_PAYLOAD,
    SigningKey,
    SigningKeys,
)

EXPIRES_S_MAX: Final = 604_800  # one week, which is AWS's limit for a presigned URL
_CACHED_CHARS_MAX: Final = 512
_NO_REGIONS: Final[frozenset[str]] = frozenset()

_SIGV4A: Final = "AWS4-ECDSA-P256-SHA256"
_HEADER_PARTS: Final = ("Credential", "SignedHeaders", "Signature")
_QUERY_NAMES: Final = (
    *("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date"),
    *("X-Amz-Expires", "X-Amz-SignedHeaders", "X-Amz-Signature"),
)
_HEX_64: Final = re.compile(r"[0-9a-fA-F]{64}", re.ASCII)
_NUMBER: Final = re.compile(r"\d{1,9}", re.ASCII)
_ONE_MECHANISM: Final = (
    "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query"
    " string parameter"
    " or the Authorization header should be specified"
)
_WRONG_MECHANISM: Final = (
    "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
)


class PayloadMode(Enum):
    """How the body is framed, and which parts of it are signed."""

    SIGNED = "64 hex digits"
    UNSIGNED = UNSIGNED_PAYLOAD
    CHUNKED_SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
    CHUNKED_SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
    CHUNKED_UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"


_UNCHUNKED_MODES: Final = (PayloadMode.SIGNED, PayloadMode.UNSIGNED)


class Payload(Struct, frozen=True, kw_only=True):
    """The parsed ``x-amz-content-sha256``.

    ``text`` goes into the canonical request. ``sha256`` is set only in the mode SIGNED.
    """

    mode: PayloadMode
    text: str
    sha256: bytes | None = None
    allows_small_chunks: bool = False

    @property
    def is_chunked(self) -> bool:
        """Whether the body is aws-chunked."""
        return self.mode not in _UNCHUNKED_MODES

    @property
    def has_signed_chunks(self) -> bool:
        """Whether each chunk carries a signature."""
        return self.mode in (PayloadMode.CHUNKED_SIGNED, PayloadMode.CHUNKED_SIGNED_TRAILER)


_KNOWN_PAYLOADS: Final = {
    mode.value: Payload(mode=mode, text=mode.value)
    for mode in PayloadMode
    if mode is not PayloadMode.SIGNED
} | {  # nearly every request without a body
    EMPTY_SHA256: Payload(
        mode=PayloadMode.SIGNED, text=EMPTY_SHA256, sha256=bytes.fromhex(EMPTY_SHA256)
    )
}
UNSIGNED: Final = _KNOWN_PAYLOADS[UNSIGNED_PAYLOAD]


class Anonymous(Struct, frozen=True, kw_only=True):
    """Marks a request that carries no credentials."""


class Claim(Struct, frozen=True):
    """A parsed but unverified signature. ``signed_headers`` are sorted and in lower case."""

    access_key: str
    date: str
    region: str
    timestamp: str
    signed_headers: tuple[str, ...]
    signature: str
    payload: Payload
    scope: str
    presigned: bool = False
    service: str = "s3"
    token: str = ""  # the session token; an empty ``AWS_SESSION_TOKEN`` counts as none


# Whoever holds a signed request must not be able to direct it at a snapshot.
TIGRIS_SELECTORS: Final = ("x-tigris-snapshot", "x-tigris-fork-")
_MUST_BE_SIGNED: Final = ("x-amz-", *TIGRIS_SELECTORS)


class Verified(Struct, frozen=True):
    """A verified signature, with the values needed to verify chunk and trailer signatures."""

    access_key: str
    presigned: bool
    payload: Payload
    seed_signature: str
    timestamp: str
    scope: str
    signing_key: SigningKey


def as_anonymous(head: RequestHead) -> Verified:
    """Return the authentication result for an unsigned request. Raises: InvalidArgument."""
    text = head.headers.get("x-amz-content-sha256")
    payload = parse_payload(text) if text else UNSIGNED
    return without_chunk_signatures(ANONYMOUS, payload, presigned=False)


def without_chunk_signatures(access_key: str, payload: Payload, *, presigned: bool) -> Verified:
    """The result for a request that has no Version 4 signature for chunks to continue from."""
    assert not payload.has_signed_chunks, "the caller refuses signed chunks"
    return Verified(
        access_key=access_key,
        presigned=presigned,
        payload=payload,
        seed_signature="",
        timestamp="",
        scope="",
        signing_key=_NO_KEY,
    )


_NO_KEY: Final = SigningKey(b"")


# --- step 1: parse the credentials ----------------------------------------------------------------
class _EveryRegion:
    def __contains__(self, region: object) -> bool:
        return True


EVERY_REGION: Final[Container[str]] = _EveryRegion()


def has_sigv4_query(head: RequestHead) -> bool:
    """Whether the query carries a Version 4 signature."""
    return "X-Amz-Algorithm" in head.params or "X-Amz-Signature" in head.params


def parse_authorization(
    head: RequestHead,
    *,
    region: str,
    now_ms: int,
    other_regions: Container[str] = _NO_REGIONS,
    service: str = "s3",
) -> Claim | Anonymous:
    """Parse the request's credentials. Check the syntax, the region and service, and then the date.

    ``other_regions`` are accepted besides ``region``. The caller handles Signature Version 2 first.

    Raises: InvalidArgument, InvalidRequest, AuthorizationHeaderMalformed,
    AuthorizationQueryParametersError, AccessDenied, RequestExpired, RequestTimeTooSkewed.
    """
    header = head.headers.get("authorization", "")
    if header:
        if head.params and (has_sigv4_query(head) or has_sigv2_query(head)):
            raise InvalidArgument("Authorization", printable(header), message=_ONE_MECHANISM)
        return _parse_header(head, header, region, other_regions, now_ms, service)
    if has_sigv4_query(head):
        return _parse_query(head, region, other_regions, now_ms, service)
    if head.headers.get("x-amz-content-sha256", "").startswith("STREAMING-AWS4-HMAC"):
        raise InvalidRequest(message="Anonymous requests cannot use a signed streaming payload.")
    return Anonymous()


class _Credential(Struct, frozen=True):
    """An ``Authorization`` header without its signature. A client sends the same one all day."""

    access_key: str
    date: str
    region: str
    signed_headers: tuple[str, ...]
    scope: str


def _parse_header(
    head: RequestHead,
    header: str,
    region: str,
    other_regions: Container[str],
    now_ms: int,
    service: str,
) -> Claim:
    beginning, mark, signature = header.rpartition(",Signature=")
    if not mark:
        beginning, mark, signature = header.rpartition(", Signature=")
    credential = None
    if len(beginning) <= _CACHED_CHARS_MAX and signature and "," not in signature:
        credential = _known_credential(beginning, service)
    if credential is None:
        credential, signature = _parse_credential(header, service)
    if credential.region != region and credential.region not in other_regions:
        raise AuthorizationHeaderMalformed(region, message=wrong_region(credential.region, region))
    timestamp, sent_s = header_time(head)
    date = credential.date
    if timestamp[:8] != date:
        raise AuthorizationHeaderMalformed(
            message=_malformed(
                f'Invalid credential date "{date}". This date is not the same as X-Amz-Date:'
                f' "{timestamp[:8]}".'
            )
        )
    check_skew(timestamp, sent_s, now_ms)
    return Claim(
        credential.access_key,
        date,
        credential.region,
        timestamp,
        credential.signed_headers,
        signature,
        _header_payload(head),
        credential.scope,
        False,
        service,
        _session_token(head),
    )


@lru_cache(maxsize=1024)
def _known_credential(beginning: str, service: str) -> _Credential | None:
    """Parse and cache a header up to its signature. Unknown and repeated parts are tolerated.

    Returns None if the algorithm is wrong, or a required part is missing or invalid. The caller
    then uses ``_parse_credential`` to report the cause.
    """
    scheme, _, rest = beginning.partition(" ")
    parts = dict(piece.strip().partition("=")[::2] for piece in rest.split(","))
    if scheme != ALGORITHM or not parts.get("Credential") or not parts.get("SignedHeaders"):
        return None
    scope = parse_scope(parts["Credential"], service)
    if isinstance(scope, str):
        return None
    return _credential(scope, service, parse_signed_headers(parts["SignedHeaders"]))


def _credential(
    parts: tuple[str, str, str], service: str, signed_headers: tuple[str, ...]
) -> _Credential:
    access_key, date, region = parts
    return _Credential(access_key, date, region, signed_headers, _scope(date, region, service))


def _scope(date: str, region: str, service: str) -> str:
    return f"{date}/{region}/{service}/aws4_request"


def _parse_credential(header: str, service: str) -> tuple[_Credential, str]:
    """Parse a whole header into its credential and its signature, without the cache."""
    scheme, _, rest = header.partition(" ")
    if scheme != ALGORITHM:
        if scheme == _SIGV4A:
            raise InvalidRequest(message=_WRONG_MECHANISM)
        raise InvalidArgument(
            "Authorization", printable(header), message="Unsupported Authorization Type"
        )
    parts: dict[str, str] = {}
    for piece in rest.split(","):
        name, _, text = piece.strip().partition("=")
        # This also rejects a second Authorization header, because repeated headers are joined.
        if name in parts or name not in _HEADER_PARTS:
            raise AuthorizationHeaderMalformed(
                message="The authorization header is malformed; it has an unknown or a repeated"
                " part."
            )
        parts[name] = text
    for needed in _HEADER_PARTS:
        if not parts.get(needed):
            raise AuthorizationHeaderMalformed(
                message=f"The authorization header is malformed; missing {needed}."
            )
    scope = parse_scope(parts["Credential"], service)
    if isinstance(scope, str):
        raise AuthorizationHeaderMalformed(message=_malformed(scope))
    signed_headers = parse_signed_headers(parts["SignedHeaders"])
    return _credential(scope, service, signed_headers), parts["Signature"]


def _parse_query(
    head: RequestHead, region: str, other_regions: Container[str], now_ms: int, service: str
) -> Claim:
    params = head.params
    for name in _QUERY_NAMES:
        if not params.get(name):
            raise AuthorizationQueryParametersError(
                message="Query-string authentication version 4 requires the X-Amz-Algorithm,"
                " X-Amz-Credential,"
                " X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters."
            )
    if params["X-Amz-Algorithm"] != ALGORITHM:
        raise AuthorizationQueryParametersError(
            message='X-Amz-Algorithm only supports "AWS4-HMAC-SHA256"'
        )
    scope = parse_scope(params["X-Amz-Credential"], service)
    if isinstance(scope, str):
        raise AuthorizationQueryParametersError(
            message=f"Error parsing the X-Amz-Credential parameter; {scope}"
        )
    access_key, date, claimed_region = scope
    if claimed_region != region and claimed_region not in other_regions:
        raise AuthorizationQueryParametersError(
            region,
            message="Error parsing the X-Amz-Credential parameter;"
            f" {wrong_region(claimed_region, region)}",
        )
    timestamp = params["X-Amz-Date"]
    start_s = parse_amz_date(timestamp)
    if start_s is None:
        raise AuthorizationQueryParametersError(
            message="X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\""
        )
    if timestamp[:8] != date:
        raise AuthorizationQueryParametersError(
            message=f'Invalid credential date "{date}". This date is not the same as X-Amz-Date:'
            f' "{timestamp[:8]}".'
        )
    _check_expiry(start_s, params["X-Amz-Expires"], now_ms)
    signed_headers = parse_signed_headers(params["X-Amz-SignedHeaders"])
    return Claim(
        access_key=access_key,
        date=date,
        region=claimed_region,
        timestamp=timestamp,
        signed_headers=signed_headers,
        signature=params["X-Amz-Signature"],
        presigned=True,
        payload=_presigned_payload(head, signed_headers),
        scope=_scope(date, claimed_region, service),
        service=service,
        token=_session_token(head),
    )


def parse_scope(credential: str, expected_service: str = "s3") -> tuple[str, str, str] | str:
    """Return the access key, date and region of a credential, or else an error message."""
    fields = credential.rsplit("/", 4)
    if len(fields) != 5 or not fields[0]:
        return (
            "the Credential is mal-formed; expecting"
            ' "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request".'
        )
    access_key, date, region, service, terminator = fields
    if parse_amz_date(f"{date}T000000Z") is None:
        return (
            f'incorrect date format "{date}". This date in the credential must be in the format'
            ' "yyyyMMdd".'
        )
    if service != expected_service:
        return f'incorrect service "{service}". This endpoint belongs to "{expected_service}".'
    if terminator != "aws4_request":
        return f'incorrect terminal "{terminator}". This endpoint uses "aws4_request".'
    return access_key, date, region


def _malformed(why: str) -> str:
    return f"The authorization header is malformed; {why}"


def wrong_region(claimed: str, region: str) -> str:
    """The message for a signature that names another region."""
    return (
        f"the region '{claimed}' is wrong; expecting '{region}'."
        " A server started with --s3-any-region true accepts every region."
    )


def parse_signed_headers(text: str) -> tuple[str, ...]:
    """Return the sorted names. Long lists are not cached, because the input is unauthenticated."""
    if len(text) > _CACHED_CHARS_MAX:
        return _parse_signed_headers_once.__wrapped__(text)
    return _parse_signed_headers_once(text)


@lru_cache(maxsize=1024)
def _parse_signed_headers_once(text: str) -> tuple[str, ...]:
    return tuple(sorted({name.strip().lower() for name in text.split(";")}))


def _session_token(head: RequestHead) -> str:
    return head.headers.get("x-amz-security-token") or head.params.get("X-Amz-Security-Token", "")


def header_time(head: RequestHead) -> tuple[str, int]:
    """Return ``x-amz-date`` or ``Date``, in SigV4's format and in seconds. Raises: AccessDenied."""
    text = head.headers.get("x-amz-date") or head.headers.get("date", "")
    if (seconds := parse_amz_date(text)) is not None:
        return text, seconds
    seconds = parse_request_date(text)
    if seconds is None or seconds < 0:
        raise AccessDenied(message="AWS authentication requires a valid Date or x-amz-date header")
    return format_amz_date(seconds), seconds


def check_skew(timestamp: str, sent_s: int, now_ms: int) -> None:
    """Raise RequestTimeTooSkewed if the result of ``header_time`` is far from now."""
    if abs(now_ms - sent_s * 1000) > CLOCK_SKEW_S_MAX * 1000:
        skew_ms = str(int(CLOCK_SKEW_S_MAX * 1000))
        raise RequestTimeTooSkewed(timestamp, format_iso(now_ms // 1000), skew_ms)


def _check_expiry(start_s: int, expires: str, now_ms: int) -> None:
    if not _NUMBER.fullmatch(expires):
        raise AuthorizationQueryParametersError(
            message="X-Amz-Expires must be a non-negative number of seconds"
        )
    expires_s = int(expires)
    if expires_s > EXPIRES_S_MAX:
        raise AuthorizationQueryParametersError(
            message="X-Amz-Expires must be less than a week (in seconds); that is, the given"
            " X-Amz-Expires"
            " must be less than 604800 seconds"
        )
    values = (expires, format_iso(start_s + expires_s), format_iso(now_ms // 1000))
    if now_ms >= (start_s + expires_s) * 1000:
        raise RequestExpired(*values)
    if now_ms < (start_s - CLOCK_SKEW_S_MAX) * 1000:
        raise RequestExpired(*values, message="Request is not yet valid")


def parse_payload(text: str) -> Payload:
    """Read a value of ``x-amz-content-sha256``. Raises: InvalidArgument."""
    payload = _KNOWN_PAYLOADS.get(text)
    if payload is None:
        if _HEX_64.fullmatch(text):
            return Payload(mode=PayloadMode.SIGNED, text=text, sha256=bytes.fromhex(text))
        raise InvalidArgument(
            "x-amz-content-sha256",
            printable(text),
            message="x-amz-content-sha256 must be UNSIGNED-PAYLOAD,"
            " STREAMING-UNSIGNED-PAYLOAD-TRAILER,"
            " STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a"
            " valid sha256 value.",
        )
    return payload


def _header_payload(head: RequestHead) -> Payload:
    text = head.headers.get("x-amz-content-sha256")
    if text is None:
        raise InvalidRequest(
            message="Missing required header for this request: x-amz-content-sha256."
            " A server started with --s3-compat minio accepts small requests without it."
        )
    return parse_payload(text)


def _presigned_payload(head: RequestHead, signed_headers: tuple[str, ...]) -> Payload:
    """Use the signed header or parameter, or else UNSIGNED-PAYLOAD.

    An unsigned header is ignored.
    """
    if "x-amz-content-sha256" in signed_headers:
        return parse_payload(head.headers.get("x-amz-content-sha256", ""))
    for name, text in head.query:
        if name.lower() == "x-amz-content-sha256":
            return parse_payload(text)
    return UNSIGNED


# --- step 2: verify the signature -----------------------------------------------------------------
def verify(
    claim: Claim,
    secret_key: str,
    head: RequestHead,
    keys: SigningKeys,
    *,
    minio_compat: bool = False,
) -> Verified:
    """Verify ``claim`` with the secret of its access key.

    Raises: HeadersNotSigned, SignatureDoesNotMatch, InvalidAccessKeyId (for an empty secret).
    """
    if not secret_key:
        raise InvalidAccessKeyId(claim.access_key)
    _check_all_signed(claim, head)
    signing_key = keys.derive(secret_key, claim.date, claim.region, claim.service)
    provided = claim.signature.encode("utf-8", "replace")
    canonical = canonical_request(head, claim.signed_headers, claim.payload.text)
    others: Iterator[bytes] | None = None
    while not hmac.compare_digest(
        signing_key.sign(string_to_sign(claim, canonical)).encode(), provided
    ):
        others = others or _other_candidates(claim, head, minio_compat=minio_compat)
        if not (canonical := next(others, b"")):
            raise _mismatch(claim, head, minio_compat=minio_compat)
    return Verified(
        claim.access_key,
        claim.presigned,
        claim.payload,
        claim.signature,
        claim.timestamp,
        claim.scope,
        signing_key,
    )


def _other_candidates(claim: Claim, head: RequestHead, *, minio_compat: bool) -> Iterator[bytes]:
    """The canonical requests that the client may have signed, besides the request as received."""
    signed = claim.signed_headers
    payload = claim.payload.text
    yield from islice(canonical_requests(head, signed, payload), 1, None)
    for restored in with_removed_headers(head, signed, minio_compat=minio_compat):
        yield from canonical_requests(restored, signed, payload)


def string_to_sign(claim: Claim, canonical: bytes) -> str:
    """Return SigV4's string to sign: the time, the scope and the canonical request's digest."""
    digest = hashlib.sha256(canonical).hexdigest()
    return f"{ALGORITHM}\n{claim.timestamp}\n{claim.scope}\n{digest}"


def _mismatch(claim: Claim, head: RequestHead, *, minio_compat: bool) -> SignatureDoesNotMatch:
    canonical = canonical_request(head, claim.signed_headers, claim.payload.text)
    to_sign = string_to_sign(claim, canonical)
    if "cookie" in head.headers:
        # Browsers send the console's HttpOnly cookie to every port of the host, and a stored page
        # could read it from this error.
        masked = replace(head, headers=head.headers | {"cookie": HIDDEN})
        canonical = canonical_request(masked, claim.signed_headers, claim.payload.text)
    canonical = without_secrets(canonical)
    message = SignatureDoesNotMatch.default_message
    sent = {name for name, _ in raw_headers(head.header_lines)}
    if not minio_compat and "transfer-encoding" in set(claim.signed_headers) - sent:
        message += (
            " The signed header Transfer-Encoding is missing; a proxy may have removed it."
            " A server started with --s3-compat minio accepts that."
        )
    if not claim.presigned and "x-amz-content-sha256" not in sent:
        message += (
            " Without x-amz-content-sha256 the signature must cover the SHA-256 of the body."
            " To send an unsigned body, set that header to UNSIGNED-PAYLOAD."
        )
    return SignatureDoesNotMatch(
        claim.access_key,
        to_sign,
        claim.signature,
        to_sign.encode().hex(" "),
        canonical.decode("utf-8", "replace"),
        canonical.hex(" "),
        message=message,
    )


def _check_all_signed(claim: Claim, head: RequestHead) -> None:
    """Require ``host``, ``x-amz-*`` and Tigris's selectors to be signed, so nobody can add them.

    ``x-amz-content-sha256`` may be unsigned: the canonical request has a line for the payload.
    """
    unsigned = head.headers.keys() - claim.signed_headers
    loose = [name for name in unsigned if name.startswith(_MUST_BE_SIGNED)]
    if "host" in claim.signed_headers and (not loose or loose == ["x-amz-content-sha256"]):
        return
    names = [name for name in head.headers if name in loose and name != "x-amz-content-sha256"]
    if "host" not in claim.signed_headers:
        names.insert(0, "host")
    raise HeadersNotSigned(", ".join(names))
