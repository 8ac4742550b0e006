"""DATA/addresses, which tells commands on the same machine how to reach the directory's node.

The node writes the file when it starts, and never reads it. The file is therefore not synced.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from sos.host.filesystem.anchor import overwrite, remove_file
from sos.host.filesystem.user_files import read_file
from sos.host.storage.atomic_file import decode_document, encode_document

FILE_NAME: Final = "addresses"


class NodeAddresses(NamedTuple):
    admin_address: str  # HOST:PORT on this machine
    admin_url: str  # With HTTPS, the host is a name in the certificate, which nodes may share.
    admin_certificate: str  # the absolute path of the port's certificate, or "" without HTTPS
    s3_url: str
    s3_certificate: str
    region: str
    is_minio_server: bool


def write_addresses(data: str, addresses: NodeAddresses) -> None:
    """Raises: OSError. A current file is left alone, so that it survives a full disk."""
    if read_addresses(data) != addresses:
        path = Path(data, FILE_NAME)
        remove_file(path)
        overwrite(path, encode_document(addresses._asdict()))


def read_addresses(data: str) -> NodeAddresses | None:
    """Return the addresses at the node's last start, or None if they cannot be read."""
    with suppress(ValueError, KeyError):
        document = decode_document(read_file(os.path.join(data, FILE_NAME))) or {}
        return NodeAddresses(*(document[name] for name in NodeAddresses._fields))
    return None
