"""What clients did on a few keys, and the history that a checker can judge: ETags and sizes become the writes behind them.

A value is one write's bytes, named after its op. Bodies are unique, and so are their lengths within a cell: GET tells a
write by its bytes, HEAD and LIST by its length, so no store has to compute ETags in a certain way.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from sos.tools.prove.history import ANY, NONE, READS, UNSEEN, WRITES, Kind, Op, values_of
from sos.tools.prove.model import REFUSALS

NOBODYS = "bytes that nobody wrote"
_REFUSALS = REFUSALS | {"refused"}
_DELETES = (Kind.DELETE, Kind.CONDITIONAL_DELETE)
_HEADER = "{} of a test by `sos prove`\n"
_BYTES_MIN = 200  # so that half of it still tells whose it is


@dataclass(frozen=True, slots=True, kw_only=True)
class Flaw:
    """An answer that is wrong by itself, without any other."""

    op: Op
    text: str
    is_lost: bool = True  # the bytes are not there, or not whole
    is_label: bool = False  # only the ETag is wrong


class Cell:
    """A few keys that a few clients work on for a few seconds, then they rest and are judged."""

    def __init__(self, family: str, prefix: str, keys: tuple[str, ...], *, started: float) -> None:
        self.family = family
        self.prefix = prefix
        self.keys = keys
        self.started = started
        self.ops: list[Op] = []
        self.flaws: list[Flaw] = []
        self.unknown = 0
        self.busy = 0  # clients at work on it
        self.is_quiet = asyncio.Event()
        self.is_quiet.set()
        self.etags: dict[str, str] = {}  # the newest that a client saw, by key
        self.old_etags: dict[str, str] = {}  # the one before
        self.untouched = list(keys)
        self.uploads: list[Upload] = []
        self.own_etags: dict[str, str] = {}  # that PUTs were answered with, by value
        self.labels: list[tuple[Op, str, str]] = []  # reads, each with a value and its ETag there
        self.bucketless: set[int] = set()  # GETs that were told that there is no such bucket
        self._bodies: dict[bytes, str] = {}
        self._sizes: dict[int, str] = {}
        self._values: dict[str, str] = {}  # by ETag
        self._owners: dict[str, str] = {}  # of them, those without any doubt

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """A client is at work on it meanwhile."""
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
        """A body of its own length that only this op can have written."""
        head = _HEADER.format(op_id).encode()
        length = max(bytes_min, _BYTES_MIN)
        while length in self._sizes:
            length += 1
        return head + random.Random(op_id).randbytes(length - len(head))  # noqa: S311 - no secret

    def know(self, body: bytes, value: str, *, is_part: bool = False) -> None:
        """``body`` may be read from now on; a part only listed."""
        if not is_part:
            self._bodies[body] = value
        is_new = self._sizes.setdefault(len(body), value) == value
        if not is_new:  # the sum of some parts: then only the ETag tells them apart
            self._sizes[len(body)] = ""
        self.learn(hashlib.md5(body, usedforsecurity=False).hexdigest(), value)

    def learn(self, etag: str, value: str, *, is_sure: bool = True) -> None:
        """``etag`` was told for ``value``."""
        if etag:
            self._values.setdefault(etag, value)
            if is_sure:
                self._owners.setdefault(etag, value)

    def mislabelled(self, value: str, etag: str) -> str:
        """What is wrong where ``value`` has ``etag``: another one's; empty if nothing is."""
        owner = self._owners.get(etag, value)
        return "" if owner == value else f"{value} under the ETag of {owner}"

    def saw(self, key: str, etag: str) -> None:
        """``key`` had ``etag`` a moment ago."""
        before = self.etags.get(key)
        if before is not None and before != etag:
            self.old_etags[key] = before
        self.etags[key] = etag

    def knows(self, etag: str) -> bool:
        """Whether anybody saw a write with ``etag``."""
        return etag in self._values

    def value_of_etag(self, etag: str) -> str:
        return self._values.get(etag, f"an unknown object (ETag {etag})")

    def comparable_labels(self) -> Iterator[tuple[Op, str, str]]:
        """Reads that can be held against the answer to a PUT; after a copy its value may have another ETag, too.

        Known only when all PUTs are answered.
        """
        if not any(op.kind is Kind.COPY for op in self.ops):
            yield from (row for row in self.labels if row[2] and self.own_etags.get(row[1]))

    def wrong_labels(self) -> Iterator[Flaw]:
        """Reads that show a write under another ETag than its own."""
        for op, value, etag in self.comparable_labels():
            if self.own_etags[value] != etag:
                text = f"{value} under another ETag than its PUT was answered with"
                yield Flaw(op=op, text=text, is_lost=False, is_label=True)

    def value_of_size(self, size: int, etag: str) -> str:
        """A write by its length, else by its ETag."""
        return self._sizes.get(size) or self.value_of_etag(etag)

    def value_of_body(self, body: bytes) -> tuple[str, str]:
        """The write whose bytes these are, and what is wrong with them."""
        value = self._bodies.get(body)
        if value is not None:
            return value, ""
        head = body[: body.find(b"\n") + 1]
        for whole, name in self._bodies.items():
            if not head or not whole.startswith(head):
                continue
            same = _common_bytes(whole, body)
            if same < min(len(whole), len(body)):
                return name, f"its first {same:,} bytes, then others, {len(body):,} in all"
            if len(body) < len(whole):
                return name, f"only the first {len(body):,} of its {len(whole):,} bytes"
            return name, f"its {len(whole):,} bytes and {len(body) - len(whole):,} more"
        return NOBODYS, f"{len(body):,} bytes that no write of this run has"

    # --- the history ---
    def unread(self) -> list[Op]:
        """Acknowledged writes of keys that nobody could read at rest."""
        answered = [op for op in self.ops if op.returned is not None and op.answer != "refused"]
        read = {op.key for op in answered if op.at_rest}
        return [
            op for op in answered
            if op.kind in WRITES and op.key in self.keys and op.key not in read
            and op.answer not in (None, *REFUSALS)
        ]  # fmt: skip

    def wake(self) -> None:
        """What was read at rest counts like any other read from now on."""
        self.ops = [replace(op, at_rest=False) for op in self.ops]
        self.flaws = [replace(one, op=replace(one.op, at_rest=False)) for one in self.flaws]

    def lost_with_bucket(self) -> Iterator[tuple[Op, Op]]:
        """Writes that nobody deleted, each with the last word on its key at rest: that there is no such bucket."""
        last = {(op.client, op.key): op for op in self.ops if op.at_rest}
        for read in last.values():
            writes = [op for op in self.ops if op.key == read.key and op.kind in WRITES]
            newest = next((op for op in reversed(writes) if op.value and op.answer == "ok"), None)
            if read.id in self.bucketless and newest is not None and not any(
                op.kind in _DELETES and (op.returned is None or op.returned > newest.called)
                for op in writes
            ):  # fmt: skip
                yield newest, read

    def lost_copies(self) -> Iterator[tuple[Op, Op]]:
        """Copies after which nobody wrote, each with an answer at rest that their source never had.

        Only of those with an ETag that nobody saw again: the others are writes of a known value like any.
        """
        for read in self.ops:
            if not read.at_rest or read.returned is None or read.answer in ("refused", NOBODYS):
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
        """The ops with values in place of ETags. A refused write is in it only if somebody saw it: as one of unknown outcome."""
        leaked = {write.id for write, _ in self.refused_but_seen()}
        baseless = {flaw.op.id for flaw in self.flaws if flaw.op.answer == NOBODYS}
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
        """The refused writes that ``history`` leaves out, each as one that may have been done all the same."""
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
            return replace(op, is_doubtful=True)  # its 404 has no code: it may be the bucket's
        condition = self._condition(op)
        if op.kind is Kind.COPY and op.answer is not None:
            return replace(op, answer=self._values.get(op.answer, UNSEEN))
        return replace(op, condition=condition) if condition != op.condition else op

    def refused_but_seen(self) -> Iterable[tuple[Op, Op]]:
        """Writes that were refused, each with an answer that shows it all the same."""
        writes = [op for op in self.ops if op.kind in WRITES and op.value]
        # Two may complete one upload.
        done = {op.value for op in writes if op.answer not in _REFUSALS}
        refused = {op.value: op for op in writes if op.value not in done}
        for op in self.ops:
            if refused and op.kind in READS and op.returned is not None:
                for value in (op.answer, *(op.listed or {}).values()):
                    if value in refused:
                        yield refused.pop(value), op


def _common_bytes(one: bytes, other: bytes) -> int:
    """How many bytes both begin with."""
    low, high = 0, min(len(one), len(other))
    while low < high:
        middle = (low + high + 1) // 2
        if one[:middle] == other[:middle]:
            low = middle
        else:
            high = middle - 1
    return low


def value_name(op_id: int) -> str:
    """The name of the bytes that this op writes."""
    return f"w{op_id}"


@dataclass(slots=True, kw_only=True)
class Upload:
    """One multipart upload as clients know it."""

    id: str
    name: str  # its register
    key: str
    bodies: dict[str, bytes] = field(default_factory=dict)  # of parts, by ETag
    newest: dict[int, str] = field(default_factory=dict)  # ETag by part number
    is_closing: bool = False

    def whole(self, parts: Mapping[int, str]) -> bytes:
        """What the object will be."""
        return b"".join(self.bodies[etag] for _, etag in sorted(parts.items()))

    def etag(self, parts: Mapping[int, str]) -> str:
        """What most stores will call it: the MD5 of the MD5s, and how many."""
        bodies = [self.bodies[etag] for _, etag in sorted(parts.items())]
        digests = b"".join(hashlib.md5(body, usedforsecurity=False).digest() for body in bodies)
        return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(bodies)}"
