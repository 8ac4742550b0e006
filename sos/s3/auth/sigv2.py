"""AWS Signature Version 2 in the ``Authorization`` header and in presigned URLs. Pure.

Source: S3 user guide, "Signing and authenticating REST requests (AWS signature version 2)".
The signature covers the method, ``Content-MD5``, ``Content-Type``, a date, every ``x-amz-*``
header, the path and a fixed list of query parameters. The holder of a URL can add any other
parameter, so no other parameter may select the operation or act as a header.
"""

import hmac
import re
from base64 import b64encode
from collections.abc import Mapping
from operator import itemgetter
from typing import Final

from msgspec import Struct

from sos.s3.auth.canonical import canonical_paths
from sos.s3.auth.redaction import without_secrets
from sos.s3.auth.sigv4 import (
    TIGRIS_SELECTORS,
    UNSIGNED,
    Payload,
    Verified,
    check_skew,
    has_sigv4_query,
    header_time,
    parse_payload,
    without_chunk_signatures,
)
from sos.s3.errors import (
    AccessDenied,
    InvalidAccessKeyId,
    InvalidArgument,
    InvalidRequest,
    SignatureDoesNotMatch,
)
from sos.s3.http.head import RequestHead, has_sigv2_query, printable, query_headers
from sos.s3.routing.addressing import host_bucket
from sos.s3.routing.declaration import KeyScope, Resource
from sos.s3.routing.target import Target
from sos.s3.settings import S3Settings
from sos.shared.dates import format_iso

SCHEME: Final = "AWS"
_HEADER_PREFIX: Final = f"{SCHEME} "
# The list in the user guide, and the sub-resources that botocore signs in addition.
SIGNED_PARAMETERS: Final = frozenset(
    {
        *("accelerate", "acl", "analytics", "cors", "defaultObjectAcl", "delete", "inventory"),
        *("lifecycle", "location", "logging", "metrics", "notification", "object-lock"),
        *("partNumber", "policy", "replication", "requestPayment", "restore", "select"),
        *("select-type", "storageClass", "tagging", "torrent", "uploadId", "uploads"),
        *("versionId", "versioning", "versions", "website"),
        *("response-cache-control", "response-content-disposition", "response-content-encoding"),
        *("response-content-language", "response-content-type", "response-expires"),
    }
)
_EPOCH_SECONDS: Final = re.compile(r"\d{1,19}", re.ASCII)


class ClaimV2(Struct, frozen=True):
    """The access key that a request names, not yet verified.

    ``strings_to_sign`` holds each spelling that clients are known to sign, the usual one first.
    """

    access_key: str
    signature: str
    presigned: bool
    payload: Payload
    strings_to_sign: tuple[str, ...]
    token: str = ""  # the session token


def is_used(head: RequestHead) -> bool:
    """Whether the request carries a Version 2 signature and no other signature."""
    header = head.headers.get("authorization")
    if not header:
        return has_sigv2_query(head) and not has_sigv4_query(head)
    return header.startswith(_HEADER_PREFIX) and not (
        has_sigv2_query(head) or has_sigv4_query(head)
    )


def check_enabled(settings: S3Settings) -> None:
    """Raises: InvalidRequest if the operator has turned Version 2 off."""
    if not settings.sigv2:
        raise InvalidRequest(
            message="Signature Version 2 is turned off on this server (--s3-sigv2 false)."
            " Please use AWS4-HMAC-SHA256."
        )


def parse_claim(head: RequestHead, target: Target, settings: S3Settings, now_ms: int) -> ClaimV2:
    """Check the form and the date of a request for which ``is_used`` is true.

    Raises: InvalidRequest, InvalidArgument, AccessDenied, RequestTimeTooSkewed.
    """
    check_enabled(settings)
    if target.resource is Resource.CONTROL:  # Version 2 would not sign ``tagKeys``.
        raise AccessDenied(message="S3 Control needs a signature with AWS4-HMAC-SHA256.")
    if target.selector and target.selector not in SIGNED_PARAMETERS:
        raise AccessDenied(
            message=f"Signature Version 2 does not sign the parameter '{target.selector}',"
            " which selects this operation. Please use AWS4-HMAC-SHA256."
        )
    headers = head.headers
    if any(name.startswith(TIGRIS_SELECTORS) for name in headers):
        raise AccessDenied(message="Tigris's headers need a signature with AWS4-HMAC-SHA256.")
    presigned = not headers.get("authorization")
    if presigned:
        # The holder of a URL for one prefix could remove the prefix, and list the whole bucket.
        if target.declaration and target.declaration.key_scope is KeyScope.LISTING:
            raise AccessDenied(
                message="Signature Version 2 does not sign the parameters of a listing."
                " Please presign it with AWS4-HMAC-SHA256."
            )
        headers = query_headers(head) | headers
        _refuse_unsigned_values(head, headers)
        access_key, signature, dates = _parse_query(head.params, now_ms)
    else:
        access_key, signature, dates = _parse_header(head, now_ms)
    content = f"{headers.get('content-md5', '')}\n{headers.get('content-type', '')}"
    amz_names = [name for name in sorted(headers) if name.startswith("x-amz-")]
    # Signers trim the Unicode spaces that user metadata keeps.
    amz_lines = "".join([f"{name}:{headers[name].strip()}\n" for name in amz_names])
    paths = _resource_paths(head, settings)
    queries = _signed_queries(head)
    return ClaimV2(
        access_key=access_key,
        signature=signature,
        presigned=presigned,
        payload=_parse_payload(headers),
        token=headers.get("x-amz-security-token", ""),
        strings_to_sign=tuple(
            f"{head.method}\n{content}\n{date}\n{amz_lines}{path}{query}"
            for date in dates
            for path in paths
            for query in queries
        ),
    )


