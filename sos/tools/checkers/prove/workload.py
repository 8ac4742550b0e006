"""The clients. Each sends one request at a time to one endpoint, and records every attempt."""

import asyncio
import random
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from copy import replace
from functools import partial

from msgspec import Struct, field

from sos.tools.checkers.prove.history import NONE, UNMET, WRITES, Kind, Op, part_name
from sos.tools.checkers.prove.properties import contradicts_writes
from sos.tools.checkers.prove.recording import Cell, Flaw, Upload, value_name
from sos.tools.checkers.prove.s3 import NO_BUCKET, Headers, Outcome, OutcomeKind, Store

_SIZES = (0, 0, 0, 0, 3_000, 20_000)  # stores handle small and large bodies differently
_PAGES_MAX = 10  # for a LIST of three keys
_BACK_OFF_S_MIN = 0.05
_BACK_OFF_S_MAX = 2.0


class RequestRateLimiter:
    """Limits the combined request rate of all clients."""

    def __init__(self, per_s: float) -> None:
        self._gap_s = 1.0 / per_s
        self._next = 0.0

    async def acquire(self) -> None:
        now = time.monotonic()
        self._next = max(self._next + self._gap_s, now)
        if self._next > now:
            await asyncio.sleep(self._next - now)


class Tally(Struct):
    """Counts the attempts of all clients, and their outcomes."""

    requests: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    # Keyed by operation, kind of condition and outcome
    fates: Counter[tuple[Kind, str, OutcomeKind]] = field(default_factory=Counter)
    reasons: Counter[tuple[Kind, str, str]] = field(default_factory=Counter)
    troubles: dict[str, Counter[str]] = {}  # failure reasons by endpoint


class Client:
    """A named client. Like an SDK, it backs off after failures."""

    def __init__(
        self,
        name: str,
        store: Store,
        limiter: RequestRateLimiter,
        ids: Iterator[int],
        tally: Tally,
        seed: int,
        *,
        is_absent_ok: bool = True,
    ) -> None:
        self.name = name
        self.store = store
        self.random = random.Random(seed)  # noqa: S311 - no secret
        self._limiter = limiter
        self._ids = ids
        self._tally = tally
        self._is_absent_ok = is_absent_ok
        self._back_off_s = 0.0

    def next_id(self) -> int:
        return next(self._ids)

    # --- operations ---
    async def put(self, cell: Cell, key: str, condition: str = "") -> Outcome:
        """Write a new value. ``condition`` is "", ``NONE`` or an ETag."""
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

    async def get(self, cell: Cell, key: str, *, is_final_read: bool = False) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.GET, key), is_final_read=is_final_read)
        outcome = await self._send(cell, op, lambda: self.store.get(key))
        if outcome.reason == NO_BUCKET:
            cell.bucketless.add(op.id)
        return outcome

    async def head(self, cell: Cell, key: str) -> Outcome:
        return await self._send(
            cell, self._call(self.next_id(), Kind.HEAD, key), lambda: self.store.head(key)
        )

    async def delete(self, cell: Cell, key: str, condition: str = "") -> Outcome:
        """Delete a key. ``condition`` is "" or an ETag."""
        kind = Kind.CONDITIONAL_DELETE if condition else Kind.DELETE
        op = self._call(self.next_id(), kind, key, condition=condition)
        op = replace(op, is_absent_ok=self._is_absent_ok and bool(condition))
        return await self._send(cell, op, lambda: self.store.delete(key, _headers(condition)))

    async def copy(self, cell: Cell, source: str, key: str) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.COPY, key), source=source)
        outcome = await self._send(cell, op, lambda: self.store.copy(source, key))
        if outcome.is_ok:
            # The value is unknown until a client reads it
            cell.unknown += not cell.knows(outcome.etag)
            cell.saw(key, outcome.etag)
        return outcome

    async def list_keys(self, cell: Cell) -> None:
        """List all pages. Each page is one operation, on the keys that earlier pages left open."""
        keys = cell.keys
        token = ""
        for _ in range(_PAGES_MAX):
            op = replace(self._call(self.next_id(), Kind.LIST, ""), keys=keys)
            page = await self._send(cell, op, partial(self.store.list_keys, cell.prefix, token))
            keys = tuple(key for key in keys if not _page_covers(key, page))
            token = page.next_token
            if not keys or not token:
                break

    # --- uploads ---
    async def create_upload(self, cell: Cell, key: str) -> Upload | None:
        """Create an upload. This is not recorded, because no client knows the id beforehand."""
        await self._limiter.acquire()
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
        """Complete the upload with the latest parts that any client knows."""
        named = tuple(sorted(upload.newest.items()))
        values = tuple((number, cell.value_of_etag(etag)) for number, etag in named)
        value = "+".join(part_value for _, part_value in values)
        cell.know(upload.whole(dict(named)), value)
        cell.learn(upload.etag(dict(named)), value)
        op = self._call(self.next_id(), Kind.COMPLETE, upload.key, value=value)
        outcome = await self._send(
            cell, replace(op, upload=upload.name, parts=values),
            lambda: self.store.complete(upload.key, upload.id, named),
        )  # fmt: skip
        if outcome.is_ok:
            cell.learn(outcome.etag, value, is_sure=False)  # a repeat may return a different ETag
        return outcome

    async def abort(self, cell: Cell, upload: Upload) -> Outcome:
        op = replace(self._call(self.next_id(), Kind.ABORT, ""), upload=upload.name)
        return await self._send(cell, op, lambda: self.store.abort(upload.key, upload.id))

    # --- one attempt ---
    def _call(
        self, op_id: int, kind: Kind, key: str, *, value: str = "", condition: str = ""
    ) -> Op:
        return Op(
            id=op_id, kind=kind, called=0.0, returned=None, key=key, value=value,
            condition=condition, node=self.store.endpoint.name, client=self.name,
        )  # fmt: skip

    async def _send(
        self, cell: Cell, op: Op, ask: Callable[[], Awaitable[Outcome]], body_bytes: int = 0
    ) -> Outcome:
        """Send one request under the rate limit, and record its outcome.

        The operation is first recorded as unknown, so that it is not lost if the task is cancelled.
        """
        await self._limiter.acquire()
        place = len(cell.ops)
        op = replace(op, called=time.monotonic())
        cell.ops.append(op)
        outcome = await ask()
        returned = time.monotonic()
        self._note(op.kind, op.condition, outcome, body_bytes)
        if outcome.fate is OutcomeKind.DEFINITE:
            cell.ops[place] = _with_response(cell, replace(op, returned=returned), outcome)
        elif outcome.fate in (OutcomeKind.REFUSED, OutcomeKind.UNSUPPORTED):
            cell.ops[place] = replace(op, returned=returned, answer="refused")
        elif op.kind in WRITES:
            cell.unknown += 1
        await self._back_off(outcome)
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

    async def _back_off(self, outcome: Outcome) -> None:
        if outcome.fate in (OutcomeKind.DEFINITE, OutcomeKind.UNSUPPORTED):
            self._back_off_s = 0.0
            return
        self._back_off_s = min(max(self._back_off_s * 2, _BACK_OFF_S_MIN), _BACK_OFF_S_MAX)
        await asyncio.sleep(self._back_off_s * self.random.uniform(0.5, 1.0))


