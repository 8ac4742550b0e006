"""The daily records of all buckets' counters, and their format in the usage file. Pure.

The section is a circular log with at most one new record a day. A record holds the counters of
every bucket that is not empty, by the bucket's id. A deleted bucket is therefore absent from the
next record, and a wrong clock can add a record but cannot erase the others.
"""

import heapq
import struct
import zlib
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final, NamedTuple

from msgspec import Struct

from sos.cluster.usage.layout import DAY_S
from sos.cluster.usage.sections import Section

DAYS_SHOWN: Final = 366
BUCKETS_MAX: Final = 1000  # in one record
SLOTS_PER_RECORD: Final = 6

_HEADER: Final = struct.Struct(">QqqH?I")
_ENTRY: Final = struct.Struct(">QQQ")
_READING: Final = struct.Struct(">qQQ")
_COUNTER_MAX: Final = (1 << 64) - 1


class Counters(NamedTuple):
    """The ``size_bytes`` and ``object_count`` of a bucket's ``BucketUsage``."""

    size_bytes: int
    object_count: int


EMPTY: Final = Counters(0, 0)


class Period(NamedTuple):
    """A time in which the counters were seen not to change. Both ends are included."""

    start_s: int
    end_s: int

    def nearest(self, time_s: int) -> int:
        return min(max(time_s, self.start_s), self.end_s)

    def distance_s(self, time_s: int) -> int:
        return abs(self.nearest(time_s) - time_s)


class Sizes(Struct, frozen=True, dict=True):
    """The counters of all buckets at one time."""

    entries: bytes  # packed, and sorted by the bucket's id
    is_complete: bool  # False if the smallest buckets were left out

    @classmethod
    def of(cls, buckets: Iterable[tuple[int, Counters]]) -> Sizes:
        """Pack the counters of each bucket id. Past ``BUCKETS_MAX``, keep the largest buckets."""
        used = [(counters, bucket_id) for bucket_id, counters in buckets if counters != EMPTY]
        kept = sorted(
            (bucket_id, min(counters.size_bytes, _COUNTER_MAX), counters.object_count)
            for counters, bucket_id in heapq.nlargest(BUCKETS_MAX, used)
        )
        return cls(b"".join(_ENTRY.pack(*entry) for entry in kept), len(kept) == len(used))

    @property
    def bucket_count(self) -> int:
        return len(self.entries) // _ENTRY.size

    def find(self, bucket_id: int) -> Counters | None:
        """Return a bucket's counters, or None if the bucket may have been left out."""
        positions = range(self.bucket_count)
        position = bisect_left(positions, bucket_id, key=lambda at: self._entry(at)[0])
        if position in positions:
            found_id, size_bytes, object_count = self._entry(position)
            if found_id == bucket_id:
                return Counters(size_bytes, object_count)
        return EMPTY if self.is_complete else None

    @cached_property
    def smallest_bytes(self) -> int:
        """Return the size of the smallest bucket. No bucket that was left out is larger."""
        return min((size_bytes for _, size_bytes, _ in _ENTRY.iter_unpack(self.entries)), default=0)

    def _entry(self, position: int) -> tuple[int, ...]:
        return _ENTRY.unpack_from(self.entries, position * _ENTRY.size)


class Reading(NamedTuple):
    """One bucket's counters at the last time of a day at which they were seen."""

    time_s: int
    size_bytes: int
    object_count: int


class _Header(NamedTuple):
    sequence: int
    start_s: int
    end_s: int
    bucket_count: int
    is_complete: bool
    checksum: int  # Of the entries, because a crash can save only some of a record's slots.

    @property
    def period(self) -> Period:
        return Period(self.start_s, self.end_s)


class DayRecord(NamedTuple):
    """The counters of all buckets, and when they had these values."""

    period: Period
    sizes: Sizes

    def encode(self, sequence: int = 0) -> bytes:
        period, sizes = self
        checksum = zlib.crc32(sizes.entries)
        header = _HEADER.pack(sequence, *period, sizes.bucket_count, sizes.is_complete, checksum)
        return header + sizes.entries


