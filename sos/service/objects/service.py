"""Writes and deletes objects, and changes the tags, lock and ACL of a version.

A write first makes its bytes durable on a write quorum, and then proposes one command. The result
of applying that command is the answer.
"""

from typing import Final

from sos.base.errors import NotAllowed
from sos.base.failpoints import hit
from sos.base.limits import INLINE_BYTES_MAX
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.conditions import write_refusal
from sos.catalog.rules.objects.versions import put_quota_refusal
from sos.catalog.rules.task_state import key_refusal
from sos.catalog.schema.commands import (
    DeleteEntry,
    DeleteObject,
    DeleteObjects,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
)
from sos.catalog.schema.model import ALWAYS, AccessKeyId, ObjectRecord, WriteCondition
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.store.reading.views import View
from sos.service.catalog_access import invocations
from sos.service.catalog_access.lookups import Lookups
from sos.service.catalog_access.session import CatalogSession
from sos.service.catalog_access.unless_etag import UnlessETag
from sos.service.encryption.keys import DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.objects.bodies import BodyStore
from sos.service.objects.requests import Invocation, LockRequest, ObjectRef, PutRequest, UploadBody

_CACHE_ENTRIES_MAX: Final = 4096


class ObjectService:
    """The operations that change objects. ``CopyService`` handles copies."""

    def __init__(
        self, *, bodies: BodyStore, keys: DataKeys, encryption: BodyEncryption, clock: Clock
    ) -> None:
        self._bodies = bodies
        self._keys = keys
        self._encryption = encryption
        self._clock = clock
        # The access key and bucket of recent writes that succeeded.
        self._recent_writers: set[tuple[AccessKeyId, str]] = set()

    async def check_write(
        self,
        session: CatalogSession,
        target: ObjectRef,
        condition: WriteCondition,
        size_bytes: int | None = None,
        invocation: Invocation | None = None,
    ) -> Rejection | None:
        """Authorize a write before its body is read, and return its predicted rejection, if any.

        ``size_bytes`` is the size of the body, if known. A small body for a bucket that accepted
        the key's last write skips this check, which would cost more than a rejection by apply. The
        proposal is authorized in any case.

        With an ``invocation``, the condition or the quota may fail only because an earlier attempt
        succeeded. Both are then left to apply, except on the first attempt of a large upload, where
        an early rejection saves the transfer.
        """
        writer = (target.access_key, target.bucket)
        is_small = size_bytes is not None and size_bytes <= INLINE_BYTES_MAX
        prefix = invocations.put_prefix(invocation, target, condition) if invocation else None
        if invocation is not None and (is_small or not invocation.is_first_attempt):
            condition = ALWAYS
            size_bytes = None
        if is_small and condition is ALWAYS and writer in self._recent_writers:
            return None

        def is_retry(view: View) -> bool:
            return prefix is not None and view.has_invocation(prefix)

        def query(view: View) -> Rejection | None:
            if is_retry(view):
                return _predict_rejection(view, session.lookups, target, ALWAYS, None)
            return _predict_rejection(view, session.lookups, target, condition, size_bytes)

        try:
            return await session.check(query)
        except NotAllowed:
            if prefix is not None and await session.read_unauthorized(is_retry):
                return None  # The proposal returns the saved result or the denial.
            raise

    async def check_bucket(
        self, session: CatalogSession, access_key: AccessKeyId, bucket: str
    ) -> Rejection | None:
        """Return the rejection that any write to ``bucket`` would get now, or None."""
        return await self.check_write(
            session, ObjectRef(access_key=access_key, bucket=bucket, key=""), ALWAYS
        )

    def check_room(self, bucket: str, size_bytes: int) -> None:
        """See ``BodyStore.check_room``. ``put`` does this for a body of known size."""
        self._bodies.check_room(bucket, size_bytes)

    async def put(self, session: CatalogSession, request: PutRequest, upload: UploadBody) -> Result:
        """Store ``upload`` under the key, and return the result of apply.

        Raises: Unavailable, OutcomeUnknown, NotAllowed, and the errors of ``upload``.
        """
        target = request.target
        encryption = None
        if request.encryption is not None:
            key = await self._keys.create(request.encryption)
            upload = self._encryption.of_object(upload, key)
            encryption = key.encryption
        staged = await self._bodies.stage(upload, target.bucket)
        digests = staged.digests
        while True:
            now_ms = self._clock.wall_ms()
            command = PutObject(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                body=staged.body,
                etag=digests.md5.hex(),
                md5=digests.md5,
                modified_ms=now_ms,
                checksum=digests.checksum,
                headers=request.headers,
                condition=request.condition,
                tags=request.tags,
                lock=request.lock,
                encryption=encryption,
                is_form=request.is_form,
            )
            attempt = invocations.of_put(request, digests, now_ms)
            result = await staged.commit(session, command, attempt)
            # If the membership changed during the upload, the replicas may no longer be a quorum.
            if result is not Rejection.HOLDERS_TOO_FEW or not await staged.restage():
                break
        if isinstance(result, Rejection):
            self._recent_writers.discard((target.access_key, target.bucket))
        else:
            if len(self._recent_writers) >= _CACHE_ENTRIES_MAX:
                self._recent_writers.clear()
            self._recent_writers.add((target.access_key, target.bucket))
        return result

    async def put_tags(
        self, session: CatalogSession, target: ObjectRef, tags: tuple[tuple[str, str], ...]
    ) -> Result:
        """Replace the tags of the target's version. Returns ``Stored`` or a rejection."""
        if tags:
            self._bodies.check_space()
        command = PutObjectTags(
            access_key=target.access_key,
            bucket=target.bucket,
            key=target.key,
            tags=tags,
            version=target.version,
            modified_ms=self._clock.wall_ms(),
        )
        return await session.propose(command)

    async def put_lock(self, session: CatalogSession, request: LockRequest) -> Result:
        """Set the retention or legal hold of a version. Returns ``Stored`` or a rejection."""
        target = request.target
        return await session.propose(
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

    async def put_acl(
        self, session: CatalogSession, target: ObjectRef, acl: str, seen: ObjectRecord
    ) -> Result:
        """Replace the ACL of a version, provided its ACL and owner are still as in ``seen``."""
        return await session.propose(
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
        session: CatalogSession,
        target: ObjectRef,
        condition: WriteCondition,
        *,
        bypasses: bool = False,
        invocation: Invocation | None = None,
    ) -> Result:
        """Delete the key, or the version that the target names. Deleting a missing key succeeds.

        ``bypasses`` overrides a retention in GOVERNANCE mode.
        """
        now_ms = self._clock.wall_ms()
        command = DeleteObject(
            access_key=target.access_key,
            bucket=target.bucket,
            key=target.key,
            condition=condition,
            modified_ms=now_ms,
            version=target.version,
            bypasses=bypasses,
        )
        attempt = invocations.of_delete(
            invocation, target, condition, (), bypasses=bypasses, now_ms=now_ms
        )
        result = await session.propose(command, attempt)
        hit("delete.after_commit")
        return result

    async def delete_many(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        entries: tuple[DeleteEntry, ...],
        *,
        bypasses: bool = False,
        if_deleted: bool = False,
        invocation: Invocation | None = None,
    ) -> Result:
        """Delete all ``entries`` in one command. ``bypasses`` is as in ``delete``."""
        now_ms = self._clock.wall_ms()
        command = DeleteObjects(
            access_key=access_key,
            bucket=bucket,
            entries=entries,
            if_deleted=if_deleted,
            modified_ms=now_ms,
            bypasses=bypasses,
        )
        target = ObjectRef(access_key, bucket, "")
        attempt = invocations.of_delete(
            invocation, target, ALWAYS, entries, bypasses=bypasses, now_ms=now_ms
        )
        return await session.propose(command, attempt)


def _predict_rejection(
    view: View,
    lookups: Lookups,
    target: ObjectRef,
    condition: WriteCondition,
    size_bytes: int | None,
) -> Rejection | None:
    """Evaluate the rules of apply on one view. Only apply can accept the write."""
    if not lookups.is_valid_key(view, target.access_key):
        return Rejection.INVALID_ACCESS_KEY
    bucket = lookups.bucket(view, target.bucket)
    if bucket is None:
        return Rejection.NO_SUCH_BUCKET
    if refusal := key_refusal(bucket, target.key):
        return refusal
    if condition is not ALWAYS:
        current = view.object(bucket.bucket_id, target.key)
        if isinstance(condition, UnlessETag):
            condition = condition.pinned(current)
        refusal = write_refusal(condition, current)
    if refusal is None and size_bytes is not None:
        refusal = put_quota_refusal(view, bucket, target.key, size_bytes)
    return refusal
