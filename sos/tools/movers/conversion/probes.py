"""Answers health checks while a child process reads MinIO's volume."""

import errno
import os
import re
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from functools import partial
from typing import Final

from msgspec.structs import replace

from sos.admin.fallback_server import CONVERTING, FallbackServer
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import SosError
from sos.config.drive_paths import CONVERSION_NAME
from sos.config.https_files import HttpsFiles
from sos.config.model import Config
from sos.host.process.fork import Forked, fork_call
from sos.net.binding import open_listener
from sos.node.startup.launcher import prepare_directory
from sos.node.supervision.loop import SupervisorLoop
from sos.tools.movers.conversion.request import say
lazy from sos.net.tls import tls_context  # It costs 1 MiB of memory.
lazy from sos.node.startup.https import prepare_certificate

assert sys.platform == "linux"

_POLL_S: Final = 0.05
_PORT_PATIENCE_S: Final = 2.0


def start_child(work: Callable[[], int | None], name: str) -> Forked:
    """Run ``work`` in a process that ends with this one, and that prints its errors."""

    def main() -> int | None:
        try:
            return work()
        except (SosError, OSError) as error:
            say(str(error), "error")
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                say("add space, and start again to continue. Do not delete MinIO's files", "error")
            return getattr(error, "exit_code", 1)

    return fork_call(main, name=name, descriptors=())


def run_behind_probes(work: Callable[[], None], config: Config, flags: Mapping[str, str]) -> None:
    """Return once ``work`` has succeeded. Raises: StartRefused, SystemExit."""
    with ExitStack() as stack:
        servers = [
            stack.enter_context(closing(_open(config, port, flags[port])))
            for port in ("s3", "admin")
        ]
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD):
            stack.callback(signal.signal, number, signal.getsignal(number))
        stack.callback(signal.set_wakeup_fd, -1)
        loop = SupervisorLoop([])
        loop.listen()
        child = start_child(work, "sos.convert")
        has_ended = False

        def check() -> float:
            nonlocal has_ended
            for server in servers:
                server.answer()
            if not loop.is_finishing and child.poll() is not None:
                has_ended = True
                loop.finish()
            return _POLL_S

        loop.run(check)
        child.terminate()
        code = child.wait()
    if not has_ended:  # A signal has asked for the stop.
        raise SystemExit(0)
    if code < 0:
        say(f"signal {-code} ended the conversion: the next start continues it", "error")
        raise SystemExit(128 - code)
    if code:
        raise SystemExit(code)


def _open(config: Config, port: str, flag: str) -> FallbackServer:
    settings, prefix = (config.s3, b"/_sos") if port == "s3" else (config.admin, b"")
    if config.node.https and not os.path.exists(settings.tls_cert):
        # A new drive must be empty, so this certificate stays with the conversion's files.
        directory = os.path.join(config.node.data, CONVERSION_NAME)
        prepare_directory(config.node.data)
        prepare_directory(directory)
        prepare_certificate(replace(config, node=replace(config.node, data=directory)))
        certificate = HttpsFiles.of(directory).server
        settings = replace(settings, tls_cert=certificate, tls_key=certificate)
    tls = None
    if settings.tls_cert:
        tls = tls_context(
            settings.tls_cert, settings.tls_key, port, config.secrets.tls_key_password
        )
    listener = open_listener(
        settings.listen,
        purpose=port,
        flag=flag,
        patience_s=_PORT_PATIENCE_S,
        dual_stack_ports=config.dual_stack_ports,
    )
    return FallbackServer(listener, partial(_respond, prefix), tls)


def _respond(prefix: bytes, request: bytes) -> bytes:
    """Answer the health checks and the status request, and send nothing for any other request.

    Scripts that wait for the server take any HTTP response as a sign that it is running.
    """
    if not prefix and request.startswith(f"GET {STATUS_PATH} ".encode()):
        return CONVERTING
    if not (probe := re.match(rb"(?:GET|HEAD) %b/(healthz|readyz)[ ?]" % prefix, request)):
        return b""
    status = b"200 OK" if probe[1] == b"healthz" else b"503 Service Unavailable"
    return b"HTTP/1.1 %b\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status
