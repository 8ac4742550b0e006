"""The progress of repair and rebalancing, as the leader reports it."""

from __future__ import annotations

from typing import Literal

import msgspec

Phase = Literal["repair", "trim", "rebalance"]


class BalanceProgress(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader is doing about replicas while the replica count is a number.

    - ``phase``: "repair" restores missing replicas, "trim" drops surplus ones, and "rebalance"
      moves replicas to their targets.
    - ``blobs_done``, ``blobs_total``: the blobs that the phase has examined, and must examine.
    - ``bytes_done``, ``bytes_s``: the bytes that the phase has copied, and their recent rate.
    - ``waits_for``: why the phase cannot continue now, or None while it runs.
    """

    phase: Phase
    blobs_done: int
    blobs_total: int
    bytes_done: int = 0
    bytes_s: int = 0
    eta_s: float | None = None
    waits_for: str | None = None
