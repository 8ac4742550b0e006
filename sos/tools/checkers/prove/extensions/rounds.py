"""Finds out which extensions a store has, and checks them in rounds of a few seconds.

Each round has its own prefix and ends with all writes decided, so a long run needs no more memory
than a short one.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from itertools import count

from sos.tools.checkers.prove.cleanup import remove_buckets
from sos.tools.checkers.prove.extensions.bank import (
    Bank,
    RoundAbandoned,
    put_operation,
    transaction,
)
from sos.tools.checkers.prove.extensions.bucket_snapshots import SnapshotRound
from sos.tools.checkers.prove.extensions.consumer import (
    NOT_ENABLED,
    Consumer,
    FeedInterrupted,
    FeedViolation,
    listen,
    present_cursor,
)
from sos.tools.checkers.prove.extensions.evidence import Evidence, Extension
from sos.tools.checkers.prove.extensions.replay import find_violations
from sos.tools.checkers.prove.extensions.session import Session, is_denied, json_rows, status_of
from sos.tools.checkers.prove.s3 import Outcome, Store
from sos.tools.checkers.prove.workload import RequestRateLimiter, Tally

_ROUND_S = 3.0
_ABANDONED_PAUSE_S = 1.0
_TELLERS = 2
_LARGE_EVERY = 10  # one round in this many moves an object of two parts, which exceeds 5 MiB
_LISTEN_S = 3600.0  # a listener reconnects after this time
_ENABLE_TRIES = 8  # the requests for a cursor while the listeners connect


class ExtensionCheck:
    """Runs rounds below ``prefix`` until ``stopping`` is set, and adds to ``evidence``.

    ``connect`` returns one store per endpoint, with the given timeout. ``patience_s`` is the time
    after which an event counts as missing. ``created`` receives the names of further buckets that
    the caller must remove. If it is None, no bucket may be created.
    """

    def __init__(
        self, connect: Callable[[float], Sequence[Store]], limiter: RequestRateLimiter,
        tally: Tally, evidence: Evidence, stopping: asyncio.Event, *, prefix: str,
        timeout_s: float, patience_s: float, region: str, created: list[str] | None,
    ) -> None:  # fmt: skip
        self._connect = connect
        self._limiter = limiter
        self._tally = tally
        self._region = region
        self._created = created
        self._evidence = evidence
        self._stopping = stopping
        self._prefix = prefix
        self._timeout_s = timeout_s
        self._patience_s = patience_s
        self._reader, self._mover, *self._tellers = (
            Session(connect(timeout_s), limiter, tally, evidence) for _ in range(2 + _TELLERS)
        )
        self._listeners: list[asyncio.Task[None]] = []
        self._has_begun = False  # whether the store has accepted a transaction

    async def run(self, *, grace_s: float) -> None:
        """Run until ``stopping`` is set. The last round then has ``grace_s`` to finish."""
        rounds = asyncio.create_task(self._run_rounds())
        try:
            await self._stopping.wait()
            await asyncio.wait([rounds], timeout=grace_s if self._has_begun else 0)
            if rounds.done():
                rounds.result()
        finally:
            rounds.cancel()

    async def _run_rounds(self) -> None:
        try:
            self._has_begun = await self._has_transactions()
            if not self._has_begun:
                return
            async with asyncio.TaskGroup() as group:
                if buckets := await self._prepare_snapshots():
                    group.create_task(self._run_snapshot_rounds(*buckets))
                for number in count():
                    if self._stopping.is_set():
                        break
                    await self._run_round(number)
        finally:
            for listener in self._listeners:
                listener.cancel()
            for session in (self._reader, self._mover, *self._tellers):
                session.close()

    async def _has_transactions(self) -> bool:
        operation = put_operation(f"{self._prefix}probe", b"probe")
        outcome = await self._mover.resolve(transaction(self._mover, [operation], {}))
        if json_rows(outcome, "results") is not None:
            return True
        reason = f"the store has no SOS transactions ({_refusal(outcome)})"
        self._evidence.unsupported = dict.fromkeys(Extension, reason)
        return False

    async def _prepare_snapshots(self) -> tuple[str, str] | None:
        """Return the names for a bucket and its fork, or None if snapshots cannot be checked."""
        reason = "this check creates buckets, so --bucket turns it off"
        if self._created is not None:
            outcome = await self._mover.resolve(lambda store: store.look("sos-snapshots"))
            if json_rows(outcome, "snapshots") is not None:
                bucket = self._mover.stores[0].bucket
                names = f"{bucket}-source", f"{bucket}-fork"
                self._created += names
                return names
            reason = f"the store or the key has no SOS snapshots ({_refusal(outcome)})"
        self._evidence.unsupported[Extension.SNAPSHOT] = reason
        return None

    def _session_at(self, bucket: str) -> closing[Session]:
        stores = [store.at(bucket) for store in self._connect(self._timeout_s)]
        return closing(Session(stores, self._limiter, self._tally, self._evidence))

    async def _run_snapshot_rounds(self, source: str, fork: str) -> None:
        for number in count():
            with self._session_at(source) as session, self._session_at(source) as rival:
                await session.resolve(lambda store: store.create_bucket(self._region))
                with suppress(RoundAbandoned):  # The evidence has the reason.
                    await SnapshotRound(f"r{number}", session, rival, self._evidence).run(fork)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), _ROUND_S)
                return
            with self._session_at(source) as session:
                for store in session.stores:
                    if await remove_buckets(store, self._limiter, (source, fork)):
                        break

    async def _start_consumer(self, prefix: str) -> Consumer | None:
        """Return a consumer at the end of the feed, or None if the bucket has no feed.

        Only an operator can enable the feed permanently, but a listener needs only S3 keys.
        """
        if Extension.FEED in self._evidence.unsupported:
            return None
        for _ in range(_ENABLE_TRIES):
            cursor, outcome = await present_cursor(self._reader)
            if cursor:
                return Consumer(self._reader, prefix, cursor, patience_s=self._patience_s)
            if is_denied(outcome):
                return None
            if outcome.reason != NOT_ENABLED:
                reason = f"the store has no SOS change feed ({_refusal(outcome)})"
                self._evidence.unsupported[Extension.FEED] = reason
                return None
            self._listeners = self._listeners or [
                asyncio.create_task(listen(store, f"{self._prefix}nothing/"))
                for store in self._connect(_LISTEN_S)
            ]
        self._evidence.last_failure = (
            "the feed is off: run `sos bucket changes enable NAME`, and pass --bucket NAME"
        )
        return None

    async def _run_round(self, number: int) -> None:
        prefix = f"{self._prefix}{number:05d}/"
        bank = Bank(prefix, self._evidence)
        consumer = await self._start_consumer(prefix)
        following = None if consumer is None else asyncio.create_task(self._follow(consumer))
        try:
            await bank.open(self._mover, has_large_parcel=number % _LARGE_EVERY == 0)
            await self._run_clients(bank)
            last_key, _ = await bank.write(self._mover, b"the end of the round")
            if consumer is not None:
                consumer.end_at(last_key)
            listing = await bank.check_final_state(self._mover)
            self._evidence.rounds += 1
            if consumer is not None and following is not None and await following:
                self._check_feed(consumer, bank, listing)
            deletes = [{"op": "delete", "key": key} for key in listing]
            await self._mover.send(transaction(self._mover, deletes, {}))
        except RoundAbandoned:
            await asyncio.sleep(_ABANDONED_PAUSE_S)  # the run's cleanup removes the keys
        finally:
            if following is not None and following.cancel():
                await asyncio.wait([following])
                self._reader.close()  # a response may be on its way

    async def _run_clients(self, bank: Bank) -> None:
        """Transfer and move until the round's time is up. Raises: RoundAbandoned."""
        end = time.monotonic() + _ROUND_S
        is_abandoned = False

        async def repeat(step: Callable[[Session], Awaitable[None]], session: Session) -> None:
            nonlocal is_abandoned
            try:
                await step(session)
                while time.monotonic() < end and not (is_abandoned or self._stopping.is_set()):
                    await step(session)
            except RoundAbandoned:
                is_abandoned = True

        await asyncio.gather(
            repeat(bank.move, self._mover),
            *(repeat(bank.transfer, teller) for teller in self._tellers),
        )
        if is_abandoned:
            raise RoundAbandoned
        await bank.write_and_delete(self._mover)

    async def _follow(self, consumer: Consumer) -> bool:
        """Follow the feed, and return whether its events can be compared with the writes."""
        try:
            await consumer.follow()
        except FeedInterrupted as error:
            self._evidence.interruptions[str(error)] += 1
        except FeedViolation as error:
            self._evidence.violate(Extension.FEED, str(error))
        else:
            return True
        return False

    def _check_feed(self, consumer: Consumer, bank: Bank, listing: dict[str, str]) -> None:
        uncertain = bank.uncertain_keys
        events = [event for event in consumer.events if event.change.key not in uncertain]
        commits = [commit for commit in bank.commits if commit.changes[0].key not in uncertain]
        listed = {key: etag for key, etag in listing.items() if key not in uncertain}
        self._evidence.answers[Extension.FEED] += len(events)
        if violation := next(find_violations(events, commits, listed), ""):
            self._evidence.violate(Extension.FEED, violation)


def _refusal(outcome: Outcome) -> str:
    return "200 with another document" if outcome.is_ok else status_of(outcome)
