"""Persists the highest boot number seen from each peer (docs/internals/raft.md).

A peer whose boot number decreases runs on a rolled-back disk and has lost votes and
acknowledgements. If this file is lost or cannot be written, the only effect is that such a peer may
go undetected.
"""

import os
import threading
from collections.abc import Mapping
from typing import Final

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop
from sos.base.features import check_version
from sos.base.reporting.telemetry import log
from sos.host.storage.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.storage.disk_interface import Disk
from sos.raft.api import NodeId

BOOTS_NAME: Final = "peers"
_VERSION: Final = 1


class PeerBoots:
    """The peers' boot numbers. This class is the only writer of their file."""

    def __init__(self, disk: Disk, directory: str, boots: Mapping[NodeId, int]) -> None:
        self._disk = disk
        self._directory = directory
        self._boots = dict(boots)  # This is replaced whole, so that readers need no lock.
        self._writing = threading.Lock()

    @classmethod
    def load(cls, disk: Disk, directory: str) -> PeerBoots:
        """Load the numbers, or start empty if the file is missing or corrupt. Raises: FatalStop."""
        path = os.path.join(directory, BOOTS_NAME)
        try:
            data = read_file(disk, path)
        except OSError as error:
            raise FatalStop(f"{path}: {error}", exit_code=EXIT_DISK) from error
        if data is None:
            return cls(disk, directory, {})
        boots = decode_boots(data)
        if boots is None:
            log.warning("transport.boots.damaged", path=path)
        return cls(disk, directory, boots or {})

    @property
    def highest(self) -> Mapping[NodeId, int]:
        return self._boots

    def is_new(self, peer: NodeId, boot: int) -> bool:
        return boot > self._boots.get(peer, 0)

    def saw(self, peer: NodeId, boot: int) -> None:
        """Durably record ``boot`` if it is the highest seen from ``peer``. Raises: FatalStop."""
        if self.is_new(peer, boot):
            with self._writing:
                self._remember({**self._boots, peer: max(boot, self._boots.get(peer, 0))})

    def reset(self, boots: Mapping[NodeId, int]) -> None:
        """Keep ``boots`` and reset every other known peer to 0. Raises: FatalStop."""
        with self._writing:
            known = {**dict.fromkeys(self._boots, 0), **boots}
            if known != self._boots:
                self._remember(known)

    def _remember(self, boots: dict[NodeId, int]) -> None:
        try:
            write_file(self._disk, self._directory, BOOTS_NAME, encode_boots(boots))
        except DiskFull as error:
            # The numbers stay in memory. Refusing the peers would be worse.
            log.warning("transport.boots.unsaved", boots=boots, why=str(error))
        except OSError as error:
            raise FatalStop(f"{self._directory}: {error}", exit_code=EXIT_DISK) from error
        self._boots = boots


def reset_boot_numbers(disk: Disk, directory: str) -> None:
    """Reset all boot numbers to 0 but keep the peer ids. Raises: FatalStop.

    A new incarnation does this, and so does `sos recover`, which accepts the survivors in their
    current state.
    """
    PeerBoots.load(disk, directory).reset({})


def encode_boots(boots: Mapping[NodeId, int]) -> bytes:
    """Encode the numbers as a line of JSON followed by a line with its CRC."""
    return encode_document({"version": _VERSION, "boots": boots})


def decode_boots(data: bytes) -> dict[NodeId, int] | None:
    """Decode the numbers, or return None if the bytes are corrupt. Raises: NewerFormat."""
    document = decode_document(data)
    if document is None:
        return None
    check_version(f"the file {BOOTS_NAME!r}", document["version"], _VERSION)
    return {str(peer): int(boot) for peer, boot in document["boots"].items()}
