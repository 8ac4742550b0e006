"""Authorizes a rollback by the objects that it restores.

``bucket_snapshots`` decides all that is the same for every key. If a policy also depends on an
object's encryption, storage class, tags or lock, each restored object is judged as its upload.

Apply cannot evaluate policies, so the gateway searches the changes since the snapshot before the
rollback starts. The start stops all writes under the prefix. A second search then covers the keys
that clients have changed in between.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from sos.base.errors import NotAllowed
from sos.catalog.rules.history.reads import Difference, find_snapshot, spans_after
from sos.catalog.rules.history.task_protection import needs_write, restored_lock
from sos.catalog.rules.history.tasks import planned_rollback
from sos.s3.access.actions import PUT, PUT_TAGGING, Permission
from sos.s3.access.bucket_snapshots import context_of_restore, refuse
from sos.s3.access.permissions import decide_s3
from sos.s3.access.policy.context import context_of_lock, context_of_tags, with_kms_key
from sos.s3.access.restored_objects import OBJECT_KEYS, context_of_stored
from sos.s3.documents.transaction import quoted
from sos.s3.errors import ServiceUnavailable
from sos.s3.http.cooperative import TimeSlicer

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sos.base.names.kms_key import KmsKey
    from sos.base.timing.clock import Clock
    from sos.catalog.schema.model import AccessKeyId, BucketRecord
    from sos.catalog.schema.snapshots.bucket_tasks import BucketTask
    from sos.catalog.store.views import View
    from sos.s3.access.authorize import RequestAuthorization
    from sos.s3.access.permissions import BucketRules
    from sos.s3.access.principal import Principal
    from sos.s3.routing.operations import RollbackBucket
    from sos.service.catalog_access.session import CatalogSession


class _Rights(NamedTuple):
    """What a search decides by. It is valid for as long as ``token`` is."""

    token: tuple[int, AccessKeyId]  # The bucket's access epoch and the caller's signer id.
    principal: Principal
    rules: BucketRules
    context: Mapping[str, str]


class RollbackAuthorizer:
    """Searches one rollback for an object that the caller may not write."""

    def __init__(
        self, access: RequestAuthorization, operation: RollbackBucket, kms_key: KmsKey, clock: Clock
    ) -> None:
        self._access = access
        self._operation = operation
        self._kms_key = kms_key
        self._clock = clock
        self._rights: _Rights | None = None
        self._number = 0  # The snapshot to which ``_cursor`` belongs.
        self._cursor = b""
        # Keys whose object is refused, but is still current. Their next change may leave no trace
        # after the cursor, so each search examines them again.
        self._still_current: list[str] = []

    def check_rights(self, principal: Principal, rules: BucketRules) -> None:
        """A ``Check`` that records the caller's rights, and fails if they outdate the search."""
        token = (rules.access_epoch, self._access.caller.signer)
        if self._rights is None:
            context = context_of_restore(self._access.context_for(rules))
            self._rights = _Rights(token, principal, rules, context)
        elif token != self._rights.token and _depends_on_objects(principal, rules):
            message = "The permissions changed before the rollback could start. Please try again."
            raise NotAllowed(ServiceUnavailable(message=message))

    async def check_objects(self, session: CatalogSession) -> None:
        """Examine the changes that no earlier call has covered. Raises: NotAllowed."""
        rights = self._rights
        assert rights is not None, "the request was not authorized with check_rights"
        if not _depends_on_objects(rights.principal, rights.rules):
            return
        again = self._still_current
        self._still_current = []
        has_ended = False
        while not has_ended:
            await asyncio.sleep(0)
            has_ended = await session.peek_or_repair(partial(self._search_slice, rights, again))

    def _search_slice(self, rights: _Rights, again: list[str], view: View) -> bool:
        """Search for one time slice, and return whether the search has ended."""
        slicer = TimeSlicer(self._clock)
        bucket = view.bucket(self._operation.bucket)
        snapshot = None if bucket is None else find_snapshot(view, bucket, self._operation.snapshot)
        if bucket is None or snapshot is None:
            return True  # Apply rejects the rollback.
        if snapshot.number != self._number:  # A name can be given to another snapshot meanwhile.
            self._number = snapshot.number
            self._cursor = b""
        task = planned_rollback(bucket, snapshot, self._clock.wall_ms())
        while again:
            self._check_key(view, rights, task, bucket, again.pop())
            if slicer.is_due:
                return False
        for cursor, span in spans_after(view, bucket.bucket_id, task.number, self._cursor):
            if span.since <= task.number and span.key.startswith(self._operation.prefix):
                self._check_key(view, rights, task, bucket, span.key)
            self._cursor = cursor
            if slicer.is_due:
                return False
        return True

    def _check_key(
        self, view: View, rights: _Rights, task: BucketTask, bucket: BucketRecord, key: str
    ) -> None:
        record = view.object_at(bucket.bucket_id, key, task.number)
        if record is None:
            return
        found = {**rights.context, **context_of_stored(record), **context_of_tags(record.tags)}
        if lock := restored_lock(view, task, bucket, Difference(key, None, record)):
            found |= context_of_lock(lock, task.started_ms)
        present = {name: text for name, text in found.items() if text is not None}
        context = with_kms_key(present, self._kms_key)
        _, principal, rules, _ = rights
        for action in (PUT, PUT_TAGGING) if record.tags else (PUT,):
            decision = decide_s3(principal, rules, Permission(action, rules.name, key), context)
            if decision.is_allowed:
                continue
            difference = Difference(key, view.visible_object(bucket, key), record)
            if needs_write(view, task, bucket, difference):
                needed = f"{action} for the snapshot's object {quoted(key)}"
                refuse(principal, rules, needed, decision)
            self._still_current.append(key)
            return


def _depends_on_objects(principal: Principal, rules: BucketRules) -> bool:
    bucket_keys = () if rules.policy is None else rules.policy.condition_keys
    return any(key.startswith(OBJECT_KEYS) for key in principal.condition_keys.union(bucket_keys))
