"""Fetches the usage records of other members over the connections between their cores."""

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import NodeId
from sos.cluster.peers.messages import (
    BucketAnswer,
    BucketReadingsQuestion,
    BucketRecordQuestion,
    Message,
    UsageAnswer,
    UsageQuestion,
)
from sos.cluster.usage.bucket_days import (
    DAYS_SHOWN,
    BucketLog,
    DayRecord,
    Reading,
    decode_readings,
    decode_record,
    encode_readings,
)
from sos.cluster.usage.records import UsageRecords
from sos.cluster.usage.steps import STEP_BYTES
from sos.raft.node import RaftNode

_ANSWER_S: Final = 2.0  # A slower member is left out.


class UsageExchange:
    """Asks other members for their records, and answers their questions from memory."""

    def __init__(self, raft: RaftNode, records: UsageRecords, *, slowdown: Slowdown) -> None:
        self._raft = raft
        self._records = records
        self._slowdown = slowdown
        self._count = 0
        self._waiting: dict[tuple[NodeId, int], asyncio.Future[bytes | None]] = {}

    async def ask(self, peer: NodeId, step_s: int, first_s: int, last_s: int) -> bytes | None:
        """Return the peer's ``UsageRecords.encoded_steps``, or None if it sends none in time."""
        steps = await self._ask(peer, lambda number: UsageQuestion(number, step_s, first_s, last_s))
        return None if steps is None or len(steps) % STEP_BYTES else steps

    async def ask_bucket_readings(self, peer: NodeId, bucket_id: int, days: range) -> list[Reading]:
        """Return the peer's ``BucketLog.readings``, or nothing if it sends none in time."""
        encoded = await self._ask(
            peer, lambda number: BucketReadingsQuestion(number, bucket_id, days.start, days.stop)
        )
        return decode_readings(encoded or b"")

    async def ask_bucket_record(self, peer: NodeId, time_s: int, before_s: int) -> DayRecord | None:
        """Return the peer's ``BucketLog.nearest``, or None if it sends none in time."""
        encoded = await self._ask(
            peer, lambda number: BucketRecordQuestion(number, time_s, before_s)
        )
        return decode_record(encoded or b"")

    async def _ask(self, peer: NodeId, question_of: Callable[[int], Message]) -> bytes | None:
        number = self._count = self._count + 1
        answer: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        self._waiting[peer, number] = answer
        try:
            if not self._raft.send_app(peer, question_of(number).encode()):
                return None
            async with self._slowdown.timeout(_ANSWER_S):
                return await answer
        except TimeoutError:
            return None
        finally:
            del self._waiting[peer, number]

    def take_question(self, peer: NodeId, sent: UsageQuestion) -> None:
        steps = self._records.encoded_steps(sent.step_s, sent.first_s, sent.last_s)
        self._raft.send_app(peer, UsageAnswer(sent.number, steps).encode())

    def take_readings_question(self, peer: NodeId, sent: BucketReadingsQuestion) -> None:
        days = range(sent.first_day, sent.end_day)[:DAYS_SHOWN]
        readings = BucketLog(self._records.buckets).readings(sent.bucket_id, days)
        self._raft.send_app(peer, BucketAnswer(sent.number, encode_readings(readings)).encode())

    def take_record_question(self, peer: NodeId, sent: BucketRecordQuestion) -> None:
        record = BucketLog(self._records.buckets).nearest(sent.time_s, before_s=sent.before_s)
        encoded = b"" if record is None else record.encode()
        self._raft.send_app(peer, BucketAnswer(sent.number, encoded).encode())

    def take_answer(self, peer: NodeId, sent: UsageAnswer) -> None:
        self._resolve(peer, sent.number, sent.steps)

    def take_bucket_answer(self, peer: NodeId, sent: BucketAnswer) -> None:
        self._resolve(peer, sent.number, sent.encoded)

    def _resolve(self, peer: NodeId, number: int, encoded: bytes | None) -> None:
        if (answer := self._waiting.get((peer, number))) is not None and not answer.done():
            answer.set_result(encoded)
