"""Decides which changes of blobs share their syncs and a log entry."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from sos.base.concurrency import batches
from sos.base.limits import MIB, RESYNC_BUNDLE_BLOBS
from sos.catalog.schema.model import BlobRecord
from sos.service.replicas.plan import Change, Replace

# The new fragments of a batch wait in memory. A batch ends once it has reached this size.
_BATCH_BYTES: Final = 8 * MIB
# A change with more new bytes than this is streamed by itself. Its transfer takes longer than its
# syncs, so a batch would save little.
_BLOB_BYTES_MAX: Final = 5 * MIB


class Recoding(NamedTuple):
    """A change of one blob. ``progress`` receives the size of each new block."""

    record: BlobRecord
    change: Change
    progress: Callable[[int], None]


def in_batches(recodings: Sequence[Recoding]) -> Iterator[list[Recoding]]:
    """Group the replacements of small fragments. Every other change is a batch of its own."""
    yield from batches(filter(_is_small, recodings), _new_bytes, RESYNC_BUNDLE_BLOBS, _BATCH_BYTES)
    yield from ([recoding] for recoding in recodings if not _is_small(recoding))


def _is_small(recoding: Recoding) -> bool:
    return isinstance(recoding.change, Replace) and _new_bytes(recoding) <= _BLOB_BYTES_MAX


def _new_bytes(recoding: Recoding) -> int:
    return recoding.record.fragments[0].size_bytes * len(recoding.change.targets)
