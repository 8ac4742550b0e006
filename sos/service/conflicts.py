"""Retries of a write that lost a race against a change of access settings."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from sos.base.limits import COMMIT_S_MAX


def conflict_attempts() -> Iterator[None]:
    """Yield once for each attempt until the commit deadline has passed.

    A count would not do: of N concurrent changes only one wins each round, so the last one needs N
    attempts. Each attempt waits for the cluster, which paces the loop.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + COMMIT_S_MAX
    yield
    while loop.time() < deadline_s:
        yield
