"""Tracks the blobs that have no valid replica on any member, and the objects that use them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Set
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.base.telemetry import log
from sos.catalog.schema.model import Versioning, VersionNumber

if TYPE_CHECKING:
    from sos.catalog.schema.model import BlobId, BlobRecord, BucketRecord, UploadId
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogClient
    from sos.service.peers import MemberAddresses

# Computes a version's S3 id from the cluster secret (``sos.s3.protocol.version_ids``).
VersionId = Callable[[bytes, VersionNumber], str]

_PAGE: Final = 500  # Rows decoded between two yields to the event loop.
_NAMED_MAX: Final = 16  # The status shows this many. The log lists all.
_LISTED_MAX: Final = 100_000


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
        self._named: frozenset[BlobId] = frozenset()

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
        return [blob.hex() for blob in self.blobs[:_NAMED_MAX]], self._objects[:_NAMED_MAX]

    def note(self, blob: BlobId, record: BlobRecord | None) -> None:
        """Update the list from the blob's current record. None means that it is unreferenced."""
        if record is None or self._members.has_any(record.holders):
            self._blobs.pop(blob, None)
        elif blob not in self._blobs and len(self._blobs) < _LISTED_MAX:
            self._blobs[blob] = None
            log.error("scrub.blob.damaged", blob=blob.hex(), bytes=record.size_bytes)

    async def find_names(self, *, anew: bool = False) -> None:
        """Scan all keys for the objects that use a lost blob, if the list has changed.

        The catalog has no index from blobs to objects. ``anew`` forces the scan, since objects that
        share a blob come and go, and logs every object again. Raises: Unavailable.
        """
        wanted = frozenset(self._blobs)
        if wanted == self._named and not anew:
            return
        found: list[str] = []
        logged = frozenset(() if anew else self._objects)
        uploads = await self._find_uploads(wanted) if wanted else set()
        sought = wanted | uploads
        for bucket in self._access.peek(lambda view: view.buckets()) if wanted else ():
            after: tuple[str, int] | None = ("", 0)
            while after is not None:
                versions, after = self._access.peek(
                    partial(_objects, bucket.bucket_id, sought, after)
                )
                found += [self._describe(bucket, key, version, logged) for key, version in versions]
                await asyncio.sleep(0)  # Yield to client requests.
        for upload in sorted(uploads):
            if (name := self._access.peek(partial(_unfinished, upload))) is not None:
                if name not in logged:
                    log.error("scrub.upload.damaged", upload=name)
                found.append(name)
        self._objects, self._named = found, wanted

    def _describe(
        self, bucket: BucketRecord, key: str, version: VersionNumber, logged: Set[str]
    ) -> str:
        """Return the object's display name, and log it unless it is in ``logged``.

        In a versioned bucket the name includes the version, because neither an overwrite nor a
        delete marker releases the lost blob.
        """
        name, fields = f"{bucket.name}/{key}", {"bucket": bucket.name, "key": key}
        if bucket.versioning is not Versioning.NEVER:
            secret = self._access.peek(lambda view: view.formation().token_secret)
            fields["version_id"] = version_id = self._version_id(secret, version)
            name += f" (only its version {version_id})"
        if name not in logged:
            log.error("scrub.object.damaged", **fields)
        return name

    async def _find_uploads(self, wanted: frozenset[BlobId]) -> set[UploadId]:
        """Return the uploads that have a part in ``wanted``. Multipart objects reference them."""
        found: set[UploadId] = set()
        after: bytes | None = b""
        while after is not None:
            uploads, after = self._access.peek(partial(_uploads, wanted, after))
            found |= uploads
            await asyncio.sleep(0)
        return found


def _objects(
    bucket_id: int, wanted: frozenset[BlobId | UploadId], after: tuple[str, int], view: View
) -> tuple[list[tuple[str, VersionNumber]], tuple[str, int] | None]:
    return view.objects_of(bucket_id, wanted, after, _PAGE)


def _unfinished(upload: UploadId, view: View) -> str | None:
    """Return the name that an operator needs to abort ``upload``, or None if it is complete."""
    record = view.upload(upload)
    if record is None:
        return None
    bucket = next((one.name for one in view.buckets() if one.bucket_id == record.bucket_id), None)
    return None if bucket is None else f"{bucket}/{record.key} (unfinished upload {upload.hex()})"


def _uploads(
    wanted: frozenset[BlobId], after: bytes, view: View
) -> tuple[set[UploadId], bytes | None]:
    return view.uploads_with(wanted, after, _PAGE)
