"""The entry point of the core process. `sos serve` runs `python -m sos.node.core_main FD`."""

import asyncio
import gc
import os
import sys
from collections.abc import Callable, Coroutine
from copy import replace
from functools import partial
from typing import Any, Final

from sos.base import failpoints
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_SHORT,
    FatalStop,
    NewerFormat,
    Shortage,
    StartRefused,
    cause_of,
    is_shortage,
)
from sos.base.reporting.priorities import write_error
from sos.base.reporting.telemetry import log
from sos.base.text.advice import LOST_DIRECTORY_ADVICE
from sos.base.timing.clock import SystemIds
from sos.base.timing.cpu_waits import CpuWaits
from sos.cluster.health.disk_latency import SyncTimes, TimedDisk
from sos.cluster.recovery.directory_checks import (
    OpenDirectory,
    check_parts,
    has_catalog,
    probe_catalog,
)
from sos.cluster.recovery.force_recover import recall
from sos.cluster.recovery.rebuild import note_damage
from sos.config.model import Config
from sos.host.cpu import event_loop
from sos.host.cpu.cpu_wait import track_cpu_waits
from sos.host.kernel_clock import node_clock
from sos.host.storage.disk import SystemDisk
from sos.host.storage.io_errors import misplaced_path_refusal, start_refusal
from sos.link.disk_waits import running_time_memory
from sos.node.core import startup
from sos.node.core.lifecycle import CoreProcess
from sos.node.core.watchdogs import watch_directory
from sos.node.startup.inheritance import Inheritance, receive, until_stop_order
from sos.node.supervision import systemd

# Operations allocate many objects but create no reference cycles. With the default thresholds, a
# full collection would run after every 700 * 10 * 10 allocations.
_GC_THRESHOLD: Final = 50_000
_Run = Callable[[OpenDirectory], Coroutine[Any, Any, int]]


def main() -> int:
    """Run until the supervisor orders a stop, and return the exit code."""
    inheritance = receive(sys.argv[1:])
    return open_and_run(
        inheritance, "core", lambda opened: until_stop_order(partial(serve, inheritance, opened))
    )


def open_and_run(inheritance: Inheritance, process: str, run: _Run) -> int:
    """Open the data directory for ``run``, and return the exit code. The log shows ``process``."""
    config = inheritance.config
    os.umask(0o077)
    gc.set_threshold(_GC_THRESHOLD, 20, 20)
    log.configure(level=config.log.level, node=config.node.name, process=process)
    try:
        return _start_and_run(inheritance, process, run)
    except (OSError, MemoryError, Shortage) as error:
        if is_shortage(error):
            log.error("core.fatal", why=str(error) or repr(error), exit_code=EXIT_SHORT)
            return EXIT_SHORT
        refused = start_refusal(config.node.data, error) if isinstance(error, OSError) else None
        refused = refused or misplaced_path_refusal(error)
        if refused is None:
            raise
        write_error(f"sos: {refused}\n")
        return refused.exit_code


def _start_and_run(inheritance: Inheritance, process: str, run: _Run) -> int:
    """Check the data directory, run the core, and return the exit code.

    Raises: OSError, MemoryError, Shortage, also while it records damage or cleans up.
    """
    config = inheritance.config
    opened: OpenDirectory | None = None
    try:
        failpoints.arm(config.test.failpoints, test_mode=config.test.enabled)
        clock = node_clock(config.test.clock_file)
        startup.check_inodes(config.node.data)
        opened = startup.open_directory(config, disk=SystemDisk(), ids=SystemIds(), clock=clock)
        log.configure(level=config.log.level, node=opened.directory.identity.node, process=process)
        # A damaged node will be rebuilt. Until then, it needs what it can still read of its cluster
        # id, its epoch and its members.
        if opened.directory.damage is not None:
            opened = recall(opened, SystemDisk(), config.node.data, clock)
        elif has_catalog(opened.directory):
            listed = probe_catalog(
                opened.directory, will_serve=True, on_progress=inheritance.note_start_progress
            )
            opened = replace(opened, listed=listed)
        check_parts(opened.directory)
        return event_loop.run(run(opened))
    except (StartRefused, NewerFormat) as error:
        advice = ""
        if opened is not None:
            startup.undo_first_start(opened, config.node.data)
            if _note_damage(config, opened, error):
                return error.exit_code
            # No rebuild will follow, so the message must say what the operator can do.
            is_damage = error.exit_code == EXIT_DAMAGE
            if is_damage and isinstance(error, StartRefused) and not error.advice:
                advice = f": {LOST_DIRECTORY_ADVICE}"
        write_error(f"sos: {error}{advice}\n")
        return error.exit_code
    except FatalStop as error:
        if (refused := misplaced_path_refusal(error)) is not None:
            write_error(f"sos: {refused}\n")
            return refused.exit_code
        code = EXIT_SHORT if is_shortage(error) else error.exit_code
        log.error("core.fatal", why=str(error), exit_code=code)
        if opened is not None and code != EXIT_SHORT:
            _note_damage(config, opened, error)
        return code


def _note_damage(config: Config, opened: OpenDirectory, error: StartRefused | FatalStop) -> bool:
    """Record ``error`` if it is damage. Return whether the next start will rebuild this node."""
    if error.exit_code != EXIT_DAMAGE or opened.directory.damage is not None:
        return False
    identity = opened.directory.identity
    why = cause_of(error)
    is_noted = note_damage(
        config, disk=SystemDisk(), identity=identity, listed=opened.listed, why=why
    )
    if is_noted:
        log.error("core.damaged", why=why, exit_code=error.exit_code)
    return is_noted


async def serve(
    inheritance: Inheritance,
    opened: OpenDirectory,
    stop: asyncio.Event,
    cpu: CpuWaits | None = None,
) -> int:
    """Run the core until ``stop`` is set. ``cpu`` is given if a gateway shares the process."""
    clock = node_clock(inheritance.config.test.clock_file)
    cpu = cpu or track_cpu_waits(running_time_memory(inheritance.waits_memory))
    disk = TimedDisk(SyncTimes(clock, inheritance.waits_memory, cpu))
    core = CoreProcess(inheritance, opened, clock=clock, ids=SystemIds(), disk=disk)
    watch_directory(inheritance.config.node.data, core.stop_now)
    waiting = asyncio.create_task(
        systemd.follow_start(inheritance.config, core.slowdown, core.migration_status)
    )
    try:
        return await core.run(stop)
    finally:
        waiting.cancel()


if __name__ == "__main__":
    raise SystemExit(main())
