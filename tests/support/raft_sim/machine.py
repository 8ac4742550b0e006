"""The simulator's state machine interface, and a small implementation with a digest chain.

``catalog_machine`` implements the same interface with the real catalog.
"""

import zlib
from collections.abc import Callable, Sequence
from copy import replace
from dataclasses import dataclass
from typing import Any, Final, Protocol

from sos.base.packing import pack, unpack
from sos.raft.api import EntryKind, LogEntry
from sos.raft.member_list import MemberList
from sos.raft.messages import decode_members
from sos.raft.snapshot import SnapshotPoint

KEYS = 8
# Called with each applied entry and the digest after it, if that is known.
Observe = Callable[[LogEntry, object], None]


class Machine(Protocol):
    """A state machine with its disk, which survives process restarts."""

    remembers: bool  # Whether duplicate requests take effect only once.

    def open(self, observe: Observe) -> None:
        """Open the state for a starting process."""
        ...

    def died(self, *, power: bool) -> None:
        """Handle the death of the process. With ``power``, unsynced commits are lost."""
        ...

    def trouble(self) -> str | None:
        """Scan the open state and return the first problem, or None."""
        ...

    def remove(self) -> None:
        """Delete the state's files."""
        ...

    def applied(self) -> tuple[int, int]: ...
    def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]: ...
    def commit(self) -> None: ...
    @property
    def held_bytes(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def digest(self) -> object: ...
    @property
    def members(self) -> MemberList: ...
    @property
    def installed_at(self) -> SnapshotPoint | None: ...
    @property
    def durable_index(self) -> int: ...
    def sync(self) -> None: ...

    def copy_at(self, point: SnapshotPoint) -> Any:
        """Return a snapshot."""
        ...

    def swap(self, copy: Any) -> None:
        """Durably replace the state with a snapshot."""
        ...

    def written_at(self, key: int) -> int | None:
        """Return the index of the last write of ``key``, or None if this machine does not track
        it.
        """
        ...

    def encode(self, number: int, padding: int) -> bytes:
        """Return the payload of operation ``number``."""
        ...

    def number_of(self, payload: bytes) -> int:
        """Return the number of the operation in ``payload``."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The state after one committed transaction."""

    index: int
    term: int
    digest: int
    values: dict[int, int]  # key -> index of its last write
    members: MemberList
    installed_at: SnapshotPoint | None


_ENTRY_BYTES: Final = 60


class MapMachine:
    """A map of a few keys with a digest. Each apply is one transaction."""

    remembers = False

    def __init__(self, members: MemberList) -> None:
        self.committed = State(
            index=1, term=0, digest=1, values={}, members=members, installed_at=None
        )
        self.synced = self.committed
        self._held: State | None = None
        self._observe: Observe = lambda entry, digest: None

    def open(self, observe: Observe) -> None:
        self._observe = observe

    def died(self, *, power: bool) -> None:
        self._held = None
        if power:
            self.committed = self.synced

    def trouble(self) -> str | None:
        return None

    def remove(self) -> None:
        """Do nothing, because there are no files."""

    def applied(self) -> tuple[int, int]:
        return self.committed.index, self.committed.term

    @property
    def index(self) -> int:
        return self.committed.index

    @property
    def term(self) -> int:
        return self.committed.term

    @property
    def digest(self) -> object:
        return self.committed.digest

    @property
    def members(self) -> MemberList:
        return self.committed.members

    @property
    def installed_at(self) -> SnapshotPoint | None:
        return self.committed.installed_at

    @property
    def durable_index(self) -> int:
        return self.synced.index

    def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]:
        state = self._held or self.committed
        index, digest, members = state.index, state.digest, state.members
        values = dict(state.values)
        results: list[object] = []
        for entry in entries:
            assert entry.index == index + 1, f"P22: entry {entry.index} applied after {index}"
            index = entry.index
            line = b"%d %d %s" % (entry.index, entry.term, entry.payload)
            digest = zlib.crc32(line, digest)
            if entry.kind is EntryKind.OPERATIONS:
                number, _ = unpack(entry.payload[1:])
                values[number % KEYS] = index
                results.append(number)
            elif entry.kind is EntryKind.MEMBERS:
                members = decode_members(entry.payload)
                results.append(members)
            else:
                results.append(None)
            self._observe(entry, digest)
        self._held = replace(
            state,
            index=index,
            term=entries[-1].term,
            digest=digest,
            values=values,
            members=members,
        )
        if not hold:
            self.commit()
        return results

    def commit(self) -> None:
        if self._held is not None:
            self.committed, self._held = self._held, None

    @property
    def held_bytes(self) -> int:
        return 0 if self._held is None else _ENTRY_BYTES * (self._held.index - self.committed.index)

    def sync(self) -> None:
        self.synced = self.committed

    def copy_at(self, point: SnapshotPoint) -> State:
        assert self.applied() == (point.index, point.term)
        return replace(self.committed, installed_at=point)

    def swap(self, copy: State) -> None:
        self._held = None
        self.committed = self.synced = copy

    def written_at(self, key: int) -> int | None:
        return self.committed.values.get(key, 0)

    def encode(self, number: int, padding: int) -> bytes:
        return b"\x01" + pack([number, bytes(padding)])

    def number_of(self, payload: bytes) -> int:
        number: int = unpack(payload[1:])[0]
        return number
