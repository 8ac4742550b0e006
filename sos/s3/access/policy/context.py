"""Computes the values of the policy condition keys (``condition_keys``). Pure.

Sources: IAM User Guide, global condition context keys; AWS's "Actions, resources, and condition
keys for Amazon S3".
"""

from collections.abc import Container, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.commands import DeleteEntry
from sos.catalog.schema.model import Encryption, EncryptionMode, ObjectLock
from sos.catalog.schema.security.condition_keys import (
    EXISTING_TAG_PREFIX,
    GROUPS,
    KMS_KEY_ID,
    LOCK_KEY_PREFIX,
    PRINCIPAL_TAG_PREFIX,
    REQUEST_TAG_PREFIX,
    RESTRICTING,
    SEPARATOR,
    SESSION_CLAIMS,
    SESSION_TAG_KEYS,
    SESSION_TAG_PREFIX,
    TAG_KEYS,
    claim_key,
    context_of_client,
)
from sos.s3.access.policy.trust import CLIENT_CLAIM
from sos.s3.auth import sigv2
from sos.s3.auth.sigv4 import has_sigv4_query
from sos.s3.documents.tagging import Tags
from sos.s3.http.head import RequestHead, with_query_headers
from sos.s3.protocol.encryption import AES256, ALGORITHM_HEADER, AWS_KMS, SSE_HEADER
from sos.s3.routing import operations as ops
from sos.s3.routing.registry import declaration_of
from sos.shared.dates import format_amz_date, parse_request_date
from sos.shared.lifecycle_rule import DAY_MS
from sos.shared.signing_keys import ALGORITHM

if TYPE_CHECKING:
    from sos.s3.access.actions import Permission
    from sos.s3.client import Client

# The values of s3:authType.
SIGNED = "REST-HEADER"
PRESIGNED = "REST-QUERY-STRING"
FORM = "POST"

# For policies that use only these keys, ``context_of_connection`` is enough.
CONNECTION_KEYS: Final = frozenset(
    {
        "aws:currenttime",
        "aws:epochtime",
        "aws:requestedregion",
        "aws:securetransport",
        "aws:sourceip",
    }
)

_CLIENT_HEADERS: Final = {"referer": "aws:referer", "user-agent": "aws:useragent"}
_HEADERS: Final = {
    **_CLIENT_HEADERS,
    "if-match": "s3:if-match",
    "if-none-match": "s3:if-none-match",
}
_GROUPS_BYTES_MAX: Final = 2048  # Longer lists would take too much of the session token.
_LISTING_PARAMETERS: Final = ("prefix", "delimiter", "max-keys")
_CREATING: Final = (
    ops.PutObject,
    ops.PostObject,
    ops.CopyObject,
    ops.CompleteMultipartUpload,
)
_MULTIPART_STEPS: Final = (ops.CreateMultipartUpload, ops.UploadPart, ops.UploadPartCopy)
SSE_KEY: Final = f"s3:{SSE_HEADER}"
CUSTOMER_KEY: Final = f"s3:{ALGORITHM_HEADER}"
_ENCRYPTION_KEYS: Final = (SSE_KEY, CUSTOMER_KEY, KMS_KEY_ID)
# The keys of each way to store an object. ``with_kms_key`` adds the key id.
ENCRYPTION_CONTEXTS: Final[tuple[Mapping[str, str], ...]] = (
    {},
    {SSE_KEY: AES256},
    {SSE_KEY: AWS_KMS},
    {CUSTOMER_KEY: AES256},
)
_ACTIONS_WITH_TAG_KEYS: Final = ("s3:getobject", "s3:putobjectacl", "s3:putobjectversionacl")


class Sender(Struct, frozen=True):
    """What the condition keys say about a connection. The fields are those of ``Client``."""

    address: str
    scheme: str
    tls_version: str


