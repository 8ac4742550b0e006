"""Reads the pages that a source sends to a mirror: a snapshot's objects, or its differences."""

from collections.abc import Callable, Iterator
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.limits import LIST_KEYS_MAX, MIB
from sos.catalog.rules.history.log_blocks import changed_keys
from sos.catalog.schema.commands import Position
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.mirroring.mirror_tables import RESENT_BYTES_MAX
from sos.catalog.schema.model import Encryption, ObjectRecord
from sos.catalog.store.reading.views import View
from sos.service.ingest.messages import encode
from sos.service.ingest.records import parts_of, version_of
from sos.service.mirror.bodies import identity_of
from sos.service.mirror.inventory import stored_segments
from sos.service.mirror.messages import Entry, Page
from sos.service.objects.parts import stored_crc64

_PAGE_BYTES: Final = 4 * MIB  # The entry that reaches this size is the last.


class PageQuery(Struct, frozen=True):
    """The differences from ``base`` to ``snapshot``. Without a base, all objects in key order."""

    snapshot: int
    base: int = 0
    cursor: str = ""
    limit: int = LIST_KEYS_MAX  # Counts the rows that are examined.
    has_bodies: bool = True


class PageReader:
    """Reads one page. ``seal`` wraps the data key of an object for the caller."""

    def __init__(
        self,
        view: View,
        bucket_id: int,
        query: PageQuery,
        seal: Callable[[str, ObjectRecord], Encryption],
    ) -> None:
        self._view = view
        self._bucket_id = bucket_id
        self._query = query
        self._seal = seal
        self._cluster_id = view.formation().cluster_id
        self._epoch = view.member_list().epoch

    def read(self) -> Page:
        rows = self._differences() if self._query.base else self._objects()
        entries = []
        size_bytes = 0
        for count, (cursor, entry) in enumerate(rows, start=1):
            if entry is not None:
                entries.append(entry)
                size_bytes += len(encode(entry))
            if count >= self._query.limit or size_bytes >= _PAGE_BYTES:
                return Page(entries=tuple(entries), cursor=cursor)
        return Page(entries=tuple(entries), cursor=None)

    def _objects(self) -> Iterator[tuple[str, Entry | None]]:
        number = self._query.snapshot
        after = self._query.cursor
        for key, record in self._view.objects_at(self._bucket_id, number, after=after):
            yield key, None if record is None else self._entry(key, record)

    def _differences(self) -> Iterator[tuple[str, Entry | None]]:
        """Yield each changed key's cursor, with its entry or None if there is nothing to send.

        Unlike in a user's diff, a new modification time or lock counts as a difference.
        """
        view = self._view
        bucket_id = self._bucket_id
        query = self._query
        after = bytes.fromhex(query.cursor)
        keys = changed_keys(view.scan_rows, bucket_id, query.base, query.snapshot, after)
        for cursor, key in keys:
            entry = None
            if key is not None:
                if record := view.object_at(bucket_id, key, query.snapshot):
                    entry = self._entry(key, record)
                elif view.object_at(bucket_id, key, query.base):
                    entry = Entry(key=key, version=None)
            yield cursor.hex(), entry

    def _entry(self, key: str, record: ObjectRecord) -> Entry:
        sealed = None if record.encryption is None else self._seal(key, record)
        segments = stored_segments(self._view, record)
        crc64 = stored_crc64(segments)
        data = None
        origin = identity_of(self._cluster_id, record, crc64)
        if record.manifest is None and self._query.has_bodies and not self._seems_held(key, record):
            data = segments[0].data if segments else b""
        if sealed is not None:
            record = replace(record, encryption=sealed)
        version = version_of(key, record, parts_of(self._view, record), origin)
        return Entry(key=key, version=version, data=data, crc64=crc64 if record.encryption else b"")

    def _seems_held(self, key: str, record: ObjectRecord) -> bool:
        """Guess whether the target already has an inline body. If not, the target asks for it."""
        view = self._view
        base = self._query.base
        blob = record.blob
        if not base or blob is None or not record.inline:
            return False
        if record.size_bytes <= RESENT_BYTES_MAX:
            old = view.object_at(self._bucket_id, key, base)
            return old is not None and old.blob == blob
        # Without the skipped numbers this is too early, which at worst costs the target a request.
        begun = Position(index=first_index_of(blob), ordinal=0, epoch=self._epoch)
        # A write that was in flight at the base began earlier too, but nothing shares its body.
        return begun.number < base and view.is_inline_body_shared(blob)
