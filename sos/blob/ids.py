"""Generates blob ids.

An id has 16 bytes: the applied index at the start of the upload (8), a counter (1), random bytes
(6), and the number of the file's directory (1). Consecutive blobs share a directory, so that one
directory fsync covers a whole batch during resync. The first random byte marks fragments.

Garbage collection judges a file by its index. The counter keeps consecutive blobs in order, and the
random bytes keep ids unique after a virtual machine's snapshot is restored.
"""

from typing import Final

from sos.base.timing.clock import IdSource
from sos.catalog.schema.model import BlobId

_RUN_BLOBS: Final = 128  # Blobs per directory run. The counter has more values than this.
_DRAWN_BYTES: Final = 6
_MARK_AT: Final = 9
_FRAGMENT_MARK: Final = 255


class BlobIds:
    """The id generator of one process.

    Two ids with the same index collide with a probability of about 2**-64, even across processes.
    For two fragments it is 2**-56.
    """

    def __init__(self, source: IdSource) -> None:
        self._source = source
        self._left = self._count = self._directory = 0

    def of_inline_body(self, index: int) -> BlobId:
        """Return an id for an inline body.

        The id is not part of a run, so that the runs of files stay contiguous.
        """
        return BlobId(index.to_bytes(8, "big") + self._source.random_bytes(8))

    def of_file(self, index: int) -> BlobId:
        """Return the next id of the current run. A new run draws its directory and first count."""
        if not self._left:
            self._count, self._directory = self._source.random_bytes(2)
            self._left = _RUN_BLOBS
        self._left -= 1
        self._count = (self._count + 1) % 256
        # Each id gets fresh random bytes, because a VM restored from a memory snapshot repeats the
        # counter.
        first, *rest = self._source.random_bytes(_DRAWN_BYTES)
        drawn = (first % _FRAGMENT_MARK, *rest)
        return BlobId(index.to_bytes(8, "big") + bytes((self._count, *drawn, self._directory)))

    def of_fragment(self, index: int) -> BlobId:
        """Return the next id of the current run, marked so that no upload can have it."""
        blob = bytearray(self.of_file(index))
        blob[_MARK_AT] = _FRAGMENT_MARK
        return BlobId(bytes(blob))


def id_prefix(index: int) -> bytes:
    """Return a bound that sorts above an id exactly if the id's index is below ``index``."""
    return index.to_bytes(8, "big")


def is_fragment_id(blob: BlobId) -> bool:
    """Return whether the id has the mark of a fragment.

    Releases up to 0.6.0 drew that byte at random, so for their ids the result is only a hint.
    """
    return blob[_MARK_AT] == _FRAGMENT_MARK