def context_of_request(
    head: RequestHead, client: Client | Sender, *, auth_type: str, region: str, now_ms: int
) -> dict[str, str]:
    """Return the keys from the head and the connection. ``auth_type`` is empty if anonymous."""
    if auth_type == PRESIGNED:
        head = with_query_headers(head)
    found = context_of_connection(client.address, client.scheme, region=region, now_ms=now_ms)
    if client.tls_version:
        found["s3:tlsversion"] = client.tls_version
    if auth_type:
        found["s3:authtype"] = auth_type
        found |= context_of_signature(head, is_form=auth_type == FORM, now_ms=now_ms)
    found |= {key: head.headers[name] for name, key in _HEADERS.items() if name in head.headers}
    if head.method in ("PUT", "POST") and found.get("s3:if-none-match") != "*":
        # Policies require this key in order to forbid overwrites, which only "*" prevents.
        found.pop("s3:if-none-match", None)
    return found | {
        f"s3:{name}": value for name, value in head.headers.items() if name.startswith("x-amz-")
    }


def context_of_stand_in(
    sender: Sender, headers: Mapping[str, str], *, payload_hash: str, region: str, now_ms: int
) -> dict[str, str]:
    """Return the keys for a request that SOS has authenticated in another way than S3 does.

    It counts as a request that was just signed in a header with Version 4. Of its own ``headers``,
    only those that describe the client count, because no other has the meaning that it has in S3.
    """
    signed = {name: headers[name] for name in _CLIENT_HEADERS if name in headers} | {
        "authorization": ALGORITHM,
        "x-amz-date": format_amz_date(now_ms // 1000),
        "x-amz-content-sha256": payload_hash,
    }
    head = RequestHead("GET", "/", "", (), {}, signed, [])
    return context_of_request(head, sender, auth_type=SIGNED, region=region, now_ms=now_ms)


def global_keys(context: Mapping[str, str]) -> dict[str, str]:
    """Return the keys that a request also has if it is for another service than S3."""
    return {key: value for key, value in context.items() if key.startswith("aws:")}


def context_of_connection(address: str, scheme: str, *, region: str, now_ms: int) -> dict[str, str]:
    """Return the keys that do not depend on what a client asks for."""
    found = context_of_time(now_ms) | context_of_client(address, scheme)
    found["aws:requestedregion"] = region
    return found


def context_of_time(now_ms: int) -> dict[str, str]:
    """Return the keys that are the same for all requests at one time."""
    now_s = str(now_ms / 1000)
    return {
        "aws:currenttime": now_s,
        "aws:epochtime": now_s,
        "aws:principalisawsservice": "false",
        "aws:viaawsservice": "false",
    }


def context_of_signature(head: RequestHead, *, is_form: bool, now_ms: int) -> dict[str, str]:
    """Return ``s3:signatureversion`` and ``s3:signatureAge``.

    For a form, ``head`` has the form's fields as headers.

    A Version 2 URL or form does not say when it was signed. Its age counts from the epoch, so that
    it cannot bypass a policy that limits the age of signatures.
    """
    headers = head.headers
    is_v2 = "x-amz-algorithm" not in headers if is_form else sigv2.is_used(head)
    if is_v2 and not headers.get("authorization"):
        date = ""
    elif has_sigv4_query(head):
        date = head.params["X-Amz-Date"]
    else:
        date = headers.get("x-amz-date") or headers.get("date", "")
    signed_s = parse_request_date(date) or 0
    return {
        "s3:signatureversion": sigv2.SCHEME if is_v2 else ALGORITHM,
        "s3:signatureage": str(now_ms - signed_s * 1000),
    }


def context_of_session(issued_ms: int, issuer_url: str = "", subject: str = "") -> dict[str, str]:
    """Return the keys that describe temporary credentials."""
    found = {"aws:tokenissuetime": str(issued_ms / 1000)}
    if issuer_url:
        found |= {claim_key(issuer_url, "sub"): subject, "jwt:sub": subject}
    return found


def context_of_assume_role(
    session_name: str, external_id: str | None = None, tags: Iterable[tuple[str, str]] = ()
) -> dict[str, str]:
    """Return the keys for the parameters of a request for a role."""
    found = {"sts:rolesessionname": session_name}
    if external_id:
        found["sts:externalid"] = external_id
    if by_key := dict(tags):
        found[SESSION_TAG_KEYS] = SEPARATOR.join(by_key)
    return found | {f"{SESSION_TAG_PREFIX}{key.lower()}": value for key, value in by_key.items()}


def context_of_session_tags(tags: Iterable[tuple[str, str]], *, can_grant: bool) -> dict[str, str]:
    """Return the keys that a session keeps for its tags."""
    prefix = PRINCIPAL_TAG_PREFIX if can_grant else RESTRICTING + PRINCIPAL_TAG_PREFIX
    return {prefix + key.lower(): value for key, value in tags}


def context_of_claims(
    issuer_url: str, claims: Mapping[str, object], audience: str
) -> dict[str, str]:
    """Return a trust policy's keys for a token that was verified for ``audience``."""
    found = {}
    named = claims.get("aud", audience)
    audiences = {
        "aud": audience,
        "oaud": audience if isinstance(named, list) and audience in named else named,
        CLIENT_CLAIM: claims.get("azp") or audience,
    }
    # Keys ignore case. In sorted order, "sub" comes after and replaces a claim named "Sub".
    for name, claim in sorted({**claims, **audiences}.items()):
        items = claim if isinstance(claim, list | tuple) else [claim]
        texts = [_claim_text(item) for item in items if isinstance(item, str | int)]
        if texts and name.isascii():
            found[claim_key(issuer_url, name)] = SEPARATOR.join(texts)
    return found


def _claim_text(value: str | int) -> str:
    if isinstance(value, str):
        return value.replace(SEPARATOR, "\N{REPLACEMENT CHARACTER}")  # one value stays one value
    return str(value).lower()


def context_of_web_session(
    issuer_url: str, claims: Mapping[str, object], audience: str
) -> dict[str, str]:
    """Return the keys that a session keeps from the token that it was exchanged for."""
    kept = {f"jwt:{name}": claims.get(name) for name in SESSION_CLAIMS}
    kept["jwt:aud"] = kept[claim_key(issuer_url, "aud")] = audience
    kept[claim_key(issuer_url, "sub")] = claims.get("sub")
    found = {key: value for key, value in kept.items() if isinstance(value, str) and value}
    all_claims = context_of_claims(issuer_url, claims, audience)
    groups = all_claims.get(claim_key(issuer_url, "groups"), "")
    is_elsewhere = not groups and "_claim_names" in claims  # OpenID Connect Core, 5.6.2
    if not is_elsewhere and len(groups.encode()) <= _GROUPS_BYTES_MAX:
        found[GROUPS] = groups
    return found


def context_of_listing(operation: ops.BucketOperation, params: Mapping[str, str]) -> dict[str, str]:
    """Return the keys for the parameters that narrow a listing, a feed or a listener.

    A parameter that the operation ignores must not satisfy a condition.
    """
    return {
        f"s3:{name}": params[name]
        for name in _LISTING_PARAMETERS
        if name in params and name in declaration_of(operation).parameters
    }


def context_of_operation(operation: ops.BucketOperation, now_ms: int) -> dict[str, str]:
    """Return the keys that describe the operation, and the tags and lock of a new object."""
    found = context_of_tags(getattr(operation, "tags", None) or ())
    lock: ObjectLock | None = getattr(operation, "lock", None)
    if lock is not None:
        found |= context_of_lock(lock, now_ms)
    if isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        # The header can spell one source in many ways, and a Deny must cover all of them.
        found["s3:x-amz-copy-source"] = f"{operation.source.bucket}/{operation.source.key}"
    if isinstance(operation, ops.ListenBucketNotification) and operation.prefix:
        # A wildcard can reveal every key that starts with the text before it.
        found["s3:prefix"] = operation.list.prefix
    if isinstance(operation, _CREATING):
        found["s3:objectcreationoperation"] = "true"
    elif isinstance(operation, _MULTIPART_STEPS):
        found["s3:objectcreationoperation"] = "false"
    return found


def with_version(context: Mapping[str, str], permission: Permission) -> Mapping[str, str]:
    """Add ``s3:versionid`` if ``permission`` is for a specific version.

    The version may be that of a copy's source, of one key in a DeleteObjects, or of the request.
    """
    if permission.version_id is None:
        return context
    return {**context, "s3:versionid": permission.version_id}


def uses_encryption_keys(condition_keys: Container[str]) -> bool:
    return any(key in condition_keys for key in _ENCRYPTION_KEYS)


def context_of_encryption(encryption: Encryption | None) -> Mapping[str, str]:
    """Return the one of ``ENCRYPTION_CONTEXTS`` that describes an object or upload."""
    if encryption is None:
        return {}
    if encryption.mode is EncryptionMode.SSE_C:
        return {CUSTOMER_KEY: AES256}
    return {SSE_KEY: AES256 if encryption.kms_label is None else AWS_KMS}


def with_encryption(
    context: Mapping[str, str], keys: Mapping[str, str], kms_key: KmsKey
) -> Mapping[str, str]:
    """Replace the encryption keys, whatever the request's headers say."""
    others = {key: value for key, value in context.items() if key not in _ENCRYPTION_KEYS}
    return with_kms_key({**others, **keys}, kms_key)


def with_kms_key(context: dict[str, str], kms_key: KmsKey) -> dict[str, str]:
    """Make the key id name the key in use, even if its header is absent or is an ARN."""
    if context.get(SSE_KEY) == AWS_KMS:
        return context | {KMS_KEY_ID: SEPARATOR.join(kms_key.names)}
    if KMS_KEY_ID not in context:
        return context
    return {key: value for key, value in context.items() if key != KMS_KEY_ID}


def with_entry(context: Mapping[str, str], entry: DeleteEntry) -> Mapping[str, str]:
    """Return the context for one key of a DeleteObjects.

    ``s3:if-match`` is the entry's ETag. The request's If-Match header applies to none of the keys.
    """
    found = {key: value for key, value in context.items() if key != "s3:if-match"}
    if entry.etag is not None:
        found["s3:if-match"] = entry.etag
    return found


def context_of_tags(tags: Tags) -> dict[str, str]:
    """Return the keys for the tags that a request sends in a header, a form field or its body."""
    if not tags:
        return {}
    return {
        TAG_KEYS: SEPARATOR.join([key for key, _ in tags]),
        **{f"{REQUEST_TAG_PREFIX}{key.lower()}": value for key, value in tags},
    }


def context_of_lock(lock: ObjectLock, now_ms: int) -> dict[str, str]:
    """Return the keys for the retention or legal hold that a request sets."""
    found = {}
    if lock.legal_hold is not None:
        found[f"{LOCK_KEY_PREFIX}legal-hold"] = "ON" if lock.legal_hold else "OFF"
    if lock.mode is not None:
        found[f"{LOCK_KEY_PREFIX}mode"] = lock.mode.name
        found[f"{LOCK_KEY_PREFIX}retain-until-date"] = str(lock.until_ms / 1000)
        days = (lock.until_ms - now_ms) / DAY_MS
        found[f"{LOCK_KEY_PREFIX}remaining-retention-days"] = f"{days:.6f}"
    return found


def context_of_object(tags: Tags) -> dict[str, str]:
    """Return the keys for the tags of an existing object."""
    return {f"{EXISTING_TAG_PREFIX}{key.lower()}": value for key, value in tags}


def has_existing_tag_keys(permission: Permission) -> bool:
    """Whether AWS defines ``s3:ExistingObjectTag`` for the action of ``permission``."""
    return permission.key != "" and (
        permission.action.startswith(_ACTIONS_WITH_TAG_KEYS)
        or permission.action.endswith("tagging")
    )
