"""Encodes the database values of multipart uploads and multipart objects. Pure.

The format is that of ``rows``.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from sos.base.packing import pack
from sos.catalog.schema.model import FinishedUpload, Manifest, PartRecord, UploadId, UploadRecord
from sos.catalog.schema.released import records as released
from sos.catalog.schema.rows import RowCodec, unseal_fields

_ID_BYTES: Final = 16

_UPLOAD: Final = RowCodec(UploadRecord, 65, released.encode_upload, released.decode_upload)
encode_upload: Final = _UPLOAD.encode
decode_upload: Final = _UPLOAD.decode

_PART: Final = RowCodec(PartRecord, 67, released.encode_part, released.decode_part)
encode_part: Final = _PART.encode
decode_part: Final = _PART.decode

_MANIFEST: Final = RowCodec(Manifest, 68, released.encode_manifest, released.decode_manifest)
encode_manifest: Final = _MANIFEST.encode
decode_manifest: Final = _MANIFEST.decode

_FINISHED_UPLOAD: Final = RowCodec(
    FinishedUpload, 69, released.encode_finished_upload, released.decode_finished_upload
)
encode_finished_upload: Final = _FINISHED_UPLOAD.encode
decode_finished_upload: Final = _FINISHED_UPLOAD.decode


def encode_uploads_of(uploads: tuple[bytes, ...]) -> bytes:
    """Encode a key's uploads in order of creation. Each item is one id or several joined ids."""
    return pack((66, 1, b"".join(uploads)))


def decode_uploads_of(row_key: bytes, value: bytes) -> tuple[UploadId, ...]:
    return tuple(each_upload_of(row_key, value))


def each_upload_of(row_key: bytes, value: bytes) -> Iterator[UploadId]:
    """Yield the ids lazily, for callers that need only the first few of thousands."""
    joined = decode_joined_uploads(row_key, value)
    return (UploadId(joined[at : at + _ID_BYTES]) for at in range(0, len(joined), _ID_BYTES))


def decode_joined_uploads(row_key: bytes, value: bytes) -> bytes:
    """Return the ids as one byte string, for ``uploads_around``."""
    joined: bytes = unseal_fields(row_key, value, 66, 1)[2]
    return joined


def uploads_around(joined: bytes, upload: bytes) -> tuple[bytes, bytes]:
    """Return the ids before and after ``upload``.

    This bisects, because a key can have thousands of uploads.
    """
    places = range(0, len(joined), _ID_BYTES)
    at = _ID_BYTES * bisect_left(places, upload, key=lambda at: joined[at : at + _ID_BYTES])
    return joined[:at], joined[at:].removeprefix(upload)


def encode_releasing() -> bytes:
    """Encode the marker for an upload whose parts are being released. The key names the upload."""
    return pack((65, 1))


def encode_abandoned() -> bytes:
    """Encode the marker for a deleted bucket whose uploads are being removed."""
    return pack((74, 1))
