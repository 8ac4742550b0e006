"""Batches reports of replicas that this node gained or lost, and commits them to the catalog."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from typing import Final

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.schema.commands import Command, ReportHolders
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.results import Done, Rejection, Result

_PAUSE_S: Final = 0.02  # Long enough to collect the reports of one batch of late replica writes.
_RETRY_S: Final = 0.5  # Without a leader, the attempt itself takes seconds.
_BLOBS_MAX: Final = 256  # Each blob blocks the apply loop of every member for about 20 us.
# About 25 MB. A resync cannot fill this, because it waits for each of its reports.
_PENDING_MAX: Final = 200_000
_COUNTER_BITS: Final = 32

Answered = Callable[[bool], None]


class ReplicaReportQueue:
    """Sends replica reports one at a time and in order.

    Order matters because apply ignores a report whose sequence number is not higher than the last.
    A report that was not committed is sent again, because a lost replica that the catalog still
    counts would never be repaired.
    """

    def __init__(
        self,
        propose: Callable[[Command], Awaitable[Result]],
        *,
        node: NodeId,
        boot: int,
        on_overflow: Callable[[], None],
        last_sequence: Callable[[], int],
    ) -> None:
        """Create the queue.

        - ``on_overflow``: called when the queue overflows, after which only a full inventory
          comparison can correct the catalog.
        - ``last_sequence``: the sequence number of this node's latest report in the catalog.
        """
        self._propose = propose
        self._node = node
        self._boot = boot
        self._is_boot_report_due = False
        self._sequence = boot << _COUNTER_BITS
        self._on_overflow = on_overflow
        self._last_sequence = last_sequence
        # For each blob, the applied index at which its file was found, or None if the file is lost.
        # The latest report of a blob wins.
        self._pending: dict[BlobId, int | None] = {}
        self._losses: set[BlobId] = set()  # The lost blobs whose reports are pending or in flight.
        self._answers: list[Answered] = []
        self._task: asyncio.Task[None] | None = None

    @property
    def has_losses(self) -> bool:
        """Whether the report of some lost replica has not been committed yet."""
        return bool(self._losses)

    def is_boot_in_catalog(self) -> bool:
        """Return whether the catalog has a report with this boot number, or a later one."""
        return self._last_sequence() >> _COUNTER_BITS >= self._boot

    def report_boot(self) -> None:
        """Commit a report even if it is empty, so that the catalog has this boot number."""
        self._is_boot_report_due = True
        self.add((), (), lambda _: None)

    def add(
        self,
        gained: Sequence[BlobId],
        lost: Sequence[BlobId],
        answered: Answered,
        checked_index: int = 0,
    ) -> None:
        """Queue a report.

        ``answered`` is called with True once the report is committed, or with False if the first
        attempt fails.
        """
        if len(self._pending) + len(gained) + len(lost) > _PENDING_MAX:
            self._on_overflow()
            answered(False)
            return
        for blob in gained:
            self._pending[blob] = checked_index
        for blob in lost:
            self._pending[blob] = None
        self._losses.update(lost)
        self._answers.append(answered)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._send_all())
            # A bug or corruption reaches the event loop's handler, which stops the process.
            self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    async def _send_all(self) -> None:
        waiting: list[Answered] = []
        is_failing = False
        while self._pending or self._answers or self._is_boot_report_due:
            await asyncio.sleep(_RETRY_S if is_failing else _PAUSE_S)
            waiting += self._answers
            self._answers = []
            batch = {
                blob: self._pending.pop(blob) for blob in list(islice(self._pending, _BLOBS_MAX))
            }
            is_last_batch = not self._pending
            error = await self._send(batch)
            self._losses.difference_update(blob for blob in batch if blob not in self._pending)
            if error is not None and not is_failing:
                log.warning("core.holders.unreported", blobs=len(batch), why=error)
            is_failing = error is not None
            if is_last_batch or is_failing:
                for answered in waiting:
                    answered(not is_failing)
                waiting = []
        self._task = None

    async def _send(self, batch: dict[BlobId, int | None]) -> str | None:
        """Propose one report. Return None if it was committed, or else the reason.

        A batch that may not have been committed is queued again.
        """
        if not batch and not self._is_boot_report_due:
            return None
        try:
            result = await self._propose(self._command(batch))
        except (Unavailable, OutcomeUnknown) as error:
            why = str(error)
        else:
            self._is_boot_report_due = False
            if result == Done():
                return None
            why = (
                result.name
                if isinstance(result, Rejection)
                else "a report from a later boot was applied first"
            )
        for blob, index in batch.items():
            self._pending.setdefault(blob, index)
        return why

    def _command(self, batch: dict[BlobId, int | None]) -> ReportHolders:
        """Build the next report. Raises: Unavailable."""
        if (last := self._last_sequence()) > self._sequence:
            # A directory restored from a backup reuses boot numbers. Continue as if this were the
            # boot after the one that reported last.
            self._sequence = ((last >> _COUNTER_BITS) + 1) << _COUNTER_BITS
        self._sequence += 1
        gained = {blob: index for blob, index in batch.items() if index is not None}
        lost = tuple(blob for blob in batch if blob not in gained)
        checked_index = min(gained.values(), default=0)
        return ReportHolders(
            node=self._node,
            sequence=self._sequence,
            gained=tuple(gained),
            lost=lost,
            checked_index=checked_index,
        )
