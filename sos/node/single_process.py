"""Runs the core, one gateway and the admin server on one event loop, without a supervisor.

Socket pairs join the components, so only the S3 and admin ports are open. After a full disk or a
shortage, the process replaces itself, because the state of the failed core must not be reused.

On Windows the process exits instead of replacing itself. A crash ends the node, and leaves a
traceback in ``catalog/crash``, which makes the next start check the whole catalog.
"""

import asyncio
import json
import os
import signal
import time
from collections.abc import Mapping
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from sos.base.errors import EXIT_DISK, EXIT_FULL, EXIT_SHORT, EXIT_USAGE, StartRefused
from sos.base.limits import DRAIN_S_MAX
from sos.base.reporting.priorities import write_error
from sos.base.reporting.telemetry import log, make_lossy
from sos.base.timing.clock import SystemClock
from sos.cluster.recovery.directory_checks import OpenDirectory
from sos.config.key_command import new_key_memory
from sos.config.model import Config
from sos.host.cpu.cpu_wait import track_cpu_waits
from sos.host.filesystem.anchor import anchor_directory
from sos.host.imports import preload
from sos.host.process.progress import written_bytes
from sos.host.process.restart import Restart, resume
from sos.host.process.signals import STOP_SIGNALS, on_stop_signal
from sos.host.storage.disk import DirectoryMark
from sos.link.address import InProcessAddress
from sos.link.disk_waits import running_time_memory
from sos.net.in_process import InProcessListener
from sos.net.trust import add_authorities
from sos.node import admin_main, core_main, gateway
from sos.node.startup.inheritance import Inheritance
from sos.node.startup.launcher import PRIVATE_SOCKETS, SystemLauncher
from sos.node.supervision.disk_errors import has_space_again, record_disk_error
from sos.node.supervision.starts import (
    FULL_AGAIN_DELAY_S,
    RESTART_WINDOW_S,
    SPACE_POLL_S,
    open_fallback,
    prepare_start,
    report_full_disk,
    report_repeated_failure,
)
from sos.node.supervision.stop_deadline import STOP_POLL_S, stop_deadline, unclosed_message

_CORE_STOP_S: Final = 2.0  # The part of DRAIN_S_MAX that the gateway must leave for the core.
_ADMIN_STOP_S: Final = 0.4


class _Start(NamedTuple):
    """What a process passes on to its replacement."""

    config: Config
    port_flags: dict[str, str]
    restarts_s: dict[int, float]  # The monotonic time of the last restart for each exit code.


def serve(config: Config, port_flags: Mapping[str, str]) -> NoReturn:
    """Run the node, and exit with its code. Raises: StartRefused."""
    _exit_on_signals()
    _serve(_Start(config, dict(port_flags), {}), new_key_memory())


