"""Ends the start of a systemd unit with ``Type=notify``. See sd_notify(3).

A start ends when the node serves. It also ends when the node keeps waiting for other nodes or for
disk space, because otherwise the first member of a cluster would block its machine's boot.
The core sends the message, so the unit needs ``NotifyAccess=all``.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from typing import Final

from sos.base.reporting.telemetry import log
from sos.base.timing.slowdown import disk_stretched
from sos.config.model import Config

_WAIT_S: Final = 15
_SEND_S_MAX: Final = 1.0


def report_started(config: Config) -> None:
    """Notify systemd, if it waits for this node. It ignores a repeated message."""
    if sys.platform == "linux" and (address := _socket_address(config)):
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(_SEND_S_MAX)
                sender.connect(address)
                sender.send(b"READY=1")
        except OSError as error:
            log.warning("config.warning", text=f"cannot write to NOTIFY_SOCKET: {error}")


async def report_started_after_wait(config: Config) -> None:
    """End the start of a core that has run for a while, even if it cannot serve yet."""
    if _socket_address(config):
        waited_s = 0  # Opening a large store blocks the loop, and counts as one second.
        while waited_s < disk_stretched(_WAIT_S):
            await asyncio.sleep(1)
            waited_s += 1
        report_started(config)


def _socket_address(config: Config) -> str:
    if config.is_converting:  # The node that receives a conversion serves no clients.
        return ""
    address = os.environ.get("NOTIFY_SOCKET", "")
    return f"\0{address[1:]}" if address.startswith("@") else address
