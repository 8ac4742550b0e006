"""Fetches the usage steps of other members over the connections between their cores."""

from __future__ import annotations

import asyncio
from typing import Final

from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import NodeId
from sos.cluster.peers.messages import UsageAnswer, UsageQuestion
from sos.cluster.usage.records import UsageRecords
from sos.cluster.usage.steps import STEP_BYTES
from sos.raft.node import RaftNode

_ANSWER_S: Final = 2.0  # A slower member is left out.


class UsageExchange:
    """Asks other members for their steps, and answers their questions from memory."""

    def __init__(self, raft: RaftNode, records: UsageRecords, *, slowdown: Slowdown) -> None:
        self._raft = raft
        self._records = records
        self._slowdown = slowdown
        self._count = 0
        self._waiting: dict[tuple[NodeId, int], asyncio.Future[bytes | None]] = {}

    async def ask(self, peer: NodeId, step_s: int, first_s: int, last_s: int) -> bytes | None:
        """Return the peer's ``UsageRecords.encoded_steps``, or None if it sends none in time."""
        number = self._count = self._count + 1
        answer = self._waiting[peer, number] = asyncio.get_running_loop().create_future()
        question = UsageQuestion(number, step_s, first_s, last_s)
        try:
            if not self._raft.send_app(peer, question.encode()):
                return None
            async with self._slowdown.timeout(_ANSWER_S):
                steps = await answer
        except TimeoutError:
            return None
        finally:
            del self._waiting[peer, number]
        return None if steps is None or len(steps) % STEP_BYTES else steps

    def take_question(self, peer: NodeId, sent: UsageQuestion) -> None:
        steps = self._records.encoded_steps(sent.step_s, sent.first_s, sent.last_s)
        self._raft.send_app(peer, UsageAnswer(sent.number, steps).encode())

    def take_answer(self, peer: NodeId, sent: UsageAnswer) -> None:
        if (answer := self._waiting.get((peer, sent.number))) is not None and not answer.done():
            answer.set_result(sent.steps)
