"""Lets the operator declare that the clock is right, and shows what that would make due."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from copy import replace
from itertools import pairwise
from typing import Final

from sos.admin.operations.members import ClockAcceptance, ClockDecision
from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, Unavailable
from sos.catalog.rules.buckets.lifecycle import is_expired
from sos.catalog.rules.history.leased_snapshots import expired_snapshots
from sos.catalog.rules.history.schedules import surplus_snapshots
from sos.catalog.rules.history.trimming import expired_marks
from sos.catalog.rules.objects.versions import has_lock, lifecycle
from sos.catalog.rules.trusted_time import assuming, enforced_lock
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.buckets.object_lock import is_retained
from sos.catalog.schema.commands import DueVersion
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done, VersionPage, VersionPosition
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.schema.trusted_time import TrustedTime
from sos.cluster.local_member import LocalMember
from sos.cluster.time import jumps
from sos.status.clock_types import DueCounts

_ATTEMPTS_MAX: Final = 20
_RETRY_S: Final = 0.25
# The count runs on Raft's event loop, in short steps, and must end before the request does.
_CHECKS_MAX: Final = 200  # Versions times rules in one step.
_MARKS_MAX: Final = 2000
_COUNT_S_MAX: Final = 5.0


async def accept_clock(member: LocalMember, decision: ClockDecision) -> ClockAcceptance:
    """Accept every waiting jump, and drop the doubts that ``decision`` names.

    Raises: Conflict, Unavailable, OutcomeUnknown.
    """
    catalog = OperatorCatalog(member)
    trusted_clock = member.consensus.trusted_clock
    downtime = decision.confirm_downtime
    moved_ms = 0
    for _ in range(_ATTEMPTS_MAX):
        (await catalog.view()).close()  # The barrier brings the newest record.
        if (time := trusted_clock.update()) is None:
            await asyncio.sleep(_RETRY_S)
            continue
        record = time.record or TrustedTime(trusted_ms=time.earlier_ms)
        doubted = jumps.doubted_jumps(record)
        confirmable = [jump.id for jump in doubted if jump.is_confirmable]
        if unknown := [name for name in downtime if name not in confirmable]:
            raise Conflict(
                f"nothing was changed, because no jump that can be confirmed has the id "
                f"{unknown[0]!r}: `sos cluster accept-clock --dry-run` shows the jumps"
            )
        if decision.dry_run:
            chosen = [name for name in confirmable if name in downtime or not downtime]
            return await _dry_run(member, record, chosen)
        if (command := trusted_clock.record_of_acceptance(downtime)) is None:
            return ClockAcceptance(moved_s=round(moved_ms / 1000), jumps=doubted)
        if await member.propose(command) == Done():
            moved_ms += record.offset_ms
            downtime = ()
    raise Unavailable("the clocks of a majority are not known: `sos doctor` says why")


async def _dry_run(member: LocalMember, time: TrustedTime, chosen: list[str]) -> ClockAcceptance:
    """Count what is due now, after accepting the clock, and after each ``chosen`` jump in turn."""
    times = [time, *(jumps.accept_clock(time, chosen[:count]) for count in range(len(chosen) + 1))]
    totals = [Counter[str]() for _ in times]
    is_partial = bool(time.jumps or chosen) and not await _count(member, times, totals)
    accepting, *added = (DueCounts(**(after - before)) for before, after in pairwise(totals))
    due = dict(zip(chosen, added, strict=True))
    doubted = [replace(jump, due=due.get(jump.id)) for jump in jumps.doubted_jumps(time)]
    return ClockAcceptance(round(time.offset_ms / 1000), doubted, accepting, is_partial)


async def _count(member: LocalMember, times: list[TrustedTime], totals: list[Counter[str]]) -> bool:
    """Add what is due under each record to its total. Return whether everything was counted."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + _COUNT_S_MAX
    is_complete = True
    with member.store.view() as view:
        # Each item is a bucket with the position of its next page.
        todo: list[tuple[BucketRecord, VersionPosition | None]] = [
            (bucket, None) for bucket in view.buckets()
        ]
    while todo and loop.time() < end_s:
        bucket, after = todo.pop()
        with member.store.view() as view:
            rules = lifecycle(view, bucket)
            page = None
            if rules or has_lock(bucket):
                limit = max(1, _CHECKS_MAX // len(times) // max(len(rules), 1))
                page = view.list_versions(bucket.bucket_id, after=after, limit=limit)
                todo += [(bucket, page.last)] if page.truncated and page.last else []
            for time, total in zip(times, totals, strict=True):
                assumed = assuming(view, time)
                if after is None:
                    history = _due_history(assumed, bucket, time.earlier_ms)
                    is_complete &= history["history_states"] < _MARKS_MAX
                    total.update(history)
                if page is not None:
                    total.update(_due_versions(assumed, bucket, page, time.earlier_ms))
        await asyncio.sleep(0)
    return is_complete and not todo


def _due_history(view: CatalogView, bucket: BucketRecord, now_ms: int) -> dict[str, int]:
    snapshots = expired_snapshots(view, bucket.name, now_ms)
    if (schedule := view.get(SCHEDULES, bucket.name)) is not None:
        snapshots += surplus_snapshots(view, bucket, schedule.keep, now_ms)
    marks = expired_marks(view, bucket.bucket_id, bucket, now_ms, limit=_MARKS_MAX)
    return {"history_states": len(marks), "snapshots": len(snapshots)}


def _due_versions(
    view: CatalogView, bucket: BucketRecord, page: VersionPage, now_ms: int
) -> Iterator[str]:
    """Yield a field of ``DueCounts`` for each ended retention and each expired version."""
    rules = () if bucket.is_mirror else lifecycle(view, bucket)
    for entry, is_latest in zip(page.versions, page.is_latest, strict=True):
        record = view.version(bucket.bucket_id, entry.key, entry.version)
        current = view.object(bucket.bucket_id, entry.key)
        assert record is not None
        assert current is not None
        if (lock := enforced_lock(view, record)) is not None and not is_retained(lock, now_ms):
            yield "locks"
        due = DueVersion(entry.key, 0, None if is_latest else entry.version)
        if any(is_expired(view, bucket, rule, due, current, now_ms) for rule in rules):
            yield "versions"
