"""Renews pins on a blob at its holders for as long as a slow client reads it.

An open file survives its unlinking, so a stream from a single source needs no pin. The pin matters
on failover: if the object was deleted meanwhile, the other holders may have unlinked their
replicas. ``DriveCaches`` also depends on it, because it opens the file again for each block.
See docs/internals/blob-lifecycle.md, "Pins".
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sos.base.errors import Corruption, Unavailable
from sos.base.limits import UNLINK_DELAY_S
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.pins import PIN_S
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, NodeId

# A deleted blob's file stays for UNLINK_DELAY_S anyway, so most reads never need a pin.
PIN_AFTER_S: Final = 5.0
RENEW_S: Final = 5.0

assert PIN_AFTER_S < UNLINK_DELAY_S
assert RENEW_S * 2 < PIN_S


class PinKeeper:
    """The pins of one stream, held from ``PIN_AFTER_S`` after its start until ``stop``.

    Each holder has its own renewal task that ignores errors, so that a hung holder does not delay
    the others.
    """

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        copies: Sequence[tuple[BlobId, Sequence[PeerAddress]]],
    ) -> None:
        """``copies`` lists the blobs that will be read, each with its holders."""
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._copies = list(copies)
        self._has_begun = False
        self._tasks: list[asyncio.Task[None]] = []
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(PIN_AFTER_S, self.begin)

    def add(self, copies: Sequence[tuple[BlobId, Sequence[PeerAddress]]]) -> None:
        """Also pin the files to which a blob has moved."""
        self._copies += copies
        if self._has_begun:
            self.begin()

    def stop(self) -> None:
        """Stop renewing. The existing pins expire by themselves."""
        self._timer.cancel()
        for task in self._tasks:
            task.cancel()

    def begin(self) -> None:
        """Pin the blobs now."""
        self.stop()
        self._has_begun = True
        held_by: dict[PeerAddress, list[BlobId]] = {}
        for blob_id, holders in self._copies:
            for holder in holders:
                held_by.setdefault(holder, []).append(blob_id)
        self._tasks = [
            self._loop.create_task(self._renew(holder, blob_ids))
            for holder, blob_ids in held_by.items()
        ]

    async def _renew(self, holder: PeerAddress, blob_ids: list[BlobId]) -> None:
        while True:
            # The stream could not fail over to this holder either.
            with suppress(Unavailable, Corruption, OSError):
                await self._pin_at(holder, blob_ids)
            await asyncio.sleep(RENEW_S)

    async def _pin_at(self, holder: PeerAddress, blob_ids: list[BlobId]) -> None:
        if holder.node == self._self_id:
            await self._files.pin(blob_ids)
        elif not self._peers.is_down(holder):
            await self._peers.pin(holder, blob_ids)
