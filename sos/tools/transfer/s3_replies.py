"""The replies and errors of an S3 store, as the tools' S3 client reports them. Pure."""

import html
import re
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
lazy from lxml import etree  # Most commands get only JSON.

from sos.base.errors import SosError
from sos.base.reporting.log_text import printable

type XmlElement = etree._Element  # noqa: SLF001 - the stubs have no public name

_QUOTED_CHARS_MAX: Final = 300
# Cloudflare sends 520 to 524 if the store behind it fails.
_TRANSIENT_STATUSES: Final = frozenset({408, 429, 500, 502, 503, 504, *range(520, 525)})
_TRANSIENT_CODES: Final = frozenset(
    {"RequestTimeout", "OperationAborted", "SlowDown", "InternalError", "ServiceUnavailable"}
)
_ERROR_DOCUMENT: Final = re.compile(rb"\s*(?:<\?xml[^>]*>\s*)?<Error[\s>]")
# Codes of SOS, MinIO and Ceph. Some arrive with a 5xx status, but a retry does not help.
_FULL_CODES: Final = frozenset(
    {"InsufficientStorage", "QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded"}
)
_EXPIRED_CODES: Final = frozenset({"ExpiredToken", "TokenRefreshRequired", "SecurityTokenExpired"})
_UNKNOWN_KEY_CODES: Final = frozenset({"InvalidAccessKeyId", "InvalidToken", "InvalidTokenId"})
_USE_VIRTUAL_HOSTS: Final = "set AWS_S3_ADDRESSING_STYLE=virtual"
_NEXT_STEPS: Final = {
    **dict.fromkeys(_UNKNOWN_KEY_CODES, "check {keys}"),
    "SignatureDoesNotMatch": "check {keys}",
    "AccessDenied": "check the permissions of {keys}",
    "SecondLevelDomainForbidden": _USE_VIRTUAL_HOSTS,
    "PathStyleDomainForbidden": _USE_VIRTUAL_HOSTS,
    "RequestTimeTooSkewed": "correct this machine's clock",
    "NoSuchBucket": "check the bucket's name, or create the bucket",
}


class S3ClientError(SosError):
    """A request failed permanently. The message is one line for a person."""


class CredentialsExpired(SosError):
    """The keys are no longer valid and cannot be renewed, so every further request would fail.

    This is no S3ClientError, because it ends the run instead of failing one object.
    """

    def __init__(self, refusal: str, cause: str, keys: str) -> None:
        super().__init__(
            f"the keys have expired or were revoked ({refusal}), and {cause}: renew {keys}, and run"
            " the command again"
        )


class S3Unreachable(S3ClientError):
    """No complete and valid reply arrived, in spite of retries."""


class S3Refused(S3ClientError):
    """The store answered with an error. ``code`` is empty if the reply has no error document.

    The message is ``cause``, followed by ``advice`` if the code has a known next step.
    """

    def __init__(self, request: str, reply: Reply, keys: str = "the keys") -> None:
        self.status = reply.status
        self.headers = reply.headers
        self.code = _error_field(reply.body, "Code")
        self.region = reply.headers.get("x-amz-bucket-region") or _error_field(reply.body, "Region")
        message = _error_field(reply.body, "Message").rstrip(".") or "the request failed"
        answer = f"{reply.status} {self.code}".rstrip()
        self.cause = f"{message} ({answer} for {request})"
        self.advice = _NEXT_STEPS.get(self.code, "").format(keys=keys)
        super().__init__(f"{self.cause}; {self.advice}" if self.advice else self.cause)

    @property
    def is_full(self) -> bool:
        """Whether the store lacks space or quota."""
        return self.status == 507 or self.code in _FULL_CODES

    @property
    def is_expired(self) -> bool:
        """Whether the store says that the session token has expired."""
        return self.code in _EXPIRED_CODES

    @property
    def is_unknown_key(self) -> bool:
        """Whether the store does not know the keys. Some stores report expired keys this way."""
        return self.code in _UNKNOWN_KEY_CODES

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed later."""
        is_busy = self.status in _TRANSIENT_STATUSES or self.code in _TRANSIENT_CODES
        return is_busy and not self.is_full


class Reply(Struct, frozen=True, kw_only=True):
    """A complete reply. ``headers`` takes lower-case names. ``raw_headers`` is as sent."""

    status: int
    headers: Mapping[str, str]
    raw_headers: Sequence[tuple[bytes, bytes]]
    body: bytes

    @property
    def is_error_document(self) -> bool:
        """Whether the body is an S3 error, which a store may send after the status 200."""
        return _ERROR_DOCUMENT.match(self.body) is not None

    def xml(self, root: str) -> XmlElement:
        """Parse the body, whose top element must be ``root``. Tags lose their namespaces.

        Raises: S3ClientError.
        """
        parser = etree.XMLParser(
            resolve_entities=False, no_network=True, remove_comments=True, remove_pis=True
        )
        try:
            top = etree.fromstring(self.body.lstrip(), parser)
        except etree.XMLSyntaxError as error:
            raise _unexpected_document(root) from error
        for element in top.iter("{*}*"):
            element.tag = element.tag.rpartition("}")[2]
        if top.tag != root:
            raise _unexpected_document(root)
        return top


def _unexpected_document(root: str) -> S3ClientError:
    return S3ClientError(
        f"the reply is not a valid {root} document: check that the endpoint is an S3 port,"
        " without the name of a bucket"
    )


def _error_field(body: bytes, name: str) -> str:
    """One field of an error document. Such documents quote keys, so they may be invalid XML."""
    found = re.search(f"<{name}>([^<]*)</".encode(), body)
    if found is None:
        return ""
    return printable(html.unescape(found[1].decode(errors="replace"))[:_QUOTED_CHARS_MAX])
