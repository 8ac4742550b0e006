"""Reads the versions of one bucket from a ``Tree``. Its blocking calls run in threads."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

from sos.base.errors import SosError
from sos.catalog.schema.fields import Tags
from sos.host.cpu.shared_thread import SharedThread
from sos.minio.volume.model import Unreadable, VolumeError
from sos.s3.errors import S3Error
from sos.s3.imports import check_version
from sos.service.ingest.messages import WHOLE_BYTES_MAX, NewVersion
from sos.tools.movers.importer.configuration.settings import SourceSettings
from sos.tools.movers.importer.objects.digests import part_count
from sos.tools.movers.importer.report import BucketReport, Kind
from sos.tools.movers.importer.sources.listing import Page, SourceVersion, Unlisted
from sos.tools.movers.importer.sources.local_tree import LocalVersion, Tree, explain
from sos.tools.movers.importer.sources.source import SourceBucket, merge_headers
from sos.tools.transfer.s3_client import Download
from sos.tools.transfer.s3_replies import S3ClientError

_ANY_ETAG: Final = "0" * 32  # Stands for the ETag that a plain file gets when it is read.
_HISTORIES_MAX: Final = 512  # More than the keys that are copied at once.


class _Opened(NamedTuple):
    found: LocalVersion
    first: bytes
    rest: Iterator[bytes] | None  # None if ``first`` is the whole body.


class LocalBucket(SourceBucket):
    """A bucket in directories."""

    advice_on_mismatch = (
        ": restore it from a backup, or move its fs.json away if the file was edited outside MinIO"
    )

    def __init__(
        self,
        tree: Tree,
        name: str,
        settings: SourceSettings,
        report: BucketReport,
        *,
        keeps_encryption: bool,
    ) -> None:
        super().__init__(name, settings, report, keeps_encryption=keeps_encryption)
        self.verifies_bodies = tree.verifies_bodies
        self._tree = tree
        self._thread = SharedThread()
        # One file holds all versions of a key, and should not be parsed again for each of them.
        self._history = lru_cache(_HISTORIES_MAX)(self._read_history)

    def can_store(self, found: LocalVersion) -> bool:
        """Report what a copy would lose, by its metadata. Return False if it cannot be stored."""
        version = found.listed
        if found.obstacle:
            self._report.problem(Kind.UNREADABLE, found.obstacle, version.key, version.version_id)
            return False
        headers = merge_headers((_raw(name), _raw(text)) for name, text in found.headers.items())
        try:
            described = NewVersion(
                key=version.key,
                origin=version.origin,
                follows=None,
                modified_ms=version.modified_ms,
                is_null=version.is_null,
                is_marker=version.is_marker,
                size_bytes=version.size_bytes,
                etag=version.etag or _ANY_ETAG,
                headers=self._stored_headers(version, headers),
                tags=self._accepted_tags(version, found.tags.items()),
                lock=self._lock(version, headers),
                kms_label=self.kms.label(headers),
            )
            check_version(described)
        except (S3Error, ValueError) as error:
            message = f"SOS does not accept it ({error}): change it in MinIO"
            self._report.problem(Kind.REFUSED, message, version.key, version.version_id)
            return False
        return True

    async def version_pages(self, page_size: int) -> AsyncGenerator[Page]:
        self._history.cache_clear()
        walk = self._tree.walk(self.name)
        while found := await _in_thread(lambda: list(islice(walk, page_size))):
            versions = [entry.listed for entry in found if isinstance(entry, LocalVersion)]
            yield Page(versions, [], [entry for entry in found if isinstance(entry, Unlisted)])

    async def versions_of(self, key: str) -> AsyncGenerator[SourceVersion]:
        for found in await _in_thread(lambda: self._tree.versions(self.name, key)):
            if found.obstacle:  # MinIO lists it differently, so its copy would look deleted.
                raise S3ClientError(found.obstacle)
            yield found.listed

    async def exists(self, key: str) -> bool:
        return bool([version async for version in self.versions_of(key)])

    async def is_gone(self, version: SourceVersion) -> bool:
        """A changed file does not count as gone, so that the import reports it as not copied."""
        try:
            return not await self.exists(version.key)
        except S3ClientError:
            return False

    async def served_etag(self, version: SourceVersion) -> str:
        return version.etag

    async def has_etag(self, version: SourceVersion, etag: str) -> bool:
        """A plain file has no ETag, and is compared by its size and time."""
        return version.etag in ("", etag)

    @asynccontextmanager
    async def download(
        self, version: SourceVersion, *, trusts_etag: bool
    ) -> AsyncIterator[Download]:
        found, first, rest = await self._open(version)
        etag = version.etag
        if trusts_etag and not etag:  # The cluster verifies a plain file against this MD5.
            md5 = hashlib.md5(usedforsecurity=False)
            async for chunk in _chunks(first, rest):
                md5.update(chunk)
            etag = md5.hexdigest()
            if rest is not None:
                found, first, rest = await self._open(version)
        headers = {**found.headers, "etag": etag, "x-amz-tagging-count": str(len(found.tags))}
        yield Download(
            status=200,
            headers=headers,
            raw_headers=[(_raw(name), _raw(text)) for name, text in headers.items()],
            size=version.size_bytes,
            chunks=_chunks(first, rest),
        )

    def _open(self, version: SourceVersion) -> Awaitable[_Opened]:
        """Read all of a small body, or else its first block, to save thread switches."""

        def read_small() -> _Opened:
            found = self._find(version)
            return _Opened(found, b"".join(found.read()), None)

        def read_first() -> _Opened:
            found = self._find(version)
            blocks = found.read()
            return _Opened(found, next(blocks, b""), blocks)

        if version.size_bytes <= WHOLE_BYTES_MAX:
            return _explained(self._thread.run(read_small))
        return _in_thread(read_first)

    async def part_sizes(self, version: SourceVersion, etag: str) -> tuple[int, ...]:
        if not part_count(etag):
            return ()
        return (await self._look_up(version)).part_sizes

    async def tags(self, version: SourceVersion) -> Tags:
        found = await self._look_up(version)
        return self._accepted_tags(version, found.tags.items())

    async def _lock_headers(self, version: SourceVersion) -> Mapping[str, str]:
        return (await self._look_up(version)).headers

    def _look_up(self, version: SourceVersion) -> Awaitable[LocalVersion]:
        return _explained(self._thread.run(lambda: self._find(version)))

    def _read_history(self, key: str) -> dict[str, LocalVersion]:
        return {
            version.listed.version_id: version for version in self._tree.versions(self.name, key)
        }

    def _find(self, version: SourceVersion) -> LocalVersion:
        found = self._history(version.key).get(version.version_id)
        if found is None or found.listed.origin != version.origin:
            raise SosError("it changed after it was listed: stop its writer, and import again")
        if found.obstacle:
            raise SosError(found.obstacle)
        return found


def _in_thread[Result](call: Callable[[], Result]) -> Awaitable[Result]:
    return _explained(asyncio.to_thread(call))


async def _explained[Result](reading: Awaitable[Result]) -> Result:
    try:
        return await reading
    except SosError as error:
        if isinstance(error, VolumeError) and not isinstance(error, Unreadable):
            raise  # An inaccessible drive stops the bucket's import, and is no loss of data.
        raise S3ClientError(explain(error)) from error


async def _chunks(first: bytes, rest: Iterator[bytes] | None) -> AsyncIterator[bytes]:
    yield first
    while rest and (block := await _in_thread(lambda: next(rest, None))) is not None:
        yield block


def _raw(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
