"""A node that is short of CPU still answers a scrape before Prometheus gives up."""

import asyncio
from unittest.mock import Mock

from sos.base.timing.cpu_waits import FACTOR_MAX, CpuWaits
from sos.base.timing.slowdown import Slowdown
from sos.cluster.peers.drive_scrape import _ANSWER_S_MAX
from sos.cluster.reporting.metrics import CoreMetrics
from tests.support.clock import VirtualLoop


def test_slow_disk_and_silent_gateway_do_not_hide_the_metrics_of_the_core(monkeypatch):
    monkeypatch.setattr(CoreMetrics, "_measure_directories", lambda _: asyncio.sleep(60))
    cpu = CpuWaits()
    cpu.factor = FACTOR_MAX
    metrics = CoreMetrics(slowdown=Slowdown(cpu))

    async def scrape():
        async with asyncio.timeout(_ANSWER_S_MAX):  # Another drive waits no longer for the page.
            return await metrics.scrape([Mock(gateway=0)])

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        page = runner.run(scrape())

    assert b"sos_gateways_lost" in page
    assert b"gateway-0" not in page
