"""DATA/admin-url, through which commands find a node that `sos minio server` has started.

That node's admin address comes from its command line, which `docker exec` does not pass on.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

FILE_NAME: Final = "admin-url"


class LocalNode(NamedTuple):
    data: str
    url: str
    certificate: str  # the path of the admin port's certificate, or ""


def record_node(node: LocalNode) -> None:
    """Raises: OSError."""
    Path(node.data, FILE_NAME).write_bytes(os.fsencode(f"{node.url}\n{node.certificate}\n"))


def find_node(data: str | None = None) -> LocalNode | None:
    """Return the node in ``data``, or else in one of a container's usual directories."""
    usual = [os.environ.get("MINIO_VOLUMES"), os.environ.get("SOS_DATA"), "/data"]
    for directory in filter(None, [data] if data else usual):
        with suppress(OSError, ValueError):
            url, certificate = os.fsdecode(Path(directory, FILE_NAME).read_bytes()).splitlines()
            return LocalNode(directory, url, certificate)
    return None
