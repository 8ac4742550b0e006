"""The routes that download objects and folders as one zip archive.

A browser streams only a plain GET to disk, and hides its outcome from the page. The page therefore
posts the selection, lets the browser fetch the archive, and polls the progress.
"""

import asyncio
import secrets
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from email.utils import parsedate_to_datetime
from typing import Annotated, Final, Literal
from urllib.parse import unquote_plus

import aiohttp
import msgspec
from aiohttp import web
from msgspec import field
from msgspec.structs import asdict

from sos.base.limits import MIB
from sos.base.timing.clock import Clock
from sos.console.call import SILENCE_S_MAX, Call, read_json
from sos.console.responses import SECURITY_HEADERS, ConsoleError, respond_json
from sos.console.s3_client import S3Client, S3Reply, S3Request
from sos.console.s3_proxy import disposition
from sos.console.sessions import Session, Sessions
from sos.console.zip_format import ZipWriter

DOWNLOADS_MAX: Final = 12
OWNER_DOWNLOADS_MAX: Final = 3
_SELECTION_BYTES_MAX: Final = 4 * MIB
_START_S_MAX: Final = 60.0
_RESULTS_MAX: Final = 256
_RETRY_DELAYS_S: Final = (0.5, 1.0, 2.0, 4.0, 8.0)

_Name = Annotated[str, msgspec.Meta(max_length=1024)]
_Names = Annotated[list[_Name], msgspec.Meta(max_length=100_000)]


class _Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """``keys``, ``prefixes`` and the names in the archive are relative to ``folder``."""

    bucket: Annotated[str, msgspec.Meta(min_length=1, max_length=63)]
    folder: _Name = ""
    keys: _Names = []
    prefixes: _Names = []

    @property
    def archive_path(self) -> str:
        """A path such as ``bucket/folder.zip``, whose last segment names the downloaded file."""
        only_prefix = self.prefixes[0] if len(self.prefixes) == 1 and not self.keys else ""
        return f"{self.bucket}/{self.folder}{only_prefix}".rstrip("/") + ".zip"


class _Progress(msgspec.Struct, kw_only=True):
    state: Literal["waiting", "sending", "done", "failed"] = "waiting"
    objects: int = 0
    size_bytes: int = 0
    renamed: int = 0
    error: str = ""


class _Download(msgspec.Struct, kw_only=True):
    session: Session
    created_s: float
    selection: _Selection | None  # only while the download is waiting
    progress: _Progress = field(default_factory=_Progress)

    @property
    def is_active(self) -> bool:
        return self.progress.state in ("waiting", "sending")

    def fail(self, error: str) -> None:
        """Record the first cause of a failure. This does nothing after the download has ended."""
        if self.is_active:
            self.selection = None
            self.progress.state = "failed"
            self.progress.error = error


