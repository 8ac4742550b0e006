"""The S3 operations that a run needs, and the interpretation of their responses."""

import asyncio
import copy
import html
import os
import re
import socket
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from enum import Enum
from urllib.parse import quote, urlsplit

from msgspec import Struct

from sos.tools.checkers.prove.client import (
    Connection,
    ConnectionLost,
    Credentials,
    HttpResponse,
    InvalidResponse,
    encode_key,
)

_ANSWER_BYTES_MAX = 32 * 1024 * 1024  # no object of a run exceeds 6 MiB
Headers = tuple[tuple[str, str], ...]
_NOT_KNOWN = frozenset(
    {"NotImplemented", "MethodNotAllowed", "NotSupported", "UnsupportedOperation"}
)
# A 404 with one of these codes describes the key. Any other concerns the bucket or the address.
_ABSENT = frozenset({"NoSuchKey", "NoSuchUpload", "NoSuchVersion", "NotFound"})
NO_BUCKET = "404 NoSuchBucket"  # a value of ``Outcome.reason``
_LOST = "connection lost before the response"  # a value of ``Outcome.reason``
_TRIES_MAX = 5
_BAD_PARTS = frozenset({"InvalidPart", "InvalidPartOrder"})


class OutcomeKind(Enum):
    """What is known about the effect of a request."""

    DEFINITE = "told"  # it took effect, or the response says why the state did not allow it
    REFUSED = "refused"  # it had no effect, and the response says nothing about the state
    UNSUPPORTED = "unsupported"  # the store does not implement it
    UNKNOWN = "unknown"  # it may have taken effect, or may do so later


class Entry(Struct, frozen=True, kw_only=True):
    """One row of a LIST or of ListParts."""

    etag: str
    size: int


class Outcome(Struct, frozen=True, kw_only=True):
    """The interpreted response to one request.

    A definite outcome has a ``result``: "ok", or "404", "412" or "400" if the state did not allow
    the request. Any other outcome has a short ``reason``.
    """

    fate: OutcomeKind
    result: str = ""
    reason: str = ""
    etag: str = ""
    body: bytes = b""
    size: int = 0
    text: str = ""
    entries: dict[str, Entry] = {}
    repeated: tuple[str, ...] = ()  # keys that were listed more than once
    is_truncated: bool = False  # another page follows
    next_token: str = ""
    # The response may have come from a proxy in front of the store.
    is_doubtful: bool = False

    @property
    def is_busy(self) -> bool:
        """Whether the same request may succeed a little later."""
        return self.reason[:3] in ("429", "500", "503")

    @property
    def is_ok(self) -> bool:
        return self.fate is OutcomeKind.DEFINITE and self.result == "ok"


class Endpoint(Struct, frozen=True, kw_only=True):
    """The address of a store. ``name`` is the address as the user gave it.

    ``refuses_by_503`` means that the store guarantees that a write answered with 503 had no effect.
    """

    name: str
    host: str
    port: int
    tls: ssl.SSLContext | None = None
    refuses_by_503: bool = False


def parse_endpoint(text: str, tls: ssl.SSLContext) -> Endpoint:
    """Parse ``http://HOST[:PORT]`` or ``https://HOST[:PORT]``. Raises: ValueError."""
    parts = urlsplit(text if "://" in text else f"http://{text}")
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError(f"{text!r} is not an endpoint: use http://HOST:PORT or https://HOST:PORT")
    if parts.path.strip("/") or parts.query or parts.username:
        raise ValueError(f"{text!r}: an endpoint must not have a path or a user")
    try:
        parts.hostname.encode("idna")
    except UnicodeError as error:
        raise ValueError(f"{text!r}: invalid host name") from error
    is_tls = parts.scheme == "https"
    return Endpoint(
        name=f"{parts.scheme}://{parts.netloc}", host=parts.hostname,
        port=parts.port or (443 if is_tls else 80), tls=tls if is_tls else None,
    )  # fmt: skip


def xml_text(document: str, tag: str) -> str:
    """Return the text of the first element named ``tag``, or "" if there is none."""
    found = re.search(rf"<{tag}>([^<]*)</{tag}>", document)
    return _printable(html.unescape(found[1])) if found else ""


