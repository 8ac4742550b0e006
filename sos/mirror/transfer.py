"""Stages one round: reads its pages, and stores or shares the body of each changed object.

The target validates every record and setting. It checks plaintext against its ETag and checksum,
and ciphertext against a CRC.

The source gives each stored body an identity (``NewVersion.origin``), and the target skips a body
whose identity it already has. The objects of an adopted bucket have no identities yet, so its first
round accepts an equal size, ETag and checksum instead.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from copy import replace
from functools import partial
from itertools import pairwise
from typing import Final
from weakref import WeakValueDictionary

from sos.base.checksum import crc64nvme
from sos.base.concurrency import Batcher, task_group
from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Corruption, Unavailable
from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.rules.buckets.encryption_default import requires_encryption
from sos.catalog.rules.mirror.reads import find_body
from sos.catalog.schema.mirroring.mirror_tables import RESENT_BYTES_MAX
from sos.catalog.schema.mirroring.mirrors import (
    STAGED_MAX,
    MirrorRecord,
    SharedObject,
    StageChanges,
)
from sos.catalog.schema.model import EncryptionMode, ObjectRecord
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.encryption import stored_size
from sos.catalog.store.reading.views import View
from sos.mirror.client import Arguments, MirrorError, mirror_name, quoted
from sos.mirror.findings import Blocked, Finding, require_accepted
from sos.mirror.link import Link
from sos.s3.errors import S3Error
from sos.s3.imports import check_version
from sos.service.ingest.messages import WHOLE_BYTES_MAX, NewVersion, Status
from sos.service.ingest.operator import OperatorAuthorization
from sos.service.mirror.bodies import DIGEST_RANGE_BYTES, HINT_BYTES, range_digest
from sos.service.mirror.inventory import stored_segments
from sos.service.mirror.messages import PROTOCOL_LEVEL, Entry, Page, RangeDigest
from sos.service.objects.parts import Segment
from sos.service.objects.server_side_copy import one_piece

_Chunks = AsyncIterator[bytes | memoryview]

_PAGES_AHEAD: Final = 2
# This many objects fit into one command, even with the largest metadata and tags.
_SHARED_MAX: Final = 64
_FINDINGS: Final = {
    Status.NO_MASTER_KEY: Finding.NO_MASTER_KEY,
    Status.QUOTA_EXCEEDED: Finding.TARGET_FULL,
    Status.NOT_FOUND: Finding.TARGET_UNAVAILABLE,
}


class Transfer:
    """One attempt to stage the open round. It skips what earlier attempts have staged.

    The mirror's bucket does not change while a round is open, so reads of the local catalog do not
    have to wait for the leader.
    """

    def __init__(self, link: Link, mirror: MirrorRecord, view: View) -> None:
        bucket = view.bucket(mirror.bucket)
        staging = view.bucket(mirror.staging)
        if mirror.round is None or bucket is None or staging is None:
            raise Unavailable("the mirror has changed during the round")
        self._link = link
        self._target = link.target
        self._catalog = link.target.catalog
        self._mirror = mirror
        self._round = mirror.round
        self._bucket = bucket
        self._staging = staging
        self._encrypts = requires_encryption(view, bucket)  # An adopted bucket can have a default.
        self._session = link.target.services.sessions.for_request(
            OperatorAuthorization(staging.name)
        )
        self._stage = partial(StageChanges, bucket=bucket.name, round_id=mirror.round.round_id)
        self._snapshot: Arguments = {
            "mirror": mirror_name(view, mirror),
            "lineage": mirror.round.state.lineage.decode(),
            "snapshot": mirror.round.state.position,
        }
        self._shares: Batcher[SharedObject, bool] = Batcher()
        self._body_locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

    async def run(self, first_page: Page | None) -> None:
        """Stage several pages at once, and record their cursors in order.

        A later attempt resumes at the recorded cursor, so a cursor is recorded only after its page
        and all earlier pages have been staged.
        """
        started: asyncio.Queue[tuple[asyncio.Task[None], str | None]] = asyncio.Queue(_PAGES_AHEAD)

        async def record_cursors() -> None:
            while True:
                staging, cursor = await started.get()
                await staging
                if cursor is None:
                    return
                require_accepted(await self._catalog.propose(self._stage(cursor=cursor.encode())))

        async with (
            self._shares.serving(self._share, parallel=4, count_max=_SHARED_MAX),
            task_group() as tasks,
        ):
            tasks.create_task(record_cursors())
            cursor: str | None = self._round.cursor.decode()
            with_bodies = not self._bucket.object_count
            while cursor is not None:
                page = first_page or await self._read_page(cursor, with_bodies)
                first_page = None
                _check_page(page, cursor, is_ordered=self._round.is_full)
                changed = self._catalog.peek(partial(self._changed, page))
                # In a full comparison, the next page includes small bodies only if at least half of
                # this page's bodies were missing.
                with_bodies = 2 * sum(not has_body for _, has_body in changed) >= len(page.entries)
                staging = tasks.create_task(self._stage_page(page, cursor, changed))
                cursor = page.cursor
                await started.put((staging, cursor))

    async def _read_page(self, cursor: str, with_bodies: bool) -> Page:
        arguments = {**self._snapshot, "cursor": cursor or None, "x-level": PROTOCOL_LEVEL}
        if self._mirror.base is not None and not self._round.is_full:
            arguments["base"] = self._mirror.base.position
        elif not with_bodies:
            arguments["bodies"] = 0
        return await self._link.client.call(Page, "GET", self._bucket.name, arguments)

    def _changed(self, page: Page, view: View) -> list[tuple[Entry, bool]]:
        """Return the entries to stage, each with whether the key already has the right body."""
        changed = []
        for entry in page.entries:
            version = entry.version
            if version is None or view.object(self._staging.bucket_id, entry.key):
                continue  # The key is deleted, or an earlier attempt has staged it.
            local = view.object(self._bucket.bucket_id, entry.key)
            if local is None or local.is_marker or not _same_encryption(local, version):
                changed.append((entry, False))
            elif local.origin is None or local.origin.digest != version.origin:
                # The objects of an adopted bucket have no identities yet, so compare their digests.
                changed.append((entry, self._mirror.base is None and _same_digests(local, version)))
            elif _metadata(local) != _metadata(version):
                changed.append((entry, True))
        return changed

    async def _stage_page(self, page: Page, after: str, changed: list[tuple[Entry, bool]]) -> None:
        """Stage the changes and deletions of the page that follows the key ``after``."""
        async with task_group() as tasks:
            for entry, has_body in changed:
                tasks.create_task(self._stage_object(entry, has_body))
            await self._delete([entry.key for entry in page.entries if entry.version is None])
            if self._round.is_full:
                await self._delete_unlisted(page, after)

    async def _delete_unlisted(self, page: Page, after: str) -> None:
        """Stage the deletion of each local key in the page's range that the source does not list.

        A full comparison lists only the keys that exist, so a deletion shows as a gap. The page
        covers the keys after ``after``, up to and including its cursor. The last page has no
        cursor, and covers all remaining keys. Keys outside this range belong to other pages, and
        must not be deleted here.
        """
        listed = {entry.key for entry in page.entries}
        end = page.cursor
        list_keys = partial(View.list_keys, bucket_id=self._bucket.bucket_id, limit=STAGED_MAX)
        while end is None or after < end:
            listing = self._catalog.peek(partial(list_keys, after=after))
            keys = [record.key for record in listing.objects if end is None or record.key <= end]
            await self._delete([key for key in keys if key not in listed])
            if not listing.truncated or listing.last is None:
                return
            after = listing.last
            await asyncio.sleep(0)  # Yield the event loop to client requests.

    async def _delete(self, keys: list[str]) -> None:
        """Stage deletions. They take effect when the round is committed."""
        for start in range(0, len(keys), STAGED_MAX):
            command = self._stage(deleted=tuple(keys[start : start + STAGED_MAX]))
            require_accepted(await self._catalog.propose(command))

    async def _stage_object(self, entry: Entry, has_body: bool) -> None:
        version = entry.version
        assert version is not None
        _check_object(entry.key, version)
        if has_body and await self._shares.submit(_shared(version, keeps_body=True)):
            return
        if entry.data is not None or not version.size_bytes:
            async with self._target.writes:
                await self._store(entry, version, one_piece(entry.data or b""))
        elif version.size_bytes <= RESENT_BYTES_MAX:
            await self._fetch(entry, version)
        else:
            await self._share_or_fetch(entry, version)

    async def _share_or_fetch(self, entry: Entry, version: NewVersion) -> None:
        """Share a body that the target already has, or else fetch it.

        The lock makes the first of several new keys with one body fetch it, so that the others can
        share it.
        """
        find = partial(find_body, mirror=self._mirror, identity=version.origin)
        async with self._body_locks.setdefault(version.origin, asyncio.Lock()):
            local = await self._catalog.read(find)
            is_usable = local is not None and _same_encryption(local, version)
            lacks_encryption = self._encrypts and local is not None and local.encryption is None
            if not is_usable or lacks_encryption:
                await self._fetch(entry, version)
                return
        if not await self._shares.submit(_shared(version, keeps_body=False)):
            await self._fetch(entry, version)

    async def _share(self, objects: list[SharedObject]) -> list[bool]:
        """Stage objects without their bytes. Return for each whether that was possible."""
        result = await self._catalog.propose(self._stage(shared=tuple(objects)))
        if result not in (Rejection.NO_SUCH_SOURCE_KEY, Rejection.SOURCE_IN_CLEAR):
            require_accepted(result)
            return [True] * len(objects)
        # One object without a usable body rejects the whole batch, so retry each object alone.
        return [len(objects) > 1 and all(await self._share([shared])) for shared in objects]

    async def _fetch(self, entry: Entry, version: NewVersion) -> None:
        """Stage an object with its bytes, from an equal local body or else from the source."""
        sizes = [part.size_bytes for part in version.parts] or [version.size_bytes]
        size_bytes = sum(map(stored_size, sizes) if version.ciphertext else sizes)
        arguments = {**self._snapshot, "key": entry.key}
        body = self._link.client.body(self._bucket.name, arguments, size_bytes)
        try:
            async with self._link.fetching(size_bytes), aclosing(body):
                if await self._copy_locally(entry, version, arguments):
                    return
                if size_bytes > WHOLE_BYTES_MAX:
                    await self._store(entry, version, body)
                else:  # Read a small body first, so that no replica waits for the source's network.
                    data = b"".join([chunk async for chunk in body])
                    await self._store(entry, version, one_piece(data))
        except MirrorError as error:
            if error.code == "InternalError":  # The source has lost the body.
                raise _failure(entry.key, str(error)) from error
            raise

    async def _copy_locally(self, entry: Entry, version: NewVersion, arguments: Arguments) -> bool:
        """Store the object from a local body with equal bytes, and return whether there was one.

        The hint in the identity finds a candidate, and SHA-256 digests from both sides confirm it.
        """
        if self._mirror.base is None or version.ciphertext is not None:
            return False
        segments = self._catalog.peek(partial(self._similar_body, version))
        if not segments:
            return False
        reader = self._target.services.reader
        ask = partial(self._link.client.call, RangeDigest, "GET", self._bucket.name)
        for start in range(0, version.size_bytes, DIGEST_RANGE_BYTES):
            try:
                ours = await range_digest(reader, segments, start)
            except Corruption, Unavailable:
                return False
            if ours != await ask({**arguments, "start": start}, "sos-mirror-digest"):
                return False
        async with await reader.open_segments(segments) as chunks:
            await self._store(entry, version, chunks)
        return True

    def _similar_body(self, version: NewVersion, view: View) -> list[Segment]:
        local = find_body(view, self._mirror, version.origin[:HINT_BYTES])
        if local is None or local.encryption is not None or local.size_bytes != version.size_bytes:
            return []
        return stored_segments(view, local)

    async def _store(self, entry: Entry, version: NewVersion, chunks: _Chunks) -> None:
        if version.ciphertext is not None:  # Ingest verifies only the digests of plaintext.
            version = await self._rewrapped(version)
            chunks = _verified(entry, chunks)
        elif self._encrypts:
            version = replace(version, needs_encryption=True)
        ingest = self._target.services.ingest
        outcome = await ingest.store(self._session, self._staging, version, chunks)
        if outcome.status not in (Status.DONE, Status.UNCHANGED):
            finding = _FINDINGS.get(outcome.status, Finding.OBJECT_FAILED)
            raise _failure(entry.key, outcome.reason, finding)

    async def _rewrapped(self, version: NewVersion) -> NewVersion:
        """Wrap an SSE-S3 data key with the target's master key. Raises: NoMasterKey.

        The source sends the data key wrapped with a key that is derived from the mirror's secret
        key.
        """
        assert version.ciphertext is not None
        sealed = version.ciphertext.encryption
        if sealed.mode is EncryptionMode.SSE_C:
            return version
        key_id = await self._target.services.keys.master_key_id()
        try:
            data_key = self._link.client.sealing_key.unwrap(sealed.wrapped_key)
        except MasterKeyUnavailable as error:
            raise _failure(version.key, "its data key is not sealed to the mirror's key") from error
        wrapped = self._target.master_keys.wrap(key_id, data_key)
        encryption = sealed._replace(key_id=key_id, wrapped_key=wrapped.ciphertext)
        return replace(version, ciphertext=replace(version.ciphertext, encryption=encryption))


async def _verified(entry: Entry, chunks: _Chunks) -> _Chunks:
    crc64 = 0
    async for chunk in chunks:
        crc64 = crc64nvme(chunk, crc64)
        yield chunk
    if crc64.to_bytes(8) != entry.crc64:
        raise _failure(entry.key, "the body differs from its checksum")


def _failure(key: str, reason: str, finding: Finding = Finding.OBJECT_FAILED) -> Blocked:
    return Blocked(finding, f'cannot copy "{quoted(key)}": {quoted(reason)}')


def _check_page(page: Page, after: str, *, is_ordered: bool) -> None:
    """Raise MirrorError if a page has an invalid key, does not advance, or is out of order.

    The order matters in a full comparison, where ``_delete_unlisted`` deletes the local keys in the
    page's range that the page does not list. A page that is out of order would delete the wrong
    keys.
    """
    keys = [entry.key for entry in page.entries]
    end = page.cursor
    texts = keys if end is None else [*keys, end]
    has_valid_keys = all(0 < len(text.encode()) <= KEY_BYTES_MAX for text in texts)
    is_valid = end != after and has_valid_keys
    if is_ordered:
        keys.insert(0, after)
        is_ascending = all(earlier < later for earlier, later in pairwise(keys))
        is_within_range = end is None or keys[-1] <= end
        is_valid = is_valid and is_ascending and is_within_range
    if not is_valid:
        raise MirrorError("the source sent an invalid page")


def _check_object(key: str, version: NewVersion) -> None:
    if version.key != key or version.is_marker or version.acl or version.owner:
        raise _failure(key, "the source sent an invalid record")
    try:
        check_version(version)
    except (ValueError, S3Error) as error:
        raise _failure(key, str(error)) from error


def _metadata(record: ObjectRecord | NewVersion) -> tuple[object, ...]:
    return (
        record.modified_ms,
        record.etag,
        record.headers,
        record.tags,
        record.lock,
        record.checksum,
    )


def _same_digests(local: ObjectRecord, version: NewVersion) -> bool:
    ours = local.size_bytes, local.etag, local.checksum, local.part_count
    return ours == (version.size_bytes, version.etag, version.checksum, len(version.parts))


def _same_encryption(local: ObjectRecord, version: NewVersion) -> bool:
    """Whether the local body is encrypted as ``version`` requires.

    A local SSE-S3 body also matches an unencrypted version, because the target may encrypt by
    default.
    """
    theirs = None if version.ciphertext is None else version.ciphertext.encryption
    if local.encryption is not None and local.encryption.mode is EncryptionMode.SSE_S3:
        ours = EncryptionMode.SSE_S3, local.encryption.kms_label
        return theirs is None or (theirs.mode, theirs.kms_label) == ours
    return local.encryption == theirs


def _shared(version: NewVersion, *, keeps_body: bool) -> SharedObject:
    return SharedObject(
        key=version.key,
        identity=version.origin,
        modified_ms=version.modified_ms,
        etag=version.etag,
        headers=version.headers,
        tags=version.tags,
        lock=version.lock,
        checksum=version.checksum,
        keeps_body=keeps_body,
    )
