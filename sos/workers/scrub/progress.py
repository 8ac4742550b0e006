"""Tracks the position and counters of scrub passes, and renders them for status output."""

import asyncio
from typing import TYPE_CHECKING, Final

from sos.base.reporting.scrub_figures import ScrubFigures
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.workers.scrub.lost_blobs import LostBlobs
from sos.workers.scrub.state import Position, ScrubStateFile

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

_SAVE_S: Final = 10.0  # A restart repeats at most this much of the rate-limited pass.
_RECOUNT_S: Final = 10.0


class ScrubProgress:
    """The state that the scrub jobs, the scanner and the repairer share."""

    def __init__(
        self, access: CatalogClient, self_id: NodeId, clock: Clock, state_file: ScrubStateFile
    ) -> None:
        self._access = access
        self._self_id = self_id
        self._clock = clock
        self._cached_sum: tuple[float, int] | None = None  # The time and result of the last sum.
        self._state_file = state_file
        # ``position`` belongs to the rate-limited pass, ``manual`` to a running manual pass.
        self.position, self.last_pass_ms, unreadable, self.paced_s = state_file.load()
        self.manual: Position | None = None
        self.mode = "resting"  # Or "paced" or "now". The status JSON shows these values.
        self.no_manual_pass = asyncio.Event()
        self.no_manual_pass.set()
        self.found = 0
        self.repaired = 0
        self._rate_baseline = (0.0, 0)  # The time and ``bytes_done`` at the last ``start``.
        self._last = Position(unreadable=unreadable)  # The last completed pass.
        self._last_bytes_s: int | None = None
        self._saved_at = clock.monotonic()
        self._saving = asyncio.Lock()

    def values(self, lost: LostBlobs, *, unrepaired: int) -> ScrubFigures:
        """Return the figures that ``sos scrub`` and the status show."""
        position = self.manual or self.position
        total = max(self.bytes_total(), position.bytes_total, position.bytes_done)
        rate = self._rate(position)
        left = max(total - position.bytes_done, 0)
        damaged, objects = lost.shown
        return {
            "running": self.mode,
            "reads": self._what_is_read(position),
            "last_pass_ms": self.last_pass_ms,
            "last_blobs": self._last.blobs_done,
            "last_bytes": self._last.bytes_done,
            "last_bytes_s": self._last_bytes_s,
            "last_found": self._last.found,
            # Include the running rate-limited pass, which may take days.
            "last_unreadable": max(self._last.unreadable, self.position.unreadable),
            "blobs_done": position.blobs_done,
            "bytes_done": position.bytes_done,
            "bytes_total": total,
            "bytes_s": rate,
            "eta_s": round(left / rate, 1) if rate and self.mode != "resting" else None,
            "found": self.found,
            "repaired": self.repaired,
            "unrepaired": unrepaired,
            "damaged_blobs": len(lost),
            "damaged": damaged,
            "damaged_objects": objects,
        }

    def start(self, mode: str) -> None:
        """Switch to ``mode``, and begin measuring the rate of the pass."""
        self.mode = mode
        position = self.manual or self.position
        self._rate_baseline = (self._clock.monotonic(), position.bytes_done)

    async def finish_pass(self, position: Position) -> None:
        """Record a completed pass. The rate-limited pass starts from the beginning next time."""
        self._last_bytes_s = self._rate(position)
        self.last_pass_ms = self._clock.wall_ms()
        if position.began_ms is not None:
            self.paced_s = max(self.last_pass_ms - position.began_ms, 0) // 1000
        self._last = position
        self.position = Position()
        await self._save()
        log.info(
            "scrub.pass.done",
            blobs=position.blobs_done,
            bytes=position.bytes_done,
            found=position.found,
            unreadable=position.unreadable,
        )

    async def save_if_due(self) -> None:
        """Save the position of the rate-limited pass, unless it was saved recently."""
        if self._clock.monotonic() - self._saved_at >= _SAVE_S:
            await self._save()

    def bytes_total(self) -> int:
        """Return the size of all replicas that the catalog lists on this node."""

        def query(view: View) -> int:
            if placement_policy(view).is_placed:
                return self._indexed_bytes(view)
            replicas = view.member_replicas(self._self_id)
            missing_bytes = 0 if replicas is None else replicas.bytes_missing
            return max(view.counters().blob_bytes - missing_bytes, 0)

        return self._access.peek(query)

    def _indexed_bytes(self, view: View) -> int:
        """Sum this node's holder sets. The sum is cached, because a large cluster has many sets."""
        now = self._clock.monotonic()
        if self._cached_sum is None or now - self._cached_sum[0] >= _RECOUNT_S:
            held = (
                holder_set
                for holder_set in view.holder_sets()
                if self._self_id in holder_set.holders
            )
            self._cached_sum = now, sum(holder_set.node_bytes for holder_set in held)
        return self._cached_sum[1]

    def _what_is_read(self, position: Position) -> str:
        if self.mode == "now" and self.manual is None:  # The manual pass is waiting for repairs.
            return "nothing"
        return "catalog" if position.is_in_catalog else "blobs"

    def _rate(self, position: Position) -> int | None:
        """Return the bytes per second of the running pass since it started in this process."""
        since, bytes_before = self._rate_baseline
        elapsed = self._clock.monotonic() - since
        if self.mode == "resting" or elapsed <= 0:
            return None
        return int((position.bytes_done - bytes_before) / elapsed)

    async def _save(self) -> None:
        self._saved_at = self._clock.monotonic()
        async with self._saving:  # Even without a sync, rewriting a file waits for a busy disk.
            await asyncio.to_thread(
                self._state_file.save,
                self.position,
                self.last_pass_ms,
                self._last.unreadable,
                self.paced_s,
            )
