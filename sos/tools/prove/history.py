"""What a client did and saw, one value per HTTP attempt. Pure."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from enum import Enum

ANY = "*"  # If-Match: *
NONE = "none"  # If-None-Match: *
UNMET = "unmet"  # an answer: If-Match does not hold, be it for another object or for none
UNSEEN = "unseen"  # an answer to COPY: it was made, but nobody ever saw of what


class Kind(Enum):
    PUT = "put"
    CONDITIONAL_PUT = "cput"
    GET = "get"
    HEAD = "head"
    DELETE = "del"
    CONDITIONAL_DELETE = "cdel"
    LIST = "list"
    COPY = "copy"
    PART = "part"  # UploadPart
    PARTS = "parts"  # ListParts
    COMPLETE = "complete"  # CompleteMultipartUpload
    ABORT = "abort"  # AbortMultipartUpload


READS = frozenset({Kind.GET, Kind.HEAD, Kind.LIST, Kind.PARTS})
WRITES = frozenset(Kind) - READS


@dataclass(frozen=True, slots=True, kw_only=True)
class Op:
    """One attempt. ``returned is None``: outcome unknown; it may take effect any time after ``called``, or never.

    ``value`` is unique per write and stands for ETag and body. ``answer``: "ok", "412", "404", "400" or ``UNMET`` for writes; the
    value (None: 404) for GET, HEAD and COPY. ``listed`` holds key -> value for LIST over ``keys``, and part name ->
    value for PARTS over ``upload`` (None: 404). A definite failure is left out of a history: its value then shows as
    impossible if anybody ever reads it. ``position`` is (log index, place in the entry) where the server says the
    answer stands. ``parts`` are the (number, value) that a COMPLETE names. ``choices``: a PUT wrote one of these values,
    and nobody knows which.
    """

    id: int
    kind: Kind
    called: float
    returned: float | None
    key: str = ""
    keys: tuple[str, ...] = ()
    source: str = ""
    value: str = ""
    condition: str = ""
    answer: str | None = None
    listed: Mapping[str, str] | None = None
    position: tuple[int, int] | None = None
    node: str = ""
    upload: str = ""
    parts: tuple[tuple[int, str], ...] = ()
    choices: tuple[str, ...] = ()
    client: str = ""
    at_rest: bool = False  # read when nobody had written for a while
    is_absent_ok: bool = False  # a conditional DELETE may also succeed where there is no object
    # Perhaps not the store's own answer: counts only where no other contradicts it.
    is_doubtful: bool = False

    def touched(self) -> tuple[str, ...]:
        """The registers that this op reads or writes: keys, uploads and their parts."""
        match self.kind:
            case Kind.LIST:
                return self.keys
            case Kind.COPY:
                return (self.key, self.source)
            case Kind.ABORT:
                return (self.upload,)
            case Kind.PARTS:
                return (self.upload, *self.keys)
            case Kind.PART:
                return (self.upload, self.key)
            case Kind.COMPLETE:
                return (self.key, self.upload, *(part_name(self.upload, n) for n, _ in self.parts))
            case _:
                return (self.key,)


def part_name(upload: str, number: int) -> str:
    """The register of one part: what a PART has as its key, and a PARTS among its keys."""
    return f"{upload}#{number}"


def values_of(key: str, ops: Collection[Op]) -> set[str]:
    """All that ``key`` may ever have had, also by copies of copies."""
    keys, found = {key}, 0
    while len(keys) > found:
        found = len(keys)
        keys |= {op.source for op in ops if op.source and op.key in keys}
    return {op.value for op in ops if op.key in keys and op.value}


def groups(ops: Iterable[Op]) -> Iterator[list[Op]]:
    """Ops that share keys, transitively: a history is linearizable exactly if each group is (locality)."""
    parent: dict[str, str] = {}

    def find(key: str) -> str:
        while parent.setdefault(key, key) != key:
            parent[key] = parent[parent[key]]
            key = parent[key]
        return key

    ops = list(ops)
    for op in ops:
        first, *rest = op.touched()
        find(first)
        for key in rest:
            parent[find(key)] = find(first)
    found: dict[str, list[Op]] = {}
    for op in ops:
        found.setdefault(find(op.touched()[0]), []).append(op)
    yield from found.values()


def to_json(op: Op) -> str:
    """One line, so that a history can be kept and judged again."""
    return json.dumps({**asdict(op), "kind": op.kind.value})
