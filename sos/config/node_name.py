"""The name of a node that was started without ``--name``."""

from __future__ import annotations

import os
from typing import Final

from sos.config.parsers import NAME_PATTERN
from sos.host.atomic_file import decode_document

_SINGLE_NODE_NAME: Final = "n1"
_IDENTITY_BYTES_MAX: Final = 1024 * 1024
_NODE_FILES: Final = ("identity", "journal", "catalog", "blobs")


def default_name(data: str, *, has_peers: bool) -> str:
    """The name that the directory ``data`` records, or the default for a new single node.

    A name is never guessed for a used directory: a damaged member would rebuild under that name.

    Raises: ValueError that says why the name must be given.
    """
    if data and (name := _recorded_name(data)):
        return name
    if data and any(_is_used(os.path.join(data, part)) for part in _NODE_FILES):
        raise ValueError(
            f"no name can be read from {os.path.join(data, 'identity')}; give the name that this "
            f"node had ({_SINGLE_NODE_NAME}, if it was never given one)"
        )
    if has_peers:
        raise ValueError("a new node with --seeds or --join needs a name, for example --name n1")
    return _SINGLE_NODE_NAME


def _recorded_name(data: str) -> str:
    """The name in the identity file, or "" if it is unreadable. The core checks the rest."""
    try:
        with open(os.path.join(data, "identity"), "rb") as stream:
            document = decode_document(stream.read(_IDENTITY_BYTES_MAX))
    except (OSError, ValueError):
        return ""
    name = str((document or {}).get("name", ""))
    return name if NAME_PATTERN.match(name) else ""


def _is_used(path: str) -> bool:
    try:
        return bool(os.listdir(path))
    except OSError:
        return os.path.lexists(path)
