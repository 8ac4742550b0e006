"""Takes a parsed HTTP request through authentication and dispatch, and sends the response.

Every error becomes an S3 error document here, and nowhere else. The checks run in this order: HTTP
framing, the target, authentication, syntax and unsupported features, and finally whatever depends
on the catalog. See docs/internals/architecture.md.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from copy import replace
from typing import Final, Protocol

from sos.base.errors import BlobLost, Corruption, NotAllowed, OutcomeUnknown, Unavailable
from sos.base.limits import GIB, MIB, STREAMED_BYTES_MAX
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import REQUEST_ID, log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.model import ANONYMOUS
from sos.host.memory.memory_budget import MemoryBudget
from sos.s3.audit import ChangeAudit
from sos.s3.auth.authenticate import Authenticator
from sos.s3.auth.payload_hash import add_payload_hash, lacks_payload_hash
from sos.s3.console_redirect import console_redirect
from sos.s3.documents.control import render_control_error
from sos.s3.error_map import unavailable_error
from sos.s3.errors import (
    AccessDenied,
    BadRequest,
    InternalError,
    RequestHeaderSectionTooLarge,
    RequestTimeout,
    S3Error,
    ServiceUnavailable,
    SlowDown,
)
from sos.s3.exchange import XML, Exchange, RawBody, RequestIds, Response
from sos.s3.handlers.bucket_config import SettingHandlers
from sos.s3.handlers.post import PostHandlers
from sos.s3.http.connection import Connection
from sos.s3.http.head import RequestHead, parse_head, printable
from sos.s3.http.parser import WireError, WireHead, render_head
from sos.s3.http.proxies import TrustedProxies
from sos.s3.http.request_body import QUEUE_BYTES_MAX, ClientGone, ClientTimeout, RequestBody
from sos.s3.http.response import ResponseSender
from sos.s3.other_apis import MINIO_PREFIX, OtherApi
from sos.s3.probes import PROBE_PATHS, UNCOUNTED_HEADER, Probes
from sos.s3.protocol.encryption import customer_key_error
from sos.s3.protocol.retries import attempt_number
from sos.s3.protocol.xml import render_error
from sos.s3.request_log import RequestRecord
from sos.s3.routing.addressing import host_bucket, is_for_control, may_name_bucket
from sos.s3.routing.target import Target, parse_target
from sos.s3.settings import S3Settings
from sos.s3.tracer import Tracer
from sos.s3.traffic_counters import TrafficCounters
from sos.s3.upload_health import UploadHealth
from sos.service.encryption.key_requests import CustomerKeyError
from sos.shared.dates import format_http_date

# An unread body occupies two TLS buffers, which never shrink, and its own queue.
_TLS_COPIES: Final = 3
_TLS_BYTES_MAX: Final = 2 * MIB
# A failed HEAD has no error document, so a header names the region (S3 API: HeadBucket).
_STATUSES_WITH_REGION: Final = (400, 403)
_BODYLESS: Final = frozenset({204, 304})  # RFC 9110, 15.3.5, 15.4.5
# AWS SDKs ignore Retry-After. They read this header, in milliseconds, and retry twice by default.
_WAIT_FOR_START: Final = (("x-amz-retry-after", "3000"),)
_HOLD_S_MAX: Final = 30.0
_BLOB_LOST: Final = (
    "The object's data is missing or damaged on every node. An operator can restore it from a "
    "backup with `sos restore --missing`."
)
_OUT_OF_MEMORY: Final = "This node is out of memory. Please try again, or ask another node."


class Folders(Protocol):
    """The folders in a volume that stand for buckets."""

    def may_affect(self, target: Target) -> bool:
        """Whether a new folder could change the request's outcome."""

    async def scan(self) -> None:
        """Create the buckets of new folders, and remove the folders of deleted buckets."""


