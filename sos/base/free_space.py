"""Decides how much free space the write of a blob file must leave on its disk. Pure.

Uploads stop first, so that repair has room. Repair stops next, so that the work that frees space
has room. The last half of the reserve is only for the journal and the catalog.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.limits import OBJECT_BYTES_MAX

AMPLE_BYTES: Final = OBJECT_BYTES_MAX * 3 // 2  # Room for the largest blob and its fragment.
ROOM_BITS: Final = 8  # Room is rounded up by under 1%, so that an idle member's report is steady.


class Purpose(StrEnum):
    """Why a file is written. The values travel between nodes."""

    UPLOAD = "upload"
    MOVE = "move"  # Moves or encodes a blob that already has all its replicas.
    REPAIR = "repair"
    EXCHANGE = "exchange"  # The node then deletes a file that is at least as large.

    def kept_bytes(self, reserve_bytes: int) -> int:
        """Return the part of the reserve that such a file must leave free."""
        return reserve_bytes * _KEPT_QUARTERS[self] // 4


_KEPT_QUARTERS: Final = {Purpose.UPLOAD: 4, Purpose.MOVE: 4, Purpose.REPAIR: 3, Purpose.EXCHANGE: 2}


class Claim(Struct, frozen=True):
    """The space that a new file needs. A known size lets the disk refuse it before any write."""

    purpose: Purpose = Purpose.UPLOAD
    size_bytes: int = 0


UPLOAD: Final = Claim()


class EncodingRoom(NamedTuple):
    """The space that uploads leave for the encoder, whose fragments can exceed the reserve."""

    backlog_bytes: int = 0  # Replicated blobs of this size must remain encodable.
    data_fragments: int = 0  # 0 if the cluster is too small for any scheme.

    def kept_bytes(self, reserve_bytes: int, upload_bytes: int = 0) -> int:
        """Return the space for the fragments of the backlog, or of an upload of this size."""
        if not self.data_fragments:
            return 0
        fragment_bytes = max(self.backlog_bytes, upload_bytes) // self.data_fragments
        return Purpose.REPAIR.kept_bytes(reserve_bytes) + fragment_bytes

    def admits(self, room_bytes: int, reserve_bytes: int, size_bytes: int, rest_bytes: int) -> bool:
        """Return whether a disk takes the last ``rest_bytes`` of an upload's file."""
        kept_bytes = self.kept_bytes(reserve_bytes, size_bytes)
        return room_bytes - max(rest_bytes, 1) >= max(kept_bytes - reserve_bytes, 0)


class UploadRoom(NamedTuple):
    """The space above the reserve on a member's roomiest disk, if it is less than ample."""

    room_bytes: int
    reserve_bytes: int
    is_nearly_full: bool
