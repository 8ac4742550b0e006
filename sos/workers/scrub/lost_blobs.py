"""Tracks the blobs with no valid replica or too few fragments, and the objects that use them."""

from collections.abc import Callable, Set
from typing import TYPE_CHECKING, Final

from sos.base.limits import LOST_BLOBS_LISTED_MAX
from sos.base.names.snapshot_names import history_note
from sos.base.reporting.telemetry import log
from sos.catalog.schema.model import BlobId, BlobRecord, Versioning, VersionNumber
from sos.service.replicas.missing_blobs import AffectedObject, affected_objects
from sos.service.replicas.peers import MemberAddresses

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

# Computes a version's S3 id from the cluster secret (``sos.s3.protocol.version_ids``).
VersionId = Callable[[bytes, VersionNumber], str]

_SHOWN_MAX: Final = 16  # The status shows this many blobs and objects. The log lists all.


class LostBlobs:
    """One node's list of lost blobs, which ``note`` keeps current.

    It also finds the names of the affected objects, as an operator has no other way to find them.
    """

    def __init__(
        self, access: CatalogClient, members: MemberAddresses, version_id: VersionId
    ) -> None:
        self._version_id = version_id
        self._access = access
        self._members = members
        self._blobs: dict[BlobId, None] = {}
        self._objects: list[str] = []
        # The blobs that ``_objects`` was computed for.
        self._blobs_at_last_search: frozenset[BlobId] = frozenset()

    def __contains__(self, blob: BlobId) -> bool:
        return blob in self._blobs

    def __len__(self) -> int:
        return len(self._blobs)

    @property
    def blobs(self) -> tuple[BlobId, ...]:
        return tuple(self._blobs)

    @property
    def shown(self) -> tuple[list[str], list[str]]:
        """The first few blob ids in hex, and the first few objects as BUCKET/KEY."""
        return [blob.hex() for blob in self.blobs[:_SHOWN_MAX]], self._objects[:_SHOWN_MAX]

    def note(self, blob: BlobId, record: BlobRecord | None) -> None:
        """Update the list from the blob's current record. None means that it is unreferenced.

        A newly lost blob is listed and logged only while the list is below its size limit. A
        fragment is never listed, because its loss alone damages no object.
        """
        if record is None or record.parent is not None or not self._members.is_lost(record):
            self._blobs.pop(blob, None)
        elif blob not in self._blobs and len(self._blobs) < LOST_BLOBS_LISTED_MAX:
            self._blobs[blob] = None
            log.error("scrub.blob.damaged", blob=blob.hex(), bytes=record.size_bytes)

    async def find_names(self, *, anew: bool = False) -> None:
        """Scan all keys for the objects that use a lost blob, if the list has changed.

        The catalog has no index from blobs to objects. ``anew`` forces the scan, since objects that
        share a blob come and go, and logs every object again. Raises: Unavailable.
        """
        blobs = frozenset(self._blobs)
        if blobs == self._blobs_at_last_search and not anew:
            return
        logged = frozenset(() if anew else self._objects)
        objects = affected_objects(self._access, blobs)
        self._objects = [self._describe(affected, logged) async for affected in objects]
        self._blobs_at_last_search = blobs

    def _describe(self, affected: AffectedObject, logged: Set[str]) -> str:
        """Return the object's display name, and log it unless it is in ``logged``.

        In a versioned bucket the name includes the version, because neither an overwrite nor a
        delete marker releases the lost blob.
        """
        bucket, key, version, upload, snapshots = affected
        name = f"{bucket.name}/{key}"
        fields = {"bucket": bucket.name, "key": key}
        if upload is not None:
            name += f" (unfinished upload {upload.hex()})"
            if name not in logged:
                log.error("scrub.upload.damaged", upload=name)
            return name
        if snapshots is not None:
            name += history_note(snapshots)
            # This has its own event name, because the key's current object may be intact.
            if name not in logged:
                log.error("scrub.history.damaged", snapshots=",".join(snapshots), **fields)
            return name
        if bucket.versioning is not Versioning.NEVER:
            secret = self._access.peek(lambda view: view.formation().token_secret)
            fields["version_id"] = version_id = self._version_id(secret, version)
            name += f" (only its version {version_id})"
        if name not in logged:
            log.error("scrub.object.damaged", **fields)
        return name
