"""The file ``blobs/clean``, which carries a member's comparison across a clean stop.

The mark is valid only for the next boot number. Every release raises that number durably at its
start, which consumes the mark. It is not synced, because its loss only costs a comparison.
"""

import asyncio
from collections.abc import Sequence
from hashlib import sha256
from typing import Final

import msgspec

from sos.base.errors import DiskFull
from sos.base.reporting.telemetry import log
from sos.base.timing.slowdown import Slowdown
from sos.blob.store.layout import FAN_OUT
from sos.cluster.bootstrap.identity_file import Identity
from sos.cluster.peers.messages import Comparison
from sos.host.storage.atomic_file import decode_document, encode_document, read_file
from sos.host.storage.disk_interface import Disk
from sos.host.storage.volumes import location_if_inodes_change

_NAME: Final = "clean"
_VERSION: Final = 1
# A disk that hangs must not block a start or a stop.
_READ_S_MAX: Final = 30.0
_WRITE_S_MAX: Final = 2.0
# Two changes within one tick of the kernel's clock get the same change time. ``write`` waits this
# long, so that any later change to a directory alters the digest.
_CLOCK_TICK_S: Final = 0.01
_SECOND_NS: Final = 10**9


class _Mark(msgspec.Struct, frozen=True, kw_only=True):
    version: int
    node: str
    next_boot: int
    directories: str  # A digest of the paths, inodes and change times of the blob directories.
    comparison: Comparison


class CleanMark:
    """Reads and writes the mark. No gateway may use the blob directories meanwhile."""

    def __init__(
        self, disk: Disk, identity: Identity, directories: Sequence[str], *, slowdown: Slowdown
    ) -> None:
        """``directories`` are the blob directories in service.

        The first is in the data directory.
        """
        self._disk = disk
        self._slowdown = slowdown
        self._identity = identity
        self._directories = directories
        self._path = f"{directories[0]}/{_NAME}"

    async def read(self) -> Comparison | None:
        """Return the previous run's comparison, or None if it cannot be trusted.

        It is trusted if that run stopped cleanly and no blob directory has changed since.
        """
        try:
            mark = self._load()
            if mark is None or mark.next_boot != self._identity.boot:
                return None
            async with self._slowdown.timeout(_READ_S_MAX):
                digest = await asyncio.to_thread(self._digest)
            if digest != mark.directories:
                raise ValueError("the blob directories changed while the node was stopped")
        except (OSError, ValueError) as error:
            log.info("core.clean_mark.ignored", why=str(error) or repr(error))
            return None
        return mark.comparison

    async def write(self, comparison: Comparison) -> None:
        try:
            async with self._slowdown.timeout(_WRITE_S_MAX):
                await asyncio.to_thread(self._store, comparison)
        except (OSError, DiskFull, ValueError) as error:
            log.info("core.clean_mark.unwritten", why=str(error) or repr(error))
        await asyncio.sleep(_CLOCK_TICK_S)

    def _load(self) -> _Mark | None:
        document = decode_document(read_file(self._disk, self._path) or b"")
        mark: _Mark | None = msgspec.convert(document, _Mark | None)
        is_own = mark is not None and (mark.version, mark.node) == (_VERSION, self._identity.node)
        return mark if is_own else None

    def _store(self, comparison: Comparison) -> None:
        mark = _Mark(
            version=_VERSION,
            node=self._identity.node,
            next_boot=self._identity.boot + 1,
            directories=self._digest(),
            comparison=comparison,
        )
        if self._disk.exists(self._path):
            self._disk.unlink(self._path)
        file = self._disk.create(self._path)
        try:
            file.pwrite(encode_document(msgspec.to_builtins(mark)), 0)
        finally:
            file.close()

    def _digest(self) -> str:
        """Return a digest that changes whenever a blob directory gains or loses a file.

        Raises: OSError, or ValueError if the file system's change times could miss a change.
        """
        digest = sha256()
        for directory in self._directories:
            stamps = [self._disk.change_stamp(f"{directory}/{name}") for name in FAN_OUT]
            has_whole_second_times = not any(changed_ns % _SECOND_NS for _, changed_ns in stamps)
            # A union file system such as mergerfs shows the change times of only one of its disks.
            if has_whole_second_times or location_if_inodes_change(directory):
                raise ValueError(f"the file system of {directory} has no reliable change times")
            digest.update(ascii((directory, stamps)).encode())
        return digest.hexdigest()
