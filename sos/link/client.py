"""The gateway's end of the link: proposals, barriers, replica reports, jobs and node state."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final, cast

from sos.base.disk_health import stretches_deadlines
from sos.base.errors import NodeFull, NoMajority, OutcomeUnknown, QueueFull, SlowDisk, Unavailable
from sos.base.limits import COMMIT_S_MAX, READ_BARRIER_S_MAX
from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.reporting.trace import Batch, Poll
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import decode_result, encode_command
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.results import Rejection, Result
from sos.link import protocol as m
from sos.link.address import Address
from sos.link.disk_waits import DiskWaits
from sos.link.key_filter import BucketAndKey, may_contain
from sos.link.pending import BarrierRounds, Operations
from sos.link.protocol import (
    VERSION,
    Barrier,
    FrameBuffer,
    NodeState,
    ProtocolError,
    Watch,
    encode_frame,
)
from sos.net.listener import adopt

_CLEAN_STOP_S: Final = 1.0
_END_JOBS_S: Final = 1.0  # How long to wait for cancelled jobs, which may be blocked on a disk.
# A restarted core listens within a second, and an attempt to connect costs about 50 us.
_RECONNECT_S: Final = 0.05
# Deadlines are seconds long, so one shared timer is cheaper than one per request.
_SWEEP_S: Final = 0.05
_HEARTBEAT_S: Final = 0.9  # The heartbeat interval. The core checks once a second.
# The interval while the disk is behind. Peers must learn of that before their requests time out.
_BEHIND_HEARTBEAT_S: Final = 0.25
_DISK_WAITS_S: Final = (0.01, 0.6, 0.8, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 30.0)
# The delay before retrying when there is no leader. An election takes at least half a second.
_RETRY_S: Final = 0.025
# A node that can pass a barrier has the members' reports one second later, because reports are
# sent, and passed to the gateways, twice a second.
_DOMAINS_S_MAX: Final = READ_BARRIER_S_MAX + 1.0

JobHandler = Callable[[str, bytes, Callable[[bytes], None]], Awaitable[bytes]]  # JobHandlers.run


class CoreLink:
    """A gateway's connection to its core. It reconnects indefinitely and resends by request id.

    All methods must be called on the loop that called ``start``.
    """

    def __init__(
        self,
        *,
        address: Address,
        gateway: int,
        token: str,
        clock: Clock,
        slowdown: Slowdown,
        ids: IdSource,
        waits: DiskWaits | None = None,
    ) -> None:
        self.state = NodeState()
        self.slowdown: Final = slowdown
        self.waits: Final = waits or DiskWaits(clock)
        # The gateway replaces these callbacks. Every heartbeat carries their results.
        self.is_disk_hung: Callable[[], bool] = lambda: False
        self.is_disk_behind: Callable[[float], bool] = lambda _: False
        self.disk_checked_at_ms: Callable[[], int | None] = lambda: None
        self.is_disk_unchecked: Callable[[], bool | None] = lambda: None
        self.refused_uploads: Callable[[], RefusedUploads | None] = lambda: None
        self._address = address
        self._hello = encode_frame(m.Hello(VERSION, gateway, token))
        self._operations = Operations(clock=clock, slowdown=slowdown, session=ids.random_bytes(8))
        self._rounds = BarrierRounds(clock=clock, slowdown=slowdown)
        # Key barriers have their own rounds, so they never queue behind one that waits for apply.
        self._key_rounds = BarrierRounds(clock=clock, slowdown=slowdown)
        self._unsent_catch_up: m.CatchUp | None = None
        self._on_catch_up_ended: Callable[[], None] | None = None
        self._reports: dict[int, asyncio.Future[None]] = {}
        self._report_count = 0
        self._jobs: dict[int, asyncio.Task[None]] = {}
        self._job_handler: JobHandler | None = None
        self._metrics: Callable[[], list[Any]] | None = None
        self._take_traffic: Callable[[], Traffic] = lambda: NO_TRAFFIC
        self._answer_trace: Callable[[Poll], Batch | None] = lambda _: None
        self._state_callbacks: list[Callable[[NodeState], None]] = []
        self._watches: dict[int, tuple[Watch, Callable[[], None]]] = {}
        self._are_watches_due = False  # A core accepts watches only once it is formed.
        self._formed = asyncio.Event()
        self._migrated = asyncio.Event()
        self._clean_stop_seen = asyncio.Event()
        self._has_domains = asyncio.Event()
        self._other_domains: tuple[str, ...] = ()
        self._transport: asyncio.Transport | None = None
        self._is_paused = False
        self._is_flush_due = False
        self._applied_index = 0
        self._is_serving = False
        self._are_jobs_over = False
        self._sweeper: asyncio.TimerHandle | None = None
        self._runner: asyncio.Task[None] | None = None

    # --- lifecycle --------------------------------------------------------------------------------
    def start(self) -> None:
        """Connect in the background and stay connected."""
        self._loop = asyncio.get_running_loop()
        self._runner = self._loop.create_task(self._run())
        self._heartbeat = self._loop.call_later(_RECONNECT_S, self._send_heartbeat)

    async def close(self) -> None:
        """Disconnect and cancel the jobs. Pending requests raise Unavailable or OutcomeUnknown."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        if self._runner is not None:
            self._heartbeat.cancel()
            self._runner.cancel()
            await asyncio.gather(self._runner, return_exceptions=True)
        for job in self._jobs.values():
            job.cancel()
        if self._transport is not None:
            self._transport.abort()
        self._operations.end_all()
        self._rounds.end_all()
        self._key_rounds.end_all()
        self._address.close()

    async def end_jobs(self) -> None:
        """Cancel all jobs and accept no more, before the stores that they use are closed.

        The jobs are not answered. The core learns of their end when the link closes.
        """
        self._are_jobs_over = True
        for job in self._jobs.values():
            job.cancel()
        if self._jobs:
            await asyncio.wait(self._jobs.values(), timeout=_END_JOBS_S)

    async def wait_migrated(self) -> NodeState:
        """Wait until the catalog is one that this release serves."""
        await self._migrated.wait()
        return self.state

    async def wait_formed(self) -> NodeState:
        """Return the state once the node belongs to a cluster. Formation has no deadline."""
        await self._formed.wait()
        return self.state

    @property
    def is_connected(self) -> bool:
        return self._transport is not None

    @property
    def applied_index(self) -> int:
        """The highest applied index that the core has reported to this gateway."""
        return self._applied_index

    def note_applied(self, index: int) -> None:
        """Record an applied index that the core has published in its position page."""
        self._applied_index = max(self._applied_index, index)

    # --- requests to the core ---------------------------------------------------------------------
    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result:
        """Propose ``command`` and return its stored result. Every resend uses the same request id.

        Raises: Unavailable if the command was not applied. OutcomeUnknown if it may be applied, now
        or later, or if the request is too old for the catalog to remember.
        """
        if self._operations.is_full:
            raise QueueFull("too many operations wait for the core")
        self._schedule_sweep()
        payload = await self._operations.add(
            encode_command(command), self._applied_index, deadline_s, self._schedule_flush
        )
        result = decode_result(payload)
        if result is Rejection.TOO_OLD_TO_REMEMBER:
            raise OutcomeUnknown("the catalog no longer remembers this request")
        return result

    async def barrier(self, key: BucketAndKey | None = None) -> Barrier:
        """Return a catalog position that covers all writes acknowledged so far.

        With a ``key``, it may lack writes to other keys. Raises: Unavailable.
        """
        if key is not None:
            barrier = await self._key_rounds.join(READ_BARRIER_S_MAX, self._schedule_flush)
            if not may_contain(barrier.skipped_keys, key):
                return barrier
        return await self._rounds.join(READ_BARRIER_S_MAX, self._schedule_flush)

    def is_delayed_by_disks(self) -> bool:
        """Whether a disk explains a timeout, and missing members do not."""
        voters = [member for member in self.state.members if member.is_voter]
        has_majority = 2 * sum(voter.is_reachable for voter in voters) > len(voters)
        wait_s = max(self.slowdown.disk_wait_s(), self.waits.unfinished_s())
        return has_majority and stretches_deadlines(wait_s)

    def _timeout_error(self, text: str) -> Unavailable:
        return SlowDisk(text) if self.is_delayed_by_disks() else NoMajority(text)

    def catch_up(self, request: m.CatchUp, on_ended: Callable[[], None]) -> bool:
        """Ask the core to reach an index that a leader has committed.

        Returns False if the core is disconnected, or has not answered the previous request. A lost
        connection drops the request without a call of ``on_ended``, because the next core may be in
        another epoch.
        """
        if self._transport is None or self._on_catch_up_ended is not None:
            return False
        self._unsent_catch_up = request
        self._on_catch_up_ended = on_ended
        self._schedule_flush()
        return True

    async def other_domains(self) -> tuple[str, ...]:
        """Return the S3 domains that only other members serve.

        After a start, this waits for the members' reports. Raises: NoMajority.
        """
        if not self._has_domains.is_set():
            try:
                async with self.slowdown.timeout(_DOMAINS_S_MAX):
                    await self._has_domains.wait()
            except TimeoutError as error:
                raise NoMajority("too few members have reported since this node started") from error
        return self._other_domains

    async def report_holders(
        self, gained: Sequence[BlobId], lost: Sequence[BlobId], checked_index: int = 0
    ) -> None:
        """Report the replicas that this node gained or lost, and wait until that is committed.

        The report is never resent, because a late report could undo a newer one. The full inventory
        comparison corrects any loss. ``ReportHolders`` describes ``checked_index``.

        Raises: Unavailable.
        """
        if self._transport is None:
            raise Unavailable("the core is not connected")
        self._report_count += 1
        report = self._report_count  # Other reports change the counter while this one waits.
        answer: asyncio.Future[None] = self._loop.create_future()
        self._reports[report] = answer
        self.send(m.Holders(report, tuple(gained), tuple(lost), checked_index))
        try:
            async with self.slowdown.disk_timeout(COMMIT_S_MAX):
                await answer
        except TimeoutError as error:
            raise Unavailable("the replica report was not confirmed") from error
        finally:
            self._reports.pop(report, None)

    async def report_clean_stop(self) -> None:
        """Report that no loss is left to report, and wait briefly until the core has read that."""
        if self._transport is not None:
            self.send(m.LossesReported())
            with suppress(TimeoutError):
                async with self.slowdown.timeout(_CLEAN_STOP_S):
                    await self._clean_stop_seen.wait()

    def watch_feed(self, bucket_id: int, watch: Watch, on_change: Callable[[], None]) -> None:
        """Replace the watch on a bucket's change feed. The watch survives a reconnect.

        The core answers each new watch with one call of ``on_change``.
        """
        if watch is Watch.OFF:
            self._watches.pop(bucket_id, None)
        else:
            self._watches[bucket_id] = watch, on_change
        self.send(m.WatchFeed(bucket_id, watch))

    def report_damage(self, text: str) -> None:
        """Report a catalog checksum failure. The core then stops, as it does for an I/O error."""
        self.send(m.Damage(text[:1000]))

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        """Ask the core to restore a corrupt row.

        The core tries that before it passes a later barrier.
        """
        self.send(m.Restore(row_key, original))

    def set_serving(self) -> None:
        """Report that this gateway serves S3 requests. The node is ready once any gateway does."""
        self._is_serving = True
        self.send(m.Serving())

    def on_state(self, callback: Callable[[NodeState], None]) -> None:
        """Call ``callback`` with each new state."""
        self._state_callbacks.append(callback)

    def on_job(self, handler: JobHandler) -> None:
        """Run ``handler`` for the core's jobs.

        Only gateway 0 gets jobs, and only after this call.
        """
        self._job_handler = handler
        self.send(m.TakesJobs())

    def on_metrics(self, collect: Callable[[], list[Any]]) -> None:
        """Answer the core's metrics scrapes with the plain values that ``collect()`` returns."""
        self._metrics = collect

    def report_traffic(self, take_increase: Callable[[], Traffic]) -> None:
        """Send the core the result of ``take_increase()`` with each heartbeat."""
        self._take_traffic = take_increase

    def send_traffic(self) -> None:
        """Send the new traffic, if there is any. It accumulates while the link is down."""
        if self._transport is not None and (traffic := self._take_traffic()) != NO_TRAFFIC:
            self.send(m.NewTraffic(traffic))

    def on_trace(self, answer: Callable[[Poll], Batch | None]) -> None:
        """Answer the polls of `sos trace` with the batch that ``answer`` returns, if any."""
        self._answer_trace = answer

    def send(self, message: m.Message) -> None:
        """Send a message now, or drop it if the link is down."""
        if self._transport is not None:
            self._transport.write(encode_frame(message))

    # --- sending ----------------------------------------------------------------------------------
    def _schedule_flush(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Send the requests from this loop iteration in as few frames as possible."""
        self._is_flush_due = False
        if self._transport is None or self._is_paused:
            return
        frames = [encode_frame(m.Propose(rows)) for rows in self._operations.take_batches()]
        round_number = self._rounds.begin()
        if round_number is not None:
            frames.append(encode_frame(m.BarrierRequest(round_number)))
        round_number = self._key_rounds.begin()
        if round_number is not None:
            frames.append(encode_frame(m.BarrierRequest(round_number, is_for_keys=True)))
        if self._unsent_catch_up is not None:
            frames.append(encode_frame(self._unsent_catch_up))
            self._unsent_catch_up = None
        if frames:
            self._transport.write(b"".join(frames) if len(frames) > 1 else frames[0])

    def _send_heartbeat(self) -> None:
        """Send the disk's health and schedule the next heartbeat. Start the sweep for barriers."""
        # Reschedule first, so that a failure below does not stop the timer.
        self._heartbeat = self._loop.call_later(_HEARTBEAT_S, self._send_heartbeat)
        if self._are_barriers_waiting:  # A barrier's deadline spans several heartbeats.
            self._schedule_sweep()
        wait_s = max(takewhile(self.is_disk_behind, _DISK_WAITS_S), default=0.0)
        if wait_s:
            sooner = self._loop.call_later(_BEHIND_HEARTBEAT_S, self._send_heartbeat)
            self._heartbeat.cancel()
            self._heartbeat = sooner
        self.send(
            m.Heartbeat(
                self.is_disk_hung(),
                wait_s,
                self.disk_checked_at_ms(),
                self.is_disk_unchecked(),
                self.refused_uploads(),
            )
        )
        self.send_traffic()

    @property
    def _are_barriers_waiting(self) -> bool:
        return not (self._rounds.is_empty and self._key_rounds.is_empty)

    def _schedule_sweep(self) -> None:
        if self._sweeper is None:
            self._sweeper = self._loop.call_later(_SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        """Fail the expired requests. This repeats while any request is pending."""
        self._sweeper = None
        if self._operations.is_empty and not self._are_barriers_waiting:
            return
        self._schedule_sweep()
        self._operations.expire(self._timeout_error)
        error = (
            NodeFull("no room for log entries")
            if self.state.is_disk_full
            else self._timeout_error("no read barrier within its deadline")
        )
        self._rounds.expire(error)
        self._key_rounds.expire(error)

    # --- connection -------------------------------------------------------------------------------
    async def _run(self) -> None:
        while True:
            lost: asyncio.Future[None] = self._loop.create_future()
            with suppress(OSError):  # The core is not listening yet.
                await adopt(self._address.connect(), _ClientProtocol(self, lost))
                await lost
            await asyncio.sleep(_RECONNECT_S)

    def connected(self, transport: asyncio.Transport) -> None:
        """Greet the core on a new connection and send the pending requests."""
        self._transport = transport
        self._is_paused = False
        transport.write(self._hello)
        if self._job_handler is not None:
            self.send(m.TakesJobs())
        if self._is_serving:
            self.send(m.Serving())
        self._are_watches_due = True
        self._schedule_flush()

    def disconnected(self) -> None:
        """Handle a lost connection: fail the replica reports, and cancel the jobs.

        Unanswered proposals become unknown. They are resent, and so are barriers.
        """
        self._transport = None
        self._operations.connection_lost()
        self._rounds.connection_lost()
        self._key_rounds.connection_lost()
        self._unsent_catch_up = self._on_catch_up_ended = None
        for answer in self._reports.values():
            if not answer.done():
                answer.set_exception(Unavailable("the connection to the core was lost"))
        for job in self._jobs.values():
            job.cancel()

    def pause(self, is_paused: bool) -> None:
        """Pause or resume ``_flush`` while the core reads too slowly. ``send`` is not affected."""
        self._is_paused = is_paused
        if not is_paused:
            self._schedule_flush()

    def received(self, message: m.Message) -> None:
        """Handle a message from the core. Raises: ProtocolError."""
        match message:
            case m.Results():
                self.note_applied(message.applied_index)
                if self._operations.answer(message.rows):
                    self._loop.call_later(_RETRY_S, self._schedule_flush)
            case m.LossesReported():
                self._clean_stop_seen.set()
            case m.CatchUpEnded() if (on_ended := self._on_catch_up_ended) is not None:
                self._on_catch_up_ended = None
                on_ended()
            case m.BarrierPassed():
                barrier = Barrier(generation=message.generation, index=message.index)
                self._pass_round(self._rounds, message.round_number, barrier)
            case m.KeyBarrierPassed():
                self._pass_round(self._key_rounds, message.round_number, _key_barrier(message))
            case m.BarrierFailed():
                rounds = self._key_rounds if message.is_for_keys else self._rounds
                rounds.failed(message.round_number)
                self._loop.call_later(_RETRY_S, self._schedule_flush)
            case m.State():
                self._take_state(message.state)
            case m.HoldersAnswer():
                self._end_report(message)
            case m.FeedsChanged():
                for bucket_id in self._watches.keys() & message.bucket_ids:
                    _, on_change = self._watches[bucket_id]
                    self._loop.call_soon(on_change)
            case m.CancelJob():
                if (running := self._jobs.get(message.job_id)) is not None:
                    running.cancel()
            case m.StartJob():
                self._start_job(message)
            case m.TracePoll():
                self._send_trace(message)
            case m.MetricsRequest():
                samples = [] if self._metrics is None else self._metrics()
                self.send(m.Metrics(message.scrape, samples))
            case _:
                raise ProtocolError(f"unexpected {type(message).__name__}")

    def _pass_round(self, rounds: BarrierRounds, round_number: int, barrier: Barrier) -> None:
        self.note_applied(barrier.index)
        rounds.passed(round_number, barrier)
        if rounds.has_next_waiters:
            self._schedule_flush()

    def _send_trace(self, message: m.TracePoll) -> None:
        if (batch := self._answer_trace(message.poll)) is not None:
            self.send(m.TraceBatch(message.origin, batch))

    def _end_report(self, message: m.HoldersAnswer) -> None:
        answer = self._reports.get(message.report)
        if answer is None or answer.done():
            return
        if message.is_committed:
            answer.set_result(None)
        else:
            answer.set_exception(Unavailable("the replica report was not committed"))

    def _take_state(self, state: NodeState) -> None:
        """Store ``state``, wake its waiters, resend the watches if due, and call the callbacks."""
        self.state = state
        self._applied_index = max(self._applied_index, state.applied_index)
        if state.is_formed:
            self._formed.set()
        if state.is_migrated:
            self._migrated.set()
        if state.is_formed and self._are_watches_due:
            self._are_watches_due = False
            for bucket_id, (watch, _) in self._watches.items():
                self.send(m.WatchFeed(bucket_id, watch))
        if state.other_domains is not None:
            self._other_domains = state.other_domains
            self._has_domains.set()
        for callback in self._state_callbacks:
            callback(state)

    # --- jobs -------------------------------------------------------------------------------------
    def _start_job(self, job: m.StartJob) -> None:
        if self._are_jobs_over:
            return
        task = self._loop.create_task(self._run_job(job))
        self._jobs[job.job_id] = task
        task.add_done_callback(lambda task: self._job_ended(job.job_id, task))

    def _job_ended(self, job_id: int, task: asyncio.Task[None]) -> None:
        """Report a cancellation from here, because a cancelled task may never have started."""
        self._jobs.pop(job_id, None)
        if task.cancelled() and not self._are_jobs_over:
            self.send(m.JobDone(job_id, error="cancelled"))

    async def _run_job(self, job: m.StartJob) -> None:
        assert self._job_handler is not None, "the core waits for TakesJobs"
        try:
            result = await self._job_handler(
                job.kind, job.arguments, lambda data: self.send(m.JobReport(job.job_id, data))
            )
        except Exception as error:  # noqa: BLE001 - a worker loop: the core decides about a retry
            text = f"{type(error).__name__}: {error}"
            self.send(m.JobDone(job.job_id, error=text))
            return
        self.send(m.JobDone(job.job_id, result))


def _key_barrier(passed: m.KeyBarrierPassed) -> Barrier:
    return Barrier(
        generation=passed.generation,
        index=passed.applied_index,
        read_index=passed.read_index if passed.read_index > passed.applied_index else 0,
        skipped_keys=int.from_bytes(passed.skipped_keys),
    )


class _ClientProtocol(asyncio.Protocol):
    """Splits the byte stream into frames. A malformed frame closes the connection."""

    def __init__(self, link: CoreLink, lost: asyncio.Future[None]) -> None:
        self._link = link
        self._lost = lost
        self._buffer = FrameBuffer()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio's.
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        self._link.connected(transport)

    def data_received(self, data: bytes) -> None:
        try:
            for message in self._buffer.feed(data):
                self._link.received(message)
        except ProtocolError:
            self._transport.abort()

    def pause_writing(self) -> None:
        self._link.pause(True)

    def resume_writing(self) -> None:
        self._link.pause(False)

    def connection_lost(self, exc: Exception | None) -> None:
        self._link.disconnected()
        if not self._lost.done():
            self._lost.set_result(None)
