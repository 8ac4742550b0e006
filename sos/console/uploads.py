"""Aborts the multipart uploads that a browser has started and abandoned.

The open uploads are also listed in DATA/console-uploads. A node stops its gateways before the
console, so only the console's next process can abort the uploads that a restart has interrupted.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from sos.admin import console_calls
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.console.admin_client import AdminClient
from sos.console.call import Call, Caller
from sos.console.responses import ConsoleError
from sos.console.s3_client import S3Client, S3Request
from sos.console.sessions import Session, Sessions
from sos.host.filesystem.anchor import anchored, overwrite, remove_file

ABANDONED_AFTER_S: Final = 60.0
SESSION_UPLOADS_MAX: Final = 256
_FILE_NAME: Final = "console-uploads"


class Upload(NamedTuple):
    """Identifies a multipart upload."""

    bucket: str
    key: str
    upload_id: str


class _Uploader(Struct, kw_only=True):
    """The open uploads of one session.

    Activity counts for the whole session, because a browser queues the parts of one upload behind
    those of others.
    """

    caller: Caller
    active_s: float
    running_requests: int = 0
    uploads: set[Upload] = set()


class UploadTracker:
    """An upload is abandoned once its session has ended, or has stopped sending data."""

    def __init__(
        self, sessions: Sessions, s3: S3Client, admin: AdminClient, clock: Clock, *, directory: str
    ) -> None:
        self._sessions = sessions
        self._s3 = s3
        self._admin = admin
        self._clock = clock
        self._uploaders: dict[Session, _Uploader] = {}
        self._file = Path(directory, _FILE_NAME)
        self._saved: set[Upload] = set()
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            self._saved = msgspec.json.decode(self._file.read_bytes(), type=set[Upload])
        self._interrupted = set(self._saved)  # by the end of an earlier process

    @contextmanager
    def activity(self, call: Call) -> Iterator[None]:
        """Enclose a write to an object. The methods below may be called only inside."""
        uploader = self._uploaders.setdefault(
            call.session, _Uploader(caller=call.caller, active_s=self._clock.monotonic())
        )
        uploader.running_requests += 1
        try:
            yield
        finally:
            uploader.running_requests -= 1
            uploader.active_s = self._clock.monotonic()

    def check_upload_limit(self, session: Session) -> None:
        """Raise ConsoleError if the session may not start another upload."""
        if len(self._uploaders[session].uploads) >= SESSION_UPLOADS_MAX:
            raise ConsoleError(429, f"A login may have {SESSION_UPLOADS_MAX} unfinished uploads.")

    def add(self, session: Session, upload: Upload) -> None:
        self._uploaders[session].uploads.add(upload)
        self._save()

    def remove(self, session: Session, upload: Upload) -> None:
        self._uploaders[session].uploads.discard(upload)

    async def abort_abandoned(self) -> None:
        """Abort the abandoned uploads. The next call retries those for which S3 is unavailable."""
        for session, uploader in list(self._uploaders.items()):
            idle_s = self._clock.monotonic() - uploader.active_s
            is_idle = not uploader.running_requests and idle_s >= ABANDONED_AFTER_S
            if is_idle or not self._sessions.is_open(session):
                await self._abort_each(uploader.caller, uploader.uploads)
        await self._abort_each(None, self._interrupted)
        self._uploaders = {
            session: uploader
            for session, uploader in self._uploaders.items()
            if uploader.uploads or uploader.running_requests
        }
        self._save()

    def _save(self) -> None:
        """Update the file. It is not synced, because its loss leaves only unfinished uploads."""
        uploads = self._interrupted.union(
            *(uploader.uploads for uploader in self._uploaders.values())
        )
        if uploads == self._saved:
            return
        with suppress(OSError):  # The next call tries again.
            if uploads:
                temporary = self._file.with_suffix(".tmp")
                overwrite(temporary, msgspec.json.encode(uploads))
                os.rename(anchored(temporary), anchored(self._file))
            else:
                remove_file(self._file)
            self._saved = uploads

    async def _abort_each(self, caller: Caller | None, uploads: set[Upload]) -> None:
        """Abort uploads, and remove them from ``uploads``. Without a caller, the core aborts."""
        with suppress(ConsoleError):
            for upload in list(uploads):
                status = 403 if caller is None else await self._abort_through_s3(caller, upload)
                if status in (400, 403):  # An ended token or key cannot abort its own upload.
                    status = await self._abort_through_core(upload)
                if status == 204:
                    log.info("console.upload.aborted", **upload._asdict())
                if status < 500:
                    uploads.discard(upload)

    async def _abort_through_s3(self, caller: Caller, upload: Upload) -> int:
        """Return S3's status. Raises: NodeUnavailable."""
        request = S3Request(
            method="DELETE",
            bucket=upload.bucket,
            key=upload.key,
            query=(("uploadId", upload.upload_id),),
        )
        return (await self._s3.fetch(caller, request)).status

    async def _abort_through_core(self, upload: Upload) -> int:
        """Return the status that S3 would have given."""
        try:
            await self._admin.ask_core("POST", console_calls.ABORT_UPLOAD, upload._asdict())
        except ConsoleError as error:
            return error.status
        return 204
