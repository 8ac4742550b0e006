"""Simulated clients that take snapshots of a bucket, fork it and roll it back (P29, P30).

One transaction replaces all keys with a new *generation*, whose number determines the keys and
their bytes. Any other listing is therefore part of a transaction, a rollback or a fork. A single
operator makes all changes, so it knows which generations each bucket and snapshot may show.
"""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random
from typing import Final

from sos.base.errors import Corruption
from sos.base.features import LEVEL_PROTECTION, LEVEL_SNAPSHOTS
from sos.base.names.snapshot_names import alias_of
from sos.catalog.rules.task_state import find_task, running_tasks
from sos.catalog.schema.model import AccessKeyId
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    CancelTask,
    SetSnapshotSchedule,
    StartFork,
    StartRollback,
    TaskOptions,
)
from sos.catalog.schema.snapshots.history import CreateSnapshot, DeleteSnapshot, SetHistoryWindow
from sos.catalog.schema.transaction import CopyKey, DeleteKey
from sos.service.encryption.key_requests import SSE_S3
from sos.service.objects.requests import ObjectRef, PutRequest
from sos.service.objects.transaction_requests import PutData, TransactionRequest
from sos.service.objects.transactions import Commit
from tests.support.node_sim.recording import Refused
from tests.support.node_sim.workloads.bank import repeat
from tests.support.node_sim.workloads.clients import HEADERS, Body, accepted, body_of, get_body

PAST: Final = "past"
_KEY: Final = AccessKeyId("AKROOT")
_PREFIX: Final = "state/"
_SMALL: Final = tuple(f"{_PREFIX}{number}" for number in range(4))
_LARGE: Final = f"{_PREFIX}large"
_LARGE_BYTES: Final = 17_000  # Too large for an inline body.
_PAUSE_S: Final = 0.08


def _sizes(generation: int) -> dict[str, int]:
    """Return the size of each key. Generation 0 is the empty bucket."""
    absent = _SMALL[generation % len(_SMALL)]
    small = {key: 8 + generation for key in _SMALL if key != absent}
    return small | {_LARGE: _LARGE_BYTES + generation} if generation else {}


