"""Ends the start of a systemd unit with ``Type=notify``.

A start ends when the node serves. It also ends when the node keeps waiting for other nodes or for
disk space, because otherwise the first member of a cluster would block its machine's boot.

By default, systemd accepts the message only from the unit's main process. So a core signals its
supervisor, and the supervisor of one of several drives signals the supervisor of them all.
"""

import asyncio
from typing import Final

from sos.base.reporting.telemetry import log
from sos.base.timing.slowdown import Slowdown
from sos.config.model import Config
from sos.host.process.notify import notify_address, notify_parent, notify_ready

_WAIT_S: Final = 15


def report_started(config: Config) -> None:
    """End the start, from a supervisor or a single process. systemd ignores a repeated message."""
    _report(config, is_main_process=config.drive is None)


def report_core_started(config: Config) -> None:
    """End the start, from a core."""
    _report(config, is_main_process=config.node.single_process)


async def report_started_after_wait(config: Config, slowdown: Slowdown) -> None:
    """End the start of a core that has run for a while, even if it cannot serve yet."""
    if notify_address():
        waited_s = 0  # Opening a large store blocks the loop, and counts as one second.
        while waited_s < slowdown.disk_stretched(_WAIT_S):
            await asyncio.sleep(1)
            waited_s += 1
        report_core_started(config)


def _report(config: Config, *, is_main_process: bool) -> None:
    # The node that receives a conversion serves no clients.
    if config.is_converting or not notify_address():
        return
    try:
        if is_main_process:
            notify_ready()
        else:
            notify_parent()
    except OSError as error:
        log.warning("config.warning", text=f"cannot write to NOTIFY_SOCKET: {error}")
