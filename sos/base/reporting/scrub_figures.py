"""What a scrub reports, from the worker to `GET /scrub`."""

from typing import TypedDict


class ScrubFigures(TypedDict, total=False):
    """A node's scrub figures, under their keys in the status. Empty before the first report."""

    running: str
    reads: str
    last_pass_ms: int | None
    last_blobs: int
    last_bytes: int
    last_bytes_s: int | None
    last_found: int
    last_unreadable: int
    blobs_done: int
    bytes_done: int
    bytes_total: int
    bytes_s: int | None
    eta_s: float | None
    found: int
    repaired: int
    unrepaired: int
    damaged_blobs: int
    damaged: list[str]
    damaged_objects: list[str]


class ScrubRow(ScrubFigures, total=False):
    """A member's figures, and the requests that its last pass serves."""

    name: str
    node: str
    age_s: float | None  # None if the member has never reported.
    request: str | None
    requests: list[str]
    is_done: bool
    error: str | None


class ScrubReply(TypedDict, total=False):
    nodes: list[ScrubRow]
    taken_out: list[str]
