"""Ids of new blobs: the applied index at which the upload began (8 bytes), a counter (1), chance (6), the directory of its file (1).

Blobs that follow each other share a directory, so one sync of it serves a whole bundle of copies (docs/decisions/0102).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import BlobId

if TYPE_CHECKING:
    from sos.base.clock import IdSource

_RUN_BLOBS: Final = 128  # fewer than the counter has values
_DRAWN_BYTES: Final = 6


class BlobIds:
    """Those of one process. Two of one index are equal once in 2**64 times at most, whoever made them."""

    def __init__(self, source: IdSource) -> None:
        self._source = source
        self._left = self._count = self._directory = 0

    def of_inline_body(self, index: int) -> BlobId:
        """Of a body that is known to be one. In a run it would keep files apart."""
        return BlobId(index.to_bytes(8, "big") + self._source.random_bytes(8))

    def of_file(self, index: int) -> BlobId:
        """The next of a run, whose directory and first count are drawn."""
        if not self._left:
            self._count, self._directory = self._source.random_bytes(2)
            self._left = _RUN_BLOBS
        self._left -= 1
        self._count = (self._count + 1) % 256
        # For each one: a machine that is put back with its memory counts the same again.
        drawn = self._source.random_bytes(_DRAWN_BYTES)
        return BlobId(index.to_bytes(8, "big") + bytes((self._count, *drawn, self._directory)))
