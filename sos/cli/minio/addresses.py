"""Translates the forms of ``--address`` that MinIO accepts, and keeps SOS's own ports clear."""

import socket
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import cache
from typing import Final

from sos.config.assembly import NODE_PORT_DEFAULT
from sos.net.address import ADMIN_DEFAULT, ANY_HOSTS
from sos.net.binding import reserved_port

_PORTS_PER_NODE: Final = 3
_RESERVATIONS: Final = ExitStack()


def listen_address(text: str, purpose: str) -> str:
    """Resolve a service name, and choose a free port if the port is 0 or missing."""
    address = text.strip("\"' ")
    if address and ":" not in address and not address.isdigit():
        address += ":0"
    host, colon, port = address.rpartition(":")
    port = port.removeprefix("+")
    if colon and port == "0":
        port = str(_free_port(purpose))
    elif colon and port.isascii() and port[:1].isalpha():
        with suppress(OSError, ValueError):
            port = str(socket.getservbyname(port, "tcp"))
    return f"{host}{colon}{port}"


@cache
def _free_port(purpose: str) -> int:
    """Reserve a port until this process ends.

    The result is cached for each purpose, because a start translates its flags several times.
    """
    return _RESERVATIONS.enter_context(reserved_port(ANY_HOSTS[0]))


def moved_defaults(settings: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Return other addresses for the default ports that S3 or the console takes.

    MinIO has no node ports and no admin port. ``given`` has the ``SOS_*`` variables.
    """
    public = [settings.get(name, "").rpartition(":") for name in ("SOS_S3", "SOS_ADMIN")]
    taken = {port for host, _, port in public if host in ("", "127.0.0.1", "localhost", *ANY_HOSTS)}
    moved = {}
    if str(ADMIN_DEFAULT.port) in taken and "SOS_ADMIN" not in {*settings, *given}:
        moved["SOS_ADMIN"] = f"127.0.0.1:{ADMIN_DEFAULT.port + 1}"
    port = NODE_PORT_DEFAULT
    while taken & {str(port), str(port + 1)}:
        port += _PORTS_PER_NODE
    is_chosen = given.keys() & {"SOS_LISTEN", "SOS_BLOB_LISTEN", "SOS_SEEDS"}
    if port != NODE_PORT_DEFAULT and not is_chosen:
        moved["SOS_LISTEN"] = f"127.0.0.1:{port}"
    return moved