def xml_rows(document: str, element: str) -> Iterator[str]:
    """Yield the content of each ``element``, in linear time for any document."""
    for piece in document.split(f"</{element}>")[:-1]:
        _, is_begun, row = piece.partition(f"<{element}>")
        if is_begun:
            yield row


def _printable(text: str) -> str:
    """Replace control characters, so that text from the store is safe to print."""
    return "".join(character if character.isprintable() else " " for character in text)


def _strong(etag: str) -> str:
    """Strip the quotes, and the weak prefix that a proxy may add. S3 has no weak ETags."""
    return etag.removeprefix("W/").strip('"')


def _number(text: str) -> int | None:
    """Parse a size or a part number, or return None. ``str.isdigit`` would accept too much."""
    return int(text) if re.fullmatch("[0-9]{1,18}", text) else None


def _entries(document: str, element: str, key_tag: str) -> list[tuple[str, Entry]]:
    found = []
    for row in xml_rows(document, element):
        size = _number(xml_text(row, "Size") or "0")
        etag = _strong(xml_text(row, "ETag"))
        entry = Entry(etag=etag, size=-1 if size is None else size)
        found.append((xml_text(row, key_tag), entry))
    return found


class Store:
    """One client's connection to a bucket at one endpoint.

    Each call makes a single attempt, and reports a failure in its outcome instead of raising.
    """

    def __init__(
        self, endpoint: Endpoint, credentials: Credentials, bucket: str, *, timeout_s: float
    ) -> None:
        self.endpoint = endpoint
        self.bucket = bucket
        self._timeout_s = timeout_s
        self._connection = Connection(
            endpoint.host,
            endpoint.port,
            credentials,
            tag=endpoint.name,
            tls=endpoint.tls,
            answer_bytes_max=_ANSWER_BYTES_MAX,
        )

    def close(self) -> None:
        self._connection.close()

    def at(self, bucket: str) -> Store:
        """Return a store for another bucket, which shares this connection."""
        other = copy.copy(self)
        other.bucket = bucket
        return other

    # --- objects ---
    async def put(self, key: str, body: bytes, headers: Headers = ()) -> Outcome:
        return await self._ask("PUT", key, body=body, headers=headers)

    async def get(self, key: str) -> Outcome:
        return await self._ask("GET", key)

    async def head(self, key: str) -> Outcome:
        return await self._ask("HEAD", key)

    async def delete(self, key: str, headers: Headers = (), query: str = "") -> Outcome:
        return await self._ask("DELETE", key, headers=headers, query=query)

    async def copy(self, source: str, key: str) -> Outcome:
        header = ("x-amz-copy-source", f"/{self.bucket}/{encode_key(source)}")
        return _needs(await self._ask("PUT", key, headers=(header,)), "CopyObjectResult")

    async def list_keys(self, prefix: str = "", token: str = "") -> Outcome:
        """List the first page, or the page of the continuation ``token``."""
        after = f"continuation-token={quote(token, safe='')}&" if token else ""
        query = f"{after}list-type=2&prefix={quote(prefix, safe='')}"
        outcome = await self._ask("GET", query=query)
        return _listed(outcome, "ListBucketResult", "Contents", "Key")

    async def rename(self, source: str, key: str, token: str) -> Outcome:
        headers = (
            ("x-amz-client-token", token),
            ("x-amz-rename-source", f"/{self.bucket}/{encode_key(source)}"),
        )
        return await self._ask("PUT", key, query="renameObject", headers=headers)

    async def transact(self, document: bytes) -> Outcome:
        """Send an SOS transaction. The outcome's ``text`` is the response document."""
        return await self._ask("POST", query="sos-transaction", body=document)

    # --- uploads ---
    async def create_upload(self, key: str) -> Outcome:
        """Create an upload. The outcome's ``text`` is the upload id."""
        outcome = _needs(await self._ask("POST", key, query="uploads"), "UploadId")
        return _with_text(outcome, xml_text(outcome.text, "UploadId"))

    async def put_part(self, key: str, upload: str, number: int, body: bytes) -> Outcome:
        query = f"partNumber={number}&uploadId={quote(upload, safe='')}"
        return await self._ask("PUT", key, query=query, body=body)

    async def list_parts(self, key: str, upload: str) -> Outcome:
        """List the parts. The outcome's ``entries`` are keyed by part number."""
        outcome = await self._ask("GET", key, query=f"uploadId={quote(upload, safe='')}")
        listed = _listed(outcome, "ListPartsResult", "Part", "PartNumber")
        if any(_number(number) is None for number in listed.entries):
            return Outcome(fate=OutcomeKind.UNKNOWN, reason="a listing with an invalid PartNumber")
        return listed

    async def complete(self, key: str, upload: str, parts: tuple[tuple[int, str], ...]) -> Outcome:
        rows = "".join(
            f'<Part><PartNumber>{number}</PartNumber><ETag>"{etag}"</ETag></Part>'
            for number, etag in parts
        )
        body = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
        outcome = await self._ask(
            "POST", key, query=f"uploadId={quote(upload, safe='')}", body=body
        )
        return _needs(outcome, "CompleteMultipartUploadResult")

    async def abort(self, key: str, upload: str) -> Outcome:
        return await self._ask("DELETE", key, query=f"uploadId={quote(upload, safe='')}")

    # --- the bucket ---
    async def create_bucket(self, region: str) -> Outcome:
        body = ""
        if region != "us-east-1":  # CreateBucket requires the element to be absent for us-east-1
            inner = f"<LocationConstraint>{region}</LocationConstraint>"
            body = f"<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>"
        return await self._ask("PUT", body=body.encode())

    async def delete_bucket(self) -> Outcome:
        return await self._ask("DELETE")

    async def look(self, query: str) -> Outcome:
        """Send a GET for the bucket. The outcome's ``text`` is the response document."""
        return await self._ask("GET", query=query)

    async def call(self, method: str, query: str, headers: Headers = ()) -> Outcome:
        """Like ``look``, with any method."""
        return await self._ask(method, query=query, headers=headers)

    # --- one attempt ---
    async def _ask(
        self,
        method: str,
        key: str = "",
        *,
        query: str = "",
        body: bytes = b"",
        headers: Headers = (),
    ) -> Outcome:
        path = f"/{self.bucket}/{encode_key(key)}" if key else f"/{self.bucket}"
        try:
            answer = await self._connection.request(
                method, path, query=query, body=body, headers=headers, timeout_s=self._timeout_s
            )
        except InvalidResponse:
            return Outcome(fate=OutcomeKind.UNKNOWN, reason="a non-HTTP or oversized response")
        except ConnectionLost as error:
            if error.sent:
                return Outcome(fate=OutcomeKind.UNKNOWN, reason=_LOST)
            return Outcome(fate=OutcomeKind.REFUSED, reason=_connect_failure(error))
        except TimeoutError:
            return Outcome(
                fate=OutcomeKind.UNKNOWN, reason=f"no response within {self._timeout_s:.0f} s"
            )
        is_object = method == "GET" and bool(key) and not query
        if answer.status == 503 and self.endpoint.refuses_by_503:
            return Outcome(fate=OutcomeKind.REFUSED, reason="503")
        return classify_response(
            answer, is_about_key=bool(key), is_object=is_object, is_head=method == "HEAD"
        )


