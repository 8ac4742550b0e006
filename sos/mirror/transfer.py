"""Stages one round: reads its pages, and stores or shares the body of each changed object.

The target validates every record and setting. It checks plaintext against its ETag and checksum,
and ciphertext against a CRC. A full comparison goes by identities. Only the first round of an
adopted bucket accepts an equal size, ETag and checksum instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final
from weakref import WeakValueDictionary

from sos.base.checksum import crc64nvme
from sos.base.concurrency import Batcher, task_group
from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Corruption, Unavailable
from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.rules.encryption_default import requires_encryption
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
from sos.catalog.store.views import View
from sos.mirror.client import Arguments, MirrorError, mirror_name, quoted
from sos.mirror.findings import Blocked, Finding, require_accepted
from sos.mirror.link import Link
from sos.s3.errors import S3Error
from sos.s3.imports import check_version
from sos.service.ingest.messages import WHOLE_BYTES_MAX, NewVersion, Status
from sos.service.ingest.operator import OperatorAuthorization
from sos.service.mirror.bodies import DIGEST_RANGE_BYTES, HINT_BYTES, range_digest
from sos.service.mirror.inventory import stored_segments
from sos.service.mirror.messages import Entry, Page, RangeDigest
from sos.service.objects.parts import Segment
from sos.service.objects.server_side_copy import one_piece

_Chunks = AsyncIterator[bytes | memoryview]

_PAGES_AHEAD: Final = 2
_SHARED_MAX: Final = 64  # With the largest metadata and tags, these fit into one command.
_FINDINGS: Final = {
    Status.NO_MASTER_KEY: Finding.NO_MASTER_KEY,
    Status.QUOTA_EXCEEDED: Finding.TARGET_FULL,
    Status.NOT_FOUND: Finding.TARGET_UNAVAILABLE,
}


class Transfer:
    """One attempt to stage the open round. It skips what earlier attempts have staged.

    The mirror's bucket does not change while a round is open, so local reads need no barrier.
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
        """Stage several pages at once, and record their cursors in order."""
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
                # A comparison asks for small bodies only where most of them are missing.
                with_bodies = 2 * sum(not is_held for _, is_held in changed) >= len(page.entries)
                staging = tasks.create_task(self._stage_page(page, cursor, changed))
                cursor = page.cursor
                await started.put((staging, cursor))

    async def _read_page(self, cursor: str, with_bodies: bool) -> Page:
        arguments = {**self._snapshot, "cursor": cursor or None}
        if self._mirror.base is not None and not self._round.is_full:
            arguments["base"] = self._mirror.base.position
        elif not with_bodies:
            arguments["bodies"] = 0
        return await self._link.client.call(Page, "GET", self._bucket.name, arguments)

    def _changed(self, page: Page, view: View) -> list[tuple[Entry, bool]]:
        """Return the objects to stage, each with whether its key has the right body already."""
        changed = []
        for entry in page.entries:
            if (version := entry.version) is None or view.object(
                self._staging.bucket_id, entry.key
            ):
                continue
            held = view.object(self._bucket.bucket_id, entry.key)
            if held is None or held.is_marker or not _same_encryption(held, version):
                changed.append((entry, False))
            elif held.origin is None or held.origin.digest != version.origin:
                # An adopted bucket has no identities yet, so its digests decide.
                changed.append((entry, self._mirror.base is None and _same_digests(held, version)))
            elif _metadata(held) != _metadata(version):
                changed.append((entry, True))
        return changed

    async def _stage_page(self, page: Page, after: str, changed: list[tuple[Entry, bool]]) -> None:
        async with task_group() as tasks:
            for entry, is_held in changed:
                tasks.create_task(self._stage_object(entry, is_held))
            await self._delete([entry.key for entry in page.entries if entry.version is None])
            if self._round.is_full:
                await self._delete_unlisted(page, after)

    async def _delete_unlisted(self, page: Page, after: str) -> None:
        """Delete the target's keys that a page of the source's listing has passed over."""
        listed = {entry.key for entry in page.entries}
        end = page.cursor
        list_keys = partial(View.list_keys, bucket_id=self._bucket.bucket_id, limit=STAGED_MAX)
        while end is None or after < end:
            local = self._catalog.peek(partial(list_keys, after=after))
            keys = [one.key for one in local.objects if end is None or one.key <= end]
            await self._delete([key for key in keys if key not in listed])
            if not local.truncated or local.last is None:
                return
            after = local.last
            await asyncio.sleep(0)  # Let requests run.

    async def _delete(self, keys: list[str]) -> None:
        for start in range(0, len(keys), STAGED_MAX):
            command = self._stage(deleted=tuple(keys[start : start + STAGED_MAX]))
            require_accepted(await self._catalog.propose(command))

    async def _stage_object(self, entry: Entry, is_held: bool) -> None:
        version = entry.version
        assert version is not None
        _check_object(entry.key, version)
        if is_held and await self._shares.submit(_shared(version, keeps_body=True)):
            return
        if entry.data is not None or not version.size_bytes:
            async with self._target.writes:
                await self._store(entry, version, one_piece(entry.data or b""))
        elif version.size_bytes <= RESENT_BYTES_MAX:
            await self._fetch(entry, version)
        else:
            await self._share_or_fetch(entry, version)

    async def _share_or_fetch(self, entry: Entry, version: NewVersion) -> None:
        """Of several new keys with one body, the first fetches it and the others share it."""
        find = partial(find_body, mirror=self._mirror, identity=version.origin)
        async with self._body_locks.setdefault(version.origin, asyncio.Lock()):
            held = await self._catalog.read(find)
            is_usable = held is not None and _same_encryption(held, version)
            if not is_usable or (self._encrypts and held and held.encryption is None):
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
        return [len(objects) > 1 and all(await self._share([one])) for one in objects]

    async def _fetch(self, entry: Entry, version: NewVersion) -> None:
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
                else:  # No replica waits for the network.
                    data = b"".join([chunk async for chunk in body])
                    await self._store(entry, version, one_piece(data))
        except MirrorError as error:
            if error.code == "InternalError":  # The source has lost the body.
                raise _failure(entry.key, str(error)) from error
            raise

    async def _copy_locally(self, entry: Entry, version: NewVersion, arguments: Arguments) -> bool:
        """Store an object from equal bytes on the target, if SHA-256 proves that there are any."""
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
            except (Corruption, Unavailable):
                return False
            if ours != await ask({**arguments, "start": start}, "sos-mirror-digest"):
                return False
        async with await reader.open_segments(segments) as chunks:
            await self._store(entry, version, chunks)
        return True

    def _similar_body(self, version: NewVersion, view: View) -> list[Segment]:
        held = find_body(view, self._mirror, version.origin[:HINT_BYTES])
        if held is None or held.encryption is not None or held.size_bytes != version.size_bytes:
            return []
        return stored_segments(view, held)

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
        """Put a sealed data key under the target's master key. Raises: NoMasterKey."""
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
    """A listing that is out of order would make the comparison delete the wrong keys."""
    keys = [entry.key for entry in page.entries]
    end = page.cursor
    texts = keys if end is None else [*keys, end]
    is_valid = end != after and all(0 < len(text.encode()) <= KEY_BYTES_MAX for text in texts)
    if is_ordered:
        keys.insert(0, after)
        is_valid &= all(a < b for a, b in pairwise(keys)) and (end is None or keys[-1] <= end)
    if not is_valid:
        raise MirrorError("the source sent an invalid page")


def _check_object(key: str, version: NewVersion) -> None:
    if version.key != key or version.is_marker or version.acl or version.owner:
        raise _failure(key, "the source sent an invalid record")
    try:
        check_version(version)
    except (ValueError, S3Error) as error:
        raise _failure(key, str(error)) from error


def _metadata(one: ObjectRecord | NewVersion) -> tuple[object, ...]:
    return one.modified_ms, one.etag, one.headers, one.tags, one.lock, one.checksum


def _same_digests(held: ObjectRecord, version: NewVersion) -> bool:
    ours = held.size_bytes, held.etag, held.checksum, held.part_count
    return ours == (version.size_bytes, version.etag, version.checksum, len(version.parts))


def _same_encryption(held: ObjectRecord, version: NewVersion) -> bool:
    """Whether ``held`` opens with the same key. The target may add SSE-S3 by its own default."""
    theirs = None if version.ciphertext is None else version.ciphertext.encryption
    if held.encryption is not None and held.encryption.mode is EncryptionMode.SSE_S3:
        return theirs is None or theirs.mode is EncryptionMode.SSE_S3
    return held.encryption == theirs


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
