"""The core's side of a backup, a restore and an import: GC holds and lifecycle pauses."""

import secrets
from typing import Final

from sos.admin.operations.backups import HoldRow, PauseRow
from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, NotFound
from sos.base.timing.clock import Clock
from sos.catalog.schema.backups import HOLDS_MAX, CompletedBackup, LifecyclePause, PauseReason
from sos.catalog.schema.commands import (
    BeginHold,
    EndHold,
    PauseLifecycle,
    RenewHold,
    ResumeLifecycle,
)
from sos.catalog.schema.fields import ID_BYTES
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, WHOLE_CLUSTER
from sos.cluster.local_member import LocalMember
from sos.cluster.reporting.pauses import cluster_pause, is_bucket_pause_idle
from sos.shared.dates import format_iso_ms

_PAGE_ROWS: Final = 1000


class GcHolds:
    """The GC holds of backups. Methods raise Unavailable or OutcomeUnknown."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._member = member
        self._clock = clock

    async def begin(self, lease_s: int) -> HoldRow:
        """Add a hold. Raises: Conflict, if there are too many holds."""
        # The id is new for each request, so a delayed request cannot revive an expired hold.
        hold = secrets.token_bytes(ID_BYTES)
        await self._member.propose(BeginHold(hold=hold, lease_s=lease_s))
        with await OperatorCatalog(self._member).view() as view:
            record = view.backups().find(hold)
        if record is None:
            raise Conflict(f"{HOLDS_MAX} backups are running already: wait for one to end")
        return HoldRow(hold=hold.hex(), index=record.index, lease_s=lease_s)

    async def renew(self, hold: bytes) -> None:
        """Start the lease again. Raises: NotFound, if the hold has expired or ended."""
        if await self._member.propose(RenewHold(hold=hold)) != Done():
            raise NotFound("the hold has expired or ended")

    async def narrow(self, hold: bytes, snapshot_index: int) -> None:
        """Renew a hold, and limit it to the blobs of one snapshot. Raises: NotFound, Conflict."""
        command = RenewHold(hold=hold, snapshot_index=snapshot_index)
        if await self._member.propose(command) != Done():
            await self.renew(hold)  # This raises if the cause is that the hold has ended.
            raise Conflict(f"the hold does not cover a snapshot at index {snapshot_index}")

    async def release(self, hold: bytes) -> None:
        """End a hold, if it exists."""
        await self._member.propose(EndHold(hold=hold))

    async def complete(self, hold: bytes, *, index: int, size_bytes: int) -> None:
        """End a hold, if it exists, and record a successful backup."""
        now_ms = self._clock.wall_ms()
        backup = CompletedBackup(finished_ms=now_ms, index=index, size_bytes=size_bytes)
        await self._member.propose(EndHold(hold=hold, backup=backup))


class LifecyclePauses:
    """The pauses of lifecycle rules. A ``bucket`` of None stands for the whole cluster.

    Methods raise Unavailable or OutcomeUnknown, and NotFound if the bucket does not exist.
    """

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._catalog = OperatorCatalog(member)
        self._clock = clock

    async def of_cluster(self) -> PauseRow | None:
        """Return the pause of the whole cluster."""
        with await self._catalog.view() as view:
            if (pause := view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER)) is None:
                return None
            return _row(WHOLE_CLUSTER, pause, is_idle=cluster_pause(view).is_idle)

    async def of_buckets(self, after: str) -> list[PauseRow]:
        """Return the page of paused buckets after the name ``after``. An empty page is the end."""
        with await self._catalog.view() as view:
            return [
                _row(name, pause, is_idle=is_bucket_pause_idle(view, name, pause))
                for name, pause in view.paused_buckets(after=after, limit=_PAGE_ROWS)
            ]

    async def pause(self, bucket: str | None, reason: str) -> bool:
        """Pause the rules, and return whether that changed anything."""
        pause = LifecyclePause(reason=PauseReason[reason.upper()], since_ms=self._clock.wall_ms())
        return await self._change(PauseLifecycle(bucket=bucket, pause=pause))

    async def resume(self, bucket: str | None, reason: str | None) -> bool:
        """End a pause that has ``reason``, or any pause. Return whether one was ended."""
        with await self._catalog.view() as view:
            is_known = bucket is None or view.bucket(bucket) is not None
            if is_known and view.get(LIFECYCLE_PAUSES, bucket or WHOLE_CLUSTER) is None:
                return False
        only = None if reason is None else PauseReason[reason.upper()]
        return await self._change(ResumeLifecycle(bucket=bucket, if_reason=only))

    async def _change(self, command: PauseLifecycle | ResumeLifecycle) -> bool:
        return await self._catalog.propose(command.bucket or "the cluster", command) == Done()


def _row(name: str, pause: LifecyclePause, *, is_idle: bool) -> PauseRow:
    since = format_iso_ms(pause.since_ms)
    return PauseRow(name=name, reason=pause.reason.name.lower(), since=since, is_idle=is_idle)
