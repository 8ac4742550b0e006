"""The device behind one directory of a simulated machine, which can hang, fail or sleep.

Only syncs and reads of blob files reach a device. The page cache serves everything else, which
hides a failure for as long as a real machine can.
"""

import errno
from math import inf
from typing import Final

from tests.support.raft_sim.world import World

_SPIN_DOWN_S: Final = 20.0  # A device that may sleep does so after this time without a call.


class Device:
    """The times are those of the world. They are infinite until their event has happened."""

    def __init__(self, world: World, path: str) -> None:
        self.path = path
        self._world = world
        self.repair()

    def repair(self) -> None:
        """End any fault, complete the calls that wait, and stay awake."""
        self.died_at_s = inf
        self.first_call_at_s = inf  # Of the calls since the device died.
        self.first_write_at_s = inf
        self.returns_errors = False
        self._spin_up_s = 0.0
        self._ready_at_s = -inf
        self._used_at_s = -inf

    @property
    def is_dead(self) -> bool:
        return self.died_at_s < inf

    def die(self, *, returns_errors: bool) -> None:
        """Make every call hang, or fail with EIO, until ``repair``."""
        if not self.is_dead:
            self.died_at_s = self._world.now
            self.returns_errors = returns_errors

    def sleep(self, spin_up_s: float) -> None:
        """Spin down now, and again whenever the device is idle."""
        self._spin_up_s = spin_up_s
        self._used_at_s = -inf

    def delays(self, *, is_write: bool) -> bool:
        """Return whether a call must wait now. The call wakes a sleeping device."""
        now = self._world.now
        if self.is_dead:
            self._world.count("dead_disk_used", self.first_call_at_s == inf)
            self.first_call_at_s = min(self.first_call_at_s, now)
            if is_write:
                self.first_write_at_s = min(self.first_write_at_s, now)
            return not self.returns_errors
        if self._spin_up_s and now > self._used_at_s + _SPIN_DOWN_S:
            self._world.count("disk_spun_up")
            self._ready_at_s = now + self._spin_up_s
        self._used_at_s = max(now, self._ready_at_s)
        return now < self._ready_at_s

    def check(self) -> None:
        """Raises: OSError if the device answers calls with errors."""
        if self.returns_errors:
            raise OSError(errno.EIO, "simulated", self.path)
