"""Fakes of Raft and of a proposal's sender, for tests of the core's components."""

from collections.abc import Callable

from sos.catalog.schema.model import NodeId
from sos.link.protocol import Answer
from sos.raft.api import ProposeOutcome

N1, N2 = NodeId("n1@0000000000000001"), NodeId("n2@0000000000000002")


class FakeConsensus:
    """A fake Raft whose entries stay pending until the test completes them."""

    def __init__(self, *, is_leader: bool = True, leader: str | None = N1) -> None:
        self.is_leader = is_leader
        self.is_recovering = False
        self.leader = leader
        self.entries: list[tuple[bytes, Callable[[ProposeOutcome], None]]] = []
        self.sent: list[tuple[str, bytes]] = []
        self.is_connected = True

    def propose(self, payload: bytes, done: Callable[[ProposeOutcome], None]) -> None:
        self.entries.append((payload, done))

    def send_app(self, peer: str, payload: bytes) -> bool:
        if self.is_connected:
            self.sent.append((peer, payload))
        return self.is_connected


class FakeOrigin:
    def __init__(self) -> None:
        self.answers: dict[bytes, tuple[Answer, bytes]] = {}

    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None:
        assert request_id not in self.answers, "answered twice"
        self.answers[request_id] = (answer, payload)
