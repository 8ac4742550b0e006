"""A bounded table of state that is kept for a remote party only while it keeps asking."""

import asyncio
from collections.abc import Callable


class Leases[State]:
    """Removes an entry ``lease_s`` after its last renewal. An empty table runs no timer."""

    def __init__(self, *, count_max: int, lease_s: float) -> None:
        self.active: dict[str, State] = {}
        self._count_max = count_max
        self._lease_s = lease_s
        self._timers: dict[str, asyncio.TimerHandle] = {}

    def renew(self, name: str, create: Callable[[], State]) -> State | None:
        """Return the entry ``name``, which is created if necessary, or None if there is no room."""
        if name in self.active:
            self._timers[name].cancel()
        elif len(self.active) < self._count_max:
            self.active[name] = create()
        else:
            return None
        self._timers[name] = asyncio.get_running_loop().call_later(self._lease_s, self.end, name)
        return self.active[name]

    def end(self, name: str) -> None:
        """Remove the entry ``name``, if it exists."""
        if name in self.active:
            del self.active[name]
            self._timers.pop(name).cancel()