class BucketHistory:
    """Runs the operator and a reader."""

    def __init__(self, cluster, clients):
        self._world = world = cluster.world
        self._encryption = SSE_S3 if cluster.configuration.encryption else None
        self._wrong = clients.recorder.wrong
        self._draw = Random(f"{world.seed}/history")
        self._numbers = count(1)
        self._current = {0}  # What the acknowledged changes give, once their tasks have ended.
        self._late = set()  # What requests with an unknown outcome may give at any time.
        self._saved = {}  # The possible generations of each alias and fork.
        self._snapshots = []  # The names that were acknowledged, and that nobody tried to delete.
        self._unpublished = set()  # The forks that may not exist yet.
        self._plan = [self._write, self._snapshot, self._write]
        for turn in (self._operate, self._read_any):
            repeat(clients, world, self._draw, turn, _PAUSE_S / clients.slowdown)

    async def check(self, cases):
        """Wait for the leader to finish the tasks, and then read everything."""
        await self._wait_for_tasks(cases)
        for bucket in [PAST, *self._saved]:
            await self._read(cases, bucket, may_fail=False)

    # --- the operator ---
    async def _operate(self, cases):
        if cases.sessions.internal().peek(lambda view: view.level()) < LEVEL_SNAPSHOTS:
            return
        await self._wait_for_tasks(cases)
        if not self._plan:
            steps = [self._write, self._write, self._snapshot, self._roll_back, self._fork]
            steps += [self._delete_snapshot, self._configure]
            self._plan = self._draw.sample(steps, len(steps))
            self._plan.append(self._cancel)
        await self._plan.pop(0)(cases)

    async def _wait_for_tasks(self, cases):
        while await cases.sessions.internal().read(running_tasks):  # noqa: ASYNC110 - a client polls
            await asyncio.sleep(_PAUSE_S)
        self._unpublished.clear()
        allowed = self._current | self._late
        if (found := await self._list(cases, PAST)) not in allowed | self._current | self._late:
            self._fail(f"P30: the bucket has generation {found}, not one of {sorted(allowed)}")

    async def _propose(self, cases, kind, **fields):
        if kind is not DeleteSnapshot:
            fields["now_ms"] = cases.objects._clock.wall_ms()
        command = kind(access_key=_KEY, bucket=PAST, **fields)
        return accepted(await cases.sessions.internal().propose(command))

    async def _change_to(self, generations, request):
        late, self._late = self._late, self._late | generations
        accepted(await request)
        self._late, self._current = late, set(generations)

    async def _write(self, cases):
        session, generation = cases.sessions.internal(), next(self._numbers)
        bodies = {key: body_of(generation, size) for key, size in _sizes(generation).items()}
        staged = ObjectRef(_KEY, PAST, f"staged/{generation}")
        request = PutRequest(staged, HEADERS, encryption=self._encryption)
        body = Body(bodies.pop(_LARGE), 0.0, declares_length=True)
        accepted(await cases.objects.put(session, request, body))
        steps = (
            CopyKey(key=_LARGE, source=staged.key, is_move=True),
            *(PutData(key=key, data=data, headers=HEADERS) for key, data in bodies.items()),
            *(DeleteKey(key=key) for key in _SMALL if key not in bodies),
        )
        commit = Commit(
            _KEY, PAST, TransactionRequest(steps, ()), None, self._encryption, may_be_large=False
        )
        await self._change_to({generation}, cases.transactions.commit(session, commit))

    def _note_snapshot(self, name, generations):
        self._snapshots.append(name)
        self._saved[alias_of(PAST, name)] = generations

    async def _snapshot(self, cases):
        name = f"s{next(self._numbers)}"
        await self._propose(cases, CreateSnapshot, name=name)
        self._note_snapshot(name, self._current | self._late)

    async def _delete_snapshot(self, cases):
        if len(self._snapshots) > 1:
            name = self._snapshots.pop(self._draw.randrange(len(self._snapshots)))
            del self._saved[alias_of(PAST, name)]
            await self._propose(cases, DeleteSnapshot, name=name)
            self._world.count("bucket_snapshot_deleted")

    async def _roll_back(self, cases):
        if not self._snapshots:
            return
        name, undo = self._draw.choice(self._snapshots), f"undo{next(self._numbers)}"
        before, prefix = self._current | self._late, self._draw.choice(["", _PREFIX])
        start = self._propose(
            cases, StartRollback, snapshot=name, undo_snapshot=undo, prefix=prefix
        )
        await self._change_to(self._saved[alias_of(PAST, name)], start)
        self._note_snapshot(undo, before)
        self._world.count("bucket_rolled_back")
        # The leader's own steps follow each other too quickly for the reader to get between them.
        for _ in range(self._draw.randint(3, 12)):
            await cases.sessions.internal().propose(AdvanceTask(target=PAST, now_ms=0))
            await self._list(cases, PAST)

    async def _fork(self, cases):
        name, target = self._draw.choice([None, *self._snapshots]), f"fork{next(self._numbers)}"
        generations = self._saved[alias_of(PAST, name)] if name else self._current | self._late
        await self._propose(cases, StartFork, target=target, snapshot=name)
        self._unpublished.add(target)
        self._saved[target] = generations
        self._world.count("bucket_forked")

    async def _cancel(self, cases):
        """Start a fork and a rollback, and cancel each after a few steps, unless it has ended."""
        level = cases.sessions.internal().peek(lambda view: view.level())
        if level < LEVEL_PROTECTION or not self._snapshots:
            return
        name, new = self._snapshots[0], f"cancelled{next(self._numbers)}"
        fields = {"snapshot": name, "options": TaskOptions()}
        fork = await self._propose(cases, StartFork, target=new, **fields)
        if await self._is_cancelled(cases, fork, new):
            self._saved[new] = {None}
        generations, late = self._saved[alias_of(PAST, name)], self._late
        self._late = late | generations
        rollback = await self._propose(cases, StartRollback, undo_snapshot=new, **fields)
        if not await self._is_cancelled(cases, rollback, PAST):
            self._current = set(generations)
        self._late = late

    async def _is_cancelled(self, cases, started, target):
        session, wanted = cases.sessions.internal(), self._draw.randrange(3)
        while True:
            task = await session.read(lambda view: find_task(view, started.task_id))
            if not task.is_running or task.restored >= wanted:
                break
            await session.propose(AdvanceTask(target=target, now_ms=0))
        cancel = CancelTask(access_key=_KEY, bucket=PAST, task_id=started.task_id)
        if (result := await session.propose(cancel)) is Rejection.TASK_ENDED:
            return False
        accepted(result)
        self._world.count("task_cancelled")
        return True

    async def _configure(self, cases):
        """Change the window and the schedule, whose expiry must not harm the other snapshots."""
        await self._propose(cases, SetHistoryWindow, keep_s=self._draw.randrange(3))
        await self._propose(cases, SetSnapshotSchedule, every_s=self._draw.randrange(3), keep=1)

    # --- reads ---
    async def _read_any(self, cases):
        await self._list(cases, PAST)
        if await cases.sessions.internal().read(running_tasks):
            self._world.count("read_during_task")
        if self._saved:
            await self._read(cases, self._draw.choice(list(self._saved)), may_fail=True)

    async def _list(self, cases, bucket):
        """Return the generation that a bucket or an alias shows, or None if it does not exist."""
        page = await cases.buckets.list_keys(
            cases.sessions.internal(), _KEY, bucket, prefix=_PREFIX, delimiter="", after="", limit=9
        )
        if page is Rejection.NO_SUCH_BUCKET:
            return None
        sizes = {one.key: one.size_bytes for one in accepted(page).objects}
        generation = sizes.get(_LARGE, _LARGE_BYTES) - _LARGE_BYTES
        if sizes != _sizes(generation):
            self._fail(f"{_promise(bucket)}: {bucket} shows a mixture of states: {sizes}")
        return generation

    async def _read(self, cases, bucket, *, may_fail):
        may_be_absent = bucket in self._unpublished
        generation = await self._list(cases, bucket)
        if bucket in self._saved and not (generation is None and may_be_absent):
            if generation not in (allowed := self._saved[bucket]):
                self._fail(f"{_promise(bucket)}: {bucket} has {generation}, not one of {allowed}")
            self._saved[bucket] = {generation}
        if not generation:
            return
        key = self._draw.choice([_LARGE, *_sizes(generation)]) if may_fail else _LARGE
        with suppress(*([Corruption] if may_fail else [])):  # A fault can hide every replica.
            is_intact = await get_body(cases, bucket, key) == body_of(
                generation, _sizes(generation)[key]
            )
            if not is_intact and (bucket == PAST or bucket in self._saved):
                self._fail(f"{_promise(bucket)}: {bucket} has lost the bytes of {key}")
            self._world.count("past_read")

    def _fail(self, what):
        self._wrong.append(what)
        raise Refused(what)


def _promise(bucket):
    return "P29" if bucket.startswith(f"{PAST}--") else "P30"
