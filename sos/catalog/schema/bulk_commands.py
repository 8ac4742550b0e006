"""Recognizes the commands that can touch many rows, at a fraction of the cost of decoding. Pure."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sos.base.packing import PackingError, unpack
from sos.catalog.schema.codec import decode_entry_rows
from sos.catalog.schema.later_fields import EXTENDED_TAG
from sos.catalog.schema.released import commands

_BULK_ITEMS_MIN: Final = 16
_WRAPPER_TAGS: Final = bytes(
    (
        EXTENDED_TAG,
        commands.IDEMPOTENT_TAG,
        commands.ENCODED_TAG,
        commands.IF_DELETED_TAG,
        commands.BYPASS_TAG,
    )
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


def bulk_candidates(payload: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield each such command of an entry, with the length of its longest list."""
    with suppress(PackingError):
        for _, _, command in decode_entry_rows(payload):
            if (fields := _inner_fields(command)) is not None:
                lengths = (len(field) for field in fields if isinstance(field, list))
                yield command, max(lengths, default=0)


def is_bulk_entry(payload: bytes) -> bool:
    """Return whether a command of an entry lists many keys or parts. Accepts any bytes."""
    return any(item_count >= _BULK_ITEMS_MIN for _, item_count in bulk_candidates(payload))


def _inner_fields(command: bytes) -> list[object] | None:
    """A wrapper's last field of bytes is the wrapped command. Raises: PackingError."""
    while len(command) > 1 and command[1] in _TAGS and isinstance(fields := unpack(command), list):
        if command[1] not in _WRAPPER_TAGS:
            return fields
        command = next((field for field in reversed(fields) if isinstance(field, bytes)), b"")
    return None