async def with_retries(ask: Callable[[], Awaitable[Outcome]]) -> Outcome:
    """Retry a few times while the store is busy or the connection is lost."""
    outcome = await ask()
    for attempt in range(_TRIES_MAX - 1):
        if not outcome.is_busy and outcome.reason != _LOST:
            break
        await asyncio.sleep(0.2 * 2**attempt)
        outcome = await ask()
    return outcome


def _connect_failure(error: ConnectionLost) -> str:
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"certificate not trusted ({cause.verify_message}): --ca FILE or --insecure"
    if isinstance(cause, ssl.SSLError):
        return f"TLS handshake failed ({cause.reason})"
    if isinstance(cause, socket.gaierror):
        return "no such host"
    if isinstance(cause, TimeoutError):
        return "no server responds at this address"
    if isinstance(cause, OSError):
        return (
            f"cannot connect: {(os.strerror(cause.errno) if cause.errno else str(cause)).lower()}"
        )
    return "connection closed immediately"


def classify_response(
    answer: HttpResponse, *, is_about_key: bool, is_object: bool = False, is_head: bool = False
) -> Outcome:
    """Interpret a response. A 503 is unknown, because S3 does not promise that it had no effect.

    ``is_object`` means that the body of a success is object data, not XML. A 404 without an S3
    error code proves nothing, because load balancers send it when they have no backend. The 404 for
    a HEAD never has a code, so S3's request id identifies it instead.
    """
    status = answer.status
    text = "" if is_object and status < 300 else answer.body.decode(errors="replace")
    code = xml_text(text[:4_000], "Code") if status >= 300 or "<Error>" in text[:200] else ""
    etag = _strong(_printable(answer.headers.get("etag", "")))
    if 200 <= status < 300 and not code:
        length = _number(answer.headers.get("content-length", ""))
        return Outcome(
            fate=OutcomeKind.DEFINITE, result="ok",
            etag=etag or _strong(xml_text(text[:4_000], "ETag")),
            body=answer.body, size=answer.body_bytes if length is None else length, text=text,
        )  # fmt: skip
    reason = f"{status} {code}".strip()
    if status == 412 or code == "PreconditionFailed":
        return Outcome(fate=OutcomeKind.DEFINITE, result="412")
    if status == 404 and is_about_key and code in _ABSENT:
        return Outcome(fate=OutcomeKind.DEFINITE, result="404")
    if status == 404 and is_head:
        is_doubtful = "x-amz-request-id" not in answer.headers
        return Outcome(fate=OutcomeKind.DEFINITE, result="404", is_doubtful=is_doubtful)
    if status == 404 and is_about_key and not code:
        return Outcome(fate=OutcomeKind.UNKNOWN, reason="404 without an S3 code")
    if code in _BAD_PARTS:
        return Outcome(fate=OutcomeKind.DEFINITE, result="400")
    if status in (405, 501) or code in _NOT_KNOWN:
        return Outcome(fate=OutcomeKind.UNSUPPORTED, reason=reason)
    if status in (408, 429) or status >= 500 or status < 300:
        return Outcome(fate=OutcomeKind.UNKNOWN, reason=reason)
    return Outcome(fate=OutcomeKind.REFUSED, reason=reason, text=text)