class ZipDownloads:
    """Serves the routes ``zip`` and ``zip/progress``. S3 authorizes every listing and read."""

    def __init__(self, sessions: Sessions, s3: S3Client, clock: Clock, *, directory: str) -> None:
        self._sessions = sessions
        self._s3 = s3
        self._clock = clock
        self._directory = directory
        self._downloads: dict[str, _Download] = {}

    async def prepare(self, call: Call) -> web.StreamResponse:
        """Accept a selection, and return the id with which this login can fetch it once."""
        selection = await read_json(call.raw, _Selection, _SELECTION_BYTES_MAX)
        if not (selection.keys or selection.prefixes):
            raise ConsoleError(400, "The selection is empty.")
        if not selection.folder and "" in selection.keys:
            raise ConsoleError(400, "A key is empty.")
        owners = [
            download.session.owner for download in self._downloads.values() if download.is_active
        ]
        if len(owners) >= DOWNLOADS_MAX or owners.count(call.session.owner) >= OWNER_DOWNLOADS_MAX:
            raise ConsoleError(429, "Too many zip downloads are running. Wait until one has ended.")
        download_id = secrets.token_urlsafe()
        self._downloads[download_id] = _Download(
            session=call.session, created_s=self._clock.monotonic(), selection=selection
        )
        return respond_json({"id": download_id})

    async def show_progress(self, call: Call) -> web.StreamResponse:
        return respond_json(asdict(self._find(call).progress))

    async def cancel(self, call: Call) -> web.StreamResponse:
        self._find(call).fail("You cancelled the download.")
        return respond_json({})

    async def send(self, call: Call) -> web.StreamResponse:
        """Stream the archive. A failure leaves the archive invalid, and aborts the connection."""
        download = self._find(call)
        selection = download.selection
        download.selection = None
        if selection is None:
            raise ConsoleError(410, "This download cannot be repeated. Start it in the console.")
        download.progress.state = "sending"
        response = web.StreamResponse(headers=SECURITY_HEADERS)
        response.content_type = "application/zip"
        response.headers["Content-Disposition"] = disposition("attachment", selection.archive_path)

        async def write(data: bytes) -> None:
            async with asyncio.timeout(SILENCE_S_MAX):
                await response.write(data)

        try:
            await response.prepare(call.raw)
            with closing(ZipWriter(write, self._directory)) as archive:
                await self._write_archive(call, selection, download, archive)
        except ConnectionError, TimeoutError:
            download.fail("The browser stopped receiving the download.")
        except (OSError, sqlite3.Error) as error:
            download.fail(f"The node cannot write to its data directory: {error}")
        finally:
            download.fail("The download was interrupted.")  # No effect if it has ended already.
            if download.progress.error and call.raw.transport is not None:
                call.raw.transport.abort()
        return response

    def remove_expired(self) -> None:
        """Stop the downloads that never started or whose login has ended, and drop old results."""
        for download in self._downloads.values():
            age_s = self._clock.monotonic() - download.created_s
            if not self._sessions.is_open(download.session):
                download.fail("The login has ended.")
            elif download.progress.state == "waiting" and age_s > _START_S_MAX:
                download.fail("The browser did not start the download.")
        ended = [name for name, download in self._downloads.items() if not download.is_active]
        for name in ended[:-_RESULTS_MAX]:
            del self._downloads[name]

    def _find(self, call: Call) -> _Download:
        download = self._downloads.get(call.raw.query.get("id", ""))
        if download is None or download.session is not call.session:
            raise ConsoleError(404, "The node does not know this download.")
        return download

    async def _write_archive(
        self, call: Call, selection: _Selection, download: _Download, archive: ZipWriter
    ) -> None:
        """Write the selected objects, and mark the download as done.

        After a ConsoleError, this marks the download as failed and invalidates the archive.
        """
        progress = download.progress
        try:
            async for key in self._keys(call, selection):
                path = key.removeprefix(selection.folder)
                async with self._read(call, S3Request(bucket=selection.bucket, key=key)) as source:
                    size_bytes = int(source.headers["Content-Length"])
                    if not (path or size_bytes):
                        continue  # The folder's own marker is the root of the archive.
                    modified = parsedate_to_datetime(source.headers["Last-Modified"])
                    name = await archive.add(path, modified, size_bytes, _body(source, progress))
                progress.objects += 1
                progress.renamed += name != path
        except ConsoleError as error:
            download.fail(str(error))
            await archive.invalidate()
        else:
            await archive.finish()
            if download.is_active:
                progress.state = "done"

    async def _keys(self, call: Call, selection: _Selection) -> AsyncIterator[str]:
        for key in selection.keys:
            yield selection.folder + key
        for prefix in selection.prefixes:
            query = {"list-type": "2", "encoding-type": "url", "prefix": selection.folder + prefix}
            while True:
                request = S3Request(bucket=selection.bucket, query=list(query.items()))
                async with self._read(call, request) as response:
                    page = S3Reply(status=response.status, body=await response.read())
                for key in page.texts("Key"):
                    yield unquote_plus(key)
                if not (token := page.text("NextContinuationToken")):
                    break
                query["continuation-token"] = token

    @asynccontextmanager
    async def _read(self, call: Call, request: S3Request) -> AsyncIterator[aiohttp.ClientResponse]:
        """Provide a successful response. A 503 is retried, so that an election can finish.

        Raises: ConsoleError, or ConnectionResetError if the browser has disconnected.
        """
        try:
            for delay_s in (*_RETRY_DELAYS_S, 0.0):
                async with self._s3.open(call.caller, request) as response:
                    if response.status == 200:
                        yield response
                        return
                    is_last_attempt = not delay_s
                    if response.status != 503 or is_last_attempt:
                        S3Reply(status=response.status, body=await response.read()).checked()
                await asyncio.sleep(delay_s)
        except ConsoleError as error:
            # aiohttp raises a client error also for a write to a browser that has disconnected.
            if call.raw.transport is None or call.raw.transport.is_closing():
                raise ConnectionResetError from error
            subject = request.key or "The listing"
            raise ConsoleError(error.status, f"{subject} could not be read: {error}") from error


async def _body(source: aiohttp.ClientResponse, progress: _Progress) -> AsyncIterator[bytes]:
    """Yield and count an object's bytes. Raises: ConsoleError, once the download is cancelled."""
    while not progress.error:
        if not (piece := await source.content.readany()):
            return
        progress.size_bytes += len(piece)
        yield piece
    raise ConsoleError(409, progress.error)
