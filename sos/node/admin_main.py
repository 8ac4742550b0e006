"""The admin process (``python -m sos.node.admin_main``): the admin port and the web console.

The process keeps no state that a restart could lose, except the console's logins. It forwards API
requests to the core. The supervisor stops it after the core, so that the core's last responses
reach their clients.

Even ``/healthz`` goes to the core, so a stopped core fails its probes. The admin process ends TLS,
but the core checks every credential.
"""

import asyncio
import selectors
import sys
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.admin.channel import ChannelClient
from sos.admin.open_reads import OpenReads
from sos.admin.routes import ROUTES
from sos.admin.routing import Scheduling
from sos.base.errors import EXIT_SHORT, is_shortage
from sos.base.reporting.telemetry import log
from sos.config.model import Config
from sos.host.cpu import event_loop
from sos.host.imports import preload
from sos.net.tls import Certificate
from sos.node.drives.health import TICK_S
from sos.node.startup.inheritance import Inheritance, receive, until_stop_order

if TYPE_CHECKING:
    from sos.admin.http_server import ConsoleApp

_DRAIN_S: Final = 0.2  # The supervisor kills the process soon after this time.


def main() -> int:
    """Run until the supervisor orders a stop, and return the exit code."""
    inheritance = receive(sys.argv[1:])
    config = inheritance.config
    log.configure(level=config.log.level, node=config.node.name, process="admin")
    certificate = load_certificate(config)
    # Loading aiohttp waits for the first client, so it does not compete with the start of S3.
    with selectors.DefaultSelector() as clients:
        _wait_until_needed(inheritance, clients)
    try:
        preload(["sos.admin.http_server"])
        event_loop.run(_run(inheritance, certificate))
    except (OSError, MemoryError) as error:
        if not is_shortage(error):
            raise
        log.error("admin.short", reason=str(error) or repr(error))
        return EXIT_SHORT
    return 0


def load_certificate(config: Config) -> Certificate | None:
    certificate = None
    if config.admin.tls_cert:
        certificate = Certificate(
            config.admin.tls_cert,
            config.admin.tls_key,
            "admin",
            config.secrets.tls_key_password,
            config.other_certificates,
        )
        certificate.reload()  # Read the files now: they may be invalid when a client arrives.
    return certificate


def _wait_until_needed(inheritance: Inheritance, clients: selectors.BaseSelector) -> None:
    """Wait for a client on this node's own port, or on the shared one if this drive serves it."""
    own = inheritance.sockets["admin"].fileno()
    clients.register(own, selectors.EVENT_READ)
    if not inheritance.config.drive:
        clients.select()
        return
    clients.register(inheritance.sockets["shared-admin"], selectors.EVENT_READ)
    while all(key.fd != own for key, _ in clients.select()):
        if _serves_shared_address(inheritance):
            return
        time.sleep(TICK_S)  # The client is for another drive, unless that drive has failed.


def _serves_shared_address(inheritance: Inheritance) -> bool:
    drive = inheritance.config.drive
    drives = inheritance.drives
    return drive is not None and drives is not None and drives.serves_admin(drive.index)


async def _run(inheritance: Inheritance, certificate: Certificate | None) -> None:
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: log.warning(
            "admin.loop", message=context.get("message"), why=repr(context.get("exception"))
        )
    )
    await until_stop_order(partial(serve, inheritance, certificate))


async def serve(
    inheritance: Inheritance, certificate: Certificate | None, stop: asyncio.Event
) -> None:
    """Serve the admin port and the console until ``stop`` is set.

    On a drive's node, also return when another drive takes over the shared admin address.
    """
    # The supervisor imports this module and then forks, so every process would inherit an import at
    # the top of the file.
    from sos.admin.http_server import HttpServer

    def open_console() -> ConsoleApp:
        from sos.console.app import Console
        from sos.console.backend import ConsoleBackend

        return Console(
            ConsoleBackend(
                config=inheritance.config,
                s3_socket=inheritance.addresses["private-s3"],
                admin=server.call,
                mark_authenticated=server.mark_authenticated,
            )
        )

    reads = OpenReads(inheritance.config.admin, inheritance.config.s3.trusted_proxies)
    server = HttpServer(
        ChannelClient(inheritance.addresses["private-admin"]).send,
        listener=inheritance.sockets["admin"],
        immediate=ROUTES.public_paths(Scheduling.IMMEDIATE),
        coalesced=ROUTES.public_paths(Scheduling.COALESCED),
        needs_credential=reads.needs_credential,
        certificate=certificate,
        open_console=open_console,
        bulk_socket=inheritance.addresses["private-bulk"],
    )
    await server.start()
    if (drive := inheritance.config.drive) and (drives := inheritance.drives):
        while not stop.is_set() and not _serves_shared_address(inheritance):  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
        if not stop.is_set():
            await server.listen(inheritance.sockets["shared-admin"])
        # Exiting moves the clients to the next drive, and the supervisor restarts this process.
        while not stop.is_set() and _serves_shared_address(inheritance):
            with suppress(TimeoutError):
                async with asyncio.timeout(drives.tick_s([drive.index])):
                    await stop.wait()
    else:
        await stop.wait()
    await server.close(_DRAIN_S)


if __name__ == "__main__":
    raise SystemExit(main())
