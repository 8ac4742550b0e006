"""Locks on a destination that need neither conditional writes nor agreeing clocks.

A command stores a *claim* and then lists all claims. Of two commands that conflict, at least one
sees the other and withdraws. The holder rewrites a separate *heartbeat* file, and never its claim.
Another command removes the claim if the heartbeat stops, or if the holder's process has ended.

Expiry can therefore be wrong, as for a suspended laptop, and safety does not depend on it. A holder
first stores what it is about to rely on, and then calls ``Lock.check``. If its claim still exists,
every later holder will see what it stored.

A command that may not delete its claim stores a *release* file beside it instead.

All these files are empty, so that a full destination can still be locked and pruned.

A command that may not delete ignores the expired claim of another ``create``, because both only add
files. A ``create`` fails at the expired claim of a ``prune`` that it cannot delete, because that
prune could resume.
"""

import asyncio
import random
import re
import secrets
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from enum import Enum
from typing import Final

from msgspec import Struct

from sos.base.timing.backoff import Backoff
from sos.host.process.identity import ProcessIdentity, this_process
from sos.tools.transfer.destination import (
    Destination,
    DestinationDenied,
    DestinationError,
    DestinationFull,
    FileMissing,
)

LOCKS_FOLDER: Final = "locks/"
EXPIRY_S: Final = 300.0
WAIT_S_DEFAULT: Final = 600.0  # Longer than the expiry, so a command outwaits a dead holder.
_HEARTBEAT_S: Final = 30.0
_HEARTBEAT_SUFFIX: Final = ".heartbeat"
_RELEASED_SUFFIX: Final = ".released"
_RELEASE_S_MAX: Final = 5.0
_POLL_S_MIN: Final = 0.1
_POLL_S_MAX: Final = 5.0
_TIE_S: Final = 1.0  # Two commands that start together need this long to pick a winner.
_CLAIM: Final = re.compile(r"locks/(read|backup|prune)-(\w+)-(\d{1,9})-(\d+)-\w+", re.ASCII)


class LockKind(Enum):
    """Readers run beside each other and beside one backup. A prune runs alone."""

    READ = "read"
    BACKUP = "backup"
    PRUNE = "prune"

    def conflicts_with(self, other: LockKind) -> bool:
        return LockKind.PRUNE in (self, other) or self is other is LockKind.BACKUP


_ACTIVITIES: Final = {
    LockKind.READ: "a restore or verification",
    LockKind.BACKUP: "a backup",
    LockKind.PRUNE: "a prune",
}


class DestinationBusy(DestinationError):
    """Another command holds a conflicting lock. Nothing was changed."""


class LockLost(DestinationError):
    """Another command has removed this command's lock."""


class Lock:
    """A held lock. A reader of a destination that it cannot write to has no claim."""

    def __init__(self, destination: Destination, claim: str | None) -> None:
        self._destination = destination
        self._claim = claim
        self._is_lost = False

    async def check(self) -> None:
        """Confirm that the lock has been held without interruption. Raises: LockLost."""
        if self._claim is not None and not self._is_lost:
            try:
                await self._destination.get(self._claim)
            except FileMissing:
                self._is_lost = True
        self.raise_if_lost()

    def raise_if_lost(self) -> None:
        """Stop long work early if a heartbeat has noticed the loss. This sends no request."""
        if self._is_lost:
            raise LockLost(
                f"lost the lock on {self._destination.location}: another command took it over"
                " while this one was suspended or disconnected; run this command again"
            )

    async def commit(self, name: str, data: bytes) -> None:
        """Store a file that may exist only if the lock was never lost. Raises: LockLost."""
        await self.check()
        await self._destination.put(name, data)
        try:
            await self.check()
        except LockLost:
            with suppress(DestinationDenied):
                await self._destination.delete(name)
            raise

    async def keep_alive(self) -> None:
        """Send heartbeats until the lock is lost."""
        while self._claim is not None and not self._is_lost:
            await asyncio.sleep(_HEARTBEAT_S)
            with suppress(DestinationError):  # The next heartbeat may still be in time.
                await self._destination.put(self._claim + _HEARTBEAT_SUFFIX, b"")
                await self.check()


@asynccontextmanager
async def hold_lock(
    destination: Destination,
    kind: LockKind,
    *,
    wait_s: float = WAIT_S_DEFAULT,
    on_wait: Callable[[str], None] = lambda _: None,
) -> AsyncIterator[Lock]:
    """Hold a lock for the block. List the destination's files only inside the block.

    The call waits up to ``wait_s`` for a command of another kind, and reports that once to
    ``on_wait``. It does not wait for a command of the same kind, which does the same work.

    Raises: DestinationBusy, DestinationError.
    """
    contender = _Contender(destination, kind)
    try:
        try:
            lock = Lock(destination, await contender.acquire(wait_s, on_wait))
        except DestinationDenied, DestinationFull:
            if kind is not LockKind.READ:
                raise
            lock = Lock(destination, None)
        heartbeats = asyncio.create_task(lock.keep_alive())
        try:
            yield lock
        finally:
            heartbeats.cancel()
            await asyncio.wait([heartbeats])
    finally:
        with suppress(DestinationError, TimeoutError):  # A claim that stays behind expires.
            async with asyncio.timeout(_RELEASE_S_MAX):
                await contender.release()


