"""Counts the memory of the bodies that a gateway is writing.

Several owners use one buffer at once: the hash thread, a replica stream for each member, and the
disk. Each takes a ``Hold`` and releases it explicitly, and the buffer counts once while it has any.

The count does not follow the lifetime of the buffer. An exception's traceback can keep a buffer in
a reference cycle, which an idle process may never collect, and all uploads would wait for it.
Releasing a hold never makes the memory reusable, so a mistake here cannot corrupt a body.
"""

from collections.abc import Iterable
from typing import Final

from sos.blob.store.buffers import Buffer


class BufferLedger:
    """The held buffers of one gateway. Only its event loop may use the ledger."""

    __slots__ = ("_hold_counts", "_owners", "held_bytes")

    def __init__(self) -> None:
        self.held_bytes = 0
        self._hold_counts: dict[int, int] = {}  # Keyed by the id of the memory's owner.
        self._owners: dict[int, object] = {}  # These references keep the ids unique.

    def hold(self, data: Buffer) -> Hold:
        """Count all the memory of which ``data`` is a view, until the hold is released."""
        memory = memoryview(data.obj if isinstance(data, memoryview) else data)
        key = id(memory.obj)
        count = self._hold_counts.get(key, 0)
        self._hold_counts[key] = count + 1
        if not count:
            self._owners[key] = memory.obj
            self.held_bytes += memory.nbytes
        return Hold(self, memory)

    def _release(self, memory: memoryview) -> None:
        key = id(memory.obj)
        if count := self._hold_counts.pop(key) - 1:
            self._hold_counts[key] = count
        else:
            del self._owners[key]
            self.held_bytes -= memory.nbytes


class Hold:
    """One owner's use of a buffer. As a context manager, it is released at the end of the block."""

    __slots__ = ("_ledger", "_memory")

    def __init__(self, ledger: BufferLedger, memory: memoryview | None) -> None:
        self._ledger = ledger
        self._memory = memory

    def release(self) -> None:
        """End the use. Further calls do nothing."""
        if (memory := self._memory) is not None:
            self._memory = None
            self._ledger._release(memory)  # noqa: SLF001 - the two classes are one mechanism

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.release()


class _Uncounted(BufferLedger):
    __slots__ = ()

    def hold(self, data: Buffer) -> Hold:
        return NO_HOLD


# For buffers that another budget covers, such as responses, repairs and retained bodies.
UNCOUNTED: Final[BufferLedger] = _Uncounted()
NO_HOLD: Final = Hold(UNCOUNTED, None)


def release_all(holds: Iterable[Hold]) -> None:
    for hold in holds:
        hold.release()
