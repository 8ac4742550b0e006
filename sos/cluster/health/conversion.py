"""Estimates the disk space that a change of the erasure scheme frees or needs. Pure."""

from collections import Counter
from collections.abc import Iterable, Mapping

from msgspec import Struct

from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.shared.redundancy import Scheme


class Conversion(Struct, frozen=True):
    """The size of the blobs that change their form, and their disk space before and after."""

    size_bytes: int
    raw_before_bytes: int
    raw_after_bytes: int
    lacking_bytes: int  # The part of ``raw_after_bytes`` that fits on no member.


class EncodedSpace:
    """Sums up the encoded blobs that are not in the ``target`` scheme. None stands for replicas."""

    def __init__(self, target: Scheme | None) -> None:
        self._target = target
        self.schemes: set[Scheme] = set()  # The schemes of all encoded blobs, including ``target``.
        self.size_bytes = 0
        self.held_bytes: Counter[NodeId] = Counter()

    def add(self, sets: Iterable[HolderSet]) -> None:
        for holder_set in sets:
            if holder_set.scheme is not None:
                self.schemes.add(holder_set.scheme)
            if holder_set.scheme not in (None, self._target):
                self.size_bytes += holder_set.size_bytes
                self.held_bytes.update(dict.fromkeys(holder_set.holders, holder_set.node_bytes))

    def conversion(
        self, *, encodable_bytes: int, copies: int, room_bytes: Mapping[NodeId, int]
    ) -> Conversion:
        """Estimate the conversion of these blobs, and the encoding of the replicated ones.

        A replicated blob has ``copies`` replicas, which are assumed to be spread evenly.
        ``room_bytes`` omits the members that are down. The others must hold as many of a blob's
        files as they can, which is one each, so the sum of their free space is not enough.
        """
        target = self._target
        whole_bytes = 0 if target is None else encodable_bytes
        size_bytes = self.size_bytes + whole_bytes
        files, needed = (copies, 1) if target is None else (target.total, target.data)
        file_bytes = -(-size_bytes // needed)
        freed_bytes = whole_bytes * copies // max(len(room_bytes), copies)
        fitting_bytes = sum(
            min(room + self.held_bytes[node] + freed_bytes, file_bytes)
            for node, room in room_bytes.items()
        )
        return Conversion(
            size_bytes=size_bytes,
            raw_before_bytes=self.held_bytes.total() + whole_bytes * copies,
            raw_after_bytes=files * file_bytes,
            lacking_bytes=max(min(files, len(room_bytes)) * file_bytes - fitting_bytes, 0),
        )
