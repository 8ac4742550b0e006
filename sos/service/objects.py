"""Objects: put, delete, delete many, copy, and what belongs to a version.

Order of a write (design 5): bytes durable on a write quorum, then one command; its stored result is the answer.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from sos.base.errors import Corruption, NotAllowed
from sos.base.failpoints import hit
from sos.base.limits import COMMIT_S_MAX, INLINE_BYTES_MAX, OBJECT_BYTES_MAX
from sos.catalog.rules.conditions import without_future, write_refusal
from sos.catalog.schema.commands import (
    CopyObject,
    DeleteObject,
    DeleteObjects,
    NewBytes,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
)
from sos.catalog.schema.model import ALWAYS, WriteCondition
from sos.catalog.schema.results import Rejection
from sos.service import invocations
from sos.service.object_reader import SOURCE_REJECTIONS, ObjectReader, find_record, marker_refusal
from sos.service.requests import Found, Target

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from sos.base.clock import Clock
    from sos.blob.reader import BlobReader
    from sos.catalog.schema.commands import DeleteEntry
    from sos.catalog.schema.model import AccessKeyId, BlobRecord, Body, Checksum, ObjectRecord
    from sos.catalog.schema.results import Result
    from sos.catalog.store.views import View
    from sos.service.bodies import BodyStore
    from sos.service.catalog_client import CatalogAccess
    from sos.service.lookups import Lookups
    from sos.service.object_reader import Finding
    from sos.service.peers import MemberAddresses
    from sos.service.requests import (
        CopyRequest,
        Invocation,
        LockRequest,
        PutRequest,
        UploadBody,
        UploadDigests,
    )
    from sos.service.server_side_copy import Copier

_WRITERS_MAX: Final = 4096


class ObjectService(ObjectReader):
    """Use cases about objects: those that write, beside those that read."""

    def __init__(
        self,
        access: CatalogAccess,
        *,
        bodies: BodyStore,
        copier: Copier,
        members: MemberAddresses,
        reader: BlobReader,
        clock: Clock,
        elsewhere: Finding | None = None,
    ) -> None:
        """``elsewhere``: as ``ObjectReader``."""
        super().__init__(access, members=members, reader=reader, elsewhere=elsewhere)
        self._bodies = bodies
        self._copier = copier
        self._clock = clock
        # access key and bucket of writes that were not refused
        self._writers: set[tuple[AccessKeyId, str]] = set()
        self._versioned: set[str] = set()  # buckets whose deletes make markers, as far as is known

    async def check_write(
        self,
        target: Target,
        condition: WriteCondition,
        size_bytes: int | None = None,
        invocation: Invocation | None = None,
    ) -> Rejection | None:
        """Why a write would be refused now, before its body is read; None: go on, apply decides.

        ``size_bytes``: of the body, if known. A small body for a bucket that took the last write
        needs no check, which would cost more than a rejection by apply.

        With an ``invocation``, the condition may fail only because an earlier attempt succeeded.
        It is then left to apply, except on the first attempt of a large upload, which saves the
        transfer.
        """
        writer = (target.access_key, target.bucket)
        is_small = size_bytes is not None and size_bytes <= INLINE_BYTES_MAX
        prefix = invocation and invocations.put_prefix(invocation, target, condition)
        if invocation is not None and (is_small or not invocation.is_first_attempt):
            condition = ALWAYS
        if is_small and condition is ALWAYS and writer in self._writers:
            return None

        def is_repeat(view: View) -> bool:
            return prefix is not None and view.has_invocation(prefix)

        def query(view: View) -> Rejection | None:
            checked = ALWAYS if is_repeat(view) else condition
            return _judge_early(view, self._access.lookups, target, checked)

        try:
            return await self._access.check(query)
        except NotAllowed:
            if prefix is not None and await self._access.read_unauthorized(is_repeat):
                return None  # the proposal returns the saved result or the denial
            raise

    async def check_bucket(self, access_key: AccessKeyId, bucket: str) -> Rejection | None:
        """Why any write into ``bucket`` would be refused now; ``None``: go on."""
        return await self.check_write(Target(access_key=access_key, bucket=bucket, key=""), ALWAYS)

    async def put(self, request: PutRequest, body: UploadBody) -> Result:
        """Store ``body`` under the key; the catalog's result. ``body``'s own errors pass through.

        Raises: Unavailable, OutcomeUnknown.
        """
        target = request.target
        result = await self._bodies.store(
            body, lambda stored, digests: self._propose_put(request, stored, digests)
        )
        if isinstance(result, Rejection):
            self._writers.discard((target.access_key, target.bucket))
        else:
            if len(self._writers) >= _WRITERS_MAX:
                self._writers.clear()
            self._writers.add((target.access_key, target.bucket))
        return result

    def _propose_put(
        self, request: PutRequest, body: Body | None, digests: UploadDigests
    ) -> Coroutine[Any, Any, Result]:
        target, now_ms = request.target, self._clock.wall_ms()
        return self._access.propose(
            PutObject(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                body=body,
                etag=digests.md5.hex(),
                md5=digests.md5,
                modified_ms=now_ms,
                checksum=digests.checksum,
                headers=request.headers,
                condition=request.condition,
                tags=request.tags,
                lock=request.lock,
            ),
            invocations.of_put(request, digests, now_ms),
        )

    async def put_tags(self, target: Target, tags: tuple[tuple[str, str], ...]) -> Result:
        """Replace the tags of the version that the target names; ``Stored``, or the rejection."""
        if tags:
            self._bodies.check_room()
        return await self._access.propose(
            PutObjectTags(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                tags=tags,
                version=target.version,
            )
        )

    async def put_lock(self, request: LockRequest) -> Result:
        """Give a version another retention or legal hold; ``Stored``, or the rejection."""
        target = request.target
        return await self._access.propose(
            PutObjectLock(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                now_ms=self._clock.wall_ms(),
                mode=request.mode,
                until_ms=request.until_ms,
                legal_hold=request.legal_hold,
                bypasses=request.bypasses,
                version=target.version,
            )
        )

    async def put_acl(self, target: Target, acl: str, seen: ObjectRecord) -> Result:
        """Give the version that was ``seen`` another canned ACL; ``Stored``, or the rejection."""
        return await self._access.propose(
            PutObjectAcl(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                acl=acl,
                seen_acl=seen.acl,
                seen_owner=seen.owner,
                version=target.version,
            )
        )

    async def delete(
        self,
        target: Target,
        condition: WriteCondition,
        *,
        bypasses: bool = False,
        invocation: Invocation | None = None,
    ) -> Result:
        """Delete the key, or the version that the target names; an absent one is a success.

        ``bypasses``: also under a retention of GOVERNANCE.
        """

        def command(modified_ms: int) -> DeleteObject:
            return DeleteObject(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                condition=condition,
                modified_ms=modified_ms,
                version=target.version,
                bypasses=bypasses,
            )

        attempt = invocations.of_delete(
            invocation, target, condition, (), bypasses=bypasses, now_ms=self._clock.wall_ms()
        )
        result = await self._propose_delete(target.bucket, command, attempt)
        hit("delete.after_commit")
        return result

    async def delete_many(
        self,
        access_key: AccessKeyId,
        bucket: str,
        entries: tuple[DeleteEntry, ...],
        *,
        bypasses: bool = False,
        invocation: Invocation | None = None,
    ) -> Result:
        """Delete all ``entries`` in one command. ``bypasses``: as ``delete``."""

        def command(modified_ms: int) -> DeleteObjects:
            return DeleteObjects(
                access_key=access_key,
                bucket=bucket,
                entries=entries,
                modified_ms=modified_ms,
                bypasses=bypasses,
            )

        target = Target(access_key, bucket, "")
        attempt = invocations.of_delete(
            invocation, target, ALWAYS, entries, bypasses=bypasses, now_ms=self._clock.wall_ms()
        )
        return await self._propose_delete(bucket, command, attempt)

    async def _propose_delete(
        self,
        bucket: str,
        command: Callable[[int], DeleteObject | DeleteObjects],
        attempt: invocations.Attempt | None,
    ) -> Result:
        """A delete says when it happens only where that makes a delete marker: elsewhere an older release knows it."""
        if bucket not in self._versioned:
            result = await self._access.propose(command(0), attempt)
            if result is not Rejection.DELETE_NEEDS_TIME:
                return result
            if len(self._versioned) >= _WRITERS_MAX:
                self._versioned.clear()
            self._versioned.add(bucket)
        return await self._access.propose(command(self._clock.wall_ms()), attempt)

    async def copy(self, request: CopyRequest) -> Result:
        """Point the key at the source's bytes; source and destination are decided at one log index.

        Bytes that were uploaded in parts, or that need another checksum, are read beforehand: they count only if apply
        still finds that version of the source. Raises: Corruption, if no member has them.
        """
        try:
            return await self._copy(request)
        except NotAllowed as denial:
            attempt = invocations.of_copy(request, self._clock.wall_ms())
            return await self._access.saved_result(attempt, denial)

    async def _copy(self, request: CopyRequest) -> Result:
        self._bodies.check_room()
        if request.algorithm is None:
            await self._check_source(request.source)
            result = await self._propose_copy(request, None, None)
            if result is not Rejection.SOURCE_IN_PARTS:
                return result
        started = self._clock.monotonic()
        while self._clock.monotonic() - started < COMMIT_S_MAX:
            found = await self.find(request.source, with_body=True)
            if isinstance(found, Rejection):
                result = await self._refuse_copy(request, SOURCE_REJECTIONS.get(found, found))
            elif found.record.is_marker:
                result = await self._refuse_copy(request, marker_refusal(request.source))
            else:
                try:
                    result = await self._copy_bytes(request, found)
                except Corruption:
                    if not await self.was_replaced(request.source, found):
                        raise
                    continue
            if result is not Rejection.SOURCE_CHANGED:
                return result
        return Rejection.SOURCE_CHANGED

    async def _refuse_copy(self, request: CopyRequest, rejection: Rejection) -> Result:
        """The answer to a copy whose source is missing; an earlier attempt may still have found it."""
        if request.invocation is None:
            return rejection
        # No version has commit index 0, so apply returns the saved result or a rejection.
        return await self._propose_copy(request, None, 0)

    async def _check_source(self, source: Target) -> None:
        """A copy shares bytes unread, and its client may delete the source after it. Raises: Corruption."""

        def unheld(view: View) -> BlobRecord | None:
            bucket = self._access.lookups.bucket(view, source.bucket)
            record = None if bucket is None else find_record(view, bucket, source)
            if record is None or isinstance(record, Rejection) or record.inline:
                return None  # apply says why not, or has the bytes
            return self.unheld(view, record.blob)

        blob = self._access.peek(unheld) and await self._access.read(unheld)
        if blob is not None and await self.is_lost(blob):
            raise Corruption("no member has the source's bytes")

    async def _copy_bytes(self, request: CopyRequest, found: Found) -> Result:
        """Read the source for its new checksum, and write its bytes anew if they lie in parts."""
        record = found.record
        if record.manifest is not None and record.size_bytes > OBJECT_BYTES_MAX:
            return Rejection.SOURCE_TOO_LARGE
        async with (
            self._copier.turn(record.size_bytes),
            aclosing(self.read(found, 0, record.size_bytes)) as chunks,
        ):
            body = self._copier.body(
                chunks, record.size_bytes, request.algorithm or record.checksum.algorithm
            )
            if record.manifest is None:
                async for _ in body:
                    continue
                digests = body.digests()
                return await self._propose_copy(request, digests.checksum, record.commit_index)
            return await self._bodies.store(
                body,
                lambda stored, digests: self._propose_copy(
                    request,
                    digests.checksum,
                    record.commit_index,
                    NewBytes(body=stored, md5=digests.md5),
                ),
            )

    async def _propose_copy(
        self,
        request: CopyRequest,
        checksum: Checksum | None,
        expected_index: int | None,
        new: NewBytes | None = None,
    ) -> Result:
        target, now_ms = request.target, self._clock.wall_ms()
        return await self._access.propose(
            CopyObject(
                access_key=target.access_key,
                source_bucket=request.source.bucket,
                source_key=request.source.key,
                source_version=request.source.version,
                bucket=target.bucket,
                key=target.key,
                modified_ms=now_ms,
                headers=request.headers,
                checksum=checksum,
                expect_commit_index=expected_index,
                source_condition=without_future(request.source_condition, now_ms),
                condition=request.condition,
                changes_something=request.changes_something,
                tags=request.tags,
                new=new,
                storage_class=request.storage_class,
                lock=request.lock,
            ),
            invocations.of_copy(request, now_ms),
        )


def _judge_early(
    view: View, lookups: Lookups, target: Target, condition: WriteCondition
) -> Rejection | None:
    """The rules that apply uses, on one view; only apply may say yes."""
    if not lookups.may_ask(view, target.access_key):
        return Rejection.INVALID_ACCESS_KEY
    bucket = lookups.bucket(view, target.bucket)
    if bucket is None:
        return Rejection.NO_SUCH_BUCKET
    if condition is ALWAYS:
        return None
    return write_refusal(condition, view.object(bucket.bucket_id, target.key))