def _page_covers(key: str, page: Outcome) -> bool:
    """Whether a LIST page decides if ``key`` exists. A truncated page says nothing past its end."""
    return not page.is_truncated or key <= max(page.entries, default="")


def _headers(condition: str) -> Headers:
    if not condition:
        return ()
    return (("if-none-match", "*"),) if condition == NONE else (("if-match", f'"{condition}"'),)


def _with_response(cell: Cell, op: Op, outcome: Outcome) -> Op:
    """Return the operation with its response. A response that is wrong on its own is a flaw."""
    if op.kind is Kind.GET:
        if outcome.result != "ok":
            return op  # a 404 has no value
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
        covered = tuple(key for key in op.keys if _page_covers(key, outcome))
        op = replace(op, listed=listed, keys=covered)
        cell.labels += [(op, listed[key], entry.etag) for key, entry in outcome.entries.items()]
        wrong = [f"{key.rpartition('/')[2]} twice" for key in outcome.repeated]
        # A store that keeps keys as files may list a directory.
        strange = [key for key in listed if key not in cell.keys and not key.endswith("/")]
        wrong += [f"{key.rpartition('/')[2]}, which was never written" for key in strange]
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
        return replace(op, answer=UNMET)  # for a missing key, stores answer 404 or 412
    return replace(op, answer=outcome.result)


# --- the final read, after all writes have ended --------------------------------------------------
async def run_final_read(
    readers: Sequence[Client], cell: Cell, *, seconds_max: float, pause_s: float
) -> None:
    """Read every key through each of ``readers``, and repeat after ``pause_s`` if data seems lost.

    ``seconds_max`` bounds the retries of one reader whose endpoint is failing.
    """
    keys = sorted({op.key for op in cell.ops if op.key in cell.keys})
    await asyncio.gather(*(_read_keys(reader, cell, keys, seconds_max) for reader in readers))
    if await asyncio.to_thread(_is_something_lost, cell):
        cell.wake()
        await asyncio.sleep(pause_s)
        await asyncio.gather(*(_read_keys(reader, cell, keys, seconds_max) for reader in readers))


async def _read_keys(reader: Client, cell: Cell, keys: Iterable[str], seconds_max: float) -> None:
    """Read each key until it gets a definite response. A failing key moves to the end."""
    end = time.monotonic() + seconds_max
    left = deque(keys)
    while left:
        is_over = time.monotonic() > end
        outcome = await reader.get(cell, left[0], is_final_read=True)
        if outcome.fate is OutcomeKind.DEFINITE:
            left.popleft()
        elif is_over:
            return
        else:
            left.rotate(-1)


def _is_something_lost(cell: Cell) -> bool:
    """Whether a key is unreadable, or a final read shows a loss that no refused write explains."""
    if cell.unread() or any(cell.lost_with_bucket()) or any(cell.lost_copies()):
        return True
    history = cell.history()
    return contradicts_writes(history) and contradicts_writes([*history, *cell.refused()])
