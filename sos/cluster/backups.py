"""The core's side of a backup, a restore and an import: GC holds and lifecycle pauses."""

from __future__ import annotations

import secrets
from typing import Final

from sos.admin.backend import HoldRow, PauseRow
from sos.admin.messages import Conflict, NotFound
from sos.base.clock import Clock
from sos.base.errors import FeatureNotEnabled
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
from sos.cluster.buckets.catalog import OperatorCatalog
from sos.cluster.local_member import LocalMember
from sos.s3.protocol.dates import format_iso_ms

_PAGE_ROWS: Final = 1000
_UPGRADE_ADVICE: Final = (
    "needs every member to run this release: upgrade or start the members that `sos status` shows "
    "as older or not reachable"
)


class GcHolds:
    """Implements ``HoldStore``, which documents the methods."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._member = member
        self._clock = clock

    async def begin(self, lease_s: int) -> HoldRow:
        # The id is new for each request, so a delayed request cannot revive an expired hold.
        hold = secrets.token_bytes(ID_BYTES)
        try:
            await self._member.propose(BeginHold(hold=hold, lease_s=lease_s))
        except FeatureNotEnabled as error:
            raise Conflict(f"a backup {_UPGRADE_ADVICE}") from error
        with await OperatorCatalog(self._member).view() as view:
            record = view.backups().find(hold)
        if record is None:
            raise Conflict(f"{HOLDS_MAX} backups are running already: wait for one to end")
        return HoldRow(hold=hold.hex(), index=record.index, lease_s=lease_s)

    async def renew(self, hold: bytes) -> None:
        if await self._member.propose(RenewHold(hold=hold)) != Done():
            raise NotFound("the hold has expired or ended")

    async def release(self, hold: bytes) -> None:
        await self._member.propose(EndHold(hold=hold))

    async def complete(self, hold: bytes, *, index: int, size_bytes: int) -> None:
        now_ms = self._clock.wall_ms()
        backup = CompletedBackup(finished_ms=now_ms, index=index, size_bytes=size_bytes)
        await self._member.propose(EndHold(hold=hold, backup=backup))


class LifecyclePauses:
    """Implements ``PauseStore``, which documents the methods."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._catalog = OperatorCatalog(member)
        self._clock = clock

    async def of_cluster(self) -> PauseRow | None:
        with await self._catalog.view() as view:
            pause = view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER)
        return None if pause is None else _row(WHOLE_CLUSTER, pause)

    async def of_buckets(self, after: str) -> list[PauseRow]:
        with await self._catalog.view() as view:
            return [_row(*each) for each in view.paused_buckets(after=after, limit=_PAGE_ROWS)]

    async def pause(self, bucket: str | None, reason: str) -> bool:
        pause = LifecyclePause(reason=PauseReason[reason.upper()], since_ms=self._clock.wall_ms())
        return await self._change(PauseLifecycle(bucket=bucket, pause=pause))

    async def resume(self, bucket: str | None, reason: str | None) -> bool:
        with await self._catalog.view() as view:
            is_known = bucket is None or view.bucket(bucket) is not None
            if is_known and view.get(LIFECYCLE_PAUSES, bucket or WHOLE_CLUSTER) is None:
                return False  # A command would raise the feature level for nothing.
        only = None if reason is None else PauseReason[reason.upper()]
        return await self._change(ResumeLifecycle(bucket=bucket, if_reason=only))

    async def _change(self, command: PauseLifecycle | ResumeLifecycle) -> bool:
        try:
            return await self._catalog.propose(command.bucket or "the cluster", command) == Done()
        except FeatureNotEnabled as error:
            raise Conflict(f"pausing lifecycle rules {_UPGRADE_ADVICE}") from error


def _row(name: str, pause: LifecyclePause) -> PauseRow:
    since = format_iso_ms(pause.since_ms)
    return PauseRow(name=name, reason=pause.reason.name.lower(), since=since)
