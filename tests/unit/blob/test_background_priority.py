"""Background jobs yield the CPU to client requests without starving."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from sos.blob.store import background_priority

pytestmark = pytest.mark.skipif(
    os.sched_getscheduler(0) != os.SCHED_OTHER, reason="the tests have a scheduling policy"
)


@pytest.mark.parametrize(
    ("others_s", "turns", "policy"), [(0.0, 128, os.SCHED_BATCH), (0.004, 7, os.SCHED_OTHER)]
)
def test_a_job_gives_way_while_that_is_cheap(
    monkeypatch: pytest.MonkeyPatch, others_s: float, turns: int, policy: int
) -> None:
    """Resync restores redundancy, so it must get its share of a saturated core."""
    given: list[float] = []
    monkeypatch.setattr(background_priority, "_sched_yield", lambda: given.append(others_s))
    monkeypatch.setattr(background_priority, "perf_counter", lambda: sum(given))

    with background_priority.BulkJob() as job:
        for _ in range(128):
            job.give_way()
        assert (len(given), os.sched_getscheduler(0)) == (turns, policy)

    assert os.sched_getscheduler(0) == os.SCHED_OTHER


def test_the_policy_that_an_operator_chose_stays() -> None:
    """With ``CPUSchedulingPolicy=idle``, background jobs must not outrank the rest of the node."""

    def policies() -> tuple[int, int]:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        with background_priority.BulkJob() as job:
            job.give_way()
            meanwhile = os.sched_getscheduler(0)
        return meanwhile, os.sched_getscheduler(0)

    with ThreadPoolExecutor(1) as pool:  # Leaving the idle policy requires privileges.
        assert pool.submit(policies).result() == (os.SCHED_IDLE, os.SCHED_IDLE)
