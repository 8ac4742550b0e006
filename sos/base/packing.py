"""The only module that uses msgpack. Unpacking untrusted bytes raises only PackingError. Pure."""

from collections.abc import Sequence
from typing import Any, Final

import msgpack

_REQUEST_ID_BYTES: Final = 16
# A packer keeps the buffer of the largest value that it has packed.
_KEPT_BYTES_MAX: Final = 1 << 20


class PackingError(ValueError):
    """The bytes are not one complete msgpack value of the allowed kinds."""


def pack(value: object) -> bytes:
    """Return the canonical bytes of None, bool, int, float, str, bytes, list, tuple or dict."""
    packed: bytes = _packer.pack(value)
    if len(packed) > _KEPT_BYTES_MAX:
        _replace_packer()
    return packed


def _replace_packer() -> None:
    global _packer
    _packer = msgpack.Packer(use_bin_type=True)


# The packer is shared because ``packb`` allocates 256 KiB for every value. Sharing is safe: a call
# holds the GIL throughout, and a failed call resets the packer.
_packer = msgpack.Packer(use_bin_type=True)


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


def check_request_rows(rows: object, *, number_max: int) -> list[tuple[bytes, int, bytes]]:
    """Validate a log entry's (request id, number, payload) rows. Raises: PackingError."""
    if type(rows) is not list:
        raise PackingError("invalid request rows: expected a list")
    checked = []
    for row in rows:
        if type(row) is not list or len(row) != 3:
            raise PackingError("invalid request row: expected three fields")
        request_id, number, payload = row
        if type(request_id) is not bytes or len(request_id) != _REQUEST_ID_BYTES:
            raise PackingError("invalid request row: the request id must have 16 bytes")
        if type(number) is not int or not 0 <= number <= number_max:
            raise PackingError("invalid request row: the number is out of range")
        if type(payload) is not bytes:
            raise PackingError("invalid request row: the payload must be bytes")
        checked.append((request_id, number, payload))
    return checked
