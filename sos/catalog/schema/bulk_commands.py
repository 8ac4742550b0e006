"""Recognizes the commands that can touch many rows, at a fraction of the cost of decoding. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sos.base.packing import PackingError, unpack
from sos.catalog.schema import commands
from sos.catalog.schema.codec import decode_entry_rows

_WRAPPER_TAGS: Final = bytes(
    (commands.IDEMPOTENT_TAG, commands.ENCODED_TAG, commands.IF_DELETED_TAG, commands.BYPASS_TAG)
)
# These list keys or parts, or release the parts of an object or upload.
_TAGS: Final = _WRAPPER_TAGS + bytes(
    (
        commands.ABORT_UPLOAD_TAG,
        commands.COMPLETE_UPLOAD_TAG,
        commands.DELETE_OBJECT_TAG,
        commands.DELETE_OBJECTS_TAG,
        commands.EXPIRE_TAG,
        commands.TRANSACT_TAG,
    )
)


def bulk_candidates(payload: bytes) -> Iterator[bytes]:
    """Yield each such command of an entry. Accepts any bytes."""
    with suppress(PackingError):
        for _, _, command in decode_entry_rows(payload):
            if _inner_fields(command) is not None:
                yield command


def _inner_fields(command: bytes) -> list[object] | None:
    """A wrapper's last field of bytes is the wrapped command. Raises: PackingError."""
    while len(command) > 1 and command[1] in _TAGS and isinstance(fields := unpack(command), list):
        if command[1] not in _WRAPPER_TAGS:
            return fields
        command = next((field for field in reversed(fields) if isinstance(field, bytes)), b"")
    return None