class _Rival(Struct, frozen=True):
    kind: LockKind
    owner: ProcessIdentity
    idle_s: float

    def describe(self) -> str:
        if self.owner.machine == this_process().machine:
            return f"{_ACTIVITIES[self.kind]} (process {self.owner.pid} on this machine)"
        return (
            f"{_ACTIVITIES[self.kind]} on another machine or in another container (if that has"
            f" ended, its lock expires in {EXPIRY_S - self.idle_s:.0f} s)"
        )


class _Contender:
    """One command's attempts to acquire a lock."""

    def __init__(self, destination: Destination, kind: LockKind) -> None:
        self._destination = destination
        self._kind = kind
        self._claim = ""  # Empty while this command has no claim.
        self._may_delete = True
        # The monotonic time of each claim's heartbeat, by the claim and the heartbeat's timestamp.
        self._heartbeats: dict[tuple[str, int], float] = {}

    async def acquire(self, wait_s: float, on_wait: Callable[[str], None]) -> str:
        """Return the claim that holds the lock."""
        location = self._destination.location
        started = time.monotonic()
        backoff = Backoff(_POLL_S_MIN, _POLL_S_MAX)
        is_reported = False
        rival = await self._try_claim()
        while rival is not None:
            waited_s = time.monotonic() - started
            if waited_s >= (min(wait_s, _TIE_S) if rival.kind is self._kind else wait_s):
                raise DestinationBusy(
                    f"{location} is in use by {rival.describe()}: try again when that has finished"
                )
            if not is_reported and rival.kind is not self._kind:
                on_wait(f"waiting up to {wait_s:.0f} s: {location} is in use by {rival.describe()}")
                is_reported = True
            await asyncio.sleep(backoff.next_pause_s() * random.uniform(0.5, 1))  # noqa: S311 - jitter
            rival = await self._find_rival() or await self._try_claim()
        # A prune needs the permission to delete, and tests it before it changes anything. The test
        # deletes its own heartbeat file, which does not exist yet.
        if self._kind is LockKind.PRUNE and not await self._delete(self._claim + _HEARTBEAT_SUFFIX):
            raise DestinationDenied(
                f"cannot prune {location} without the permission to delete: use another key or user"
            )
        return self._claim

    async def release(self) -> None:
        if self._claim and not await self._delete(self._claim, self._claim + _HEARTBEAT_SUFFIX):
            await self._destination.put(self._claim + _RELEASED_SUFFIX, b"")
        self._claim = ""

    async def _try_claim(self) -> _Rival | None:
        owner = this_process()
        # A release is final, so each attempt has a new name.
        self._claim = (
            f"{LOCKS_FOLDER}{self._kind.value}-{owner.machine}-{owner.pid}-{owner.start_ticks}"
            f"-{secrets.token_hex(8)}"
        )
        await self._destination.put(self._claim, b"")
        rival = await self._find_rival()
        if rival is not None:
            await self.release()
        return rival

    async def _find_rival(self) -> _Rival | None:
        """Remove the locks of dead commands, and return a remaining one that conflicts."""
        times = {f.name: f.modified_ms async for f in self._destination.list(LOCKS_FOLDER)}
        now = time.monotonic()
        rival = None
        for name, claimed_ms in times.items():
            if name.endswith((_HEARTBEAT_SUFFIX, _RELEASED_SUFFIX)):
                claim = name.rpartition(".")[0]
                if claim not in times and _CLAIM.fullmatch(claim):
                    await self._delete(name)
            found = _CLAIM.fullmatch(name)
            if found is None or name == self._claim:
                continue
            kind = LockKind(found[1])
            owner = ProcessIdentity(found[2], int(found[3]), int(found[4]))
            heartbeat_ms = times.get(name + _HEARTBEAT_SUFFIX, claimed_ms)
            # The first age of a heartbeat comes from two timestamps of the destination, so this
            # machine's clock does not matter. From then on, the monotonic clock measures the age.
            # A heartbeat with a future time was written before the destination's clock was set
            # back, and counts as old. A live holder soon replaces it, whereas a dead holder would
            # otherwise block every command until that time.
            age_s = abs(times.get(self._claim, heartbeat_ms) - heartbeat_ms) / 1000
            idle_s = now - self._heartbeats.setdefault((name, heartbeat_ms), now - age_s)
            conflicts = kind.conflicts_with(self._kind)
            if name + _RELEASED_SUFFIX in times or owner.has_ended():
                await self._delete(name, name + _HEARTBEAT_SUFFIX, name + _RELEASED_SUFFIX)
            elif conflicts and idle_s >= EXPIRY_S:
                await self._expire(name, kind)
            elif conflicts:
                rival = _Rival(kind, owner, idle_s)
        return rival

    async def _expire(self, claim: str, kind: LockKind) -> None:
        is_removed = await self._delete(claim, claim + _HEARTBEAT_SUFFIX)
        # A holder whose claim remains may resume. That is harmless if both commands only add files.
        if not is_removed and LockKind.PRUNE in (kind, self._kind):
            raise DestinationDenied(
                f"cannot remove the expired lock of {_ACTIVITIES[kind]} from"
                f" {self._destination.location}: run `sos backup prune` with the permission to"
                " delete"
            )

    async def _delete(self, *names: str) -> bool:
        """Delete files in order. Returns False, and stops trying, once the destination refuses."""
        if self._may_delete:
            try:
                for name in names:
                    await self._destination.delete(name)
            except DestinationDenied:
                self._may_delete = False
        return self._may_delete
