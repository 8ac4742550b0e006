"""Authorizes a rollback by the objects that it restores.

``bucket_snapshots`` decides all that is the same for every key. If a policy also depends on an
object's encryption, storage class, tags or lock, each restored object is judged as its upload.

Apply cannot evaluate policies, so the gateway searches the changes since the snapshot before the
rollback starts. The start stops all writes under the prefix. A second search then covers the keys
that clients have changed in between.

A search that would outlast the client's timeout ends with a 503, and the retry continues it.
"""

import asyncio
import math
from collections.abc import Hashable, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.names.kms_key import KmsKey
from sos.base.timing.clock import Clock
from sos.catalog.rules.history.log_blocks import changed_keys
from sos.catalog.rules.history.reads import Difference, find_snapshot
from sos.catalog.rules.history.task_protection import needs_write, restored_lock
from sos.catalog.rules.history.tasks import planned_rollback
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import AccessKeyId, BucketRecord, ObjectLock, ObjectRecord
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import PUT, PUT_TAGGING, Permission
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.history.bucket_snapshots import context_of_restore, refuse
from sos.s3.access.history.restored_objects import OBJECT_KEYS, context_of_stored
from sos.s3.access.permissions import BucketRules, decide_s3
from sos.s3.access.policy.context import context_of_lock, context_of_tags, with_kms_key
from sos.s3.access.policy.kms_denies import KMS_ACTIONS
from sos.s3.access.principals.principal import Principal
from sos.s3.documents.transaction import quoted
from sos.s3.errors import ServiceUnavailable
from sos.s3.http.cooperative import TimeSlicer
from sos.s3.routing.operations import RollbackBucket
from sos.service.catalog_access.session import CatalogSession

_REQUEST_S_MAX: Final = 40.0  # SDKs and proxies commonly wait 60 s for a response.
_UNFINISHED_MAX: Final = 16


class _Rights(NamedTuple):
    """What a search decides by. It is valid for as long as ``token`` is."""

    token: tuple[int, AccessKeyId]  # The bucket's access epoch and the caller's signer id.
    principal: Principal
    rules: BucketRules
    context: Mapping[str, str]


class Search(Struct):
    """How far the search of one snapshot has come."""

    number: int = 0  # The snapshot's position.
    cursor: bytes = b""
    # Keys whose object is refused, but is still current. Their next change may leave no trace after
    # the cursor, so they are examined again.
    still_current: list[str] = []


