"""The rules for starting and restarting a node, with a supervisor or in one process."""

import os
from typing import Final

from sos.admin.fallback_server import FallbackServer, waiting_for_space
from sos.base.errors import EXIT_DAMAGE, StartRefused
from sos.base.reporting.priorities import write_error
from sos.base.reporting.telemetry import log, make_lossy
from sos.base.timing.clock import SystemClock
from sos.config.drive_paths import UNFINISHED_CONVERSION
from sos.config.model import Config
from sos.host.filesystem.lookup import name_exists
from sos.host.memory.allocator import use_one_arena
from sos.host.resources import raise_open_files_limit
from sos.host.running_nodes import record_running_node
from sos.host.storage.io_errors import refusing_unreadable
from sos.host.terminal import enable_log_colors
from sos.net.address import local_address
from sos.net.binding import open_listener
from sos.node.supervision import systemd
from sos.node.supervision.disk_errors import check_disk_errors

# A second failure within this time of a restart is persistent: repeated damage points to the disk,
# and a repeated shortage to the machine.
RESTART_WINDOW_S: Final = 60.0
SPACE_POLL_S: Final = 1.0
# The delay if the disk filled again right after a restart. Each restart may cost an election.
FULL_AGAIN_DELAY_S: Final = 10.0


def prepare_start(config: Config) -> None:
    """Check that the node may start, and set up this process. Raises: StartRefused."""
    if not config.is_converting:
        check_conversion_finished(config.node.data)
    make_lossy()
    enable_log_colors()
    log.set_format(config.log.format)
    check_disk_errors(config, SystemClock().wall_ms())
    raise_open_files_limit()
    use_one_arena()
    if not config.is_converting:
        _record_in_container(config)


def check_conversion_finished(data: str) -> None:
    """Raise StartRefused if ``data`` may hold an unfinished conversion of a MinIO volume."""
    with refusing_unreadable(data):
        is_unfinished = name_exists(os.path.join(data, UNFINISHED_CONVERSION))
    if is_unfinished:
        raise StartRefused(
            f"{data} holds an unfinished conversion: start `sos minio server` with MinIO's own "
            "paths to finish it"
        )


def _record_in_container(config: Config) -> None:
    scheme = "https" if config.s3.tls_cert else "http"
    try:
        record_running_node(config.node.data, f"{scheme}://{local_address(config.s3.listen)}")
    except OSError as error:
        text = f"the health check and commands in this container may not find the node: {error}"
        log.warning("config.warning", text=f"{text}. Make /dev/shm writable")


def open_fallback(config: Config) -> FallbackServer | None:
    """Open the fallback admin server. The next start reports a taken port or a bad certificate."""
    from sos.net.tls import tls_context  # Imported late: it costs 1 MiB of memory.

    admin = config.admin
    password = config.secrets.tls_key_password
    reason = f"{config.node.name} has stopped and waits for room on the disk of {config.node.data}"
    try:
        tls = (
            tls_context(admin.tls_cert, admin.tls_key, "admin", password)
            if admin.tls_cert
            else None
        )
        listener = open_listener(admin.listen, purpose="administration", flag="--admin")
        return FallbackServer(listener, waiting_for_space(reason), tls)
    except StartRefused, OSError:
        return None


def report_full_disk(config: Config) -> None:
    write_error(
        f"sos: no space is left on the disk of {config.node.data}: "
        "free some, and the node starts again by itself; nothing is lost\n"
    )
    systemd.report_started(config)


def report_repeated_failure(code: int) -> None:
    short = "give it more memory, address space or descriptors, as its last error says"
    do = "check its disk" if code == EXIT_DAMAGE else short
    write_error(f"sos: the node ended with {code} twice within a minute, and stays down: {do}\n")
