"""Adds metadata and tags to a listing, for MinIO's parameter ``metadata=true``.

An entry shows only what HeadObject and GetObjectTagging would give the caller.
"""

from contextlib import suppress

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.rules.trusted_time import enforced_lock
from sos.catalog.schema.model import BucketRecord, EncryptionMode, ObjectLock, ObjectRecord
from sos.catalog.schema.results import KeyPage, VersionPage
from sos.catalog.store.reading.views import View
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.listing_xml import render_user_metadata, render_user_tags
from sos.s3.documents.object_lock import lock_headers
from sos.s3.exchange import Exchange
from sos.s3.http.cooperative import TimeSlicer
from sos.s3.protocol.conditional import UNCONDITIONAL
from sos.s3.protocol.encryption import encryption_headers
from sos.s3.protocol.metadata import minio_metadata
from sos.s3.routing.operations import HeadObject


class _Listed(Struct, frozen=True):
    """An object of the page. ``version_ids`` are the ways to read it; None is a plain read."""

    key: str
    record: ObjectRecord
    lock: ObjectLock | None
    version_ids: tuple[str | None, ...]


class ListedMetadata:
    """Collects the objects of one page, and then renders what the caller may read of each."""

    def __init__(self, exchange: Exchange, cluster: ClusterInfo, clock: Clock) -> None:
        self._exchange = exchange
        self._cluster = cluster
        self._clock = clock
        self._bucket_id = 0
        self._objects: list[_Listed | None] = []  # None for a delete marker

    def collect(self, view: View, bucket: BucketRecord, page: KeyPage | VersionPage) -> None:
        """Read the records of ``page`` in the view that listed it."""
        self._bucket_id = bucket.bucket_id

        def listed(key: str, record: ObjectRecord | None, *ids: str | None) -> _Listed | None:
            if record is None or record.is_marker:
                return None
            lock = enforced_lock(view, record) if has_lock(bucket) else None
            return _Listed(key, record, lock, ids)

        if isinstance(page, VersionPage):
            self._objects = [
                listed(
                    entry.key,
                    view.visible_version(bucket, entry.key, entry.version),
                    self._cluster.version_id(entry.version),
                    *([None] if is_latest else []),
                )
                for entry, is_latest in zip(page.versions, page.is_latest, strict=True)
            ]
        else:
            self._objects = [
                listed(entry.key, view.visible_object(bucket, entry.key), None)
                for entry in page.objects
            ]

    async def render(self) -> list[str]:
        """Return the additional XML of each entry. Raises: Unavailable, NotAllowed.

        A long policy takes milliseconds for each object, so this yields to the event loop.
        """
        turns = TimeSlicer(self._clock)
        rendered: list[str] = []

        def render_slice(view: View) -> list[str]:
            bucket = self._exchange.session.lookups.bucket(
                view, self._exchange.authorization.bucket
            )
            # The rules of a bucket that was created again say nothing about the listed objects.
            is_same = bucket is not None and bucket.bucket_id == self._bucket_id
            done = []
            for listed in self._objects[len(rendered) :]:
                done.append(self._render(view, listed) if listed and is_same else "")
                if turns.is_due:
                    break
            return done

        while len(rendered) < len(self._objects):
            await turns.yield_if_due()
            rendered += await self._exchange.session.read_again(render_slice)
        return rendered

    def _render(self, view: View, listed: _Listed) -> str:
        metadata = ""
        for version_id in listed.version_ids:
            if (read := self._authorize(view, listed, version_id)) is None:
                continue
            metadata = metadata or self._render_metadata(read, listed)
            if not listed.record.tags:
                break
            if read.may_disclose_tags(listed.record):
                return metadata + render_user_tags(listed.record.tags)
        return metadata

    def _authorize(
        self, view: View, listed: _Listed, version_id: str | None
    ) -> RequestAuthorization | None:
        """Return the authorization of a HeadObject for the object, or None if that is denied."""
        listing = self._exchange.authorization
        head = HeadObject(
            bucket=listing.bucket,
            key=listed.key,
            conditions=UNCONDITIONAL,
            overrides=(),
            shows_checksum=False,
            version_id=version_id,
        )
        with suppress(NotAllowed):
            read = listing.authorize_read(view, self._exchange.session.lookups, head)
            # The view may be newer than the page, and hold another object under this key.
            action = "s3:getobject" if version_id is None else "s3:getobjectversion"
            if read.may_disclose(action, listed.record):
                return read
        return None

    def _render_metadata(self, read: RequestAuthorization, listed: _Listed) -> str:
        record = listed.record
        encryption = record.encryption
        if encryption is not None and encryption.mode is EncryptionMode.SSE_C:
            return ""  # HeadObject needs the customer's key, which a listing does not have.
        metadata = minio_metadata(record.headers)
        if encryption is not None:
            headers = encryption_headers(
                encryption.mode,
                encryption.kms_label,
                None,
                self._cluster.kms_key_for(encryption.kms_label),
            )
            metadata |= {name.title(): text for name, text in headers}
        if listed.lock is not None:
            metadata |= lock_headers(read.disclosed_lock(listed.lock, record))
        return render_user_metadata(metadata)
