"""Every disk call of a PUT, and some of a first start: killed there, power gone there, EIO, no space (``faults.md`` 3.4)."""

from __future__ import annotations

import pytest

from tests.crash.calls import KINDS, run_path, sample


@pytest.mark.timeout(240)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("path", "every"), [("put", 1), ("first_start", 5), ("multipart", 1)])
def test_nothing_is_lost_whichever_call_fails(path: str, every: int, kind: str) -> None:
    """P1 P19; scenarios 2 to 8, 15, 38, 40: the node comes back, and what it acknowledged is there."""
    calls = sample(path, 128)[::every]

    assert len(calls) >= 8
    for call in calls:
        run_path(path, call, kind)