def _needs(outcome: Outcome, element: str) -> Outcome:
    """Treat a success as unknown if its document lacks ``element``."""
    if outcome.is_ok and f"<{element}" not in outcome.text:
        return Outcome(fate=OutcomeKind.UNKNOWN, reason=f"200 without a {element}")
    return outcome


def _listed(outcome: Outcome, document: str, element: str, key_tag: str) -> Outcome:
    outcome = _needs(outcome, document)
    if not outcome.is_ok:
        return outcome
    if not outcome.text.rstrip().endswith((f"</{document}>", "/>")):
        return Outcome(fate=OutcomeKind.UNKNOWN, reason=f"a truncated {document}")
    rows = _entries(outcome.text, element, key_tag)
    entries = dict(rows)
    if "" in entries:
        return Outcome(
            fate=OutcomeKind.UNKNOWN, reason=f"a listing with an entry that has no {key_tag}"
        )
    counts = Counter(key for key, _ in rows)
    repeated = tuple(key for key, count in counts.items() if count > 1)
    return Outcome(
        fate=OutcomeKind.DEFINITE, result="ok", text=outcome.text, entries=entries,
        repeated=repeated, is_truncated=xml_text(outcome.text, "IsTruncated") == "true",
        next_token=xml_text(outcome.text, "NextContinuationToken"),
    )  # fmt: skip


def _with_text(outcome: Outcome, text: str) -> Outcome:
    return Outcome(fate=outcome.fate, result=outcome.result, reason=outcome.reason, text=text)
