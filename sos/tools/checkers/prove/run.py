"""One run: create a bucket, run the clients, do the final reads, judge, and clean up."""

import asyncio
import random
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

from msgspec import Struct

from sos.tools.checkers.prove.cleanup import clean, remove_buckets
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.extensions.evidence import Evidence, ExtensionResult
from sos.tools.checkers.prove.extensions.rounds import ExtensionCheck
from sos.tools.checkers.prove.history import Kind
from sos.tools.checkers.prove.operations import WORKLOADS, Workload
from sos.tools.checkers.prove.properties import EXTRAS, Property
from sos.tools.checkers.prove.recording import Cell
from sos.tools.checkers.prove.s3 import Endpoint, OutcomeKind, Store, with_retries, xml_text
from sos.tools.checkers.prove.verdict import (
    ANSWERS_MIN,
    HistoryChecker,
    PropertyResult,
    Verdict,
    worst,
)
from sos.tools.checkers.prove.workload import Client, RequestRateLimiter, Tally, run_final_read

_CELL_S = 3.0  # how long a cell is used before it is retired
_FIRST_CELL_S = 1.0  # shorter, so that a store that always fails is reported quickly
_UNKNOWN_MAX = 10  # unknown writes per cell; each doubles the checker's search
_SHARED_S_MAX = 30.0  # the time for a new bucket to appear on every endpoint


class BucketInUse(Exception):
    """The bucket already contains objects."""


class _NoUsableEndpoint(Exception):
    """No endpoint is usable. The message says why."""


class Plan(Struct, frozen=True, kw_only=True):
    """The settings of a run. ``bucket`` is an existing empty bucket, or "" to create one."""

    endpoints: tuple[Endpoint, ...]
    credentials: Credentials
    seconds: float
    bucket: str = ""
    clients: int = 9
    requests_s: float = 200.0
    timeout_s: float = 15.0
    final_read_s_max: float = 20.0  # bounds the final read through a failing endpoint
    rest_s: float = 2.0  # the pause before the final read, to outlast short-lived caches
    # The pause before a lost or unreadable key is read again. A cache may outlast ``rest_s``.
    reread_pause_s: float = 10.0
    clean_s_min: float = 60.0  # cleanup may take this long, plus the duration of the run
    is_enough: Callable[[HistoryChecker], bool] = lambda _: False  # ends the run early
    extras: frozenset[Property] = EXTRAS  # reported, but not part of the verdict
    # Whether a conditional DELETE of a missing object may succeed. General purpose buckets and SOS
    # answer 404, and directory buckets answer 204 (S3 API reference, DeleteObject).
    is_absent_ok: bool = True
    checks_extensions: bool = True  # transactions, moves, the change feed and snapshots
    # Whether an extension that could not be checked makes the run inconclusive.
    requires_extensions: bool = False
    is_enough_evidence: Callable[[Evidence], bool] = lambda _: False  # ends the run early


class Report(Struct, frozen=True, kw_only=True):
    """The results of a run, and the amount of work behind them."""

    rulings: list[PropertyResult]
    endpoints: tuple[str, ...]
    seconds: float
    clients: int
    tally: Tally
    operations: int
    keys: int
    undecided: int
    notes: tuple[str, ...] = ()
    faults: dict[str, int] = {}
    doubts: tuple[str, ...] = ()  # the reasons why the run tested less than it should have
    extras: frozenset[Property] = EXTRAS
    extensions: tuple[ExtensionResult, ...] = ()

    @property
    def verdict(self) -> Verdict:
        if any(result.verdict is Verdict.VIOLATED for result in self.extensions):
            return Verdict.VIOLATED
        verdict = worst(ruling for ruling in self.rulings if ruling.property not in self.extras)
        return Verdict.INCONCLUSIVE if self.doubts and verdict is Verdict.HELD else verdict


