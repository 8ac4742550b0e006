"""The client of a mirror's source. See ``sos.s3.routing.operations.mirror``.

This module imports aiohttp, so load it on first use.
"""

import asyncio
import html
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from typing import Final, Self

import aiohttp
from yarl import URL

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.errors import Conflict, SosError
from sos.base.limits import KIB, MIB
from sos.base.packing import PackingError
from sos.base.reporting.log_text import printable
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock
from sos.blob.rate_limit import Throttle, unthrottled
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, MirrorSource
from sos.catalog.schema.security.master_keys import plain_secret
from sos.catalog.store.reading.views import View
from sos.net.http_client import cause_of, open_session
from sos.net.trust import context_trusting
from sos.service.ingest.messages import decode
from sos.service.mirror.messages import (
    CONTENT_TYPE,
    MESSAGE_BYTES_MAX,
    PROTOCOL_LEVEL,
    WAIT_S_MAX,
    Buckets,
    Round,
    sealing_key,
)
from sos.shared.signer import Credentials, Signer, encode_query, object_path
from sos.shared.signing_keys import EMPTY_SHA256

Arguments = Mapping[str, str | int | None]  # Query arguments. A value of None is not sent.

_SILENCE_S_MAX: Final = WAIT_S_MAX + 10
# Limits how far into the future a malicious source can have requests signed.
_SKEW_MS_MAX: Final = 86_400_000
_QUOTED_CHARS_MAX: Final = 300
_ERROR_FIELD: Final = re.compile(r"<(Code|Message|Region|ServerTime)>([^<]{0,1000})")
_NOT_SOS: Final = "the source is not the S3 port of an SOS cluster that supports mirrors"
_CAUSES: Final = {
    "InvalidAccessKeyId": "the source does not accept the access key",
    "SignatureDoesNotMatch": "the source rejects the secret key",
    "AccessDenied": (
        "the key may not mirror the bucket: it needs the policy SOSMirrorAccess, and no Deny may "
        "keep it from listing or reading"
    ),
    "NoSuchBucket": "the bucket does not exist at the source",
}


class MirrorError(SosError):
    """Explains to the operator why a mirror cannot advance.

    ``code`` is the source's S3 error code, if it sent one.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class OlderSource(MirrorError):
    """The source's answer shows that this release cannot follow it."""

    def __init__(self) -> None:
        super().__init__(
            "the source runs a release before 0.9.0: upgrade all of its nodes; a mirror keeps its "
            "copy until then, and continues by itself"
        )


def mirror_name(view: View, mirror: MirrorRecord) -> str:
    """Return the id under which the source keeps the mirror's snapshots."""
    return f"{view.formation().cluster_id.hex()}-{mirror.mirror_id:x}"