class S3App:
    """Answers S3 requests. Until ``open`` is called, a request gets 503 or is held.

    ``shows_index`` is for tests: it adds the served log index to responses as ``x-sos-index``.
    """

    def __init__(
        self,
        *,
        settings: S3Settings,
        ids: IdSource,
        metrics: Metrics,
        clock: Clock,
        shows_index: bool = False,
        streamed_bytes_max: int = STREAMED_BYTES_MAX,
        is_memory_short: Callable[[], bool] = lambda: False,
        tls_bytes_max: int = GIB,
        other_domains: Callable[[], Awaitable[tuple[str, ...]]] | None = None,
        trusted_proxies: Sequence[str] = (),
        tracer: Tracer | None = None,
        upload_health: UploadHealth | None = None,
    ) -> None:
        """``tls_bytes_max`` limits the memory that TLS read-ahead uses for all request bodies.

        ``other_domains`` returns the virtual-host domains that only other members serve.
        """
        self.probes = Probes(settings.domains)
        self.start_ended = asyncio.Event()  # The gateway serves, or is stopping.
        self._folders: Folders | None = None
        self._proxies = TrustedProxies(trusted_proxies)
        self._has_proxies = bool(trusted_proxies)
        self._other_domains = other_domains
        self._tls_memory = MemoryBudget(tls_bytes_max)
        self._upload_health = upload_health or UploadHealth(clock)
        self._is_memory_short = is_memory_short
        self._clock = clock
        self._tracer = tracer or Tracer(clock, ids)
        self._authenticator: Authenticator | None = None
        self._dispatch: Callable[[Exchange], Awaitable[Response]] | None = None
        self._cors: SettingHandlers | None = None
        self._forms: PostHandlers | None = None
        self._other_apis: Sequence[OtherApi] = ()
        self._settings = settings
        self._ids = RequestIds(ids)
        self._sender = ResponseSender(streamed_bytes_max)
        self._shows_index = shows_index
        self._date_s = 0
        self._date_text = ""
        self.traffic = TrafficCounters(metrics)

    def open(
        self,
        authenticator: Authenticator,
        dispatch: Callable[[Exchange], Awaitable[Response]],
        *,
        cors: SettingHandlers,
        forms: PostHandlers,
        other_apis: Sequence[OtherApi] = (),
        host_id_prefix: str = "",
        folders: Folders | None = None,
    ) -> None:
        """Start serving requests. Call this once the cluster is formed."""
        self._authenticator = authenticator
        self._dispatch = dispatch
        self._cors = cors
        self._forms = forms
        self._other_apis = other_apis
        self._ids.start_host_ids_with(host_id_prefix)
        self._folders = folders
        self.start_ended.set()

    # --- called by a connection -------------------------------------------------------------------
    async def handle(
        self,
        wire: WireHead,
        body: RequestBody,
        connection: Connection,
        serve: Callable[[WireHead, RequestBody, RequestRecord], Awaitable[Response]] | None = None,
    ) -> None:
        """Answer one request, with ``serve`` if it is not for the S3 port. Never raises."""
        request_id = self._ids.next()
        context = REQUEST_ID.set(request_id)
        started = time.perf_counter()
        record = RequestRecord(
            request_id,
            body,
            connection,
            connection.address,
            connection.scheme,
            connection.tls_version,
            connection.is_private,
        )
        traffic = self.traffic
        if is_arriving := not body.complete:
            traffic.follow(record)
            self._upload_health.began(record, body)
        try:
            try:
                response = await (serve or self._serve)(wire, body, record)
                if self._upload_health.has_series:
                    self._upload_health.succeeded(record, wire)
            except ClientGone:
                raise
            except Exception as error:  # noqa: BLE001 - even a bug gets an error document
                response = self._failure_response(error, wire, connection, record)
            if record.cors or self._shows_index:
                response = self._with_extra_headers(response, wire, record)
            status = response.status
            if record.audit is not None and not record.error_code:
                record.audit.note_response(response.headers)
            closes = connection.response_closes()
            head = self._render(response, request_id, closes=closes)
            record.sent_from = connection.written_bytes + len(head)
            has_body = wire.method != "HEAD" and status not in _BODYLESS
            if response.stream is not None:
                traffic.follow(record)
                await self._send_stream(head, response, connection, has_body=has_body)
            elif response.chunks is not None:
                traffic.follow(record)
                await _send_chunks(head, response.chunks, connection, is_chunked=not closes)
            elif has_body:
                connection.write_soon(head + response.body)
                await connection.drain()
            else:
                connection.write_soon(head)
        except ClientGone:
            status = 499  # only logged, because the client has disconnected
            if self._dispatch is None:
                connection.abort()  # The gateway did not start while the request was held.
        except (Corruption, Unavailable) as error:
            log.warning("s3.stream.cut", resource=record.resource, reason=str(error))
            status = 500
            record.error_code = InternalError.code
            connection.abort()  # the head was sent, so only an abort can signal the failure
        except Exception as error:  # noqa: BLE001 - a bug; abort the connection
            log.error("s3.request.failed", error=repr(error), operation=record.operation)
            status = 500
            record.error_code = InternalError.code
            connection.abort()
        finally:
            REQUEST_ID.reset(context)
            traffic.end(record)
            if is_arriving:
                self._upload_health.ended(record)
            if record.waiting_since_s is not None:
                connection.stop_waiting()
        record.session = None  # the session refers to the record, which would be a cycle
        if record.is_probe:  # a 503 from a probe must not count as a failed S3 request
            return
        ended = time.perf_counter()
        seconds = ended - started
        traffic.requests.add(1, record.operation, str(status))
        # Time spent waiting for events is not latency.
        waited_s = 0.0 if record.waiting_since_s is None else ended - record.waiting_since_s
        traffic.seconds.observe(seconds - waited_s, record.operation)
        if log.is_enabled("info") or self._tracer.recordings:
            fields = record.log_fields(wire, status, seconds)
            if record.audit is not None:
                for line in record.key_lines(fields):
                    log.info_soon("s3.key.done", line)
            log.info_soon("s3.request.done", fields)
            if self._tracer.recordings:
                self._tracer.record(fields, seconds - waited_s)

    def refuse(self, error: WireError | ClientTimeout, connection: Connection) -> None:
        """Answer input that is malformed or has timed out. Never raises."""
        failure: S3Error
        if isinstance(error, ClientTimeout):
            failure = RequestTimeout(close=True)
        elif error.too_large:
            failure = RequestHeaderSectionTooLarge("8192", close=True)
        else:
            failure = BadRequest(
                message=f"An error occurred when parsing the HTTP request: {error}"
            )
        connection.close_after_response()
        request_id = self._ids.next()
        response = self._error_response(failure, "", request_id)
        connection.write(self._render(response, request_id, closes=True) + response.body)
        self.traffic.requests.add(1, "None", str(failure.status))

    def count_refused(self) -> None:
        """Count the 503 for a connection that was rejected at the connection limit."""
        self.traffic.requests.add(1, "None", "503")

    # --- one request ----------------------------------------------------------------------------
    def _failure_response(
        self, error: Exception, wire: WireHead, connection: Connection, record: RequestRecord
    ) -> Response:
        """Turn the error that is being handled into a response."""
        failure = _as_s3_error(error, wire, record)
        record.error_code = failure.code
        if self._dispatch is not None:  # A node that is still starting reports that separately.
            self._upload_health.failed(record, wire, failure, error)
        if failure.close:
            connection.close_after_response()
        if record.render_error is not None:
            return record.render_error(failure, record)
        if record.head is not None and is_for_control(record.head):
            return self._control_error_response(failure, record.request_id)
        response = self._error_response(failure, record.resource, record.request_id)
        if wire.method == "HEAD" and failure.status in _STATUSES_WITH_REGION:
            region = ("x-amz-bucket-region", self._settings.region)
            response = replace(response, headers=[*response.headers, region])
        return response

    def _with_extra_headers(
        self, response: Response, wire: WireHead, record: RequestRecord
    ) -> Response:
        """Add the CORS headers and the served index, also to an error."""
        headers = [*response.headers]
        if wire.method != "OPTIONS":
            headers += record.cors
        if self._shows_index and record.session and (index := record.session.served_index):
            headers.append(("x-sos-index", str(index)))
        return replace(response, headers=headers)

    async def _serve(self, wire: WireHead, body: RequestBody, record: RequestRecord) -> Response:
        head = record.head = parse_head(wire)
        record.resource = printable(head.path)
        if self._dispatch is None and self._holds(head.path, record):
            await self._wait_for_start(body)
        if head.path in PROBE_PATHS and (probed := await self.probes.answer(head)) is not None:
            record.is_probe = True
            return probed
        record.is_probe = record.is_private and UNCOUNTED_HEADER in head.headers
        if self._has_proxies or record.is_private:
            origin = self._proxies.client_behind(
                record.address, record.scheme, head.headers, is_private=record.is_private
            )
            if origin is not None:
                record.address, record.scheme = origin
                record.tls_version = ""  # the connection's version is that of the proxy
        if self._authenticator is not None and may_name_bucket(
            host := head.headers.get("host", "")
        ):
            body.is_throttled = True
            await self._check_host(host)
        if head.path == "/" or head.path.startswith(MINIO_PREFIX):
            answer = await self._serve_other_api(head, body, record)
            if answer is not None:
                return answer
        target = parse_target(head, self._settings)
        record.operation = target.label
        record.bucket = target.bucket
        record.key = target.key
        if head.method not in ("GET", "HEAD") and target.declaration is not None:
            record.audit = ChangeAudit(target.declaration, head.headers)
        if self._authenticator is None or self._dispatch is None:
            raise _starting()
        body.is_throttled = True  # until its TLS memory is reserved
        if self._folders is not None and self._folders.may_affect(target):
            await self._folders.scan()
        if "origin" in head.headers and self._cors is not None:
            record.cors = await self._cors.cors_headers(head, target)
            if target.is_preflight:
                return await self._cors.preflight(head, target)
        if target.is_form_upload and self._forms is not None:
            # Authenticate before reserving memory. Otherwise unauthenticated clients could hold the
            # budget by stalling.
            store = await self._forms.authorize_form(head, target, body, record)
            ahead_bytes = self._reserve_tls_memory(body)
            try:
                return await store()
            finally:
                self._tls_memory.release(ahead_bytes)
        raw_body: RawBody = body
        if self._settings.minio_compat and lacks_payload_hash(head):
            head, raw_body = await add_payload_hash(head, body)
        ahead_bytes = 0 if body.complete else self._reserve_tls_memory(body)
        try:
            verified, caller = await self._authenticator.authenticate(head, target)
            if verified.access_key != ANONYMOUS:
                record.note_caller(caller)
            response = await self._dispatch(
                Exchange(
                    head,
                    target,
                    verified,
                    caller.service_id,
                    caller,
                    raw_body,
                    record,
                    self._is_memory_short,
                )
            )
        finally:
            if ahead_bytes:
                self._tls_memory.release(ahead_bytes)
        if self._folders is not None and target.label == "DeleteBucket":
            await self._folders.scan()
        return response

    async def _serve_other_api(
        self, head: RequestHead, body: RequestBody, record: RequestRecord
    ) -> Response | None:
        """Answer a request for an API that shares the S3 port. Return None for an S3 request."""
        if head.path == "/" and (redirect := console_redirect(head, self._settings)) is not None:
            return redirect
        for api in self._other_apis:
            if api.claims(head):
                record.render_error = api.error_response
                body.is_throttled = True
                return await api.answer(head, body, record)
        if self._dispatch is None and (head.method, head.path) == ("POST", "/"):
            raise _starting()  # The S3 answer would be a 405, which an STS client does not retry.
        return None

    def _holds(self, path: str, record: RequestRecord) -> bool:
        """Whether to hold a request until the gateway serves, instead of answering 503.

        Health checks that were written for MinIO take any answer as readiness. SOS's own clients
        read the status, so their requests are never held.
        """
        is_own = record.is_private or path.startswith("/_sos/")
        return self._settings.holds_early_requests and not is_own

    async def _wait_for_start(self, body: RequestBody) -> None:
        """Hold a request until the gateway serves. Raises: ClientGone to leave it unanswered."""
        body.is_throttled = True
        with suppress(TimeoutError):
            await asyncio.wait_for(self.start_ended.wait(), _HOLD_S_MAX)
        if self._dispatch is None:
            raise ClientGone

    async def _check_host(self, host: str) -> None:
        """Reject a virtual-hosted request for a domain that only other members serve.

        Parsed as path style, it would address the wrong bucket. Raises: ServiceUnavailable,
        Unavailable.
        """
        if self._other_domains is None or host_bucket(host, self._settings.domains):
            return
        if host_bucket(host, await self._other_domains()):
            raise ServiceUnavailable(
                message="Other nodes serve this host as a bucket; this one was started without"
                " their --s3-domain.",
                close=True,
            )

    def _reserve_tls_memory(self, body: RequestBody) -> int:
        """Reserve memory for the TLS read-ahead of ``body``, and start receiving the body.

        The caller must release the returned number of bytes. Raises: SlowDown.
        """
        ahead_bytes = _tls_ahead_bytes(body) if self._settings.scheme == "https" else 0
        if ahead_bytes > self._tls_memory.free_bytes:
            raise SlowDown(message="No memory is left for another upload.", close=True)
        self._tls_memory.take(ahead_bytes)
        body.is_throttled = False
        return ahead_bytes

    def _error_response(self, error: S3Error, resource: str, request_id: str) -> Response:
        document = render_error(
            error, resource=resource, request_id=request_id, host_id=self._ids.host_id(request_id)
        )
        body = document.encode() if isinstance(document, str) else document
        return Response(status=error.status, headers=[XML, *error.headers], body=body)

    def _control_error_response(self, error: S3Error, request_id: str) -> Response:
        host_id = self._ids.host_id(request_id)
        body = render_control_error(error, request_id=request_id, host_id=host_id)
        return Response(status=error.status, headers=[XML, *error.headers], body=body)

    # --- the answer -----------------------------------------------------------------------------
    def _render(self, response: Response, request_id: str, *, closes: bool) -> bytes:
        if (now_s := self._clock.wall_ms() // 1000) != self._date_s:
            self._date_s = now_s
            self._date_text = format_http_date(now_s)
        own_lines = (
            f"x-amz-request-id: {request_id}\r\nx-amz-id-2: {self._ids.host_id(request_id)}\r\n"
            f"Date: {self._date_text}\r\nServer: SOS\r\n"
        )
        length = response.content_length
        if response.chunks is not None:
            # Closing the connection also ends a body, and HTTP/1.0 has no other way.
            own_lines += "" if closes else "Transfer-Encoding: chunked\r\n"
        elif response.status not in _BODYLESS:
            own_lines += f"Content-Length: {len(response.body) if length is None else length}\r\n"
        if closes:
            own_lines += "Connection: close\r\n"
        return render_head(response.status, response.headers, own_lines)

    async def _send_stream(
        self, head: bytes, response: Response, connection: Connection, *, has_body: bool
    ) -> None:
        """Write the head and the streamed body. Raises: ClientGone; whatever the stream raises."""
        stream = response.stream
        length = response.content_length
        assert stream is not None
        connection.write_soon(head)  # It leaves together with the first piece.
        try:
            if has_body:
                assert length is not None, "a streamed response must have a length"
                await self._sender.send(stream, length, connection)
        finally:
            await stream.aclose()


async def _send_chunks(
    head: bytes, chunks: AsyncGenerator[bytes], connection: Connection, *, is_chunked: bool
) -> None:
    """Write the head and a body of unknown length (RFC 9112, 7.1). Raises: ClientGone."""
    connection.write(head)
    async with aclosing(chunks):
        async for chunk in chunks:
            connection.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if is_chunked else chunk)
            await connection.drain()
    if is_chunked:
        connection.write(b"0\r\n\r\n")


