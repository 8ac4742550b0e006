"""Whether a majority of the members runs without this node, so that they can bring it up to date.

Asked by a node whose directory is damaged, before anything in it is moved. Only a leader shares its table, twice a second,
and with everybody who is connected, so nothing has to be asked: the node is a stranger to the others, which counts for nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from sos.cluster import messages
from sos.cluster.messages import AppKind, AppRefused
from sos.raft.api import NodeId
from sos.raft.messages import App, decode


class Healers:
    """Listens to the members in the place of Raft (a ``RaftHandler``)."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._needed: dict[NodeId, int] = {}
        self.are_there = asyncio.Event()

    def on_connected(self, peer: NodeId, /) -> None:
        """It has to say more than that."""

    def on_disconnected(self, peer: NodeId, /) -> None:
        """What it said counts no more."""
        self._needed.pop(peer, None)

    def on_frame(self, peer: NodeId, frame: bytes, /) -> None:
        """Raises: MessageRefused."""
        message = decode(frame)
        if not isinstance(message, App):
            return
        try:
            kind, fields = messages.decode_app(message.payload)
        except AppRefused:
            return
        if kind is AppKind.TABLE and type(fields[0]) is dict:
            self._take(peer, fields[0])

    def _take(self, leader: NodeId, table: Mapping[str, Any]) -> None:
        rows = table.get("members")
        if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
            return
        applied = next(
            (row.get("applied_index") for row in rows if row.get("node") == leader), None
        )
        needed = table.get("acknowledged_index", applied)  # early releases do not tell it
        if type(needed) is int:
            needed = self._needed.setdefault(leader, needed)
            if run_without(self._name, rows, needed):
                self.are_there.set()


def run_without(name: str, rows: Sequence[Mapping[str, Any]], needed: int) -> bool:
    """Whether a majority of the voters in a leader's table can be reached and has applied ``needed``, ``name`` not counted. Pure.

    ``needed``: what was acknowledged when that leader was first heard.
    """
    voters = [row for row in rows if row.get("voter")]
    sound = [
        row
        for row in voters
        if row.get("name") != name
        and row.get("reachable")
        and (row.get("applied_index") or 0) >= needed
    ]
    return 2 * len(sound) > len(voters)
