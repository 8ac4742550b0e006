"""The operations of a history: one record per HTTP attempt. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum

from msgspec import Struct

ANY = "*"  # If-Match: *
NONE = "none"  # If-None-Match: *
UNMET = "unmet"  # a response: If-Match failed, for a different or a missing object
UNSEEN = "unseen"  # a response to COPY: it succeeded, but no client saw the copied value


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


class Op(Struct, frozen=True, kw_only=True):
    """One attempt of an operation.

    If ``returned`` is None, the outcome is unknown: the operation may take effect at any time after
    ``called``, or never. A definite failure is left out of the history, so a read of its value
    shows up as a violation.

    - ``value`` is unique per write, and stands for both the ETag and the body.
    - ``answer`` is "ok", "412", "404", "400" or ``UNMET`` for a write. For GET, HEAD and COPY it is
      the value, or None for a 404.
    - ``listed`` maps key to value for a LIST over ``keys``. For PARTS it maps the part names of
      ``upload`` to values, or is None for a 404.
    - ``position`` is the (log index, offset in the entry) that the server reports for the response.
    - ``parts`` are the (number, value) pairs that a COMPLETE names.
    - ``choices`` are the candidates of a PUT whose written value is unknown.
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
    is_final_read: bool = False  # a final read, made after all writes had ended
    is_absent_ok: bool = False  # a conditional DELETE may also succeed on a missing object
    # The response may have come from a proxy, so it counts only if no other contradicts it.
    is_doubtful: bool = False

    def touched(self) -> tuple[str, ...]:
        """Return the registers that the operation reads or writes: keys, uploads and parts."""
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
    """Return a part's register: the ``key`` of a PART, and one of the ``keys`` of a PARTS."""
    return f"{upload}#{number}"


def values_of(key: str, ops: Collection[Op]) -> set[str]:
    """Return every value that ``key`` may have held, following chains of copies."""
    keys = {key}
    found = 0
    while len(keys) > found:
        found = len(keys)
        keys |= {op.source for op in ops if op.source and op.key in keys}
    return {op.value for op in ops if op.key in keys and op.value}


def groups(ops: Iterable[Op]) -> Iterator[list[Op]]:
    """Partition the operations into groups that share no register.

    Linearizability is local: a history is linearizable exactly if each group is.
    """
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
