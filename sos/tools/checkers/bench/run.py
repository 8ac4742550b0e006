"""Runs a plan. The stores take turns at each load, so a drift in speed affects all alike."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Protocol

from sos.tools.checkers.bench.bucket import Bucket, run_all
from sos.tools.checkers.bench.client import Body, RequestFailed, WrongResponse, make_bodies
from sos.tools.checkers.bench.plan import Load, Operation, Plan
from sos.tools.checkers.bench.report import Report, Turn
from sos.tools.checkers.bench.workload import Workload


class Monitor(Protocol):
    """Observes stores that run on this machine."""

    async def settle(self) -> None:
        """Wait until the stores have finished the background work of the previous turn."""

    def cpu_s(self) -> Mapping[str, float]:
        """Return the CPU time that each store has used, by name."""


class Run:
    """One run. ``report`` holds the results so far, also after a cancellation."""

    def __init__(
        self, plan: Plan, show: Callable[[str], None], monitor: Monitor | None = None
    ) -> None:
        self.report = Report(plan)
        self._plan = plan
        self._show = show
        self._monitor = monitor
        self._buckets = [Bucket(store) for store in plan.stores]
        self._bodies: dict[int, tuple[Body, ...]] = {}

    async def run(self) -> None:
        """Measure, then remove the buckets. A store that fails is reported and left out."""
        try:
            self._show("creating buckets and objects to read")
            for size_bytes in {load.size_bytes for load in self._plan.loads}:
                self._bodies[size_bytes] = await asyncio.to_thread(make_bodies, size_bytes)
            await run_all([self._prepare(bucket) for bucket in self._buckets])
            for number in range(self._plan.rounds):
                await self._run_round(number)
            self.report.is_complete = True
        finally:
            if self._plan.removes_buckets:
                self._show("removing the buckets")
                await run_all([self._remove(bucket) for bucket in self._buckets])

    async def _prepare(self, bucket: Bucket) -> None:
        reads = [load for load in self._plan.loads if load.operation is not Operation.PUT]
        with self._excluding_on_error(bucket):
            await bucket.create()
            for size_bytes in sorted({load.size_bytes for load in reads}):
                await bucket.fill(self._bodies[size_bytes])

    async def _run_round(self, number: int) -> None:
        first = number % len(self._buckets)
        for load in self._plan.loads:
            for bucket in self._buckets[first:] + self._buckets[:first]:
                name = bucket.store.name
                if name not in self.report.excluded:
                    self._show(f"round {number + 1} of {self._plan.rounds}: {load.name}: {name}")
                    with self._excluding_on_error(bucket):
                        self.report.turns.append(await self._run_turn(bucket, load))

    async def _run_turn(self, bucket: Bucket, load: Load) -> Turn:
        with closing(Workload(bucket, load, self._bodies[load.size_bytes])) as workload:
            await workload.connect()
            if self._monitor is not None:
                await self._monitor.settle()
            before = self._cpu_s()
            sample = await workload.measure(self._plan.duration_s)
            used = {name: cpu_s - before[name] for name, cpu_s in self._cpu_s().items()}
        return Turn(store=bucket.store.name, load=load, sample=sample, cpu_s=used)

    def _cpu_s(self) -> Mapping[str, float]:
        return {} if self._monitor is None else self._monitor.cpu_s()

    @contextmanager
    def _excluding_on_error(self, bucket: Bucket) -> Iterator[None]:
        try:
            yield
        except RequestFailed as error:
            reason = str(error)
            if error.status == 403:
                reason += "; check the keys and the region, and that the keys may create a bucket"
            self.report.excluded[bucket.store.name] = reason
        except WrongResponse as error:
            self.report.excluded[bucket.store.name] = f"wrong response: {error}"

    async def _remove(self, bucket: Bucket) -> None:
        cause = "the cleanup was interrupted"
        try:
            await bucket.remove()
        except RequestFailed as error:
            cause = str(error)
        finally:
            if bucket.may_exist:
                self.report.leftovers.append(
                    f"{bucket.store.name}: the bucket {bucket.name} may remain, so delete it "
                    f"yourself: {cause}"
                )
