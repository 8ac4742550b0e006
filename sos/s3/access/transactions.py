"""Authorizes each part of a transaction as the single operation that has the same effect.

A put is a PutObject, a copy a CopyObject, a delete a DeleteObject, and a move both of the last two.
An If-Match or If-None-Match that such a write could carry counts as its header. Every other
condition needs the permissions of a HeadObject.

An undo is the CopyObject of the earlier object from its version or from the history, or else a
DeleteObject. The copy has the earlier ACL if the caller may set it. A caller who may remove the
delete marker of a deletion needs only that permission. The reason for a refusal reveals the key's
past, so only a caller who may read and change the key, and is not denied its history, learns it.

The command carries the access epoch and the versions that were read. If apply finds either changed,
the handler authorizes all parts again.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import replace
from typing import Final

from sos.base.errors import NotAllowed
from sos.base.names.snapshot_names import window_alias
from sos.catalog.rules.buckets.encryption_default import sharing_refusal
from sos.catalog.rules.objects.undo import find_earlier, is_below_marker
from sos.catalog.schema.fields import NO_HEADERS
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    ChecksumAlgorithm,
    CopySourceCondition,
    ObjectRecord,
    WriteCondition,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyCondition,
    SeenVersion,
    UndoKey,
    seen_version,
)
from sos.catalog.store.reading.views import View
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.buckets.acl import acl_headers
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.fencing import FencingToken
from sos.s3.access.history.past_objects import PastKeys, check_past, decide_past
from sos.s3.access.history.restored_objects import context_of_stored
from sos.s3.access.policy.context import ENCRYPTION_CONTEXTS
from sos.s3.auth.sigv4 import UNSIGNED
from sos.s3.cluster_info import ClusterInfo
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied, InvalidRequest, NoSuchBucket, S3Error
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.protocol.checksums import DigestPlan
from sos.s3.protocol.conditional import ANY, UNCONDITIONAL
from sos.s3.protocol.copy_source import CopySource
from sos.s3.routing import operations as ops
from sos.service.catalog_access.lookups import Lookups
from sos.service.objects.transaction_requests import PutData, Step

_NO_BODY: Final = BodyPlan(UNSIGNED, DigestPlan(ChecksumAlgorithm.CRC64NVME), 0, 0, False)
_IF_ABSENT: Final = CopySourceCondition(if_none_match=(ANY,))


class TransactionAuthorizer:
    """Authorizes one attempt of a transaction: first every step, and then every condition.

    The methods raise NotAllowed. Their views must be at least as new as the last view in which
    ``whole`` was authorized. The command carries the fencing token of ``whole``, so apply rejects
    it if one of those views had other access settings.
    """

    def __init__(
        self,
        whole: RequestAuthorization,
        lookups: Lookups,
        cluster: ClusterInfo,
        conditions: Sequence[KeyCondition],
        acl: str,
    ) -> None:
        self._whole = whole
        self._lookups = lookups
        self._cluster = cluster
        self._bucket = whole.bucket
        self._acl = acl
        self._conditions: dict[str, list[CopySourceCondition]] = {}
        for key_condition in conditions:
            self._conditions.setdefault(key_condition.key, []).append(key_condition.condition)
        # The conditions whose outcome an authorized write would reveal anyway.
        self._covered: set[tuple[str, CopySourceCondition]] = set()

    def authorize_step(self, view: View, step: Step) -> Step:
        """Return ``step`` with the fields that its authorization determines."""
        if isinstance(step, CopyKey):
            return self._copy(view, step)
        if isinstance(step, DeleteKey):
            return replace(step, own_objects_only=self._delete(view, step.key).own_objects_only)
        if isinstance(step, UndoKey):
            try:
                return self._undo(view, step)
            except NotAllowed:
                self._check_may_learn_past(view, step.key)
                raise
        return self._put(view, step)

    def authorize_condition(self, view: View, condition: KeyCondition) -> KeyCondition:
        """Check that the caller may learn whether ``condition`` holds, and return it fenced."""
        if (condition.key, condition.condition) in self._covered:
            return condition
        token = self._head(view, condition.key)
        return condition._replace(seen=self._seen(token, self._current(view, condition.key)))

    def _head(self, view: View, key: str) -> FencingToken:
        head = ops.HeadObject(
            bucket=self._bucket,
            key=key,
            conditions=UNCONDITIONAL,
            overrides=(),
            shows_checksum=False,
            version_id=None,
        )
        return self._whole.authorize_part(view, self._lookups, head, _context_of(ALWAYS))

    def _put(self, view: View, step: PutData) -> PutData:
        tested, condition = self._write_condition(step.key, is_delete=False)
        token = self._write(view, self._put_of(step.key, condition), tested, _context_of(condition))
        return replace(step, acl=token.acl, own_objects_only=token.own_objects_only)

    def _put_of(self, key: str, condition: WriteCondition) -> ops.PutObject:
        return ops.PutObject(
            bucket=self._bucket,
            key=key,
            headers=NO_HEADERS,
            condition=condition,
            body=_NO_BODY,
            acl=self._acl,
        )

    def _delete(self, view: View, key: str) -> FencingToken:
        tested, condition = self._write_condition(key, is_delete=True)
        delete = ops.DeleteObject(
            bucket=self._bucket, key=key, condition=condition, version_id=None
        )
        return self._write(view, delete, tested, _context_of(condition))

    def _copy(self, view: View, step: CopyKey) -> CopyKey:
        tested, condition = self._write_condition(step.key, is_delete=False)
        copy = equivalent_copy(self._bucket, step.key, step.source, condition, self._acl)
        source = self._current(view, step.source)
        stored = {} if source is None else context_of_stored(source)
        token = self._write(view, copy, tested, _context_of(condition) | stored)
        own_objects_only = token.own_objects_only
        if step.is_move:
            self._conditions.setdefault(step.source, []).append(step.source_condition)
            own_objects_only |= self._delete(view, step.source).own_objects_only
        seen = self._seen(token, source)
        return replace(step, seen=seen, acl=token.acl, own_objects_only=own_objects_only)

    def _undo(self, view: View, step: UndoKey) -> UndoKey:
        """Authorize what the undo does in ``view``. Apply checks that it still does the same."""
        key = step.key
        bucket = self._lookups.bucket(view, self._bucket)
        if bucket is None:
            raise NotAllowed(NoSuchBucket(self._bucket))
        earlier = find_earlier(view, bucket, step)
        if isinstance(earlier, Rejection):
            raise NotAllowed(undo_error(earlier, self._bucket, key))
        record = earlier.record
        step = replace(step, seen=seen_version(record))
        current = view.object(bucket.bucket_id, key)
        if current is not None and is_below_marker(earlier, current):
            marker_id = self._cluster.version_id(current.version)
            with suppress(NotAllowed):  # Unlike a copy, this needs no quota and keeps the ACL.
                token = self._delete_version(view, key, marker_id)
                return replace(step, removes_marker=True, own_objects_only=token.own_objects_only)
        if record is None:
            return replace(step, own_objects_only=self._delete(view, key).own_objects_only)
        if earlier.window_number is None:
            source = CopySource(self._bucket, key, self._cluster.version_id(record.version))
        else:
            alias = window_alias(bucket.name, bucket.bucket_id, earlier.window_number)
            source = CopySource(alias, key, None)
        condition = WriteCondition(if_none_match_any=True)
        if current is not None and not current.is_marker:
            condition = WriteCondition(if_match=current.etag)
        copy = replace(equivalent_copy(self._bucket, key, key, condition, self._acl), source=source)
        context = _context_of(condition) | context_of_stored(record)
        token = self._copy_with_acl(view, copy, record.acl, context)
        if refusal := sharing_refusal(view, bucket, record.encryption):
            raise NotAllowed(undo_error(refusal, self._bucket, key))
        return replace(step, acl=token.acl, own_objects_only=token.own_objects_only)

    def _check_may_learn_past(self, view: View, key: str) -> None:
        """Check that the caller may learn why an undo is refused, whatever the key's past is."""
        if not self._may_change(view, key):
            message = "Access Denied: an undo needs the permission to write or delete its key."
            raise NotAllowed(AccessDenied(message=message))
        self._head(view, key)
        bucket = self._lookups.bucket(view, self._bucket)
        if bucket is not None and bucket.history is not None:
            rules = read_rules(view, bucket)
            past = (self._whole.caller.principal, rules, PastKeys(key))
            context = self._whole.context_for(rules)
            if decide_past(*past, context).is_explicit_deny:
                check_past(*past, context)

    def _may_change(self, view: View, key: str) -> bool:
        if_absent = WriteCondition(if_none_match_any=True)
        put = self._put_of(key, if_absent)
        for keys in ENCRYPTION_CONTEXTS:
            with suppress(NotAllowed):
                self._write(view, put, None, {**_context_of(if_absent), **keys})
                return True
        for version_id in (None, "null"):
            with suppress(NotAllowed):
                self._delete_version(view, key, version_id)
                return True
        return False

    def _copy_with_acl(
        self, view: View, copy: ops.CopyObject, acl: str, context: dict[str, str | None]
    ) -> FencingToken:
        """Authorize ``copy`` with ``acl``, unless it has its own or the caller may not set that."""
        if acl and not copy.acl:
            requested = {f"s3:{name}": text for name, text in acl_headers(acl).items()}
            with suppress(NotAllowed):
                return self._write(view, replace(copy, acl=acl), None, context | requested)
        return self._write(view, copy, None, context)

    def _delete_version(self, view: View, key: str, version_id: str | None) -> FencingToken:
        delete = ops.DeleteObject(
            bucket=self._bucket, key=key, condition=ALWAYS, version_id=version_id
        )
        return self._write(view, delete, None, _context_of(ALWAYS))

    def _write(
        self,
        view: View,
        operation: ops.ObjectOperation,
        tested: CopySourceCondition | None,
        context: Mapping[str, str | None],
    ) -> FencingToken:
        token = self._whole.authorize_part(view, self._lookups, operation, context)
        # A single write onto another account's object is denied before its condition is tested.
        if tested is not None and not (
            token.own_objects_only and self._current(view, operation.key)
        ):
            self._covered.add((operation.key, tested))
        return token

    def _write_condition(
        self, key: str, *, is_delete: bool
    ) -> tuple[CopySourceCondition | None, WriteCondition]:
        """Return the first condition on ``key`` that a single write could carry, in both forms."""
        for key_condition in self._conditions.get(key, ()):
            if key_condition == _IF_ABSENT and not is_delete:
                return key_condition, WriteCondition(if_none_match_any=True)
            etags = key_condition.if_match or ()
            is_one_etag = len(etags) == 1 and key_condition == CopySourceCondition(if_match=etags)
            if is_one_etag and (is_delete or etags[0] != ANY):
                return key_condition, WriteCondition(if_match=etags[0])
        return None, ALWAYS

    def _seen(self, token: FencingToken, record: ObjectRecord | None) -> SeenVersion | None:
        """Pin the version that a read was authorized on, if any policy or ACL may apply."""
        return seen_version(record) if token.access_epoch or self._whole.is_restricted else None

    def _current(self, view: View, key: str) -> ObjectRecord | None:
        bucket = self._lookups.bucket(view, self._bucket)
        record = None if bucket is None else view.visible_object(bucket, key)
        return None if record is None or record.is_marker else record