class Run:
    """Drives one run. ``stop`` ends it early, with a verdict on the operations so far."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.judge = HistoryChecker()
        self.evidence = Evidence()
        self.tally = Tally()
        self.phase = "probing the endpoints"
        self.is_removing = False  # only the cleanup remains
        self.notes: list[str] = []
        self._doubts: list[str] = []  # see ``Report.doubts``
        self.started = time.monotonic()
        self._ids: Iterator[int] = count(1)
        self._random = random.Random(secrets.randbits(64))  # noqa: S311 - no secret
        self._limiter = RequestRateLimiter(plan.requests_s)
        self._bucket = plan.bucket or f"sos-prove-{secrets.token_hex(6)}"
        self._is_own_bucket = not plan.bucket
        # Only keys below this prefix are deleted, because another run may be using the same bucket.
        self._prefix = f"sos-prove/{secrets.token_hex(4)}/"
        self._is_bucket_ours = False  # whether cleanup is needed
        self._is_bucket_there = not self._is_own_bucket  # true only if that is certain
        self._further_buckets: list[str] = []  # buckets that the snapshot check may have created
        self._seconds = 0.0
        self.began = asyncio.Event()
        self.may_end = asyncio.Event()  # while this is cleared, the load runs past its time
        self.may_end.set()
        self._stopping = asyncio.Event()
        self._cells: dict[str, Cell] = {}
        self._begun: dict[str, float] = {}
        self._finishing: list[asyncio.Task[None]] = []
        self._judging = asyncio.Lock()  # the judge runs in threads, and is not thread-safe
        self._serial = 0
        self._endpoints: list[Endpoint] = []
        self._cleaning: asyncio.Task[bool] | None = None
        self._is_left = False
        self._extensions: tuple[ExtensionResult, ...] = ()

    @property
    def elapsed_s(self) -> float:
        """The time since the load began."""
        return time.monotonic() - self.started

    @property
    def is_stopping(self) -> bool:
        """Whether the load has ended or is about to."""
        return self._stopping.is_set()

    def stop(self) -> None:
        """End the load. Judging and cleanup still follow."""
        self._stopping.set()

    def leave(self) -> None:
        """Cancel or skip the cleanup. ``notes`` then says what is left behind."""
        self._is_left = True
        if self._cleaning is not None:
            self._cleaning.cancel()

    async def run(self) -> Report:
        """Run all phases and return the report. Raises: BucketInUse."""
        try:
            self._endpoints = await self._prepare()
            self.started = time.monotonic()
            if self.plan.checks_extensions:
                self._finishing.append(asyncio.create_task(self._check_extensions()))
            await self._load()
            self._seconds = time.monotonic() - self.started
            self.phase = "waiting for the final reads"
            await asyncio.gather(*self._finishing)
            self.phase = "judging"
            rulings = await asyncio.to_thread(self.judge.rule, self.tally)
            self._doubts += self._undertested_endpoints()
        except _NoUsableEndpoint as error:
            rulings = _inconclusive(str(error))
        finally:
            self.phase = "removing what was written"
            self.is_removing = True
            for task in self._finishing:
                task.cancel()
            if self._is_bucket_ours:
                await self._clean()
        return self._report(rulings)

    def without_verdict(self, reason: str) -> Report:
        """Return the report for a run that failed with an exception."""
        return self._report(_inconclusive(reason))

    def _report(self, rulings: list[PropertyResult]) -> Report:
        endpoints = self._endpoints or self.plan.endpoints
        return Report(
            rulings=rulings, endpoints=tuple(endpoint.name for endpoint in endpoints),
            seconds=self._seconds, clients=self.plan.clients, tally=self.tally,
            operations=self.judge.operations,
            keys=self.judge.keys, undecided=self.judge.undecided, notes=tuple(self.notes),
            extras=self.plan.extras, doubts=tuple(self._doubts), extensions=self._extensions,
        )  # fmt: skip

    def _undertested_endpoints(self) -> Iterator[str]:
        """Describe the endpoints with too few successful requests to support a verdict."""
        for name in dict.fromkeys(endpoint.name for endpoint in self._endpoints):
            reasons = self.tally.troubles.get(name, Counter()).most_common(1)
            why = f" ({reasons[0][0]})" if reasons else ""
            reads, writes = (self.judge.heard[name, kind] for kind in (Kind.GET, Kind.PUT))
            if reads < ANSWERS_MIN:
                yield f"{name}: only {reads} GET responses could be checked{why}"
            elif writes < ANSWERS_MIN:
                yield f"{name}: only {writes} writes were acknowledged{why}"

    # --- setup ---
    def _store(self, endpoint: Endpoint) -> Store:
        return Store(endpoint, self.plan.credentials, self._bucket, timeout_s=self.plan.timeout_s)

    async def _prepare(self) -> list[Endpoint]:
        """Set up the bucket, and return the endpoints that serve it.

        Raises: _NoUsableEndpoint, BucketInUse.
        """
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
            raise _NoUsableEndpoint("; ".join(troubles))
        self._doubts += troubles
        return [endpoint for endpoint, reason in found if not reason]

    async def _make_bucket(self, stores: list[Store]) -> None:
        """Create the bucket through the first endpoint that can. Raises: _NoUsableEndpoint."""
        reasons = []
        for store in stores:
            was_ours = self._is_bucket_ours
            # The request may create the bucket even if it is cancelled or its response is lost.
            self._is_bucket_ours = True
            made = await with_retries(partial(store.create_bucket, self.plan.credentials.region))
            if made.is_ok or "AlreadyOwnedByYou" in made.reason:
                self._is_bucket_there = True
                return
            self._is_bucket_ours = was_ours or made.fate is OutcomeKind.UNKNOWN
            reasons.append(f"{store.endpoint.name}: {_with_message(made.reason, made.text)}")
        raise _NoUsableEndpoint(f"cannot create a bucket at {'; '.join(reasons)}")

    async def _wait_for_bucket(self, store: Store) -> str:
        """Return "" once the endpoint can list the bucket, or else why not. Raises: BucketInUse."""
        end = time.monotonic() + (_SHARED_S_MAX if self._is_own_bucket else 0.0)
        while True:
            listed = await with_retries(store.list_keys)
            if listed.is_ok:
                if listed.entries or listed.is_truncated:
                    raise BucketInUse(
                        f"bucket {self._bucket} is not empty: the check needs an empty bucket"
                    )
                return ""
            is_shared = "NoSuchBucket" in listed.reason
            if not is_shared or time.monotonic() > end or self._stopping.is_set():
                break
            await asyncio.sleep(0.2)
        if is_shared and self._is_own_bucket:
            first = self.plan.endpoints[0].name
            return f"does not have the bucket created through {first}: is it another store?"
        return _with_message(listed.reason, listed.text)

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
        """Wait until the time is up and fault injection has ended, or until the run is stopped."""
        try:
            async with asyncio.timeout(self.plan.seconds):
                await self._stopping.wait()
        except TimeoutError:
            ends = [asyncio.create_task(event.wait()) for event in (self.may_end, self._stopping)]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for end in ends:
                end.cancel()
            self._stopping.set()

    def _client(self, n: int) -> Client:
        """Create a client for one endpoint, so that a silent node stalls only its own clients."""
        endpoint = self._endpoints[n % len(self._endpoints)]
        return Client(
            f"client {n + 1}", self._store(endpoint), self._limiter, self._ids, self.tally,
            self._random.getrandbits(32), is_absent_ok=self.plan.is_absent_ok,
        )  # fmt: skip

    async def _work(self, client: Client) -> None:
        while not self._stopping.is_set():
            family = client.random.choices(WORKLOADS, [workload.weight for workload in WORKLOADS])[
                0
            ]
            cell = self._cell(family)
            if cell is None:
                await asyncio.sleep(0)  # try another workload
                continue
            with cell.at_work():
                await family.step(client, cell)
            if self.plan.is_enough(self.judge) or self.plan.is_enough_evidence(self.evidence):
                self._stopping.set()

    def _cell(self, family: Workload) -> Cell | None:
        """Return a cell that can take another client. A cell that is used up is retired."""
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

    async def _check_extensions(self) -> None:
        """Check the extensions while the load runs, and give their last round a bounded time."""
        plan = self.plan

        def connect(timeout_s: float) -> list[Store]:
            return [
                Store(endpoint, plan.credentials, self._bucket, timeout_s=timeout_s)
                for endpoint in self._endpoints
            ]

        check = ExtensionCheck(
            connect, self._limiter, self.tally, self.evidence, self._stopping,
            prefix=f"{self._prefix}bank/", timeout_s=plan.timeout_s, patience_s=plan.reread_pause_s,
            region=plan.credentials.region,
            created=self._further_buckets if self._is_own_bucket else None,
        )  # fmt: skip
        await check.run(grace_s=plan.final_read_s_max + plan.reread_pause_s)
        self._extensions = self.evidence.results()
        self._doubts += [
            f"{result.extension.value}: {result.reason}"
            for result in self._extensions
            if plan.requires_extensions and result.verdict not in (Verdict.HELD, Verdict.VIOLATED)
        ]

    # --- finishing a cell ---
    def _retire(self, cell: Cell) -> None:
        self._finishing.append(asyncio.create_task(self._finish_cell(cell)))

    async def _finish_cell(self, cell: Cell) -> None:
        """Finish a cell: wait for its clients, do the final read, judge it and delete its keys."""
        await cell.is_quiet.wait()
        if not cell.ops:
            return
        await asyncio.sleep(self.plan.rest_s)
        readers = [
            Client(
                f"final read {n + 1}",
                self._store(endpoint),
                self._limiter,
                self._ids,
                self.tally,
                n,
            )
            for n, endpoint in enumerate(self._endpoints)
        ]
        await run_final_read(
            readers, cell, seconds_max=self.plan.final_read_s_max, pause_s=self.plan.reread_pause_s
        )
        async with self._judging:
            await asyncio.to_thread(self.judge.take, cell)
        for key in sorted({op.key for op in cell.ops if op.key in cell.keys}):
            await self._limiter.acquire()
            if (await readers[0].store.delete(key)).fate is OutcomeKind.UNKNOWN:
                break  # the final cleanup tries every endpoint
        for reader in readers:
            reader.store.close()

    # --- cleanup ---
    async def _clean(self) -> None:
        """Delete the run's data, and the bucket if the run created it. Report what remains."""
        self._cleaning = asyncio.create_task(self._clean_through_any())
        # Deleting takes about as long as writing
        seconds_max = self.plan.clean_s_min + self.elapsed_s
        try:
            await asyncio.wait([self._cleaning], timeout=0 if self._is_left else seconds_max)
        finally:
            self._cleaning.cancel()
        (is_clean,) = await asyncio.gather(self._cleaning, return_exceptions=True)
        if is_clean is True:
            return
        what = "" if self._is_own_bucket else f"the data under {self._prefix} in "
        advice = "could not be removed: remove it manually"
        if not self._is_bucket_there:
            advice = "may or may not have been created: remove it if it exists"
        self.notes.append(f"{what}bucket {self._bucket} {advice}")
        self.notes += [f"remove bucket {name} if it exists" for name in self._further_buckets]

    async def _clean_through_any(self) -> bool:
        for endpoint in self._endpoints or self.plan.endpoints:
            store = self._store(endpoint)
            try:
                if await clean(
                    store, self._limiter, self._prefix, is_own_bucket=self._is_own_bucket
                ) and await remove_buckets(store, self._limiter, self._further_buckets):
                    return True
            finally:
                store.close()
        return False


def _inconclusive(reason: str) -> list[PropertyResult]:
    return [
        PropertyResult(property=prop, verdict=Verdict.INCONCLUSIVE, answers=0, reason=reason)
        for prop in Property
    ]


def _with_message(reason: str, document: str) -> str:
    """Append the store's error message, if there is one, to ``reason``."""
    message = xml_text(document, "Message")
    return f"{reason} ({message})" if message else reason