def _refuse_unsigned_values(head: RequestHead, signed: Mapping[str, str]) -> None:
    """Raise AccessDenied if an ``x-amz-*`` name has a second value.

    The signature covers only one value of each name. An empty signed value counts as not set, so a
    second value would take effect unsigned.
    """
    for name, value in head.query:
        lower = name.lower()
        if lower.startswith("x-amz-") and value.strip() != signed[lower].strip():
            raise AccessDenied(message=f"The request has two different values for '{lower}'.")


def _parse_header(head: RequestHead, now_ms: int) -> tuple[str, str, list[str]]:
    """The access key, the signature, and the possible date lines of the string to sign."""
    header = head.headers["authorization"]
    access_key, _, signature = header.removeprefix(_HEADER_PREFIX).strip().rpartition(":")
    if not access_key or not signature:
        raise InvalidArgument(
            "Authorization",
            printable(header),
            message="AWS authorization header is invalid. Expected AwsAccessKeyId:signature",
        )
    check_skew(*header_time(head), now_ms)
    dates = [head.headers.get("date", "")]
    if dates[0] and head.headers.get("x-amz-date"):
        dates.insert(0, "")  # The user guide leaves the line empty; botocore fills it.
    return access_key, signature, dates


def _parse_query(params: Mapping[str, str], now_ms: int) -> tuple[str, str, list[str]]:
    """The access key, the signature, and the date line of the string to sign."""
    access_key = params["AWSAccessKeyId"]
    signature = params["Signature"]
    expires = params.get("Expires", "")
    if not (access_key and signature and expires):
        raise AccessDenied(
            message="Query-string authentication requires the Signature, Expires and"
            " AWSAccessKeyId parameters"
        )
    if not _EPOCH_SECONDS.fullmatch(expires):
        raise AccessDenied(message="Expires must be a number of seconds since the epoch.")
    if now_ms >= int(expires) * 1000:
        raise AccessDenied(
            message=f"Request has expired: it was valid until {format_iso(int(expires))},"
            f" and the server time is {format_iso(now_ms // 1000)}."
        )
    # Scripts often leave the "+" of base64 unescaped, and a query decodes it as a space.
    return access_key, signature.replace(" ", "+"), [expires]


def _parse_payload(headers: Mapping[str, str]) -> Payload:
    text = headers.get("x-amz-content-sha256")
    payload = parse_payload(text) if text else UNSIGNED
    if payload.has_signed_chunks:
        raise InvalidRequest(message="Signed chunks need AWS4-HMAC-SHA256.")
    return payload


def _resource_paths(head: RequestHead, settings: S3Settings) -> list[str]:
    """The path with the bucket in front, also for a virtual host."""
    bucket = host_bucket(head.headers.get("host", ""), settings.domains)
    prefix = f"/{bucket}" if bucket else ""
    paths = [prefix + path.decode("utf-8", "replace") for path in canonical_paths(head)]
    name, slash, key = paths[0][1:].partition("/")
    if name and not key:  # Clients sign a bucket as "/b" or "/b/", whichever they send.
        paths.append(f"/{name}" if slash else f"/{name}/")
    return paths


def _signed_queries(head: RequestHead) -> list[str]:
    """The signed parameters, decoded and sorted. An empty value is signed as ``a`` or ``a=``."""
    pairs = sorted([pair for pair in head.query if pair[0] in SIGNED_PARAMETERS], key=itemgetter(0))
    if not pairs:
        return [""]
    for name, value in pairs:
        # Values are signed unescaped, so "a=1%26versionId%3D2" has the signature of
        # "a=1&versionId=2". The holder of a URL could use that to remove a parameter.
        if any(piece.partition("=")[0] in SIGNED_PARAMETERS for piece in value.split("&")[1:]):
            raise AccessDenied(
                message=f"Signature Version 2 cannot sign this value of '{name}': it contains"
                " another signed parameter. Please use AWS4-HMAC-SHA256."
            )
    bare = "&".join([f"{name}={value}" if value else name for name, value in pairs])
    with_equals = "&".join([f"{name}={value}" for name, value in pairs])
    return [f"?{query}" for query in dict.fromkeys((bare, with_equals))]


def verify(claim: ClaimV2, secret_key: str) -> Verified:
    """Verify ``claim``. Raises: SignatureDoesNotMatch, InvalidAccessKeyId (for an empty secret)."""
    if not secret_key:
        raise InvalidAccessKeyId(claim.access_key)
    provided = claim.signature.encode("utf-8", "replace")
    for text in claim.strings_to_sign:
        if hmac.compare_digest(sign(secret_key, text).encode(), provided):
            return without_chunk_signatures(
                claim.access_key, claim.payload, presigned=claim.presigned
            )
    shown = without_secrets(claim.strings_to_sign[0].encode())
    raise SignatureDoesNotMatch(claim.access_key, shown.decode(), claim.signature, shown.hex(" "))


def sign(secret_key: str, text: str) -> str:
    """The signature of ``text``: HMAC-SHA1 in base64."""
    return b64encode(hmac.digest(secret_key.encode(), text.encode(), "sha1")).decode()
