"""One run: a bucket of its own, clients for some time, quiet, the last look, the verdict, and nothing left behind."""

from __future__ import annotations

import asyncio
import random
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from sos.tools.prove.cleanup import clean
from sos.tools.prove.client import Credentials
from sos.tools.prove.final_read import take_last_look
from sos.tools.prove.history import Kind
from sos.tools.prove.operations import FAMILIES, Family
from sos.tools.prove.properties import EXTRAS, Property
from sos.tools.prove.recording import Cell
from sos.tools.prove.s3 import Endpoint, Fate, Store, insist, xml_text
from sos.tools.prove.verdict import ANSWERS_MIN, Judge, Ruling, Verdict, worst
from sos.tools.prove.workload import Client, Pacer, Tally

_CELL_S = 3.0  # then its keys rest
_FIRST_CELL_S = 1.0  # a store that lies all the time is told so at once
_UNKNOWN_MAX = 10  # unknown writes in a cell: each doubles what the checker must try
_SHARED_S_MAX = 30.0  # until every endpoint knows a new bucket


class BucketInUse(Exception):
    """The bucket holds somebody's objects."""


class _CannotAsk(Exception):
    """No endpoint can be judged, and why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to ask of whom. ``bucket``: an existing empty one; "" for one of its own."""

    endpoints: tuple[Endpoint, ...]
    credentials: Credentials
    seconds: float
    bucket: str = ""
    clients: int = 9
    requests_s: float = 200.0
    timeout_s: float = 15.0
    last_look_s_max: float = 20.0  # through an endpoint that has trouble
    rest_s: float = 2.0  # nobody writes so long before the last look: longer than a cache that calls itself short
    # Before a write is called lost, or not to be read: caches may be older than ``rest_s``.
    second_look_s: float = 10.0
    clean_s_min: float = 60.0  # and as long again as the run took: then what is left is left
    is_enough: Callable[[Judge], bool] = lambda _: False  # ends it before its time
    extras: frozenset[Property] = EXTRAS  # told, but without a weight in the verdict
    # Whether a conditional DELETE of nothing may succeed. General purpose buckets say 404, as SOS does, and
    # directory buckets 204 (S3 API: DeleteObject, If-Match).
    is_absent_ok: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """What was found, and what it rests on."""

    rulings: list[Ruling]
    endpoints: tuple[str, ...]
    seconds: float
    clients: int
    tally: Tally
    operations: int
    keys: int
    undecided: int
    notes: tuple[str, ...] = ()
    faults: dict[str, int] = field(default_factory=dict)
    doubts: tuple[str, ...] = ()  # why not everything was tried that should have been
    extras: frozenset[Property] = EXTRAS

    @property
    def verdict(self) -> Verdict:
        verdict = worst(one for one in self.rulings if one.property not in self.extras)
        return Verdict.INCONCLUSIVE if self.doubts and verdict is Verdict.HELD else verdict


