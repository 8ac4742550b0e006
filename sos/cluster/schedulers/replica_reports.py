"""Reports of this node's own copies, on their way into the catalog in batches."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from sos.base.errors import NotYet, OutcomeUnknown, Unavailable
from sos.base.telemetry import log
from sos.catalog.schema.commands import Command, ReportHolders
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.results import Done, Rejection, Result

_PAUSE_S: Final = 0.02  # reports of one batch of late answers arrive within this
_RETRY_S: Final = 0.5  # without a leader an attempt takes seconds by itself
_BLOBS_MAX: Final = 256  # 20 us each on every member, in which nothing else is applied
_KEPT_MAX: Final = 200_000  # about 25 MB; a resync waits for each of its small reports
_COUNTER_BITS: Final = 32

Answered = Callable[[bool], None]


class HolderReports:
    """One report in flight at a time, in order: apply ignores a sequence that is not higher (protocols.md 4.1).

    What was not committed is kept and told again: a lost copy that stays counted is one that nobody makes again.
    """

    def __init__(
        self,
        propose: Callable[[Command], Awaitable[Result]],
        *,
        node: NodeId,
        boot: int,
        are_counted: Callable[[Sequence[BlobId]], bool],
        on_doubt: Callable[[], None],
        last_sequence: Callable[[], int],
    ) -> None:
        """``are_counted``: whether the catalog has each of these blobs among what this node holds or owes.

        ``on_doubt``: more waits than can be kept; only a full comparison knows it all then. ``last_sequence``: of this
        node's newest report in the catalog.
        """
        self._propose = propose
        self._node = node
        self._sequence = boot << _COUNTER_BITS
        self._are_counted = are_counted
        self._on_doubt = on_doubt
        self._last_sequence = last_sequence
        self._news: dict[BlobId, bool] = {}  # blob -> has it now; the newest word counts
        self._answers: list[Answered] = []
        self._task: asyncio.Task[None] | None = None

    def add(self, gained: Sequence[BlobId], lost: Sequence[BlobId], answered: Answered) -> None:
        """Report soon; ``answered(True)`` once the catalog has it, ``False`` when the first attempt failed."""
        if len(self._news) + len(gained) + len(lost) > _KEPT_MAX:
            self._on_doubt()
            answered(False)
            return
        for blob in gained:
            self._news[blob] = True
        for blob in lost:
            self._news[blob] = False
        self._answers.append(answered)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._send_all())
            # A bug or damage reaches the loop's handler, which stops the process.
            self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    async def _send_all(self) -> None:
        waiting: list[Answered] = []
        is_failing = False
        while self._news or self._answers:
            await asyncio.sleep(_RETRY_S if is_failing else _PAUSE_S)
            waiting += self._answers
            self._answers = []
            batch = {blob: self._news.pop(blob) for blob in list(islice(self._news, _BLOBS_MAX))}
            is_all = not self._news
            error = await self._send(batch)
            if error is not None and not is_failing:
                log.warning("core.holders.unreported", blobs=len(batch), why=error)
            is_failing = error is not None
            if is_all or is_failing:
                for answered in waiting:
                    answered(not is_failing)
                waiting = []
        self._task = None

    async def _send(self, batch: dict[BlobId, bool]) -> str | None:
        """Why the report is not, or not certainly, in the catalog; None: it is. What may be missing there is kept."""
        if not batch:
            return None
        try:
            command = self._command(batch)
            try:
                result = await self._propose(command)
            except NotYet as error:
                # What can be told is; a comparison that rests on the rest fails, and tells it again. Kept here, it would
                # fail every later report, too.
                result = await self._propose(replace(command, owes_lost=False))
                if not isinstance(result, Rejection):
                    return str(error)
        except (Unavailable, OutcomeUnknown) as error:
            why = str(error)
        else:
            if result == Done():
                return None
            why = (
                result.name
                if isinstance(result, Rejection)
                else "a report of a later start came first"
            )
        for blob, has in batch.items():
            self._news.setdefault(blob, has)
        return why

    def _command(self, batch: dict[BlobId, bool]) -> ReportHolders:
        """Raises: Unavailable."""
        if (last := self._last_sequence()) > self._sequence:
            # A directory from a backup counts its starts again: go on as a start after the one that reported last.
            self._sequence = ((last >> _COUNTER_BITS) + 1) << _COUNTER_BITS
        self._sequence += 1
        lost = tuple(blob for blob, has in batch.items() if not has)
        return ReportHolders(
            node=self._node,
            sequence=self._sequence,
            gained=tuple(blob for blob, has in batch.items() if has),
            lost=lost,
            owes_lost=not self._are_counted(lost),
        )
