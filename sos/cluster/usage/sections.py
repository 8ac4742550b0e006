"""A section of the usage file in memory: numbered slots with payloads of one size. Pure."""

from collections.abc import ItemsView, Mapping
from typing import Final

from sos.cluster.usage.layout import CHECKSUM_BYTES, Extent


class Section:
    """Holds the slots that are in use, and remembers which ones the file lacks."""

    def __init__(self, extent: Extent) -> None:
        self.slot_count: Final = extent.slot_count
        self.payload_bytes: Final = extent.slot_bytes - CHECKSUM_BYTES
        self._payloads: dict[int, bytes] = {}
        self._changed: set[int] = set()

    def get(self, slot: int) -> bytes | None:
        """Return the payload, or None if the slot is empty or was damaged."""
        return self._payloads.get(slot)

    def items(self) -> ItemsView[int, bytes]:
        return self._payloads.items()

    def put(self, slot: int, payload: bytes) -> None:
        assert 0 <= slot < self.slot_count
        assert len(payload) == self.payload_bytes
        if self._payloads.get(slot) != payload:
            self._payloads[slot] = payload
            self._changed.add(slot)

    def clear(self, slot: int) -> None:
        if self._payloads.pop(slot, None) is not None:
            self._changed.add(slot)

    def load(self, payloads: Mapping[int, bytes]) -> None:
        """Replace the content with that of the file."""
        self._payloads = dict(payloads)
        self._changed = set()

    def take_changes(self) -> set[int]:
        """Return the slots that have changed since the last call."""
        changed = self._changed
        self._changed = set()
        return changed

    def mark_changed(self, slots: set[int]) -> None:
        self._changed |= slots