def decode_record(encoded: bytes) -> DayRecord | None:
    """Return the record at the start of ``encoded``, or None if it is incomplete."""
    if len(encoded) < _HEADER.size:
        return None
    header = _Header(*_HEADER.unpack_from(encoded))
    entries = encoded[_HEADER.size : _HEADER.size + header.bucket_count * _ENTRY.size]
    if zlib.crc32(entries) != header.checksum:
        return None
    return DayRecord(header.period, Sizes(entries, header.is_complete))


def encode_readings(readings: Iterable[Reading]) -> bytes:
    return b"".join(_READING.pack(*reading) for reading in readings)


def decode_readings(encoded: bytes) -> list[Reading]:
    if len(encoded) % _READING.size:
        return []
    return [Reading(*fields) for fields in _READING.iter_unpack(encoded)]


class BucketLog:
    """Reads and writes the records in the buckets' section."""

    def __init__(self, section: Section) -> None:
        assert _HEADER.size + BUCKETS_MAX * _ENTRY.size <= SLOTS_PER_RECORD * section.payload_bytes
        self._section = section
        self._capacity = section.slot_count // SLOTS_PER_RECORD
        assert self._capacity > DAYS_SHOWN

    def add(self, now_s: int, sizes: Sizes) -> None:
        """Record the counters. They replace the newest record if that began on the same day."""
        newest = self._newest()
        if newest is None:
            sequence = 0
        elif newest.start_s // DAY_S == now_s // DAY_S:
            sequence = newest.sequence
        else:
            sequence = newest.sequence + 1
        self._write(sequence, DayRecord(Period(now_s, now_s), sizes))

    def extend(self, now_s: int, sizes: Sizes) -> None:
        """Like ``add``, after uninterrupted sampling. Equal counters prolong the newest record."""
        newest = self._newest()
        record = None if newest is None else self._read(newest)
        if newest is not None and record is not None and record.sizes == sizes:
            self._write(newest.sequence, DayRecord(Period(newest.start_s, now_s), sizes))
        else:
            self.add(now_s, sizes)

    def readings(self, bucket_id: int, days: range) -> list[Reading]:
        """Return what each record says about a bucket on each of the ``days`` since 1970."""
        found = []
        for header in self._headers():
            first_day = max(header.start_s // DAY_S, days.start)
            covered = range(first_day, min(header.end_s // DAY_S + 1, days.stop))
            record = self._read(header) if covered else None
            if record is not None and (counters := record.sizes.find(bucket_id)) is not None:
                ends_s = (min(header.end_s, (day + 1) * DAY_S - 1) for day in covered)
                found += [Reading(end_s, *counters) for end_s in ends_s]
        return found

    def nearest(self, time_s: int, *, before_s: int) -> DayRecord | None:
        """Return the record nearest to ``time_s``, among those that began before ``before_s``."""
        headers = [header for header in self._headers() if header.start_s < before_s]
        headers.sort(key=lambda header: header.period.distance_s(time_s))
        return next(filter(None, map(self._read, headers)), None)

    def _newest(self) -> _Header | None:
        return max(self._headers(), default=None)

    def _headers(self) -> Iterator[_Header]:
        for position in range(self._capacity):
            if payload := self._section.get(position * SLOTS_PER_RECORD):
                yield _Header(*_HEADER.unpack_from(payload))

    def _slots(self, sequence: int) -> range:
        first = sequence % self._capacity * SLOTS_PER_RECORD
        return range(first, first + SLOTS_PER_RECORD)

    def _read(self, header: _Header) -> DayRecord | None:
        payloads = map(self._section.get, self._slots(header.sequence))
        return decode_record(b"".join(filter(None, payloads)))

    def _write(self, sequence: int, record: DayRecord) -> None:
        encoded = record.encode(sequence)
        size = self._section.payload_bytes
        for position, slot in enumerate(self._slots(sequence)):
            if payload := encoded[position * size : (position + 1) * size]:
                self._section.put(slot, payload.ljust(size, b"\0"))
            else:
                self._section.clear(slot)