class Run:
    """Drives one check; ``stop`` ends it early, with a verdict on what was seen by then."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.judge = Judge()
        self.tally = Tally()
        self.phase = "looking at the endpoints"
        self.is_removing = False  # all else is over
        self.notes: list[str] = []
        self._doubts: list[str] = []  # about endpoints
        self.started = time.monotonic()
        self._ids: Iterator[int] = count(1)
        self._random = random.Random(secrets.randbits(64))  # noqa: S311 - no secret
        self._pacer = Pacer(plan.requests_s)
        self._bucket = plan.bucket or f"sos-prove-{secrets.token_hex(6)}"
        self._is_own_bucket = not plan.bucket
        # Nothing else is ever deleted; another run may have found the same bucket empty.
        self._prefix = f"sos-prove/{secrets.token_hex(4)}/"
        self._is_bucket_ours = False  # to clean
        self._is_bucket_there = not self._is_own_bucket  # for certain
        self._seconds = 0.0
        self.began = asyncio.Event()
        self.may_end = asyncio.Event()  # cleared: the asking goes on beyond its time
        self.may_end.set()
        self._stopping = asyncio.Event()
        self._cells: dict[str, Cell] = {}
        self._begun: dict[str, float] = {}
        self._resting: list[asyncio.Task[None]] = []
        self._judging = asyncio.Lock()  # one cell at a time: the judge is asked from threads
        self._serial = 0
        self._endpoints: list[Endpoint] = []
        self._cleaning: asyncio.Task[bool] | None = None
        self._is_left = False

    @property
    def elapsed_s(self) -> float:
        """Since the asking began."""
        return time.monotonic() - self.started

    @property
    def is_stopping(self) -> bool:
        """Whether the asking is over, or about to be."""
        return self._stopping.is_set()

    def stop(self) -> None:
        """End the load; judging and cleaning follow."""
        self._stopping.set()

    def leave(self) -> None:
        """End the cleaning, too, or never begin it; ``notes`` then name what is left."""
        self._is_left = True
        if self._cleaning is not None:
            self._cleaning.cancel()

    async def run(self) -> Report:
        """Raises: BucketInUse."""
        try:
            self._endpoints = await self._prepare()
            self.started = time.monotonic()
            await self._load()
            self._seconds = time.monotonic() - self.started
            self.phase = "the last keys rest, then they are read once more"
            await asyncio.gather(*self._resting)
            self.phase = "judging"
            rulings = await asyncio.to_thread(self.judge.rule, self.tally)
            self._doubts += self._hardly_heard()
        except _CannotAsk as error:
            rulings = _untold(str(error))
        finally:
            self.phase = "removing what was written"
            self.is_removing = True
            for task in self._resting:
                task.cancel()
            if self._is_bucket_ours:
                await self._clean()
        return self._report(rulings)

    def without_verdict(self, reason: str) -> Report:
        """What there is to tell after ``run`` failed."""
        return self._report(_untold(reason))

    def _report(self, rulings: list[Ruling]) -> Report:
        endpoints = self._endpoints or self.plan.endpoints
        return Report(
            rulings=rulings, endpoints=tuple(one.name for one in endpoints), seconds=self._seconds,
            clients=self.plan.clients, tally=self.tally, operations=self.judge.operations,
            keys=self.judge.keys, undecided=self.judge.undecided, notes=tuple(self.notes),
            extras=self.plan.extras, doubts=tuple(self._doubts),
        )  # fmt: skip

    def _hardly_heard(self) -> Iterator[str]:
        """Endpoints of which too little is known to say that anything held through them."""
        for name in dict.fromkeys(one.name for one in self._endpoints):
            reasons = self.tally.troubles.get(name, Counter()).most_common(1)
            why = f" ({reasons[0][0]})" if reasons else ""
            reads, writes = (self.judge.heard[name, kind] for kind in (Kind.GET, Kind.PUT))
            if reads < ANSWERS_MIN:
                yield f"{name}: only {reads} answers to GET could be judged{why}"
            elif writes < ANSWERS_MIN:
                yield f"{name}: only {writes} writes were acknowledged{why}"

    # --- before ---
    def _store(self, endpoint: Endpoint) -> Store:
        return Store(endpoint, self.plan.credentials, self._bucket, timeout_s=self.plan.timeout_s)

    async def _prepare(self) -> list[Endpoint]:
        """A bucket that every endpoint knows; the endpoints that answer. Raises: _CannotAsk, BucketInUse."""
        stores = [self._store(endpoint) for endpoint in self.plan.endpoints]
        try:
            if self._is_own_bucket:
                await self._make_bucket(stores)
            reasons = await asyncio.gather(*(self._wait_for_bucket(store) for store in stores))
        finally:
            for store in stores:
                store.close()
        found = list(zip(self.plan.endpoints, reasons, strict=True))
        troubles = [f"{endpoint.name}: {reason}" for endpoint, reason in found if reason]
        self._is_bucket_ours |= len(troubles) < len(found)
        if len(troubles) == len(found):
            raise _CannotAsk("; ".join(troubles))
        self._doubts += troubles
        return [endpoint for endpoint, reason in found if not reason]

    async def _make_bucket(self, stores: list[Store]) -> None:
        """Through the first endpoint that does it. Raises: _CannotAsk."""
        reasons = []
        for store in stores:
            was_ours, self._is_bucket_ours = self._is_bucket_ours, True  # an answer may get lost
            made = await insist(partial(store.create_bucket, self.plan.credentials.region))
            if made.is_ok or "AlreadyOwnedByYou" in made.reason:
                self._is_bucket_there = True
                return
            self._is_bucket_ours = was_ours or made.fate is Fate.UNKNOWN
            reasons.append(f"{store.endpoint.name}: {_words(made.reason, made.text)}")
        raise _CannotAsk(f"no bucket can be made at {'; '.join(reasons)}")

    async def _wait_for_bucket(self, store: Store) -> str:
        """Empty when the endpoint lists the bucket; else why it is of no use. Raises: BucketInUse."""
        end = time.monotonic() + (_SHARED_S_MAX if self._is_own_bucket else 0.0)
        while True:
            listed = await insist(store.list_keys)
            if listed.is_ok:
                if listed.entries or listed.is_truncated:
                    raise BucketInUse(
                        f"bucket {self._bucket} is not empty: a check needs one of its own"
                    )
                return ""
            is_shared = "NoSuchBucket" in listed.reason
            if not is_shared or time.monotonic() > end or self._stopping.is_set():
                break
            await asyncio.sleep(0.2)
        if is_shared and self._is_own_bucket:
            return f"does not know the bucket made through {self.plan.endpoints[0].name}: another store?"
        return _words(listed.reason, listed.text)

    # --- load ---
    async def _load(self) -> None:
        self.phase = "asking"
        clients = [self._client(n) for n in range(self.plan.clients)]
        tasks = [asyncio.create_task(self._work(client)) for client in clients]
        self.began.set()
        try:
            await self._until_over()
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            for client in clients:
                client.store.close()
        for cell in self._cells.values():
            self._retire(cell)
        self._cells.clear()

    async def _until_over(self) -> None:
        """Until the time is over and whoever breaks things has done, or until it is stopped."""
        try:
            async with asyncio.timeout(self.plan.seconds):
                await self._stopping.wait()
        except TimeoutError:
            ends = [asyncio.create_task(one.wait()) for one in (self.may_end, self._stopping)]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for end in ends:
                end.cancel()
            self._stopping.set()

    def _client(self, n: int) -> Client:
        """Bound to one endpoint: where a node is silent, the clients of the others go on."""
        endpoint = self._endpoints[n % len(self._endpoints)]
        return Client(
            f"client {n + 1}", self._store(endpoint), self._pacer, self._ids, self.tally,
            self._random.getrandbits(32), is_absent_ok=self.plan.is_absent_ok,
        )  # fmt: skip

    async def _work(self, client: Client) -> None:
        while not self._stopping.is_set():
            family = client.random.choices(FAMILIES, [one.weight for one in FAMILIES])[0]
            cell = self._cell(family)
            if cell is None:
                await asyncio.sleep(0)  # another family
                continue
            with cell.at_work():
                await family.step(client, cell)
            if self.plan.is_enough(self.judge):
                self._stopping.set()

    def _cell(self, family: Family) -> Cell | None:
        """One with room for another client; a full one is put to rest."""
        now = time.monotonic()
        cell = self._cells.get(family.name)
        if cell is not None and (
            len(cell.ops) >= family.ops_max
            or now - cell.started > (_FIRST_CELL_S if now - self.started < _CELL_S else _CELL_S)
            or cell.unknown >= _UNKNOWN_MAX
        ):
            if family.every_s and cell.busy:
                return None
            del self._cells[family.name]
            self._retire(cell)
            cell = None
        if cell is None:
            if now - self._begun.get(family.name, -family.every_s) < family.every_s:
                return None
            self._begun[family.name] = now
            self._serial += 1
            prefix = f"{self._prefix}{family.name}-{self._serial:05d}/"
            keys = tuple(f"{prefix}{chr(97 + n)}" for n in range(family.keys))
            cell = self._cells[family.name] = Cell(family.name, prefix, keys, started=now)
        return cell if cell.busy < family.clients_max else None

    # --- rest ---
    def _retire(self, cell: Cell) -> None:
        self._resting.append(asyncio.create_task(self._rest(cell)))

    async def _rest(self, cell: Cell) -> None:
        """Wait until it is quiet, read every key through every endpoint, judge, delete."""
        await cell.is_quiet.wait()
        if not cell.ops:
            return
        await asyncio.sleep(self.plan.rest_s)
        lookers = [
            Client(
                f"last look {n + 1}", self._store(endpoint), self._pacer, self._ids, self.tally, n
            )
            for n, endpoint in enumerate(self._endpoints)
        ]
        await take_last_look(
            lookers, cell, seconds_max=self.plan.last_look_s_max, pause_s=self.plan.second_look_s
        )
        async with self._judging:
            await asyncio.to_thread(self.judge.take, cell)
        for key in sorted({op.key for op in cell.ops if op.key in cell.keys}):
            await self._pacer.turn()
            if (await lookers[0].store.delete(key)).fate is Fate.UNKNOWN:
                break  # the cleaning at the end asks all endpoints
        for looker in lookers:
            looker.store.close()

    # --- after ---
    async def _clean(self) -> None:
        """Delete what was written, and the bucket if it was made here; else say that something is left."""
        self._cleaning = asyncio.create_task(self._clean_through_any())
        seconds_max = self.plan.clean_s_min + self.elapsed_s  # at the rate at which it was written
        try:
            await asyncio.wait([self._cleaning], timeout=0 if self._is_left else seconds_max)
        finally:
            self._cleaning.cancel()
        (is_clean,) = await asyncio.gather(self._cleaning, return_exceptions=True)
        if is_clean is True:
            return
        what = "" if self._is_own_bucket else f"what is below {self._prefix} in "
        told = "could not be removed: please do it"
        if not self._is_bucket_there:
            told = "was asked for, and perhaps never made: remove it if it is there"
        self.notes.append(f"{what}bucket {self._bucket} {told}")

    async def _clean_through_any(self) -> bool:
        for endpoint in self._endpoints or self.plan.endpoints:
            store = self._store(endpoint)
            try:
                if await clean(store, self._pacer, self._prefix, is_own_bucket=self._is_own_bucket):
                    return True
            finally:
                store.close()
        return False


def _untold(reason: str) -> list[Ruling]:
    return [
        Ruling(property=one, verdict=Verdict.INCONCLUSIVE, answers=0, reason=reason)
        for one in Property
    ]


def _words(reason: str, document: str) -> str:
    """The reason and what the store says about it."""
    message = xml_text(document, "Message")
    return f"{reason} ({message})" if message else reason