def _exit_on_signals() -> None:
    """Exit at once on a stop signal. There is nothing to drain until the event loop runs."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: os._exit(0))


def _serve(start: _Start, key_memory: memoryview) -> NoReturn:
    config = start.config
    stop = asyncio.Event()
    state = json.dumps(msgspec.to_builtins(start)).encode()
    restart = Restart("sos.node.single_process", state + b"\n")
    prepare_start(config)
    launcher = SystemLauncher(config, flags=start.port_flags)
    ports = launcher.open_ports()
    directory = DirectoryMark(config.node.data)
    if config.node.https:
        from sos.node.startup import https  # Imported late: only --https needs X.509 in memory.

        https.prepare_certificate(config)
    anchor_directory(config.node.data)
    add_authorities(config.authorities)

    def exit_now(code: int) -> NoReturn:
        try:
            log.flush()
            if code == EXIT_USAGE:
                launcher.remove_new_directory()
            elif code == EXIT_DISK and not directory.is_replaced():
                record_disk_error(config, SystemClock().wall_ms())
            elif code in (EXIT_FULL, EXIT_SHORT) and not stop.is_set():
                restart.attempt(str(code), key_memory)
                lacking = "disk space" if code == EXIT_FULL else "memory or descriptors"
                write_error(f"sos: the node lacks {lacking}: free some, and start it again\n")
        finally:
            os._exit(code)

    private = {role: InProcessListener() for role in PRIVATE_SOCKETS}
    shared = Inheritance(
        config=config,
        gateway=0,
        link_token="",
        sockets={**ports, **private},
        addresses={**private},
        key_memory=key_memory,
        link=InProcessAddress(),
        exit_now=exit_now,
    )
    exit_now(core_main.open_and_run(shared, "node", partial(_run, shared, stop)))


async def _run(shared: Inheritance, stop: asyncio.Event, opened: OpenDirectory) -> NoReturn:
    """Serve until a failure, or until a signal sets ``stop``. Stop in the supervisor's order."""
    stop_gateway, stop_core, stop_admin, skip_drain = (asyncio.Event() for _ in range(4))

    def on_signal(number: int) -> None:
        if number == signal.SIGINT and stop.is_set():
            skip_drain.set()
        stop.set()

    on_stop_signal(on_signal, hangup=True)
    if shared.config.node.https:
        from sos.node.startup import https

        https.keep_renewed(shared.config, asyncio.get_running_loop().call_later)
    cpu = track_cpu_waits(running_time_memory(shared.waits_memory))
    core = asyncio.create_task(core_main.serve(shared, opened, stop_core, cpu))
    s3 = asyncio.create_task(gateway.serve(shared, None, stop_gateway, cpu))
    admin = asyncio.create_task(_serve_admin(shared, stop_admin))
    await _wait_for_any(stop, core, s3, admin)
    deadline = stop_deadline(time.monotonic(), may_sleep=shared.config.node.let_disks_sleep)
    stop_gateway.set()
    await _wait_for_any(skip_drain, core, s3, limit_s=DRAIN_S_MAX - _CORE_STOP_S - _ADMIN_STOP_S)
    stop_core.set()
    while not (await asyncio.wait([core], timeout=STOP_POLL_S))[0]:
        if deadline.left_s(time.monotonic(), written_bytes(os.getpid())) <= _ADMIN_STOP_S:
            write_error(unclosed_message(shared.config.node.name))
            break
    if core.done():
        core.result()  # ``open_and_run`` reports a refused start.
    stop_admin.set()
    await asyncio.wait([admin], timeout=_ADMIN_STOP_S)
    errors = [error for task in (s3, admin) if task.done() and (error := task.exception())]
    shared.exit_now(gateway.report_failure(errors[0]) if errors else 0)


async def _wait_for_any(
    event: asyncio.Event, *tasks: asyncio.Future[Any], limit_s: float | None = None
) -> None:
    is_set = asyncio.create_task(event.wait())
    await asyncio.wait([is_set, *tasks], timeout=limit_s, return_when=asyncio.FIRST_COMPLETED)
    is_set.cancel()


async def _serve_admin(shared: Inheritance, stop: asyncio.Event) -> None:
    """Load the admin server at its first client, because aiohttp is large."""
    certificate = admin_main.load_certificate(shared.config)
    loop = asyncio.get_running_loop()
    has_client = asyncio.Event()
    loop.add_reader(shared.sockets["admin"], has_client.set)
    await _wait_for_any(stop, asyncio.create_task(has_client.wait()))
    loop.remove_reader(shared.sockets["admin"])
    if not stop.is_set():
        await asyncio.to_thread(preload, ["sos.admin.http_server"])
        await admin_main.serve(shared, certificate, stop)


def main() -> int:
    """Continue after ``Restart``, by the rules of the supervisor's ``RestartPolicy``."""
    _exit_on_signals()
    make_lossy()
    passed, argument = resume()
    state, _, keys = passed.partition(b"\n")
    key_memory = new_key_memory()
    key_memory[: len(keys)] = keys
    start = msgspec.convert(json.loads(state), _Start, str_keys=True)
    code = int(argument)
    is_again = time.monotonic() - start.restarts_s.get(code, -inf) < RESTART_WINDOW_S
    if code == EXIT_FULL:
        _wait_for_space(start.config, FULL_AGAIN_DELAY_S if is_again else SPACE_POLL_S)
    elif is_again:
        report_repeated_failure(code)
        return code
    start.restarts_s[code] = time.monotonic()
    try:
        _serve(start, key_memory)
    except StartRefused as error:
        write_error(f"sos: {error}\n")
        return error.exit_code


def _wait_for_space(config: Config, at_least_s: float) -> None:
    fallback = open_fallback(config)
    not_before = time.monotonic() + at_least_s
    report_full_disk(config)
    while time.monotonic() < not_before or not has_space_again(config):
        time.sleep(SPACE_POLL_S)
        if fallback is not None:
            fallback.answer()
    if fallback is not None:
        fallback.close()


if __name__ == "__main__":
    raise SystemExit(main())
