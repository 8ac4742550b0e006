"""The file ``time``, which carries the running time of an idle store across a clean stop.

The file is not synced. Without it, the time since the last write looks like downtime, which only
delays expiry.
"""

import asyncio
import os
from typing import Final

import msgspec

from sos.base.errors import DiskFull
from sos.base.reporting.telemetry import log
from sos.cluster.time.trusted_clock import RunningTime
from sos.host.storage.atomic_file import decode_document, encode_document, read_file
from sos.host.storage.disk_interface import Disk

STOP_RECORD_NAME: Final = "time"
_VERSION: Final = 1
_WRITE_S_MAX: Final = 2.0  # A disk that hangs must not block a stop.


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    version: int
    cluster: str
    revision: int
    trusted_ms: int


class StopRecord:
    """Reads and writes the file. An outdated file is harmless, because its time has passed."""

    def __init__(self, disk: Disk, directory: str, cluster_id: bytes) -> None:
        self._disk = disk
        self._path = os.path.join(directory, STOP_RECORD_NAME)
        self._cluster = cluster_id.hex()

    def read(self) -> RunningTime | None:
        try:
            document = decode_document(read_file(self._disk, self._path) or b"")
            record: _Record | None = msgspec.convert(document, _Record | None)
        except (OSError, ValueError) as error:
            log.info("core.stop_record.ignored", why=str(error))
            return None
        if record is None or (record.version, record.cluster) != (_VERSION, self._cluster):
            return None
        return RunningTime(record.revision, record.trusted_ms)

    async def write(self, time: RunningTime) -> None:
        try:
            async with asyncio.timeout(_WRITE_S_MAX):
                await asyncio.to_thread(self._store, time)
        except (OSError, DiskFull) as error:
            log.info("core.stop_record.unwritten", why=str(error) or repr(error))

    def _store(self, time: RunningTime) -> None:
        record = _Record(
            version=_VERSION,
            cluster=self._cluster,
            revision=time.revision,
            trusted_ms=time.trusted_ms,
        )
        if self._disk.exists(self._path):
            self._disk.unlink(self._path)
        file = self._disk.create(self._path)
        try:
            file.pwrite(encode_document(msgspec.to_builtins(record)), 0)
        finally:
            file.close()