class RollbackAuthorizer:
    """Searches one rollback for an object that the caller may not write.

    The requests of a gateway share ``unfinished``, where a retry finds the search of its call.
    """

    def __init__(
        self,
        access: RequestAuthorization,
        operation: RollbackBucket,
        kms_key: KmsKey,
        clock: Clock,
        unfinished: dict[Hashable, Search],
    ) -> None:
        self._access = access
        self._operation = operation
        self._kms_key = kms_key
        self._clock = clock
        self._unfinished = unfinished
        self._rights: _Rights | None = None
        self._search = Search()

    def check_rights(self, principal: Principal, rules: BucketRules) -> None:
        """A ``Check`` that records the caller's rights, and fails if they outdate the search."""
        token = (rules.access_epoch, self._access.caller.signer)
        if self._rights is None:
            context = context_of_restore(self._access.context_for(rules))
            self._rights = _Rights(token, principal, rules, context)
        elif token != self._rights.token and _depends_on_objects(principal, rules):
            message = "The permissions changed before the rollback could start. Please try again."
            raise NotAllowed(ServiceUnavailable(message=message))

    async def check_before_start(self, session: CatalogSession) -> None:
        """Examine the changes since the snapshot. Raises: NotAllowed, ServiceUnavailable."""
        assert self._rights is not None, "the request was not authorized with check_rights"
        operation = self._operation
        caller = (self._access.caller.access_key, self._rights.token)
        call = (*caller, operation.bucket, operation.snapshot, operation.prefix)
        self._search = self._unfinished.pop(call, self._search)
        if await self._run(session, [], self._clock.monotonic() + _REQUEST_S_MAX):
            return
        if len(self._unfinished) >= _UNFINISHED_MAX:
            del self._unfinished[next(iter(self._unfinished))]
        self._unfinished[call] = self._search
        raise ServiceUnavailable(
            message="The rollback has not started, because SOS is still checking its objects"
            " against the policies. Repeat the request to continue, or give a narrower prefix."
        )

    async def check_after_start(self, session: CatalogSession) -> None:
        """Examine what clients may have changed since the first search. Raises: NotAllowed."""
        again = self._search.still_current
        self._search.still_current = []
        await self._run(session, again, math.inf)

    async def _run(self, session: CatalogSession, again: list[str], deadline_s: float) -> bool:
        """Return whether the search has ended before the deadline."""
        rights = self._rights
        assert rights is not None
        if not _depends_on_objects(rights.principal, rights.rules):
            return True
        while not await session.peek_or_repair(partial(self._search_slice, rights, again)):
            if self._clock.monotonic() >= deadline_s:
                return False
            await asyncio.sleep(0)
        return True

    def _search_slice(self, rights: _Rights, again: list[str], view: View) -> bool:
        """Search for one time slice, and return whether the search has ended."""
        slicer = TimeSlicer(self._clock)
        bucket = view.bucket(self._operation.bucket)
        snapshot = None if bucket is None else find_snapshot(view, bucket, self._operation.snapshot)
        if bucket is None or snapshot is None:
            return True  # Apply rejects the rollback.
        if snapshot.number != self._search.number:  # The name may have gone to another snapshot.
            self._search = Search(snapshot.number)
        task = planned_rollback(bucket, snapshot, self._clock.wall_ms())
        while again:
            self._check_key(view, rights, task, bucket, again.pop())
            if slicer.is_due:
                return False
        after = self._search.cursor
        keys = changed_keys(view.scan_rows, bucket.bucket_id, task.number, NUMBER_MAX, after)
        for cursor, key in keys:
            if key is not None and key.startswith(self._operation.prefix):
                self._check_key(view, rights, task, bucket, key)
            self._search.cursor = cursor
            if slicer.is_due:
                return False
        return True

    def _check_key(
        self, view: View, rights: _Rights, task: BucketTask, bucket: BucketRecord, key: str
    ) -> None:
        record = view.object_at(bucket.bucket_id, key, task.number)
        if record is None:
            return
        lock = restored_lock(view, task, bucket, Difference(key, None, record))
        try:
            self._check_object(key, record, lock, rights, task.started_ms)
        except NotAllowed:
            difference = Difference(key, view.visible_object(bucket, key), record)
            if needs_write(view, task, bucket, difference):
                raise
            self._search.still_current.append(key)

    def _check_object(
        self, key: str, record: ObjectRecord, lock: ObjectLock | None, rights: _Rights, now_ms: int
    ) -> None:
        found = {**rights.context, **context_of_stored(record), **context_of_tags(record.tags)}
        if lock:
            found |= context_of_lock(lock, now_ms)
        present = {name: text for name, text in found.items() if text is not None}
        context = with_kms_key(present, self._kms_key)
        _, principal, rules, _ = rights
        for action in (PUT, PUT_TAGGING) if record.tags else (PUT,):
            decision = decide_s3(principal, rules, Permission(action, rules.name, key), context)
            if not decision.is_allowed:
                needed = f"{action} for the snapshot's object {quoted(key)}"
                refuse(principal, rules, needed, decision)
        for action in KMS_ACTIONS:
            self._access.check_kms(action, key, record)


def _depends_on_objects(principal: Principal, rules: BucketRules) -> bool:
    bucket_keys = () if rules.policy is None else rules.policy.condition_keys
    keys = principal.condition_keys.union(bucket_keys)
    return bool(principal.kms_denies) or any(key.startswith(OBJECT_KEYS) for key in keys)
