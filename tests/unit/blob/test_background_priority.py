"""Background jobs yield the CPU to client requests without starving."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from sos.blob.store import batch

pytestmark = pytest.mark.skipif(
    os.sched_getscheduler(0) != os.SCHED_OTHER, reason="the tests have a scheduling policy"
)


@pytest.mark.parametrize(
    ("others_s", "turns", "policy"), [(0.0, 128, os.SCHED_BATCH), (0.004, 7, os.SCHED_OTHER)]
)
def test_job_yields_the_cpu_for_a_bounded_time(
    monkeypatch: pytest.MonkeyPatch, others_s: float, turns: int, policy: int
) -> None:
    """Resync restores redundancy, so it must get its share of a saturated core."""
    given: list[float] = []
    monkeypatch.setattr(batch, "sched_yield", lambda: given.append(others_s))
    monkeypatch.setattr(batch, "perf_counter", lambda: sum(given))

    with batch.BackgroundJob() as job:
        for _ in range(128):
            job.yield_cpu()
        assert (len(given), os.sched_getscheduler(0)) == (turns, policy)

    assert os.sched_getscheduler(0) == os.SCHED_OTHER


def test_operator_scheduling_policy_is_kept() -> None:
    """With ``CPUSchedulingPolicy=idle``, background jobs must not outrank the rest of the node."""

    def policies() -> tuple[int, int]:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        with batch.BackgroundJob() as job:
            job.yield_cpu()
            meanwhile = os.sched_getscheduler(0)
        return meanwhile, os.sched_getscheduler(0)

    with ThreadPoolExecutor(1) as pool:  # Leaving the idle policy requires privileges.
        assert pool.submit(policies).result() == (os.SCHED_IDLE, os.SCHED_IDLE)
