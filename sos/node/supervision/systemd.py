"""Ends the start of a systemd unit with ``Type=notify``.

A start ends when the node serves. It also ends when the node keeps waiting for other nodes or for
disk space, because otherwise the first member of a cluster would block its machine's boot. A
migration that advances keeps the start open. The core reports it directly, which needs
``NotifyAccess=all``.

By default, systemd accepts ``READY=1`` only from the unit's main process. So a core signals its
supervisor, and the supervisor of one of several drives signals the supervisor of them all.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sos.base.reporting.telemetry import log
from sos.base.timing.slowdown import Slowdown
from sos.config.model import Config
from sos.host.process.notify import notify, notify_address, notify_parent
from sos.status.migration import MigrationStatus

_WAIT_S: Final = 15
_EXTENSION_S: Final = 90  # Each report of progress gives the start at least this much more time.


def report_started(config: Config) -> None:
    """End the start, from a supervisor or a single process. systemd ignores a repeated message."""
    _report(config, is_main_process=config.drive is None)


def report_core_started(config: Config) -> None:
    """End the start, from a core."""
    _report(config, is_main_process=config.node.single_process)


async def follow_start(
    config: Config, slowdown: Slowdown, read_migration: Callable[[], MigrationStatus | None]
) -> None:
    """Show a core's migration, and end its start once it has only waited for a while."""
    if config.is_converting or not notify_address():
        return
    waited_s = 0  # Opening a large store blocks the loop, and counts as one second.
    has_ended = False
    shown = ""
    while shown or not has_ended:
        await asyncio.sleep(1)
        migration = read_migration()
        is_advancing = migration is not None and migration.is_advancing
        text = "" if migration is None else migration.text
        if is_advancing or text != shown:
            shown = text
            with suppress(OSError):  # ``_report`` warns of a socket that does not work.
                notify(f"STATUS={text}", f"EXTEND_TIMEOUT_USEC={_EXTENSION_S * 1_000_000}")
        waited_s = 0 if is_advancing else waited_s + 1
        if not has_ended and waited_s >= slowdown.disk_stretched(_WAIT_S):
            has_ended = True
            report_core_started(config)


def _report(config: Config, *, is_main_process: bool) -> None:
    # The node that receives a conversion serves no clients.
    if config.is_converting or not notify_address():
        return
    try:
        if is_main_process:
            notify("READY=1")
        else:
            notify_parent()
    except OSError as error:
        log.warning("config.warning", text=f"cannot write to NOTIFY_SOCKET: {error}")
