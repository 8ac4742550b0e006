"""The clients: each asks one endpoint, one request at a time, and writes down what it did and what it was told."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial

from sos.tools.prove.history import NONE, UNMET, WRITES, Kind, Op, part_name
from sos.tools.prove.recording import Cell, Flaw, Upload, value_name
from sos.tools.prove.s3 import NO_BUCKET, Fate, Headers, Outcome, Store

_SIZES = (0, 0, 0, 0, 3_000, 20_000)  # stores treat small and larger bodies in different ways
_PAGES_MAX = 10  # of a LIST of three keys
_BACK_OFF_S_MIN, _BACK_OFF_S_MAX = 0.05, 2.0


class Pacer:
    """Lets requests go at no more than a rate, all clients together."""

    def __init__(self, per_s: float) -> None:
        self._gap_s = 1.0 / per_s
        self._next = 0.0

    async def turn(self) -> None:
        now = time.monotonic()
        self._next = max(self._next + self._gap_s, now)
        if self._next > now:
            await asyncio.sleep(self._next - now)


@dataclass(slots=True)
class Tally:
    """What came of the attempts, over all clients."""

    requests: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    fates: Counter[tuple[Kind, str, Fate]] = field(default_factory=Counter)  # by condition
    reasons: Counter[tuple[Kind, str, str]] = field(default_factory=Counter)
    troubles: dict[str, Counter[str]] = field(default_factory=dict)  # the same reasons by endpoint


class Client:
    """One client with a name; it goes slower where the store has trouble, as an SDK does."""

    def __init__(
        self,
        name: str,
        store: Store,
        pacer: Pacer,
        ids: Iterator[int],
        tally: Tally,
        seed: int,
        *,
        is_absent_ok: bool = True,
    ) -> None:
        self.name = name
        self.store = store
        self.random = random.Random(seed)  # noqa: S311 - no secret
        self._pacer = pacer
        self._ids = ids
        self._tally = tally
        self._is_absent_ok = is_absent_ok
        self._back_off_s = 0.0

    def next_id(self) -> int:
        return next(self._ids)

    # --- operations ---
    async def put(self, cell: Cell, key: str, condition: str = "") -> Outcome:
        """``condition``: "", ``NONE`` or an ETag."""
        op_id = self.next_id()
        body = cell.body(op_id, self.random.choice(_SIZES))
        cell.know(body, value_name(op_id))
        kind = Kind.CONDITIONAL_PUT if condition else Kind.PUT
        op = self._call(op_id, kind, key, value=value_name(op_id), condition=condition)
        outcome = await self._send(
            cell, op, lambda: self.store.put(key, body, _headers(condition)), len(body)
        )
        if outcome.is_ok:
            cell.learn(outcome.etag, op.value)
            cell.own_etags[op.value] = outcome.etag
            cell.saw(key, outcome.etag)
        return outcome

    async def get(self, cell: Cell, key: str, *, at_rest: bool = False) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.GET, key), at_rest=at_rest)
        outcome = await self._send(cell, op, lambda: self.store.get(key))
        if outcome.reason == NO_BUCKET:
            cell.bucketless.add(op.id)
        return outcome

    async def head(self, cell: Cell, key: str) -> Outcome:
        return await self._send(
            cell, self._call(self.next_id(), Kind.HEAD, key), lambda: self.store.head(key)
        )

    async def delete(self, cell: Cell, key: str, condition: str = "") -> Outcome:
        """``condition``: "" or an ETag."""
        kind = Kind.CONDITIONAL_DELETE if condition else Kind.DELETE
        op = self._call(self.next_id(), kind, key, condition=condition)
        op = replace(op, is_absent_ok=self._is_absent_ok and bool(condition))
        return await self._send(cell, op, lambda: self.store.delete(key, _headers(condition)))

    async def copy(self, cell: Cell, source: str, key: str) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.COPY, key), source=source)
        outcome = await self._send(cell, op, lambda: self.store.copy(source, key))
        if outcome.is_ok:
            cell.unknown += not cell.knows(outcome.etag)  # for the checker, until somebody reads it
            cell.saw(key, outcome.etag)
        return outcome

    async def list_keys(self, cell: Cell) -> None:
        """All pages, each an op of its own about the keys that the others leave."""
        keys, token = cell.keys, ""
        for _ in range(_PAGES_MAX):
            op = replace(self._call(self.next_id(), Kind.LIST, ""), keys=keys)
            page = await self._send(cell, op, partial(self.store.list_keys, cell.prefix, token))
            keys, token = tuple(key for key in keys if not _is_told(key, page)), page.next_token
            if not keys or not token:
                break

    # --- uploads ---
    async def create_upload(self, cell: Cell, key: str) -> Upload | None:
        """Not an op of the history: nobody knows an upload before its creation was answered."""
        await self._pacer.turn()
        outcome = await self.store.create_upload(key)
        self._note(Kind.COMPLETE, "", outcome, 0)
        if not outcome.is_ok:
            return None
        upload = Upload(id=outcome.text, name=f"upload {self.next_id()}", key=key)
        cell.uploads.append(upload)
        return upload

    async def put_part(
        self, cell: Cell, upload: Upload, number: int, bytes_min: int = 0
    ) -> Outcome:
        op_id = self.next_id()
        body = cell.body(op_id, bytes_min)
        cell.know(body, value_name(op_id), is_part=True)
        op = self._call(op_id, Kind.PART, part_name(upload.name, number), value=value_name(op_id))
        outcome = await self._send(
            cell, replace(op, upload=upload.name),
            lambda: self.store.put_part(upload.key, upload.id, number, body), len(body),
        )  # fmt: skip
        if outcome.is_ok:
            cell.learn(outcome.etag, op.value)
            upload.bodies[outcome.etag] = body
            upload.newest[number] = outcome.etag
        return outcome

    async def list_parts(self, cell: Cell, upload: Upload, numbers: tuple[int, ...]) -> Outcome:
        op = self._call(self.next_id(), Kind.PARTS, "")
        names = tuple(part_name(upload.name, number) for number in numbers)
        op = replace(op, upload=upload.name, keys=names)
        return await self._send(cell, op, lambda: self.store.list_parts(upload.key, upload.id))

    async def complete(self, cell: Cell, upload: Upload) -> Outcome:
        """With the newest parts that any client knows."""
        named = tuple(sorted(upload.newest.items()))
        values = tuple((number, cell.value_of_etag(etag)) for number, etag in named)
        value = "+".join(one for _, one in values)
        cell.know(upload.whole(dict(named)), value)
        cell.learn(upload.etag(dict(named)), value)
        op = self._call(self.next_id(), Kind.COMPLETE, upload.key, value=value)
        outcome = await self._send(
            cell, replace(op, upload=upload.name, parts=values),
            lambda: self.store.complete(upload.key, upload.id, named),
        )  # fmt: skip
        if outcome.is_ok:
            cell.learn(outcome.etag, value, is_sure=False)  # repeated, it may have made another
        return outcome

    async def abort(self, cell: Cell, upload: Upload) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.ABORT, ""), upload=upload.name)
        return await self._send(cell, op, lambda: self.store.abort(upload.key, upload.id))

    # --- one attempt ---
    def _call(
        self, op_id: int, kind: Kind, key: str, *, value: str = "", condition: str = ""
    ) -> Op:
        return Op(
            id=op_id, kind=kind, called=0.0, returned=None, key=key, value=value, condition=condition,
            node=self.store.endpoint.name, client=self.name,
        )  # fmt: skip

    async def _send(
        self, cell: Cell, op: Op, ask: Callable[[], Awaitable[Outcome]], body_bytes: int = 0
    ) -> Outcome:
        """Ask in turn; the op goes into the cell before, as one of unknown outcome, so that a cut loses nothing."""
        await self._pacer.turn()
        place = len(cell.ops)
        op = replace(op, called=time.monotonic())
        cell.ops.append(op)
        outcome = await ask()
        returned = time.monotonic()
        self._note(op.kind, op.condition, outcome, body_bytes)
        if outcome.fate is Fate.TOLD:
            cell.ops[place] = _told(cell, replace(op, returned=returned), outcome)
        elif outcome.fate in (Fate.REFUSED, Fate.UNSUPPORTED):
            cell.ops[place] = replace(op, returned=returned, answer="refused")
        elif op.kind in WRITES:
            cell.unknown += 1
        await self._go_slower(outcome)
        return outcome

    def _note(self, kind: Kind, condition: str, outcome: Outcome, body_bytes: int) -> None:
        tally = self._tally
        tally.requests += 1
        tally.bytes_sent += body_bytes
        tally.bytes_received += len(outcome.body)
        how = condition and (condition if condition == NONE else "etag")
        tally.fates[kind, how, outcome.fate] += 1
        if outcome.reason:
            tally.reasons[kind, how, outcome.reason] += 1
            tally.troubles.setdefault(self.store.endpoint.name, Counter())[outcome.reason] += 1

    async def _go_slower(self, outcome: Outcome) -> None:
        if outcome.fate in (Fate.TOLD, Fate.UNSUPPORTED):
            self._back_off_s = 0.0
            return
        self._back_off_s = min(max(self._back_off_s * 2, _BACK_OFF_S_MIN), _BACK_OFF_S_MAX)
        await asyncio.sleep(self._back_off_s * self.random.uniform(0.5, 1.0))


def _is_told(key: str, page: Outcome) -> bool:
    """Whether a page of a LIST says if ``key`` is there: S3 may end it early, and only the last one speaks of the rest."""
    return not page.is_truncated or key <= max(page.entries, default="")


def _headers(condition: str) -> Headers:
    if not condition:
        return ()
    return (("if-none-match", "*"),) if condition == NONE else (("if-match", f'"{condition}"'),)


def _told(cell: Cell, op: Op, outcome: Outcome) -> Op:
    """The op with its answer; a body that is no write's is noted as a flaw."""
    if op.kind is Kind.GET:
        if outcome.result != "ok":
            return op  # 404: no value
        value, flaw = cell.value_of_body(outcome.body)
        op = replace(op, answer=value)
        if flaw:
            cell.flaws.append(Flaw(op=op, text=flaw))
        elif label := cell.mislabelled(value, outcome.etag):
            cell.flaws.append(Flaw(op=op, text=label, is_lost=False, is_label=True))
        else:
            cell.labels.append((op, value, outcome.etag))
            cell.learn(outcome.etag, value)
            cell.saw(op.key, outcome.etag)
        return op
    if op.kind is Kind.HEAD:
        if outcome.result != "ok":
            return replace(op, is_doubtful=outcome.is_doubtful)
        op = replace(op, answer=cell.value_of_size(outcome.size, outcome.etag))
        cell.labels.append((op, op.answer or "", outcome.etag))
        return op
    if op.kind is Kind.COPY:
        return replace(op, answer=outcome.etag if outcome.result == "ok" else None)
    if op.kind is Kind.LIST:
        listed = {key: cell.value_of_size(e.size, e.etag) for key, e in outcome.entries.items()}
        told = tuple(key for key in op.keys if _is_told(key, outcome))
        op = replace(op, listed=listed, keys=told)
        cell.labels += [(op, listed[key], one.etag) for key, one in outcome.entries.items()]
        wrong = [f"{key.rpartition('/')[2]} twice" for key in outcome.repeated]
        # Where keys are files, a folder may have a row.
        strange = [key for key in listed if key not in cell.keys and not key.endswith("/")]
        wrong += [f"{key.rpartition('/')[2]}, which nobody wrote" for key in strange]
        if wrong:
            cell.flaws.append(Flaw(op=op, text=" and ".join(wrong), is_lost=False))
        return op
    if op.kind is Kind.PARTS:
        if outcome.result != "ok":
            return op
        listed = {
            part_name(op.upload, int(number)): cell.value_of_size(e.size, e.etag)
            for number, e in outcome.entries.items()
        }
        return replace(op, listed=listed)
    if op.condition not in ("", NONE) and outcome.result != "ok":
        return replace(op, answer=UNMET)  # for a key that is gone some say 404 and some 412
    return replace(op, answer=outcome.result)
