"""Names and hashes stored bodies, so that a mirror can recognize bytes that it already has.

A body's identity has 16 bytes:

- The first ``HINT_BYTES`` are a *hint*. They derive from the size and the CRC of the stored bytes,
  so separate bodies with equal bytes have the same hint.
- The rest derive from the body's random id, so only objects that share a body have them in common.

If only the hint matches, both sides compare SHA-256 digests of each 32 MiB.
"""

import asyncio
import hashlib
from copy import replace
from typing import Final

from sos.base.limits import MIB
from sos.catalog.schema.extents import overlaps
from sos.catalog.schema.model import ObjectRecord
from sos.service.mirror.messages import RangeDigest
from sos.service.objects.parts import Segment
from sos.service.objects.reader import ObjectReader
from sos.shared.origins import origin_of

HINT_BYTES: Final = 6  # The constant first byte of every origin, and five bytes of a digest.
DIGEST_RANGE_BYTES: Final = 32 * MIB  # A busy source reads this much before a request times out.


def identity_of(cluster_id: bytes, record: ObjectRecord, crc64: bytes) -> bytes:
    """Return a hint at the stored bytes, followed by a digest of the body's random id.

    An ``aws:kms`` label is part of the digest, because objects that share a body on the target also
    share its label. For the same reason, a copy that shows no parts differs from its source.
    """
    salt = b"" if record.encryption is None else record.encryption.salt
    label = record.encryption and record.encryption.kms_label
    labels: list[int | str] = [label.value] if label else []
    if record.manifest is not None and not record.part_count:
        labels.append("whole")
    unique = origin_of(cluster_id, record.manifest or record.blob or b"", salt, *labels)
    return origin_of(record.size_bytes, crc64)[:HINT_BYTES] + unique[HINT_BYTES:]


def cut(whole: list[Segment], start: int, stop: int) -> list[Segment]:
    """Return the segments for bytes ``[start, stop)`` of a stored body."""
    return [
        replace(segment, start=inner_start, stop=inner_stop, crc64=b"")
        for segment, inner_start, inner_stop in overlaps(whole, start, stop)
    ]


async def range_digest(reader: ObjectReader, whole: list[Segment], start: int) -> RangeDigest:
    """Hash the range that begins at ``start``. Raises: Unavailable, Corruption."""
    running = hashlib.sha256()
    async with await reader.open_segments(cut(whole, start, start + DIGEST_RANGE_BYTES)) as chunks:
        async for chunk in chunks:
            await asyncio.to_thread(running.update, bytes(chunk))
    return RangeDigest(sha256=running.digest())
