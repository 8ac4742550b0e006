"""Checks snapshots, diffs, forks and rollbacks against the known states of a few keys.

The check has its own two buckets. A snapshot of the run's bucket would retain every deleted object,
and so hide faults of garbage collection from the other checks.
"""

import asyncio
import secrets
from functools import partial
from itertools import count
from urllib.parse import urlencode
from uuid import uuid4

from sos.tools.checkers.prove.extensions.bank import (
    Bank,
    RoundAbandoned,
    put_operation,
    transaction,
)
from sos.tools.checkers.prove.extensions.evidence import Evidence, Extension
from sos.tools.checkers.prove.extensions.session import Session, json_field, json_rows, status_of
from sos.tools.checkers.prove.s3 import NO_BUCKET, Outcome, Store

_LARGE_BYTES = 70_000  # too large for a store to keep with its metadata
_CHANGES = [("added", "added"), ("first", "changed"), ("large", "deleted")]

State = dict[str, bytes]  # by the key without its prefix; no two bodies have the same size


class SnapshotRound:
    """One round below the prefix ``name``. Both sessions address the source bucket."""

    def __init__(self, name: str, session: Session, rival: Session, evidence: Evidence) -> None:
        self._name = name
        self._prefix = f"{name}/"
        self._session = session
        self._rival = rival  # sends the requests that race with those of ``session``
        self._evidence = evidence
        self._bucket = session.stores[0].bucket
        self._sizes = count(16)
        self._answers = 0
        self._saved: State = {}  # what the snapshot holds

    async def run(self, fork: str) -> None:
        """Take a snapshot, change the keys, fork and roll back. Raises: RoundAbandoned."""
        large = secrets.token_bytes(_LARGE_BYTES)
        staged, _ = await Bank(f"{self._name}-", self._evidence).write(self._session, large)
        move = {"op": "move", "key": f"{self._prefix}large", "from": staged}
        before = {"large": large} | await self._write(("first", "second"), move)
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(self._write(("first", "second")))
            await self._call("PUT", "sos-snapshots", {"name": self._name})
        after = before | writing.result()
        alias = await self._alias(self._name)
        saved = self._saved = await self._expect("a new snapshot", alias, before, after)

        delete = {"op": "delete", "key": f"{self._prefix}large"}
        live = {"second": after["second"]} | await self._write(("first", "added"), delete)
        await self._expect_bytes("a snapshot after later writes", alias, saved)
        await self._check_diff(_CHANGES + ([] if saved == after else [("second", "changed")]))
        await self._run_task("fork", {"target": fork}, fork, None)
        done = await self._run_task("rollback", {"prefix": self._prefix}, self._bucket, live)
        undo = await self._alias(str(json_field(done, "undo_snapshot")))
        await self._expect("the snapshot that undoes a rollback", undo, live)
        await self._write(("first",), delete)
        await self._expect_bytes("a fork after writes to its source", fork, saved)
        self._evidence.answers[Extension.SNAPSHOT] += self._answers

    async def _alias(self, name: str) -> str:
        """Ask the store for the bucket name under which it serves a snapshot."""
        rows = json_rows(await self._call("GET", "sos-snapshots", {}), "snapshots") or ()
        aliases = [str(row.get("alias")) for row in rows if row.get("name") == name]
        self._require(len(aliases) == 1, f"the snapshot {name} was listed {len(aliases)} times")
        return aliases[0]

    async def _write(self, keys: tuple[str, ...], *others: dict[str, str]) -> State:
        """Give ``keys`` new bodies, in one transaction with the ``others`` operations."""
        written = {key: secrets.token_bytes(next(self._sizes)) for key in keys}
        puts = [put_operation(self._prefix + key, body) for key, body in written.items()]
        if not (await self._rival.resolve(transaction(self._rival, [*puts, *others], {}))).is_ok:
            raise RoundAbandoned
        return written

    async def _call(self, method: str, resource: str, arguments: dict[str, str]) -> Outcome:
        """Send a request until the store decides. Its headers make the retries idempotent."""
        query = urlencode(sorted({resource: "", **arguments}.items()))
        invocation = ("amz-sdk-invocation-id", str(uuid4()))
        attempts = count(1)

        async def attempt(store: Store) -> Outcome:
            number = ("amz-sdk-request", f"attempt={next(attempts)}")
            return await store.call(method, query, (invocation, number))

        if not (outcome := await self._session.resolve(attempt)).is_ok:
            raise RoundAbandoned
        return outcome

    async def _run_task(
        self, kind: str, arguments: dict[str, str], target: str, old: State | None
    ) -> Outcome:
        """Fork or roll back. Meanwhile, ``target`` must show ``old`` or the snapshot."""
        watch = partial(self._expect, f"a running {kind}", target, old, self._saved)
        async with asyncio.TaskGroup() as group:
            group.create_task(watch())
            task = await self._call("POST", f"sos-{kind}", {"snapshot": self._name, **arguments})
        while json_field(task, "state") in ("checking", "applying"):
            await watch()
            task = await self._call("GET", "sos-task", {"id": str(json_field(task, "id"))})
        if json_field(task, "state") != "done":
            self._evidence.last_failure = f"the store refused a {kind}"
            raise RoundAbandoned
        await self._expect_bytes(f"a finished {kind}", target, self._saved)
        return task

    async def _check_diff(self, expected: list[tuple[str, str]]) -> None:
        page = await self._call("GET", "sos-diff", {"from": self._name, "prefix": self._prefix})
        found = sorted(
            (str(row.get("key")).removeprefix(self._prefix), str(row.get("change")))
            for row in json_rows(page, "changes") or ()
        )
        self._require(found == expected, f"a diff gave {found}; expected {expected}")

    async def _expect(self, what: str, bucket: str, *allowed: State | None) -> State:
        """List ``bucket``, and return the allowed state that it has. None is an absent bucket."""
        last_failure = self._evidence.last_failure
        page = await self._rival.resolve(lambda store: store.at(bucket).list_keys(self._prefix))
        if page.reason == NO_BUCKET:
            self._evidence.last_failure = last_failure  # an absent bucket is no failure here
        elif not page.is_ok:
            raise RoundAbandoned
        listed = {key.removeprefix(self._prefix): entry.size for key, entry in page.entries.items()}
        found = listed if page.is_ok else None
        sizes = [
            None if state is None else {key: len(state[key]) for key in state} for state in allowed
        ]
        self._require(found in sizes, f"{what} listed the sizes {found}; expected one of {sizes}")
        return allowed[sizes.index(found)] or {}

    async def _expect_bytes(self, what: str, bucket: str, state: State) -> None:
        async def get(key: str, store: Store) -> Outcome:
            return await store.at(bucket).get(self._prefix + key)

        await self._expect(what, bucket, state)
        for key, body in state.items():
            if not (read := await self._rival.resolve(partial(get, key))).result:
                raise RoundAbandoned
            found = "other bytes" if read.is_ok else status_of(read)
            self._require(read.body == body, f"{what} returned {found} for the key {key}")

    def _require(self, holds: bool, violation: str) -> None:
        self._answers += 1
        if not holds:
            self._evidence.violate(Extension.SNAPSHOT, violation)
            raise RoundAbandoned
