"""Advances one mirror, round by round. Each step starts from the mirror's record in the catalog.

A round keeps its staged objects across an outage, a pause or a change of leader. If the round's
snapshot has expired at the source, a new round replaces it and compares all keys.

A round that cannot store an object is retried. The source may meanwhile have deleted that object,
so a new round replaces the blocked one when it is five times as old as it was at the failure.
"""

import asyncio
import traceback
from contextlib import nullcontext, suppress
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import OutcomeUnknown, SosError, Unavailable
from sos.base.names.bucket_names import is_bucket_name
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.catalog.rules.mirror.reads import is_applying, mirrors
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import (
    MIRRORS_MAX,
    AddMirror,
    BeginRound,
    CommitRound,
    MirrorRecord,
    MirrorRound,
    ReportMirror,
    SourceState,
)
from sos.catalog.schema.results import TaskStarted
from sos.catalog.store.reading.views import View
from sos.mirror.client import MirrorError, mirror_name
from sos.mirror.findings import CAUSED_BY_OBJECTS, Finding, finding_of, require_accepted
from sos.mirror.link import Link
from sos.mirror.overlap import with_overlap
from sos.mirror.skipped import discovered_state
from sos.mirror.source_state import lacks_labels, state_of
from sos.mirror.transfer import Transfer
from sos.s3.protection.mirrors import description_of
from sos.service.mirror.messages import PROTOCOL_LEVEL, WAIT_S_MAX, Page, Round
from sos.service.mirror.source import cluster_name
from sos.shared.mirrors import ALL_BUCKETS

_ROUND_PERIOD_S: Final = 0.5  # Bounds the snapshots and log entries that a busy bucket causes.
_DISCOVERY_PERIOD_S: Final = 2.0
_TASK_POLL_S: Final = 0.05
_IDLE_REPORT_S: Final = 60.0
# This many failures in a row go unreported, as a lost connection is normal.
_SILENT_FAILURES: Final = 2
_RECOVERED_S: Final = 60.0  # A transfer that runs this long without a failure clears the finding.
_BLOCKED_FACTOR: Final = 5  # A blocked round ends at this multiple of its age at the failure.


