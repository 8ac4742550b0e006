"""The record of one request, and its fields for the ``s3.request.done`` log line and for traces.

Every value has a bounded length. The query string and the ``Authorization`` header are never
logged, because they hold signatures. Nor is a session token.
"""

import asyncio
import re
import time
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from sos.s3.audit import ChangeAudit, Fields
from sos.s3.auth.caller import Caller
from sos.s3.errors import S3Error
from sos.s3.exchange import Response
from sos.s3.http.connection import Connection
from sos.s3.http.head import RequestHead
from sos.s3.http.parser import WireHead
from sos.s3.http.request_body import RequestBody
from sos.service.catalog_access.session import CatalogSession

_PATH_CHARS_MAX: Final = 1200  # a bucket and a key fit; a request line may have 16 KiB
_TEXT_CHARS_MAX: Final = 256
# Generated secret keys are longer than this, and generated access keys are shorter.
_CLAIM_CHARS_MAX: Final = 32
_CLAIM_PREFIX_CHARS: Final = 4
_V4_CREDENTIAL: Final = re.compile(r"Credential=([^,\s]*)")
_V2_CREDENTIAL: Final = re.compile(r"AWS +([^:\s]+):")
_SCOPE_PARTS: Final = 4  # date, region, service, "aws4_request"
_FIELDS_OF_EACH_KEY: Final = ("request_id", "access_key", "client", "bucket")


class RequestRecord(Struct, eq=False):
    """What is known about one request so far. Handlers see it as a ``sos.s3.client.Client``.

    The client belongs to the request and not to the connection, because a proxy sends the requests
    of many clients over one connection.
    """

    request_id: str
    body: RequestBody
    _connection: Connection
    address: str
    scheme: str
    tls_version: str
    is_private: bool
    head: RequestHead | None = None
    operation: str = "None"
    resource: str = ""
    bucket: str = ""
    key: str = ""
    error_code: str = ""
    cors: Sequence[tuple[str, str]] = ()
    session: CatalogSession | None = None
    audit: ChangeAudit | None = None
    is_probe: bool = False
    # Set if the request is for another API than S3.
    render_error: Callable[[S3Error, RequestRecord], Response] | None = None
    waiting_since_s: float | None = None  # by ``time.perf_counter``
    sent_from: int | None = None  # The offset of the response's body in the connection.
    _caller: Caller | None = None
    _claimed_access_key: str = ""

    def __repr__(self) -> str:
        return f"RequestRecord({self.request_id})"  # The head holds signatures and keys.

    @property
    def sent_bytes(self) -> int:
        return 0 if self.sent_from is None else self._connection.written_bytes - self.sent_from

    def note_authenticated(self) -> None:
        if not self._connection.is_authenticated:
            self._connection.note_authenticated()

    def start_waiting(self) -> asyncio.Future[None]:
        interrupt = self._connection.start_waiting()
        self.waiting_since_s = time.perf_counter()
        return interrupt

    def note_claim(self, access_key: str) -> None:
        self._claimed_access_key = access_key

    def note_caller(self, caller: Caller) -> None:
        self._caller = caller

    def log_fields(self, wire: WireHead, status: int, seconds: float) -> Fields:
        """Return the fields. Only a key whose signature was verified appears as ``access_key``."""
        fields: Fields = {
            "request_id": self.request_id,
            "operation": self.operation,
            "method": wire.method[:_PATH_CHARS_MAX],
            "resource": self.resource[:_PATH_CHARS_MAX],
            "status": status,
            "ms": int(seconds * 1e6) / 1000,
            "access_key": "" if self._caller is None else self._caller.access_key,
            "client": self.address,
            "bucket": self.bucket[:_TEXT_CHARS_MAX],
            "key": self.key,
            "bytes_received": self.body.received_bytes,
            "bytes_sent": self.sent_bytes,
            "error_code": self.error_code,
            "user_agent": wire.headers.get("user-agent", "")[:_TEXT_CHARS_MAX],
        }
        if self._caller is not None:
            fields |= self._caller.log_fields
        elif claim := self._claim():
            fields["claimed_access_key"] = claim
        if self.address != self._connection.address:
            fields["proxy"] = self._connection.address or "console"
        if self.audit is not None:
            fields |= self.audit.request_fields()
        return fields

    def key_lines(self, request_fields: Fields) -> list[Fields]:
        """Return the fields of ``s3.key.done`` for each key of a request that has several."""
        if self.audit is None or not (keys := self.audit.key_fields(self.error_code)):
            return []
        shared = {name: request_fields[name] for name in _FIELDS_OF_EACH_KEY}
        if self._caller is not None:
            shared |= self._caller.log_fields
        return [shared | key for key in keys]

    def _claim(self) -> str:
        """The unverified access key, shortened if it may be a secret key in the wrong place."""
        claim = self._claimed_access_key
        if not claim and self.head is not None:
            claim = _named_access_key(self.head)
        return claim if len(claim) <= _CLAIM_CHARS_MAX else shortened_claim(claim)


def shortened_claim(claim: str) -> str:
    return f"{claim[:_CLAIM_PREFIX_CHARS]}..."


def _named_access_key(head: RequestHead) -> str:
    """The access key that a request names, even if its signature is expired or malformed."""
    header = head.headers.get("authorization", "")
    if found := _V2_CREDENTIAL.match(header):
        return found[1]
    found = _V4_CREDENTIAL.search(header)
    credential = found[1] if found else head.params.get("X-Amz-Credential", "")
    return credential.rsplit("/", _SCOPE_PARTS)[0] or head.params.get("AWSAccessKeyId", "")
