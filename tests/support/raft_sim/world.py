"""Virtual time, seeded random streams, and the trace of a run."""

import hashlib
import heapq
from collections import Counter
from collections.abc import Callable
from contextlib import contextmanager
from random import Random

START_S = 1000.0
# Each clock reading advances time by this much, because two of PySyncObj's loops end only when time
# passes.
READING_S = 1e-6


class World:
    """An event queue. Each fault has its own random stream, so a new draw does not shift the
    others.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now = START_S
        self.network = Random(f"{seed}/network")
        self.disk = Random(f"{seed}/disk")
        self.process = Random(f"{seed}/process")
        self.clock = Random(f"{seed}/clock")
        self.load = Random(f"{seed}/load")
        self.schedule = Random(f"{seed}/schedule")
        self.counts: Counter[str] = Counter()
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._digest = hashlib.blake2b(digest_size=16)

    def at(self, delay_s: float, action: Callable[[], None]) -> None:
        """Call ``action`` after ``delay_s``. Events at the same time run in the order of these
        calls.
        """
        self._order += 1
        heapq.heappush(self._queue, (self.now + delay_s, self._order, action))

    def run_until(self, stop: float) -> None:
        queue = self._queue
        while queue and queue[0][0] <= stop:
            due, _, action = heapq.heappop(queue)
            self.now = max(self.now, due)
            action()
        self.now = max(self.now, stop)

    def run_for(self, seconds: float) -> None:
        self.run_until(self.now + seconds)

    def wait_for(self, condition: Callable[[], bool], seconds: float, step_s: float = 0.02) -> bool:
        """Run until ``condition`` holds. Returns False if that takes longer than ``seconds``."""
        stop = self.now + seconds
        while not condition():
            if self.now >= stop:
                return False
            self.run_for(step_s)
        return True

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self._digest.update(f"{self.now:.6f} {text}\n".encode())

    def wall_ms(self) -> int:
        """Return the true time of day."""
        return 1_760_000_000_000 + int(self.now * 1000)

    def count(self, name: str, more: int = 1) -> None:
        """Count an event that must occur in some runs for the tests to be meaningful."""
        self.counts[name] += more

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()


class SimClock:
    """One node's monotonic clock, with its own offset and rate."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._offset = world.clock.uniform(0.0, 1e6)
        self._origin = world.now
        self.rate = 1.0
        self.wall_offset_ms = 0
        self.is_ntp_on = False
        self._last = self._offset
        self.spent_s = 0.0  # The time spent within the current event, for example in a slow sync.

    def monotonic(self) -> float:
        value = self._offset + (self._world.now + self.spent_s - self._origin) * self.rate
        self._last = max(self._last + READING_S, value)
        return self._last

    @contextmanager
    def in_thread(self):
        """Run a thread's call. Its syncs take the thread's time, and do not move the loop's."""
        last = self._last
        try:
            yield
        finally:
            self.spent_s = 0.0
            self._last = last

    def wall_ms(self) -> int:
        return self._world.wall_ms() + self.wall_offset_ms

    def suspended_s(self) -> float:
        return 0.0

    def is_synchronized(self) -> bool:
        return self.is_ntp_on and not self.wall_offset_ms

    def skip(self, seconds: float) -> None:
        """Move the monotonic clock ahead."""
        self._offset += seconds

    def set_rate(self, rate: float) -> None:
        self._offset += (self._world.now - self._origin) * self.rate
        self._origin = self._world.now
        self.rate = rate


class SimIds:
    """Ids from a seeded stream."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def random_bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)