def undo_error(reason: Rejection, bucket: str, key: str) -> S3Error:
    """Return the error for an undo that the catalog's rules refuse."""
    if reason is Rejection.SOURCE_IN_CLEAR:
        return InvalidRequest(
            message="The earlier object is not encrypted, which a default now requires. Restore it"
            " with a copy of its version or from the history, which encrypts it."
        )
    if reason is Rejection.CUSTOMER_KEYS_BLOCKED:
        return AccessDenied(
            message="Access Denied: the earlier object uses SSE-C, which the bucket now blocks."
            " Restore it with a copy of its version or from the history, and give the customer key."
        )
    return s3_error_for(reason, Subject(bucket=bucket, key=key))


def equivalent_copy(
    bucket: str, key: str, source: str, condition: WriteCondition, acl: str
) -> ops.CopyObject:
    """Return the CopyObject as which a copy, a move or a rename is authorized."""
    return ops.CopyObject(
        bucket=bucket,
        key=key,
        source=CopySource(bucket, source, None),
        source_condition=SOURCE_ALWAYS,
        source_condition_names=(),
        expected_source_owner=None,
        condition=condition,
        headers=None,
        algorithm=None,
        changes_something=False,
        storage_class=STANDARD_CLASS,
        acl=acl,
    )


def _context_of(condition: WriteCondition) -> dict[str, str | None]:
    """Return the policy keys of a write's condition. They replace those of the request's head."""
    return {
        "s3:if-match": condition.if_match,
        "s3:if-none-match": ANY if condition.if_none_match_any else None,
    }
