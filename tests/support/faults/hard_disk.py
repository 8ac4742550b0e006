"""A model of when a hard disk completes each request. It holds no data and reads no clock.

The disk has one head and a write cache. It serves reads and cached writes in elevator order. A
flush waits for the cache and holds up later requests, as on SATA. The figures are typical of a
drive with 7,200 rpm, and were not calibrated against a real one.
"""

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import takewhile
from typing import Literal

CAPACITY_BYTES = 256 << 30
FLUSH_S = 0.006  # of a healthy drive
_EMPTY_FLUSH_S = 0.0002
_BYTES_PER_S = 150e6
_SEEK_S_MIN = 0.001
_SEEK_S_SPAN = 0.006
_HALF_ROTATION_S = 0.00417
_CACHE_BYTES = 32 << 20
_CACHED_WRITES_MAX = 256
_READ_AHEAD_S = (1 << 20) / _BYTES_PER_S
_READ_WAIT_S_MAX = 0.25  # An older read goes before those that are nearer to the head.
_TURN_REQUESTS = 4  # Reads and cached writes alternate after this many.


@dataclass(eq=False)
class Request:
    kind: Literal["read", "write", "flush"]
    offset: int
    length: int
    arrived_s: float
    complete: Callable[[], None]


class HardDisk:
    def __init__(self):
        self.flush_s = None  # None means that requests bypass the model.
        self.usage = Counter()  # "busy_s", and "KIND_count" and "KIND_bytes" for each kind
        self._waiting = []
        self._cached = []  # Completed writes that are not yet on the platter.
        self._cached_bytes = 0
        self._active = None
        self._free_at_s = 0.0
        self._head = 0
        self._served = 0
        self._is_flushed = True

    def submit(self, request):
        self.usage[f"{request.kind}_count"] += 1
        self.usage[f"{request.kind}_bytes"] += request.length
        self._waiting.append(request)

    def advance(self, now_s):
        """Complete the requests that are due. Return the time of the next call, or None if idle."""
        while True:
            if self._active and now_s >= self._free_at_s:
                self._finish()
            self._cache_writes()
            if self._active:
                return self._free_at_s
            if not (self._waiting or self._cached):
                return None
            self._begin(self._choose(now_s))

    def _before_flush(self, kind):
        requests = takewhile(lambda request: request.kind != "flush", self._waiting)
        return [request for request in requests if request.kind == kind]

    def _cache_writes(self):
        for write in self._before_flush("write"):
            if self._cached_bytes >= _CACHE_BYTES or len(self._cached) >= _CACHED_WRITES_MAX:
                return
            self._waiting.remove(write)
            self._cached.append(write)
            self._cached_bytes += write.length
            write.complete()

    def _choose(self, now_s):
        reads = self._before_flush("read")
        if reads and (not self._cached or self._served // _TURN_REQUESTS % 2):
            is_overdue = now_s - reads[0].arrived_s > _READ_WAIT_S_MAX
            return reads[0] if is_overdue else self._nearest(reads)
        return self._nearest(self._cached) if self._cached else self._waiting[0]

    def _nearest(self, requests):
        return min(requests, key=lambda request: (request.offset - self._head) % CAPACITY_BYTES)

    def _begin(self, request):
        """The start does not depend on the present time, so a late caller adds no disk time."""
        start_s = request.arrived_s
        if request.kind == "read" and request.offset == self._head:
            start_s -= _READ_AHEAD_S
        service_s = self._service_s(request)
        self.usage["busy_s"] += service_s
        self._free_at_s = max(self._free_at_s, start_s) + service_s
        self._active = request

    def _service_s(self, request):
        if self.flush_s is None:
            return 0.0
        if request.kind == "flush":
            return _EMPTY_FLUSH_S if self._is_flushed else self.flush_s
        gap = request.offset - self._head
        move_s = _SEEK_S_MIN + _SEEK_S_SPAN * math.sqrt(abs(gap) / CAPACITY_BYTES)
        move_s += _HALF_ROTATION_S
        if gap >= 0:  # A short gap passes under the head.
            move_s = min(move_s, gap / _BYTES_PER_S)
        return move_s + request.length / _BYTES_PER_S

    def _finish(self):
        request = self._active
        self._active = None
        self._served += 1
        if request.kind == "flush":
            self._is_flushed = True
        else:
            self._head = request.offset + request.length
        if request.kind == "write":
            self._is_flushed = False
            self._cached.remove(request)
            self._cached_bytes -= request.length
        else:
            self._waiting.remove(request)
            request.complete()
