"""Re-reads every replica that the catalog counts here, puts bad ones away, and sees that they are made again. Then
every record of the catalog: small bodies lie there, and a rotten one is put back from another member. Other damage
there ends the node, which comes back and is healed.

A bad or missing copy is reported lost, as a read that meets it does; then it is owed, and resync brings it back
from a good holder. Two ways: at a configured pace, for ever; and one pass as fast as the disk gives (`sos scrub
--now`). A blob whose last copy was lost is *damaged*: an error to readers, listed until somebody overwrites or
deletes what names it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence, Set
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from sos.base.errors import Corruption, DiskFull, Unavailable, first_error
from sos.base.failpoints import hit
from sos.base.limits import (
    MIB,
    RESYNC_BATCH_BLOBS,
    SCRUB_FILE_BYTES_MIN,
    SCRUB_PARALLEL,
    SCRUB_PERIOD_S,
    SCRUB_REPAIR_S_MAX,
    SCRUB_START_S,
)
from sos.base.telemetry import Seldom, log
from sos.blob.store.reader import Unreadable
from sos.blob.store.verify import SLICE_BYTES, Checked, Expected, State, groups, not_sound
from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.workers.lost_blobs import Damaged, VersionId
from sos.workers.rate_limit import Pace
from sos.workers.scrub_state import Position

if TYPE_CHECKING:
    from sos.base.clock import Clock
    from sos.blob.store.files import BlobFiles
    from sos.blob.store.verify import ReplicaChecker
    from sos.catalog.schema.model import NodeId
    from sos.catalog.schema.results import OwedBlob
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogAccess
    from sos.service.peers import MemberAddresses
    from sos.workers.resync_pull import Outcomes
    from sos.workers.scrub_state import ScrubMemory

_PAGE: Final = 500  # rows decoded without an await
_BARRIER_ATTEMPTS: Final = 6  # of 3 s each: an election, or the log that a restart has missed
_LOOK_S: Final = 5.0
_REPORT_S: Final = 0.5
_NAMES_S: Final = 60.0
_SETTLE_S: Final = 0.25
_MENDING_BEGINS_S: Final = 5.0  # the leader has each member try it at once, two at a time
_MENDING_BYTES_S: Final = 10 * MIB
_RETRY_S: Final = 60.0
_SAVE_S: Final = 10.0  # what a restart reads again at most, at the pace

T = TypeVar("T")
Report = Callable[[dict[str, Any]], None]


class Scrub:
    """The scrub of one node; gateway 0 runs it."""

    def __init__(
        self,
        *,
        access: CatalogAccess,
        members: MemberAddresses,
        files: BlobFiles,
        checker: ReplicaChecker,
        on_lost: Callable[[BlobId], None],
        pull: Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes, None]],
        scan_catalog: Callable[[], Awaitable[None]],
        self_id: NodeId,
        clock: Clock,
        bytes_s: int,
        memory: ScrubMemory,
        version_id: VersionId,
        start_s: float = SCRUB_START_S,
        repair_s_max: float = SCRUB_REPAIR_S_MAX,
    ) -> None:
        """``on_lost``: told of each copy that is gone; reports it until the catalog knows. ``pull``: as ``Puller.pull``.

        ``scan_catalog``: adds up all records of one moment, as ``sos.catalog.integrity.scan.scan_running``.
        """
        self._scan_catalog = scan_catalog
        self._access = access
        self._members = members
        self._files = files
        self._checker = checker
        self._on_lost = on_lost
        self._pull = pull
        self._self_id = self_id
        self._clock = clock
        self._seldom = Seldom(clock)
        self._bytes_s = bytes_s
        self._memory = memory
        self._start_s = start_s
        self._repair_s_max = repair_s_max
        self._position, self._last_pass_ms, unreadable = memory.load()  # of the paced pass
        self._running = "resting"
        self._now: Position | None = None  # of a pass that was asked for, while it runs
        self._is_free = asyncio.Event()
        self._is_free.set()
        self._rate_from = (0.0, 0)
        self._last = Position(unreadable=unreadable)  # of the pass that ended last here
        self._last_bytes_s: int | None = None
        self._found = 0
        self._repaired = 0
        self._open: dict[BlobId, Expected] = {}  # found bad here, not made again yet
        self._damaged = Damaged(access, members, version_id)
        self._owed_after = b""
        self._saved_at = clock.monotonic()

    # --- jobs -------------------------------------------------------------------------------------
    async def run_paced(self, report: Report) -> dict[str, Any]:
        """For ever; ends by cancellation."""
        watch = asyncio.get_running_loop().create_task(self._watch(report))
        try:
            await asyncio.sleep(self._start_s)
            while True:
                await self._rest()
                try:
                    await self._paced_pass()
                except Unavailable as error:
                    log.warning("scrub.paused", why=str(error))
                    await asyncio.sleep(_RETRY_S)
        finally:
            watch.cancel()
            await asyncio.gather(watch, return_exceptions=True)

    async def run_now(self, report: Report) -> dict[str, Any]:
        """One pass as fast as the disk gives; waits until its finds are made again. Raises: Unavailable, or what else failed first."""
        self._is_free.clear()
        self._now = position = Position()
        self._start_rate("now")
        known = frozenset(self._damaged.blobs)
        telling = asyncio.get_running_loop().create_task(self._tell(report))
        try:
            await self._catch_up()
            await self._read_all(position, None)
            self._now = None
            self._passed(position)
            await self._add_up_records()
            await self._wait_repaired(known)
        finally:
            self._now = None
            self._running = "resting"
            self._is_free.set()
            telling.cancel()
            await asyncio.gather(telling, return_exceptions=True)
        return self.values()

    def values(self) -> dict[str, Any]:
        """What `sos scrub` and the status show: plain values."""
        position = self._now or self._position
        total = max(self._bytes_total(), position.bytes_total, position.bytes_done)
        rate = self._rate(position)
        left = max(total - position.bytes_done, 0)
        damaged, objects = self._damaged.shown
        return {
            "running": self._running,
            "reads": self._reads(position),
            "last_pass_ms": self._last_pass_ms,
            "last_blobs": self._last.blobs_done,
            "last_bytes": self._last.bytes_done,
            "last_bytes_s": self._last_bytes_s,
            "last_found": self._last.found,
            # A paced pass may take days.
            "last_unreadable": max(self._last.unreadable, self._position.unreadable),
            "blobs_done": position.blobs_done,
            "bytes_done": position.bytes_done,
            "bytes_total": total,
            "bytes_s": rate,
            "eta_s": round(left / rate, 1) if rate and self._running != "resting" else None,
            "found": self._found,
            "repaired": self._repaired,
            "unrepaired": len(self._open),
            "damaged_blobs": len(self._damaged),
            "damaged": damaged,
            "damaged_objects": objects,
        }

    # --- a pass -----------------------------------------------------------------------------------
    async def _catch_up(self) -> None:
        """After a start the catalog may lack the last acknowledged writes, and so their blobs. Raises: Unavailable."""
        for _ in range(_BARRIER_ATTEMPTS - 1):
            with suppress(Unavailable):
                return await self._access.read(lambda _: None)
            await asyncio.sleep(_SETTLE_S)
        return await self._access.read(lambda _: None)

    async def _rest(self) -> None:
        """Until the next paced pass is due."""
        while True:
            await self._is_free.wait()
            if self._last_pass_ms is None or self._position != Position():
                return
            passed_s = (self._clock.wall_ms() - self._last_pass_ms) / 1000
            if not 0 <= passed_s < SCRUB_PERIOD_S:  # also when the clock went back
                return
            await asyncio.sleep(min(SCRUB_PERIOD_S - passed_s, _RETRY_S))

    async def _paced_pass(self) -> None:
        position = self._position
        self._start_rate("paced")
        try:
            await self._read_all(position, Pace(self._clock, self._bytes_s))
        finally:
            if self._running == "paced":
                self._running = "resting"
        if position is self._position:  # else a pass that was asked for made this one needless
            self._passed(position)

    def _passed(self, position: Position) -> None:
        self._last_bytes_s = self._rate(position)
        self._last_pass_ms = self._clock.wall_ms()
        self._last = position
        self._position = Position()
        self._save()
        log.info(
            "scrub.pass.done",
            blobs=position.blobs_done,
            bytes=position.bytes_done,
            found=position.found,
            unreadable=position.unreadable,
        )

    async def _read_all(self, position: Position, pace: Pace | None) -> None:
        """Every replica counted here, by id, then every record; from ``position`` on.

        Blobs that are named meanwhile wait for the next pass: clients may write faster than this reads.
        """
        last = await self._look(position, lambda view: view.last_blob())
        position.bytes_total = self._bytes_total()
        while await self._may_go_on(position, pace):
            if position.is_in_catalog:
                if not await self._check_records(position, pace):
                    return
                continue
            await asyncio.sleep(0)  # requests go first, also where nothing is here to read
            page = await self._look(position, _named_page(position.after))
            page = [record for record in page if record.blob <= last]
            mine = [_expected(record) for record in page if self._self_id in record.holders]
            if pace is None:
                await self._read_fast(mine, position)
                await self._seek_unheld(page)
            else:
                await self._read_paced(mine, position, pace)
            position.is_in_catalog = len(page) < _PAGE
            position.after = b"" if position.is_in_catalog else page[-1].blob

    async def _may_go_on(self, position: Position, pace: Pace | None) -> bool:
        """For a paced pass: wait while one that was asked for runs; that one made it needless."""
        if pace is None:
            return True
        await self._is_free.wait()
        if position is not self._position:
            return False
        self._running = "paced"
        if self._clock.monotonic() - self._saved_at >= _SAVE_S:
            self._save()
        return True

    async def _check_records(self, position: Position, pace: Pace | None) -> bool:
        """Some records of the catalog; False behind the last. Raises: Unavailable: damaged, the core was told."""
        last, size_bytes = await self._look(
            position, lambda view: view.check_rows(position.after, _PAGE)
        )
        if pace is not None:
            await pace.take(size_bytes)
        else:
            await asyncio.sleep(0)  # requests go first
        position.after = b"" if last is None else await self._within_table(position, last)
        return last is not None

    async def _within_table(self, position: Position, key: bytes) -> bytes:
        """Where the walk goes on after ``key``: rows that came after it entered their table wait for the next pass."""
        table = key[: keys.PREFIX_BYTES]
        if not position.table_end.startswith(table):
            position.table_end = await self._look(position, lambda view: view.last_key_of(table))
        return key if key < position.table_end else keys.behind(table)

    async def _look(self, position: Position, query: Callable[[View], T]) -> T:
        """``query`` of rows among or beside which a small body may have rotted. Raises: Unavailable."""

        def count() -> None:
            position.found += 1
            self._found += 1
            self._repaired += 1

        return await self._access.look(query, on_restored=count)

    async def _add_up_records(self) -> None:
        """Finds a page of another time, whose records are all sound. Raises: Unavailable; if for damage, the core was told.

        Not in the paced pass: the catalog grows by all that is written meanwhile, and never shrinks.
        """
        try:
            await self._scan_catalog()
        except Corruption as error:
            raise self._access.damaged(error) from error

    async def _read_paced(self, mine: Sequence[Expected], position: Position, pace: Pace) -> None:
        for group in groups(mine):
            if not await self._may_go_on(position, pace):
                return
            if group[0].size_bytes > SLICE_BYTES:
                checked = [await self._in_slices(group[0], pace)]
            else:
                await pace.take(sum(max(one.size_bytes, SCRUB_FILE_BYTES_MIN) for one in group))
                checked = await self._checker.check(group)
            await self._take(checked, position)
            position.after = group[-1].blob_id  # a page of large ones takes hours

    async def _read_fast(self, mine: Sequence[Expected], position: Position) -> None:
        queue = groups(mine)

        async def work() -> None:
            for group in queue:
                if group[0].size_bytes > SLICE_BYTES:
                    checked = [await self._in_slices(group[0], None)]
                else:
                    checked = await self._checker.check(group)
                await self._take(checked, position)

        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(SCRUB_PARALLEL):
                    tasks.create_task(work())
        except ExceptionGroup as errors:  # not ``except*``: Python 3.11.2 wraps what that raises
            raise first_error(errors) from errors

    async def _seek_unheld(self, page: Sequence[BlobRecord]) -> None:
        """A new member owes older blobs only once it was compared, and may have copies of them that it has not reported."""
        unheld = [
            record.blob
            for record in page
            if record.blob not in self._damaged and not self._members.has_any(record.holders)
        ]
        await self._try_to_get(unheld)
        for blob in unheld:
            self._damaged.note(blob, self._record(blob))

    def _record(self, blob: BlobId) -> BlobRecord | None:
        return self._access.peek(lambda view: view.blob_file(blob))

    async def _in_slices(self, expected: Expected, pace: Pace | None) -> Checked:
        """A large replica: nothing may hold a disk for seconds."""
        if pace is not None:
            await pace.take(SLICE_BYTES)
        try:
            async with aclosing(self._checker.slices(expected)) as slices:
                async for count in slices:
                    if pace is not None:
                        await pace.take(count)
        except (FileNotFoundError, Corruption, Unreadable) as error:
            return not_sound(expected, error)
        return Checked(expected=expected, state=State.SOUND)

    async def _take(self, checked: Sequence[Checked], position: Position) -> None:
        for one in checked:
            position.blobs_done += 1
            position.bytes_done += one.expected.size_bytes
            if one.state is State.UNREADABLE:
                self._unreadable(position, one.why)
            elif one.state is not State.SOUND:
                try:
                    is_lost = await self._lost(one)
                except DiskFull as error:
                    self._unreadable(position, f"{one.why}; it cannot be put away: {error}")
                else:
                    position.found += is_lost

    def _unreadable(self, position: Position, why: str) -> None:
        position.unreadable += 1
        self._seldom.warning("scrub.replica.unreadable", "", why=why)

    async def _lost(self, checked: Checked) -> bool:
        """Put a bad copy away and report it; False when it turns out that nothing is lost."""
        expected = checked.expected
        blob = expected.blob_id
        record = self._record(blob)
        self._damaged.note(blob, record)
        if record is None or self._self_id not in record.holders or blob in self._open:
            return False  # forgotten meanwhile, or found by a read that reported it
        hit("scrub.found")
        if not await self._put_away(checked):
            return False
        log.error("scrub.replica.lost", blob=blob.hex(), state=checked.state.value, why=checked.why)
        hit("scrub.put_away")
        self._found += 1
        self._open[blob] = expected
        self._on_lost(blob)
        return True

    async def _put_away(self, checked: Checked) -> bool:
        """Whether no file has the name of this damaged or missing copy now."""
        expected = checked.expected
        if checked.state is State.DAMAGED and await self._files.quarantine(
            expected.blob_id, size_bytes=expected.size_bytes, crc64=expected.crc64
        ):
            return True
        return not await self._files.exists(expected.blob_id)  # a read may have been first

    # --- what becomes of it -----------------------------------------------------------------------
    async def _wait_repaired(self, known: Set[BlobId]) -> None:
        """Until every find is made again, forgotten, or damaged everywhere (``known``: before this pass), or none is any more.

        Each blob counts as progress once when it has a good copy somewhere, and once when it has one here: so this ends.
        """
        # The leader has each tried ever more seldom: a person may have put a file back since.
        await self._try_to_get(self._damaged.blobs)
        hoped_at = self._clock.monotonic()  # when some find had a good copy last
        end = hoped_at + self._repair_s_max
        mended: set[BlobId] = set()
        damaged, open_min = set(self._damaged.blobs), len(self._open)
        while True:
            await self._settle()
            now = self._clock.monotonic()
            before, damaged = damaged, set(self._damaged.blobs)
            news = before - damaged - mended
            if news or len(self._open) < open_min:
                mended |= news
                open_min = min(open_min, len(self._open))
                hoped_at, end = now, now + self._repair_s_max
            if all(blob in self._damaged for blob in self._open):
                if now >= min(hoped_at + self._mending_s(known), end):
                    await self._damaged.find_names(anew=True)
                    return
            elif now >= end:
                log.error("scrub.unrepaired", blobs=len(self._open))
                return
            else:
                hoped_at = now
            await asyncio.sleep(_SETTLE_S)

    async def _try_to_get(self, blobs: Sequence[BlobId]) -> None:
        """As a resync does; then the catalog shows what became of them."""
        loop, begun_bytes = asyncio.get_running_loop(), 0
        with suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(self._repair_s_max) as patience:
                for start in range(0, len(blobs), RESYNC_BATCH_BLOBS):
                    batch = blobs[start : start + RESYNC_BATCH_BLOBS]
                    async with aclosing(self._pull(batch)) as outcomes:
                        async for told in outcomes:
                            if told.pulled or told.begun_bytes != begun_bytes:
                                patience.reschedule(loop.time() + self._repair_s_max)
                            begun_bytes = told.begun_bytes
                    await self._access.read(lambda _: None)  # a report is answered before it shows

    def _mending_s(self, tried: Set[BlobId]) -> float:
        """How long a resync may take to put the open finds together from bad copies; nobody asks again for ``tried``."""
        sizes = [one.size_bytes for blob, one in self._open.items() if blob not in tried]
        return _MENDING_BEGINS_S + sum(sizes) / _MENDING_BYTES_S if sizes else 0.0

    async def _settle(self) -> None:
        """Look what became of each find, and of what had no copy left."""
        for number, blob in enumerate({*self._open, *self._damaged.blobs}, start=1):
            if number % _PAGE == 0:
                await asyncio.sleep(0)  # requests go first
            record = self._record(blob)
            self._damaged.note(blob, record)
            expected = self._open.get(blob)
            if expected is None:
                continue
            if record is None:
                del self._open[blob]
            elif self._self_id in record.holders:
                (checked,) = await self._checker.check([expected])
                await self._look_at_counted(checked)

    async def _look_at_counted(self, checked: Checked) -> None:
        """A find that the catalog counts: made again, or its loss is not committed yet, or the new copy is bad as well."""
        blob = checked.expected.blob_id
        if checked.state is State.SOUND:
            if self._open.pop(blob, None) is not None:  # two tasks look
                self._repaired += 1
                log.info("scrub.replica.repaired", blob=blob.hex())
        elif checked.state is not State.UNREADABLE and await self._put_away(checked):
            self._on_lost(blob)

    async def _watch(self, report: Report) -> None:
        """Tell now and then; a blob that nobody holds is owed by every member, so the owed list shows it."""
        named_at = self._clock.monotonic()
        while True:
            try:
                await self._look_at_owed()
                if self._now is None:
                    await self._settle()
                # Not for each page: it looks through every key.
                if not self._owed_after or self._clock.monotonic() - named_at >= _NAMES_S:
                    await self._damaged.find_names()
                    named_at = self._clock.monotonic()
                report(self.values())
            except (Unavailable, DiskFull) as error:
                log.info("scrub.unseen", why=str(error))
            except Exception:  # noqa: BLE001 - a worker loop: status would keep its last figures, and nobody tell
                log.error("scrub.unseen", exc_info=True)
            await asyncio.sleep(_LOOK_S)

    async def _look_at_owed(self) -> None:
        """The next page, and further ones while they have news: after a start the count is whole at once."""
        while True:
            before = len(self._damaged)
            page = self._access.peek(_owed_page(self._self_id, self._owed_after))
            for owed in page:
                self._damaged.note(owed.blob, self._record(owed.blob))
            self._owed_after = page[-1].blob if len(page) == _PAGE else b""
            if not self._owed_after or len(self._damaged) <= before:
                return
            await asyncio.sleep(0)  # requests go first

    async def _tell(self, report: Report) -> None:
        while True:
            with suppress(Unavailable):
                report(self.values())
            await asyncio.sleep(_REPORT_S)

    # --- figures ----------------------------------------------------------------------------------
    def _reads(self, position: Position) -> str:
        if self._running == "now" and self._now is None:  # waits for repairs
            return "nothing"
        return "catalog" if position.is_in_catalog else "blobs"

    def _start_rate(self, running: str) -> None:
        self._running = running
        position = self._now or self._position
        self._rate_from = (self._clock.monotonic(), position.bytes_done)

    def _rate(self, position: Position) -> int | None:
        """Bytes a second of the running pass since it began here."""
        since, bytes_before = self._rate_from
        elapsed = self._clock.monotonic() - since
        if self._running == "resting" or elapsed <= 0:
            return None
        return int((position.bytes_done - bytes_before) / elapsed)

    def _bytes_total(self) -> int:
        def query(view: View) -> int:
            copies = view.member_copies(self._self_id)
            owed = 0 if copies is None else copies.bytes_owed
            return max(view.counters().blob_bytes - owed, 0)

        return self._access.peek(query)

    def _save(self) -> None:
        self._saved_at = self._clock.monotonic()
        self._memory.save(self._position, self._last_pass_ms, self._last.unreadable)


def _expected(record: BlobRecord) -> Expected:
    return Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)


def _named_page(after: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: view.blobs(after, _PAGE)


def _owed_page(node: NodeId, after: bytes) -> Callable[[View], list[OwedBlob]]:
    return lambda view: view.owed(node, after, _PAGE)
