"""Packs and unpacks untyped msgpack. Unpacking untrusted bytes raises only PackingError. Pure.

msgspec packs, and the msgpack library unpacks. msgspec's untyped decoder is faster, but it accepts
arrays as map keys and more than 1,024 levels of nesting, and it refuses distant timestamps. Nodes
that disagreed about the validity of a command would diverge.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgpack
from msgspec.msgpack import Encoder, Ext


class PackingError(ValueError):
    """The bytes are not one complete msgpack value of the allowed kinds."""


def _as_builtin(value: object) -> object:
    """Convert a value that msgspec cannot pack. Raises: TypeError."""
    if isinstance(value, str):  # Some parsers return subclasses, which may override ``__str__``.
        return str.__str__(value)
    if isinstance(value, msgpack.Timestamp):  # ``unpack`` can return this.
        return Ext(-1, value.to_bytes())
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    raise TypeError(f"cannot pack a value of type {type(value).__name__}")


# Returns the canonical bytes of None, bool, int, float, str, bytes, list, tuple or dict.
pack: Final[Callable[[object], bytes]] = Encoder(enc_hook=_as_builtin).encode


def unpack(data: bytes | bytearray | memoryview) -> Any:  # noqa: ANN401 - callers validate it
    """Return the single value in ``data``. Arrays become lists, and extension types are rejected.

    Lengths are bounded by ``len(data)``, so a short frame cannot announce a huge array. Raises:
    PackingError.
    """
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=False, ext_hook=_refuse_extension)
    except PackingError:
        raise
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise PackingError(f"not msgpack: {type(error).__name__}") from error


def unpack_each(values: Sequence[bytes]) -> list[Any]:
    """Unpack many values in one pass, which is a third faster for a page of small rows.

    Use this only for bytes that passed a checksum, because two malformed values can parse as two
    valid ones when joined. Raises: PackingError, which does not identify the value.
    """
    size_bytes = sum(map(len, values))
    unpacker = msgpack.Unpacker(
        raw=False, strict_map_key=False, ext_hook=_refuse_extension, max_buffer_size=size_bytes
    )
    try:
        unpacker.feed(b"".join(values))
        unpacked = list(unpacker)
    except PackingError:
        raise
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise PackingError(f"not msgpack: {type(error).__name__}") from error
    # The unpacker stops silently before an incomplete value.
    if len(unpacked) != len(values) or unpacker.tell() != size_bytes:
        raise PackingError("not one complete value each")
    return unpacked


def _refuse_extension(code: int, data: bytes) -> object:
    raise PackingError(f"extension type {code} is not allowed")
