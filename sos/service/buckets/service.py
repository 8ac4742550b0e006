"""Creates, deletes, configures and lists buckets, and lists their keys and versions."""

from collections.abc import Callable, Iterator, Set
from functools import partial

from sos.base.errors import QueueFull
from sos.base.limits import UPLOADS_AT_ONCE_MAX
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import CreateBucket, DeleteBucket, PutBucketSetting, SetVersioning
from sos.catalog.schema.model import (
    CANONICAL_ID,
    AccessKeyId,
    AccountId,
    BucketRecord,
    BucketSetting,
    Versioning,
    account_number,
)
from sos.catalog.schema.results import KeyPage, Rejection, Result, VersionPage, VersionPosition
from sos.catalog.store.listing.list_objects import scan_keys
from sos.catalog.store.listing.list_versions import scan_versions
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.session import CatalogSession, conflict_attempts
from sos.service.feed.waiting_events import keeping_events


class BucketService:
    """The operations on buckets. A method returns a ``Rejection`` if the catalog refuses it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def create(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        settings: tuple[tuple[BucketSetting, bytes], ...] = (),
    ) -> Result:
        """Create ``bucket`` with the given configuration documents."""
        command = CreateBucket(
            access_key=access_key,
            bucket=bucket,
            created_ms=self._clock.wall_ms(),
            settings=settings,
        )
        return await session.propose(command)

    async def delete(self, session: CatalogSession, access_key: AccessKeyId, bucket: str) -> Result:
        """Delete ``bucket`` if it is empty."""
        has_many = session.peek(lambda view: _has_only_many_uploads(view.bucket(bucket)))
        command = DeleteBucket(access_key=access_key, bucket=bucket, abandons_uploads=has_many)
        command = await keeping_events(command, session.peek(View.level), session.read)
        return await session.propose(command)

    async def check(
        self, session: CatalogSession, access_key: AccessKeyId, bucket: str
    ) -> Rejection | None:
        """Return the rejection that any request for ``bucket`` would get now, or None."""

        def query(view: View) -> Rejection | None:
            if not session.lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            found = session.lookups.bucket(view, bucket)
            return Rejection.NO_SUCH_BUCKET if found is None else None

        return await session.check(query)

    async def find(
        self, session: CatalogSession, access_key: AccessKeyId, bucket: str, key: str | None = None
    ) -> BucketRecord | Rejection:
        """Return the bucket's current record.

        A GET or HEAD passes its ``key``. The record's counters may then lack writes to other keys.
        """

        def query(view: View) -> BucketRecord | Rejection:
            if not session.lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            return session.lookups.bucket(view, bucket) or Rejection.NO_SUCH_BUCKET

        return await session.read(query, None if key is None else (bucket, key))

    async def list_all(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        select: Callable[[View], list[BucketRecord]],
    ) -> list[BucketRecord] | Rejection:
        """Return the buckets that ``select`` finds in a current view, if the key is valid."""

        def query(view: View) -> list[BucketRecord] | Rejection:
            if not session.lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            return select(view)

        return await session.read(query)

    async def set_versioning(
        self, session: CatalogSession, access_key: AccessKeyId, bucket: str, versioning: Versioning
    ) -> Result:
        """Enable or suspend versioning."""
        return await session.propose(
            SetVersioning(access_key=access_key, bucket=bucket, versioning=versioning)
        )

    async def put_setting(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        setting: BucketSetting,
        document: bytes | None,
    ) -> Result:
        """Set a configuration document, or remove it if ``document`` is None."""
        command = PutBucketSetting(
            access_key=access_key, bucket=bucket, setting=setting, document=document
        )
        if setting is BucketSetting.NOTIFICATION:
            command = await keeping_events(command, session.peek(View.level), session.read)
        return await session.propose(command)

    async def update_setting(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        setting: BucketSetting,
        change: Callable[[bytes | None], bytes | None],
    ) -> Result:
        """Replace a document with ``change`` of it, atomically. None stands for no document.

        ``change`` runs again after a concurrent change. Raises: QueueFull at the deadline.
        """
        for _ in conflict_attempts(session.slowdown):
            stored = await self.find_setting(session, access_key, bucket, setting)
            if isinstance(stored, Rejection):
                return stored
            command = PutBucketSetting(
                access_key=access_key,
                bucket=bucket,
                setting=setting,
                document=change(stored),
                if_document=stored or b"",
            )
            result = await session.propose(command)
            if result is not Rejection.PRECONDITION_FAILED_IF_MATCH:
                return result
        raise QueueFull("too many changes of this bucket's settings are waiting")

    async def find_setting(
        self, session: CatalogSession, access_key: AccessKeyId, bucket: str, setting: BucketSetting
    ) -> bytes | Rejection | None:
        """Return a configuration document, or None if it is not configured."""

        def query(view: View) -> bytes | Rejection | None:
            if not session.lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            return self._setting(session, view, bucket, setting)

        return await session.read(query)

    async def find_accounts(
        self, session: CatalogSession, access_key: AccessKeyId, names: Set[str]
    ) -> frozenset[str] | Rejection:
        """Return the ``names`` that are the canonical id or number of root or another account."""

        def query(view: View) -> frozenset[str] | Rejection:
            if not session.lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            root = AccountId(view.formation().owner_id)
            of_root = (root, account_number(root))
            return frozenset(name for name in names if name in of_root or _is_account(view, name))

        return await session.read(query)

    async def find_setting_of(
        self, session: CatalogSession, bucket: str, setting: BucketSetting
    ) -> bytes | None:
        """Like ``find_setting``, but check no access key, and return None for a missing bucket."""
        found = await session.read(lambda view: self._setting(session, view, bucket, setting))
        return None if isinstance(found, Rejection) else found

    async def find_cors(self, session: CatalogSession, bucket: str) -> bytes | None:
        """Return the bucket's CORS rules, if it exists and has any. Nothing is authorized."""
        found = await session.read_settings(
            bucket, lambda view: self._setting(session, view, bucket, BucketSetting.CORS)
        )
        return None if isinstance(found, Rejection) else found

    def _setting(
        self, session: CatalogSession, view: View, bucket: str, setting: BucketSetting
    ) -> bytes | Rejection | None:
        record = session.lookups.bucket(view, bucket)
        if record is None:
            return Rejection.NO_SUCH_BUCKET
        if not record.has(setting):
            return None
        return view.setting(record.bucket_id, setting)

    async def list_versions(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after: VersionPosition | None,
        limit: int,
        inspect: Callable[[View, BucketRecord, VersionPage], None] | None = None,
    ) -> VersionPage | Rejection:
        """Return one page of versions and common prefixes after ``after``, from one view.

        ``inspect`` is called with the page in that view.
        """
        scan = partial(scan_versions, prefix=prefix, delimiter=delimiter, after=after, limit=limit)
        return await _list(session, access_key, bucket, scan, inspect)

    async def list_keys(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after: str,
        limit: int,
        is_inside: bool = False,
        inspect: Callable[[View, BucketRecord, KeyPage], None] | None = None,
    ) -> KeyPage | Rejection:
        """Return one page of keys and common prefixes after ``after``, from one view.

        ``scan_keys`` describes ``is_inside``. ``inspect`` is called with the page in its view.
        """
        scan = partial(
            scan_keys,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            limit=limit,
            is_inside=is_inside,
        )
        return await _list(session, access_key, bucket, scan, inspect)