class Puller:
    """Follows one bucket, or for the record ``ALL_BUCKETS`` the source's list of buckets."""

    def __init__(self, link: Link, mirror: MirrorRecord) -> None:
        self._link = link
        self._catalog = link.target.catalog
        self._clock = link.target.clock
        self._mirror = mirror
        self._backoff = Backoff(0.25, 10.0)
        self._report_at_s = 0.0  # When an idle mirror next records that it is up to date.
        self._describe_at_s = 0.0  # When to request a new description from the source.
        self._description: bytes | None = None  # The last description that the source sent.
        self._replace_at_ms: int | None = None  # When a new round replaces the open one.

    async def run(self) -> None:
        """Run until the mirror is paused, stopped or changed."""
        while True:
            try:
                if not await self._refresh():
                    return
                await self._link.open()
                await (self._discover() if self._mirror.bucket == ALL_BUCKETS else self._advance())
                self._backoff.reset()
            except Exception as error:  # noqa: BLE001 - a worker loop: other mirrors must continue
                if not isinstance(error, SosError):
                    log.error("gateway.task.failed", traceback=traceback.format_exc())
                await self._note_failure(error)
                await asyncio.sleep(self._backoff.next_pause_s())

    async def _refresh(self) -> bool:
        """Reload the mirror's record, and return whether this puller should continue.

        If a task is applying a round, first wait until the task has finished.
        """
        old = self._mirror

        def query(view: View) -> tuple[MirrorRecord | None, bool]:
            mirror = view.get(MIRRORS, old.bucket)
            return mirror, mirror is not None and is_applying(view, mirror)

        mirror, is_busy = await self._catalog.read(query)
        while is_busy:
            await asyncio.sleep(_TASK_POLL_S)
            mirror, is_busy = self._catalog.peek(query)
        if mirror is None or (mirror.mirror_id, mirror.source) != (old.mirror_id, old.source):
            return False
        self._mirror = mirror
        return not (mirror.is_paused or mirror.is_stopped)

    async def _advance(self) -> None:
        """Complete the open round, or else wait for a change and run a new round."""
        first_page = None
        must_replace_round = (
            self._replace_at_ms is not None and self._clock.wall_ms() >= self._replace_at_ms
        )
        if self._mirror.round is None or must_replace_round:
            first_page = await self._begin_round()
        next_round_s = self._clock.monotonic() + _ROUND_PERIOD_S
        if (opened := self._mirror.round) is not None:
            if opened.refusal is None:
                await self._transfer(opened, first_page)
            await self._commit(opened)
        await asyncio.sleep(next_round_s - self._clock.monotonic())

    async def _begin_round(self) -> Page | None:
        """Open a round if the source has changed.

        Return the first page of differences, or None if no round was opened or if the round
        compares all keys.
        """
        mirror = self._mirror
        base = self._mirror.base
        known = base if mirror.round is None else mirror.round.state
        if mirror.finding or (base is not None and base.revision < mirror.revision):
            self._report_at_s = 0.0  # `sos mirror wait` raises the revision to request a report.
        is_urgent = mirror.round is not None or self._backoff.failures > 0
        due_s = 0 if is_urgent else self._report_at_s + 1 - self._clock.monotonic()
        arguments = {
            "mirror": self._catalog.peek(lambda view: mirror_name(view, mirror)),
            "lineage": None if known is None else known.lineage.decode(),
            "base": None if base is None else base.position,
            "wait-s": int(max(0, min(due_s, WAIT_S_MAX))),
            "x-revision": self._known_revision(known) or "none",
            "x-level": PROTOCOL_LEVEL,
        }
        offer = await self._link.client.call(Round, "POST", mirror.bucket, arguments)
        state = state_of(offer, mirror, self._clock.wall_ms())
        if offer.description is not None:
            state = self._catalog.peek(partial(with_overlap, mirror=mirror, state=state))
            self._description = state.description
            self._describe_at_s = self._clock.monotonic() + _IDLE_REPORT_S
        # Objects that arrived without their aws:kms labels have not changed at the source since,
        # so only a comparison of all keys finds them.
        gains_labels = base is not None and lacks_labels(base)
        is_idle = base is not None and mirror.round is None and base.is_same_snapshot(state)
        if base is not None and is_idle and not gains_labels:
            has_new_settings = (
                base.versioning != state.versioning or base.settings != state.settings
            )
            if has_new_settings or self._clock.monotonic() >= self._report_at_s:
                await self._report(base=state)
                self._report_at_s = self._clock.monotonic() + _IDLE_REPORT_S
            return None
        is_full = base is None or offer.changes is None or gains_labels
        begun = await self._catalog.propose(
            BeginRound(
                bucket=mirror.bucket,
                mirror_id=mirror.mirror_id,
                follows=None if base is None else base.position,
                state=state,
                is_full=is_full,
            )
        )
        require_accepted(begun)
        assert isinstance(begun, TaskStarted)
        opened = MirrorRound(round_id=begun.task_id, state=state, is_full=is_full)
        self._mirror = replace(mirror, round=opened)
        self._replace_at_ms = None
        self._report_at_s = self._clock.monotonic() + _IDLE_REPORT_S
        return None if is_full else offer.changes

    def _known_revision(self, known: SourceState | None) -> str | None:
        """Return the revision of the stored description, or None to request a new description.

        The revision does not cover the source's users and keys, so the puller also requests a new
        description periodically.
        """
        is_due = self._clock.monotonic() >= self._describe_at_s
        if known is None or is_due or known.revision < self._mirror.revision:
            return None
        if known.description != self._description:
            # The last description that the source sent was not stored. Without a new one, the next
            # state would present the older rights as current.
            return None
        description = description_of(known)
        return description.revision if description else None

    async def _transfer(self, opened: MirrorRound, first_page: Page | None) -> None:
        """Stage all changes of the open round."""

        async def note_recovery() -> None:
            await asyncio.sleep(_RECOVERED_S)
            self._replace_at_ms = None
            await self._report()

        async with self._link.full_rounds if opened.is_full else nullcontext():
            transfer = await self._catalog.read(
                lambda view: Transfer(self._link, self._mirror, view)
            )
            timer = asyncio.create_task(note_recovery())
            try:
                await transfer.run(first_page)
            finally:
                timer.cancel()

    async def _commit(self, opened: MirrorRound) -> None:
        """Make the staged round visible, and wait until it has been applied."""
        bucket = self._mirror.bucket
        now_ms = self._clock.wall_ms()
        commit = CommitRound(bucket=bucket, round_id=opened.round_id, now_ms=now_ms)
        require_accepted(await self._catalog.propose(commit))
        if await self._refresh():
            require_accepted(self._mirror.round and self._mirror.round.refusal)
            await self._report()

    async def _discover(self) -> None:
        """Add a mirror for each new bucket of the source."""
        revision = self._mirror.revision
        offered = await self._link.client.buckets()
        names = set(filter(is_bucket_name, offered.names_for(self._catalog.peek(cluster_name))))

        def query(view: View) -> tuple[list[str], list[str], int]:
            known = {mirror.bucket for mirror in mirrors(view)}
            new = names - known - set(self._mirror.excluded)
            taken = {name for name in new if view.bucket(name) is not None}
            return sorted(new - taken), sorted(taken), max(0, MIRRORS_MAX - len(known))

        if not await self._refresh():
            return
        addable, taken, free_slots = self._catalog.peek(query)
        for name in addable[:free_slots]:
            now_ms = self._clock.wall_ms()
            await self._catalog.propose(AddMirror(bucket=name, source=None, now_ms=now_ms))
        asked = discovered_state(offered, self._mirror, revision, taken)
        # `sos mirror wait --all` waits for the base's revision, so store the base only after a pass
        # that has added no mirror.
        base = None if addable[:free_slots] or asked == self._mirror.base else asked
        if len(addable) > free_slots:
            detail = f"a cluster has at most {MIRRORS_MAX} mirrors"
            await self._report(Finding.TARGET_FULL, detail, base=base)
        elif taken:
            detail = (
                f"the target has its own bucket {taken[0]}, which is not mirrored:"
                " copy its objects elsewhere before you delete it or add it with --adopt"
            )
            await self._report(Finding.BUCKET_EXISTS, detail, base=base)
        else:
            await self._report(base=base)
        await asyncio.sleep(_DISCOVERY_PERIOD_S)

    async def _note_failure(self, error: Exception) -> None:
        """Decide when to replace the open round, and report the failure if it persists."""
        finding, detail = finding_of(error)
        opened = self._mirror.round
        if isinstance(error, MirrorError) and error.code == "NoSuchSnapshot":
            self._replace_at_ms = 0
        elif finding not in CAUSED_BY_OBJECTS:
            self._replace_at_ms = None
        elif opened and self._replace_at_ms is None and self._backoff.failures >= _SILENT_FAILURES:
            begun_ms = opened.state.seen_ms
            self._replace_at_ms = begun_ms + _BLOCKED_FACTOR * (self._clock.wall_ms() - begun_ms)
        if finding is Finding.SOURCE_CHANGED or self._backoff.failures >= _SILENT_FAILURES:
            await self._report(finding, detail)

    async def _report(
        self, finding: str = "", detail: str = "", *, base: SourceState | None = None
    ) -> None:
        """Store a finding or a new base in the mirror's record, unless nothing would change.

        Without ``finding``, this clears the stored finding. If the proposal fails, a later step
        repeats it.
        """
        mirror = self._mirror
        if base is None and (mirror.finding, mirror.detail) == (finding, detail):
            return
        if finding:
            log.warning("mirror.blocked", bucket=mirror.bucket, finding=str(finding), why=detail)
        report = ReportMirror(
            bucket=mirror.bucket,
            mirror_id=mirror.mirror_id,
            base=base,
            finding=str(finding),
            detail=detail,
            is_stopped=finding is Finding.SOURCE_CHANGED,
        )
        with suppress(Unavailable, OutcomeUnknown):
            await self._catalog.propose(report)
            self._mirror = replace(mirror, finding=finding, detail=detail)