def _starting() -> ServiceUnavailable:
    # Close the connection, so that a load balancer can send the retry to another node.
    return ServiceUnavailable(
        message="This node is starting, or its cluster is not formed yet.",
        headers=_WAIT_FOR_START,
        close=True,
    )


def _as_s3_error(error: Exception, wire: WireHead, record: RequestRecord) -> S3Error:
    """Return the client's answer to the error that is being handled, and log an internal cause."""
    match error:
        case S3Error():
            return error
        case Unavailable():
            log.debug("s3.request.unavailable", reason=str(error))
            return unavailable_error(error, is_retry=attempt_number(wire.headers) > 1)
        case NotAllowed():
            return error.answer if isinstance(error.answer, S3Error) else AccessDenied()
        case CustomerKeyError():
            return customer_key_error(error)
        case OutcomeUnknown():
            log.warning("s3.request.unknown", operation=record.operation, reason=str(error))
        case Corruption():
            log.error("s3.object.damaged", resource=record.resource, reason=str(error))
            if isinstance(error, BlobLost):
                return InternalError(message=_BLOB_LOST)
        case MemoryError():
            log.error("s3.request.memory", operation=record.operation)
            if wire.method in ("GET", "HEAD"):  # a read has changed nothing, so a retry is safe
                return SlowDown(message=_OUT_OF_MEMORY)
        case _:
            log.error(
                "s3.request.bug", error=repr(error), operation=record.operation, exc_info=True
            )
    return InternalError()


def _tls_ahead_bytes(body: RequestBody) -> int:
    """The memory that TLS may use for ``body``. Small bodies count as 0, so they never starve."""
    coming = body.remaining_bytes
    return 0 if coming <= QUEUE_BYTES_MAX else int(min(_TLS_COPIES * coming, _TLS_BYTES_MAX))
