"""Encodes database values as an 8-byte checksum and msgpack ``[tag, version, fields...]``. Pure.

The checksum is the big-endian CRC64NVME of the key and the body. A corrupt or misplaced record
therefore raises ``Corruption``, which names the table and key. The fields of a record with a valid
checksum are trusted. A record with an unknown tag, version or length comes from a newer release or
a bug, and is rejected.
"""

import struct
from collections.abc import Callable
from typing import Any, Final

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, CorruptRow
from sos.base.features import check_version
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.keys import describe
from sos.catalog.schema.later_fields import extended_levels, extension_of

_U64: Final = struct.Struct(">Q")
CHECKSUM_BYTES: Final = 8
_JOINED_BYTES_MAX: Final = 1024  # Below this size, one copy is cheaper than a second CRC call.
SUM_MODULUS: Final = 1 << 128


def checksum(row_key: bytes, body: bytes) -> int:
    """Return the checksum of a row, which is also its contribution to the record sum."""
    if len(body) < _JOINED_BYTES_MAX:
        return crc64nvme(row_key + body)
    return crc64nvme(body, crc64nvme(row_key))


def seal(row_key: bytes, body: bytes) -> bytes:
    """Return the value to store under ``row_key``: the checksum followed by ``body``."""
    return checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") + body


def unseal(row_key: bytes, value: bytes) -> bytes:
    """Verify a stored value and return its body. Raises: Corruption."""
    body = value[CHECKSUM_BYTES:]
    if checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") != value[:CHECKSUM_BYTES]:
        raise bad_row(row_key, value)
    return body


def is_sealed(row_key: bytes, value: bytes) -> bool:
    """Return whether the checksum of a stored value is valid."""
    return seal(row_key, value[CHECKSUM_BYTES:]) == value


def bad_row(row_key: bytes, value: bytes) -> CorruptRow:
    """Return the exception for a value with an invalid checksum."""
    return CorruptRow(f"{describe(row_key)}: checksum does not match", row_key, value)


def record_hash(value: bytes) -> int:
    """Return the stored checksum of a value, which is its contribution to the record sum."""
    number: int = _U64.unpack_from(value)[0]
    return number


def unseal_fields(row_key: bytes, value: bytes, tag: int, *counts: int) -> list[Any]:
    """Verify a record and return ``[tag, version, fields...]``.

    ``counts`` gives the number of fields in version 1, 2 and so on. Raises: Corruption,
    NewerFormat.
    """
    body = value[CHECKSUM_BYTES:]
    if checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") != value[:CHECKSUM_BYTES]:
        raise bad_row(row_key, value)
    try:
        fields = unpack(body)
    except PackingError as error:
        raise Corruption(f"{describe(row_key)}: {error}") from error
    if type(fields) is list and len(fields) > 2 and fields[0] == tag:
        version = fields[1]
        if version == 1 and len(fields) == counts[0] + 2:
            return fields
        if (
            type(version) is int
            and 1 < version <= len(counts)
            and len(fields) == counts[version - 1] + 2
        ):
            return fields
    raise _unknown_record_error(row_key, fields, tag, len(counts))


def _unknown_record_error(row_key: bytes, fields: object, tag: int, known: int) -> Corruption:
    """Return the error for an unknown record with a valid checksum. Raises: NewerFormat."""
    match fields:
        case [number, version, *_] if number == tag:
            check_version(describe(row_key), version, known)
    return Corruption(f"{describe(row_key)}: written by another version")


class RowCodec[Record]:
    """Adds the extended form to the base codec of a record (see ``later_fields``).

    ``encode`` returns a row's body. ``decode`` takes the database key and the stored value, and
    raises Corruption or NewerFormat. Both are the base functions themselves while the record
    contains no ``Since``.
    """

    def __init__(
        self,
        record_type: type[Record],
        tag: int,
        encode_base: Callable[[Record], bytes],
        decode_base: Callable[[bytes, bytes], Record],
    ) -> None:
        self._tag = tag
        self._encode_base = encode_base
        self._decode_base = decode_base
        self._extension = extension_of(record_type)
        self.encode = self._encode if self._extension else encode_base
        self.decode = self._decode if self._extension else decode_base
        # The array length, tag and level with which an extended row begins. A row of a higher
        # level goes to ``decode_base``, which reports its level as a newer version.
        levels = extended_levels() if self._extension else ()
        self.extended_starts = tuple(pack((tag, level, None, None))[:-2] for level in levels)

    def is_extended(self, value: bytes) -> bool:
        """Return whether a stored value has the extended form, without verifying it."""
        return value.startswith(self.extended_starts, CHECKSUM_BYTES)

    def base_value(self, row_key: bytes, value: bytes) -> bytes:
        """Return a stored value without its later fields. Raises: Corruption.

        This serves the readers that take a few fields from their positions in the base form.
        """
        if not self.is_extended(value):
            return value
        return seal(row_key, _extended_parts(row_key, value)[1])

    def _encode(self, record: Record) -> bytes:
        assert self._extension is not None
        base = self._encode_base(record)
        extended = self._extension.extend(record, base, self._tag)
        return base if extended is None else pack(extended)

    def _decode(self, row_key: bytes, value: bytes) -> Record:
        if not value.startswith(self.extended_starts, CHECKSUM_BYTES):  # Inlines ``is_extended``.
            return self._decode_base(row_key, value)
        assert self._extension is not None
        level, base, later = _extended_parts(row_key, value)
        base_record = self._decode_base(row_key, seal(row_key, base))
        try:
            record: Record = self._extension.restore(base_record, level, later)
        except PackingError as error:
            raise Corruption(f"{describe(row_key)}: {error}") from error
        return record


def _extended_parts(row_key: bytes, value: bytes) -> tuple[int, bytes, object]:
    """Verify an extended row, and return its level, its base form and its later fields."""
    try:
        _, level, base, later = unpack(unseal(row_key, value))
    except PackingError as error:
        raise Corruption(f"{describe(row_key)}: {error}") from error
    if type(base) is not bytes:
        raise Corruption(f"{describe(row_key)}: written by another version")
    return level, base, later