class SourceClient:
    """The connections to one source. Use it as a context manager. Calls raise MirrorError."""

    def __init__(
        self,
        source: MirrorSource,
        master_keys: KeyWrapper,
        clock: Clock,
        throttle: Throttle = unthrottled,
    ) -> None:
        """Raises: MasterKeyUnavailable."""
        secret_key = plain_secret(source.secret, master_keys).decode()
        self.sealing_key = sealing_key(secret_key)
        self._url = URL(source.url).origin()
        self._credentials = Credentials(source.access_key, secret_key)
        self._ca_pem = source.ca.decode(errors="ignore")
        self._clock = clock
        # When the source last served or refused a request. A 5xx status does not count, because it
        # can come from a proxy.
        self.answered_s: float | None = None
        self._throttle = throttle
        self._skew_ms = 0  # The source accepts only signatures that are dated by its own clock.
        # A message counts against the bandwidth limit before the next request. Delaying the message
        # itself would make its content stale.
        self._unthrottled_bytes = 0
        self._signer = Signer("us-east-1")  # A source in another region names it in its error.

    async def __aenter__(self) -> Self:
        tls = await asyncio.to_thread(context_trusting, self._ca_pem)
        # There is no connection limit, because each idle mirror holds a connection for its long
        # poll.
        self._session = open_session(tls, {}, connections_max=0)
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._session.close()

    async def buckets(self) -> Buckets:
        # A source of 0.9.0 names the skipped buckets only on request.
        offered = await self.call(Buckets, "GET", "", {"x-skipped": 1})
        if offered.skipped is None:
            raise OlderSource
        return offered

    async def describe(self, bucket: str, lineage: str | None = None) -> Round:
        """Return a round that has only the bucket's description."""
        # An older source takes a snapshot. The separate, short lease keeps that snapshot from
        # replacing those of a mirror.
        arguments: Arguments = {
            "mirror": "description",
            "lease-s": 1,
            "lineage": lineage,
            "x-describe": 1,
            "x-level": PROTOCOL_LEVEL,
        }
        offer = await self.call(Round, "POST", bucket, arguments)
        if offer.snapshot:
            raise OlderSource
        if offer.description is None:
            raise MirrorError("the source did not describe the bucket")
        return offer

    async def release(self, bucket: str, mirror: str) -> None:
        """Delete the source's snapshots of one mirror."""
        (await self._send("POST", bucket, {"sos-mirror-release": "", "mirror": mirror})).release()

    async def call[T](
        self,
        kind: type[T],
        method: str,
        bucket: str,
        arguments: Arguments,
        operation: str = "sos-mirror",
    ) -> T:
        """Send one request, and return the message of its response."""
        async with await self._send(method, bucket, {operation: "", **arguments}) as response:
            if response.content_type != CONTENT_TYPE:
                raise MirrorError(_NOT_SOS)
            data = await _read_whole(response)
        self._unthrottled_bytes += len(data)
        try:
            return decode(kind, data)
        except PackingError as error:
            raise MirrorError("the source sent an invalid message") from error

    async def body(
        self, bucket: str, arguments: Arguments, size_bytes: int
    ) -> AsyncGenerator[bytes]:
        """Yield an object's stored bytes. After a short outage, continue at the same offset."""
        start = 0
        backoff = Backoff(0.25, 4.0)
        deadline_s = self._clock.monotonic() + _SILENCE_S_MAX
        chunk_bytes = MIB if self._throttle is unthrottled else 16 * KIB
        while start < size_bytes:
            query = {"sos-mirror-body": "", **arguments, "start": start}
            try:
                async with await self._send("GET", bucket, query) as response:
                    while chunk := await _receive(response.content.read(chunk_bytes)):
                        start += len(chunk)
                        if start > size_bytes:
                            raise MirrorError("the source sent a body that is too long", "TooLong")
                        backoff.reset()
                        self.answered_s = self._clock.monotonic()
                        await self._throttle(len(chunk))
                        yield chunk
                        deadline_s = self._clock.monotonic() + _SILENCE_S_MAX
                return
            except MirrorError as error:
                is_transient = error.code in ("", "SlowDown", "ServiceUnavailable")
                if not is_transient or self._clock.monotonic() >= deadline_s:
                    raise
                await asyncio.sleep(backoff.next_pause_s())

    async def _send(
        self, method: str, bucket: str, arguments: Arguments, *, corrections: int = 2
    ) -> aiohttp.ClientResponse:
        """Return a successful response, whose body is unread."""
        unthrottled_bytes = self._unthrottled_bytes
        self._unthrottled_bytes = 0
        await self._throttle(unthrottled_bytes)
        path = object_path(bucket)
        query = [(name, str(value)) for name, value in arguments.items() if value is not None]
        headers = self._signer.sign(
            self._credentials,
            method=method,
            host=self._url.host_port_subcomponent or "",
            path=path,
            query=query,
            headers={},
            payload_hash=EMPTY_SHA256,
            now_ms=self._clock.wall_ms() + self._skew_ms,
        )
        url = URL(f"{self._url}{path}?{encode_query(query)}", encoded=True)
        response = await _receive(
            self._session.request(method, url, headers=headers, allow_redirects=False)
        )
        if response.status < 300:
            self.answered_s = self._clock.monotonic()
            return response
        async with response:
            document = (await _read_whole(response)).decode(errors="replace")
        fields = {name: html.unescape(text) for name, text in _ERROR_FIELD.findall(document)}
        if "Code" in fields and response.status < 500:
            self.answered_s = self._clock.monotonic()
        if corrections and self._correct_signing(fields):
            return await self._send(method, bucket, arguments, corrections=corrections - 1)
        raise _refusal(response.status, fields)

    def _correct_signing(self, error: Mapping[str, str]) -> bool:
        """Adopt the region or the time that an error names, and return whether to sign again.

        A time that is more than a day from the local clock is ignored.
        """
        if "Region" in error:
            self._signer = Signer(quoted(error["Region"]))
            return True
        with suppress(KeyError, ValueError, OverflowError):
            source_ms = int(datetime.fromisoformat(error["ServerTime"]).timestamp() * 1000)
            if abs(skew_ms := source_ms - self._clock.wall_ms()) <= _SKEW_MS_MAX:
                self._skew_ms = skew_ms
                return True
        return False


@asynccontextmanager
async def operator_client(
    source: MirrorSource, master_keys: KeyWrapper, clock: Clock
) -> AsyncIterator[SourceClient]:
    """Provide a client without a bandwidth limit for an admin request. Raises: Conflict."""
    try:
        async with SourceClient(source, master_keys, clock) as client:
            yield client
    except MirrorError as error:
        raise Conflict(str(error)) from error


async def _receive[T](step: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout(_SILENCE_S_MAX):
            return await step
    except aiohttp.ClientPayloadError as error:
        raise MirrorError("the source's response was cut off") from error
    except (OSError, ValueError, aiohttp.ClientError) as error:
        raise MirrorError(f"cannot reach the source: {cause_of(error, _SILENCE_S_MAX)}") from error


async def _read_whole(response: aiohttp.ClientResponse) -> bytes:
    data = bytearray()
    while chunk := await _receive(response.content.readany()):
        data += chunk
        if len(data) > MESSAGE_BYTES_MAX:
            raise MirrorError("the source sent a message that is too long")
    return bytes(data)


def _refusal(status: int, fields: Mapping[str, str]) -> MirrorError:
    code = quoted(fields.get("Code", ""))
    if not code:
        cause = _NOT_SOS if status < 500 else "the source is unavailable"
        return MirrorError(f"{cause} (HTTP {status})")
    cause = _CAUSES.get(code) or f"the source reports: {quoted(fields.get('Message', ''))}"
    return MirrorError(f"{cause} ({code})", code)


def quoted(text: str) -> str:
    """Make text from the source safe to show."""
    return printable(text[:_QUOTED_CHARS_MAX])
