"""Decodes the commands of a log entry once, for apply and for everything that looks ahead. Pure."""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.packing import PackingError
from sos.catalog.schema.codec import command_level, decode_command, decode_entry_rows
from sos.catalog.schema.commands import (
    AbortUpload,
    Command,
    CompleteUpload,
    DeleteObject,
    DeleteObjects,
    Expire,
    Idempotent,
    ReportHolders,
)
from sos.catalog.schema.transaction import Transact

_BULK_ITEMS_MIN: Final = 16
_LONG_REPORT_BLOBS_MIN: Final = 32  # Such a report takes as long to apply as a commit takes.
_MANY_ROWS_COMMANDS: Final = frozenset(
    (AbortUpload, CompleteUpload, DeleteObject, DeleteObjects, Expire, Transact)
)


class DecodedOperation(Struct, frozen=True):
    """An ``Operation`` with its decoded command."""

    request_id: bytes
    first_index: int
    level: int  # The feature level that the command needs.
    command: Command | None  # None if this release cannot decode it.


class DecodedEntry(Struct, frozen=True):
    """The operations of a log entry, and what they will cost to apply."""

    operations: Sequence[DecodedOperation] = ()
    # The commands that list keys or parts, or release the parts of an object or upload.
    many_rows_commands: Sequence[Command] = ()
    is_bulk: bool = False  # A command lists many keys or parts.
    is_slow_to_apply: bool = False  # A command reports many replicas, as in a resync.


def decode_operations(payload: bytes) -> DecodedEntry:
    """Decode the payload of an entry of operations. Raises: PackingError."""
    operations = []
    many_rows_commands = []
    is_bulk = False
    is_slow_to_apply = False
    for request_id, first_index, data in decode_entry_rows(payload):
        try:
            command = decode_command(data)
        except PackingError:
            command = None
        operations.append(DecodedOperation(request_id, first_index, command_level(data), command))
        write = command.write if type(command) is Idempotent else command
        if command is not None and type(write) in _MANY_ROWS_COMMANDS:
            many_rows_commands.append(command)
            is_bulk |= _count_items(write) >= _BULK_ITEMS_MIN
        elif type(write) is ReportHolders:
            is_slow_to_apply |= len(write.gained) + len(write.lost) >= _LONG_REPORT_BLOBS_MIN
    return DecodedEntry(operations, many_rows_commands, is_bulk, is_slow_to_apply)


def decode_ahead(payload: bytes) -> DecodedEntry | None:
    """Like ``decode_operations``, but accept any bytes. A no-op has no operations.

    Returns None for a member list, and for a payload that apply will refuse.
    """
    try:
        return decode_operations(payload) if payload else DecodedEntry()
    except PackingError:
        return None


def _count_items(command: Command | None) -> int:
    match command:
        case CompleteUpload():
            return len(command.parts)
        case DeleteObjects():
            return len(command.entries)
        case Expire():
            return len(command.versions) + len(command.uploads)
        case Transact():
            return max(len(command.operations), len(command.conditions))
    return 0
