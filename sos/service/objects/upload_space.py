"""Refuses a body that cannot fit before it is read, and reports a store that is too full for it.

A client chooses the size that it announces, so a refusal alone proves nothing about the store. It
is reported only while the nearly full members are enough to explain it.
"""

import asyncio
from typing import Final

from msgspec import Struct

from sos.base.errors import BodyDoesNotFit
from sos.base.limits import OBJECT_BYTES_MAX
from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.text.units import format_bytes
from sos.catalog.schema.model import BlobId
from sos.service.objects.encoder import Encoder
from sos.service.replicas.peers import MemberAddresses
from sos.shared.redundancy import Scheme

_REPORT_DELAY_S: Final = 5.0  # A disk can refuse a body before its member has reported its space.
_MARGIN: Final = 1.03  # A file is larger than its body.


class NewBlob(Struct, frozen=True):
    blob: BlobId
    size_bytes: int | None
    scheme: Scheme | None


def does_not_fit(size_bytes: int) -> BodyDoesNotFit:
    return BodyDoesNotFit(f"too few disks have room for {format_bytes(size_bytes)}")


class UploadSpace:
    """Compares one gateway's new blobs with the room that the members have reported."""

    def __init__(self, members: MemberAddresses, encoder: Encoder | None) -> None:
        self._members = members
        self._encoder = encoder
        self._refused: tuple[NewBlob, float] | None = None  # The last one, and its time.

    def check(self, new: NewBlob) -> None:
        """Raise BodyDoesNotFit if the blob fits neither as replicas nor as fragments."""
        if new.size_bytes and not self._fits(new, new.size_bytes):
            self.note_refusal(new)
            raise does_not_fit(new.size_bytes)

    def note_refusal(self, new: NewBlob) -> None:
        self._refused = new, asyncio.get_running_loop().time()

    def report(self) -> RefusedUploads | None:
        """Return the last refusal, until space has been freed."""
        if self._refused is None:
            return None
        new, refused_at = self._refused
        size_bytes = round((new.size_bytes or OBJECT_BYTES_MAX) * _MARGIN)
        if not self._fits(new, size_bytes, only_nearly_full=True):
            size = format_bytes(new.size_bytes) if new.size_bytes else "unknown size"
            reason = f"has refused an upload of {size} for lack of space"
            return RefusedUploads(reason=reason, lacks_space=True, is_nearly_full=True)
        if asyncio.get_running_loop().time() - refused_at > _REPORT_DELAY_S:
            self._refused = None
        return None

    def _fits(self, new: NewBlob, size_bytes: int, *, only_nearly_full: bool = False) -> bool:
        lacking = self._members.without_room_for(size_bytes, only_nearly_full=only_nearly_full)
        if not lacking or self._members.has_quorum_without(lacking):
            return True
        if self._encoder is None or new.scheme is None:
            return False
        fragment_bytes = size_bytes // new.scheme.data
        lacking = self._members.without_room_for(fragment_bytes, only_nearly_full=only_nearly_full)
        return self._encoder.can_encode(new.blob, new.size_bytes or 0, new.scheme, lacking)