async def _list[Page: (KeyPage, VersionPage)](
    session: CatalogSession,
    access_key: AccessKeyId,
    bucket: str,
    scan: Callable[..., Iterator[Page]],
    inspect: Callable[[View, BucketRecord, Page], None] | None,
) -> Page | Rejection:
    """Run ``scan`` over a bucket until its page is complete."""

    def slices(view: View) -> Iterator[Page | Rejection | None]:
        if not session.lookups.is_valid_key(view, access_key):
            yield Rejection.INVALID_ACCESS_KEY
        elif (record := session.lookups.bucket(view, bucket)) is None:
            yield Rejection.NO_SUCH_BUCKET
        else:
            pages = scan(view.transaction, record.bucket_id, switch=record.switch)
            while (page := next(pages)).is_partial:
                yield None
            if inspect is not None:
                inspect(view, record, page)
            yield page

    return await session.read_in_slices(slices)


def _has_only_many_uploads(bucket: BucketRecord | None) -> bool:
    if bucket is None or bucket.object_count or bucket.version_count:
        return False
    return bucket.upload_count > UPLOADS_AT_ONCE_MAX


def _is_account(view: View, name: str) -> bool:
    """Whether ``name`` is the canonical id or the number of an account."""
    number = account_number(AccountId(name)) if CANONICAL_ID.fullmatch(name) else name
    record = view.account(number)
    return record is not None and name in (record.account, number)
