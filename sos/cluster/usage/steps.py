"""The steps of a time series, their encoding, and the ring of slots that holds them. Pure."""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.reporting.traffic import LATENCY_BUCKET_COUNT, NO_TRAFFIC, Traffic
from sos.cluster.usage.layout import MINUTE_S
from sos.cluster.usage.sections import Section

# The serial number, the start in minutes, the running time of the peers and of the node, requests,
# errors, received and sent bytes, the three figures of ``Space``, and the latency histogram.
_PAYLOAD: Final = struct.Struct(f">IiIIIIQQqqq{LATENCY_BUCKET_COUNT}I")
_HEAD: Final = struct.Struct(">Ii")
_COUNT_MAX: Final = (1 << 32) - 1
_UNKNOWN: Final = -1
STEP_BYTES: Final = _PAYLOAD.size


class Space(NamedTuple):
    """The whole store's figures, as in the status."""

    usable_bytes: int
    raw_bytes: int
    raw_used_bytes: int


class Step(Struct, frozen=True):
    """What one node saw in a minute, an hour or a day."""

    covered_ms: int  # How long the node was running.
    traffic: Traffic = NO_TRAFFIC
    space: Space | None = None  # The last known figures.
    # How long the node saw other members running, summed over them. This shows which records
    # should exist, even after such a member has lost its file or has been removed.
    peers_s: int = 0

    def followed_by(self, later: Step) -> Step:
        return Step(
            self.covered_ms + later.covered_ms,
            self.traffic + later.traffic,
            later.space or self.space,
            self.peers_s + later.peers_s,
        )


def _encode(serial: int, start_s: int, step: Step) -> bytes:
    traffic = step.traffic
    return _PAYLOAD.pack(
        serial,
        start_s // MINUTE_S,
        min(step.peers_s, _COUNT_MAX),
        min(step.covered_ms, _COUNT_MAX),
        min(traffic.requests, _COUNT_MAX),
        min(traffic.errors, _COUNT_MAX),
        traffic.received_bytes,
        traffic.sent_bytes,
        *(step.space or (_UNKNOWN,) * 3),
        *[min(count, _COUNT_MAX) for count in traffic.latencies],
    )


def decode_steps(payloads: bytes) -> Iterator[tuple[int, Step]]:
    """Yield the start and the step of each payload. The length is a multiple of ``STEP_BYTES``."""
    for fields in _PAYLOAD.iter_unpack(payloads):
        _, minute, peers_s, covered_ms, requests, errors, received_bytes, sent_bytes = fields[:8]
        traffic = Traffic(requests, errors, received_bytes, sent_bytes, fields[11:])
        space = None if fields[8] == _UNKNOWN else Space(*fields[8:11])
        yield minute * MINUTE_S, Step(covered_ms, traffic, space, peers_s)


def _decode_head(payload: bytes) -> tuple[int, int]:
    """Return the serial number and the start."""
    serial, minute = _HEAD.unpack_from(payload)
    return serial, minute * MINUTE_S


class Series:
    """The steps of one length.

    A new step replaces the one that was created first, whatever their dates are. A wrong clock
    therefore displaces one step for each step that it runs, just as a correct clock does.
    """

    def __init__(self, step_s: int, section: Section) -> None:
        assert section.payload_bytes == STEP_BYTES
        self._step_s = step_s
        self._section = section
        heads = sorted((*_decode_head(payload), slot) for slot, payload in section.items())
        self._slots = {start_s: slot for _, start_s, slot in heads}
        self._next_serial: int = heads[-1][0] + 1 if heads else 0

    def add(self, time_s: int, step: Step) -> None:
        """Add ``step`` to the step that contains ``time_s``."""
        start_s = time_s - time_s % self._step_s
        slot = self._slots.get(start_s)
        if slot is not None and (payload := self._section.get(slot)):
            serial, _ = _decode_head(payload)
            [(_, earlier)] = decode_steps(payload)
            step = earlier.followed_by(step)
        else:
            serial = self._next_serial
            self._next_serial += 1
            slot = self._slots[start_s] = self._vacate(serial % self._section.slot_count)
        self._section.put(slot, _encode(serial, start_s, step))

    def _vacate(self, slot: int) -> int:
        if (payload := self._section.get(slot)) is not None:
            _, start_s = _decode_head(payload)
            if self._slots.get(start_s) == slot:
                del self._slots[start_s]
        return slot

    def encoded(self, first_s: int, last_s: int) -> bytes:
        """Return the payloads of the steps that start within these times, oldest first."""
        starts = sorted(start_s for start_s in self._slots if first_s <= start_s <= last_s)
        return b"".join(self._section.get(self._slots[start_s]) or b"" for start_s in starts)
