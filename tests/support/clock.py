"""A clock, a source of ids and an event loop that a test controls."""

import asyncio
import selectors


class ManualClock:
    """A test clock that moves only through ``advance``."""

    def __init__(self, *, monotonic: float = 1000.0, wall_ms: int = 1_760_000_000_000) -> None:
        self._monotonic = monotonic
        self._wall_ms = wall_ms

    def monotonic(self) -> float:
        return self._monotonic

    def wall_ms(self) -> int:
        return self._wall_ms

    def suspended_s(self) -> float:
        return 0.0

    def is_synchronized(self) -> bool:
        return False

    def advance(self, seconds: float) -> None:
        """Move both clocks ``seconds`` ahead."""
        self._monotonic += seconds
        self._wall_ms += round(seconds * 1000)


class ManualIds:
    """Sequential ids for tests."""

    def __init__(self) -> None:
        self._count = 0

    def random_bytes(self, count: int) -> bytes:
        self._count += 1
        return self._count.to_bytes(count, "big")


class _SkippingSelector(selectors.SelectSelector):
    now_s = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "the loop would wait forever"
        self.now_s += timeout
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop without I/O or threads, whose time jumps to the next timer."""

    def __init__(self) -> None:
        self._skipping = _SkippingSelector()
        super().__init__(self._skipping)

    def time(self) -> float:
        return self._skipping.now_s
