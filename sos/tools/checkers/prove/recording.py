"""Records the operations on a few keys, and turns them into a history for the checker.

A value stands for the bytes of one write, and is named after its operation. Within a cell, every
body is unique and has a unique length. GET identifies a write by its bytes, and HEAD and LIST by
its length, so a store need not compute ETags in any particular way.
"""

import asyncio
import hashlib
import random
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import replace

from msgspec import Struct

from sos.tools.checkers.prove.history import ANY, NONE, READS, UNSEEN, WRITES, Kind, Op, values_of
from sos.tools.checkers.prove.model import REFUSALS

UNWRITTEN_VALUE = "bytes that were never written"
_REFUSALS = REFUSALS | {"refused"}
_DELETES = (Kind.DELETE, Kind.CONDITIONAL_DELETE)
_HEADER = "{} of a test by `sos prove`\n"
_BYTES_MIN = 200  # so that half of a body still identifies its write


class Flaw(Struct, frozen=True, kw_only=True):
    """A response that is wrong on its own, whatever the other responses are."""

    op: Op
    text: str
    is_lost: bool = True  # the bytes are missing or incomplete
    is_label: bool = False  # only the ETag is wrong


class Cell:
    """A few keys that some clients use for a few seconds. Then the keys are read and checked."""

    def __init__(self, family: str, prefix: str, keys: tuple[str, ...], *, started: float) -> None:
        self.family = family
        self.prefix = prefix
        self.keys = keys
        self.started = started
        self.ops: list[Op] = []
        self.flaws: list[Flaw] = []
        self.unknown = 0
        self.busy = 0  # the number of active clients
        self.is_quiet = asyncio.Event()
        self.is_quiet.set()
        self.etags: dict[str, str] = {}  # by key: the latest ETag that a client saw
        self.old_etags: dict[str, str] = {}  # by key: the ETag before that
        self.untouched = list(keys)
        self.uploads: list[Upload] = []
        self.own_etags: dict[str, str] = {}  # by value: the ETag that its PUT returned
        self.labels: list[tuple[Op, str, str]] = []  # each read with its value and ETag
        self.bucketless: set[int] = set()  # the ids of GETs that received NoSuchBucket
        self._bodies: dict[bytes, str] = {}
        self._sizes: dict[int, str] = {}
        self._values: dict[str, str] = {}  # by ETag
        self._owners: dict[str, str] = {}  # the subset of ``_values`` that is certain

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """Count a client as active for the duration of the block."""
        self.busy += 1
        self.is_quiet.clear()
        try:
            yield
        finally:
            self.busy -= 1
            if not self.busy:
                self.is_quiet.set()

    # --- values ---
    def body(self, op_id: int, bytes_min: int = 0) -> bytes:
        """Return a body that identifies this operation by its content and by its length."""
        head = _HEADER.format(op_id).encode()
        length = max(bytes_min, _BYTES_MIN)
        while length in self._sizes:
            length += 1
        return head + random.Random(op_id).randbytes(length - len(head))  # noqa: S311 - no secret

    def know(self, body: bytes, value: str, *, is_part: bool = False) -> None:
        """Register a body that reads may return from now on. A part can only be listed."""
        if not is_part:
            self._bodies[body] = value
        is_new = self._sizes.setdefault(len(body), value) == value
        if not is_new:  # a sum of parts has the same length, so only the ETag identifies them
            self._sizes[len(body)] = ""
        self.learn(hashlib.md5(body, usedforsecurity=False).hexdigest(), value)

    def learn(self, etag: str, value: str, *, is_sure: bool = True) -> None:
        """Record that the store reported ``etag`` for ``value``."""
        if etag:
            self._values.setdefault(etag, value)
            if is_sure:
                self._owners.setdefault(etag, value)

    def mislabelled(self, value: str, etag: str) -> str:
        """Describe the error if ``etag`` belongs to another value. Otherwise return ""."""
        owner = self._owners.get(etag, value)
        return "" if owner == value else f"{value} under the ETag of {owner}"

    def saw(self, key: str, etag: str) -> None:
        """Record that ``key`` was just seen with ``etag``."""
        before = self.etags.get(key)
        if before is not None and before != etag:
            self.old_etags[key] = before
        self.etags[key] = etag

    def knows(self, etag: str) -> bool:
        """Whether ``etag`` belongs to a known write."""
        return etag in self._values

    def value_of_etag(self, etag: str) -> str:
        return self._values.get(etag, f"an unknown object (ETag {etag})")

    def comparable_labels(self) -> Iterator[tuple[Op, str, str]]:
        """Yield the reads whose ETag can be compared with the one that a PUT returned.

        A cell with copies yields none, because a copy may give a value another ETag. The result is
        complete only after all PUTs have returned.
        """
        if not any(op.kind is Kind.COPY for op in self.ops):
            yield from (row for row in self.labels if row[2] and self.own_etags.get(row[1]))

    def wrong_labels(self) -> Iterator[Flaw]:
        """Yield the reads that returned a write with the wrong ETag."""
        for op, value, etag in self.comparable_labels():
            if self.own_etags[value] != etag:
                text = f"{value} under another ETag than its PUT returned"
                yield Flaw(op=op, text=text, is_lost=False, is_label=True)

    def value_of_size(self, size: int, etag: str) -> str:
        """Identify a write by its length, or else by its ETag."""
        return self._sizes.get(size) or self.value_of_etag(etag)

    def value_of_body(self, body: bytes) -> tuple[str, str]:
        """Return the write that ``body`` belongs to, and a description of any corruption."""
        value = self._bodies.get(body)
        if value is not None:
            return value, ""
        head = body[: body.find(b"\n") + 1]
        for whole, name in self._bodies.items():
            if not head or not whole.startswith(head):
                continue
            same = _common_bytes(whole, body)
            if same < min(len(whole), len(body)):
                return name, f"its first {same:,} bytes, then different bytes, {len(body):,} in all"
            if len(body) < len(whole):
                return name, f"only the first {len(body):,} of its {len(whole):,} bytes"
            return name, f"its {len(whole):,} bytes and {len(body) - len(whole):,} more"
        return UNWRITTEN_VALUE, f"{len(body):,} bytes that match no write of this run"

    # --- the history ---
    def unread(self) -> list[Op]:
        """Return the acknowledged writes of keys whose final read failed."""
        answered = [op for op in self.ops if op.returned is not None and op.answer != "refused"]
        read = {op.key for op in answered if op.is_final_read}
        return [
            op for op in answered
            if op.kind in WRITES and op.key in self.keys and op.key not in read
            and op.answer not in (None, *REFUSALS)
        ]  # fmt: skip

    def wake(self) -> None:
        """Treat the final reads so far as ordinary reads."""
        self.ops = [replace(op, is_final_read=False) for op in self.ops]
        self.flaws = [
            replace(flaw, op=replace(flaw.op, is_final_read=False)) for flaw in self.flaws
        ]

    def lost_with_bucket(self) -> Iterator[tuple[Op, Op]]:
        """Yield each undeleted write with its last final read, if that got NoSuchBucket."""
        last = {(op.client, op.key): op for op in self.ops if op.is_final_read}
        for read in last.values():
            writes = [op for op in self.ops if op.key == read.key and op.kind in WRITES]
            newest = next((op for op in reversed(writes) if op.value and op.answer == "ok"), None)
            if read.id in self.bucketless and newest is not None and not any(
                op.kind in _DELETES and (op.returned is None or op.returned > newest.called)
                for op in writes
            ):  # fmt: skip
                yield newest, read

    def lost_copies(self) -> Iterator[tuple[Op, Op]]:
        """Yield each last-written copy whose final read returned a value that its source never had.

        This covers only copies with an ETag that was never seen again. Other copies are ordinary
        writes of a known value.
        """
        for read in self.ops:
            if (
                not read.is_final_read
                or read.returned is None
                or read.answer in ("refused", UNWRITTEN_VALUE)
            ):
                continue
            writes = [op for op in self.ops if op.key == read.key and op.kind in WRITES]
            copy = writes.pop() if writes else read
            if (
                copy.kind is Kind.COPY
                and copy.answer not in (None, "refused", *self._values)
                and all(op.returned is not None and op.returned < copy.called for op in writes)
                and read.answer not in values_of(copy.source, self.ops)
            ):
                yield copy, read

    def history(self) -> list[Op]:
        """Return the operations with values in place of ETags.

        A refused write is included only if a read observed it, and then has an unknown outcome.
        """
        leaked = {write.id for write, _ in self.refused_but_seen()}
        baseless = {flaw.op.id for flaw in self.flaws if flaw.op.answer == UNWRITTEN_VALUE}
        found = []
        for op in self.ops:
            is_about_something = bool(op.touched())  # a page may end before the first key
            if op.answer != "refused" and op.id not in baseless and is_about_something:
                found.append(self._resolve(op))
            if op.id in leaked:
                found.append(
                    replace(op, kind=Kind.PUT, condition="", parts=(), upload="", returned=None)
                )
        return found

    def refused(self) -> list[Op]:
        """Return the refused writes that ``history`` omits, as writes with an unknown outcome."""
        leaked = {write.id for write, _ in self.refused_but_seen()}
        return [
            replace(op, returned=None, condition=self._condition(op)) for op in self.ops
            if op.answer == "refused" and op.kind in WRITES and op.id not in leaked
        ]  # fmt: skip

    def _condition(self, op: Op) -> str:
        is_etag = op.condition not in ("", ANY, NONE)
        return self.value_of_etag(op.condition) if is_etag else op.condition

    def _resolve(self, op: Op) -> Op:
        if op.kind is Kind.HEAD and op.answer is None and self.bucketless:
            return replace(op, is_doubtful=True)  # this 404 may mean NoSuchBucket
        condition = self._condition(op)
        if op.kind is Kind.COPY and op.answer is not None:
            return replace(op, answer=self._values.get(op.answer, UNSEEN))
        return replace(op, condition=condition) if condition != op.condition else op

    def refused_but_seen(self) -> Iterable[tuple[Op, Op]]:
        """Yield each refused write that a read observed, with that read."""
        writes = [op for op in self.ops if op.kind in WRITES and op.value]
        # Two requests may complete the same upload, and only one of them may be refused.
        done = {op.value for op in writes if op.answer not in _REFUSALS}
        refused = {op.value: op for op in writes if op.value not in done}
        for op in self.ops:
            if refused and op.kind in READS and op.returned is not None:
                for value in (op.answer, *(op.listed or {}).values()):
                    if value in refused:
                        yield refused.pop(value), op


def _common_bytes(first: bytes, second: bytes) -> int:
    """Return the length of the common prefix."""
    low = 0
    high = min(len(first), len(second))
    while low < high:
        middle = (low + high + 1) // 2
        if first[:middle] == second[:middle]:
            low = middle
        else:
            high = middle - 1
    return low


def value_name(op_id: int) -> str:
    """Return the name of the value that this operation writes."""
    return f"w{op_id}"


class Upload(Struct, kw_only=True):
    """The clients' view of one multipart upload."""

    id: str
    name: str  # the upload's register in the model
    key: str
    bodies: dict[str, bytes] = {}  # part bodies by ETag
    newest: dict[int, str] = {}  # ETag by part number
    is_closing: bool = False

    def whole(self, parts: Mapping[int, str]) -> bytes:
        """Return the body of the completed object."""
        return b"".join(self.bodies[etag] for _, etag in sorted(parts.items()))

    def etag(self, parts: Mapping[int, str]) -> str:
        """Return the usual multipart ETag: the MD5 of the parts' MD5s, and their count."""
        bodies = [self.bodies[etag] for _, etag in sorted(parts.items())]
        digests = b"".join(hashlib.md5(body, usedforsecurity=False).digest() for body in bodies)
        return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(bodies)}"
