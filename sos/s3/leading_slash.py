"""Replaces the keys of a request by those that its bucket stores, before it is authorized.

Only a request that names a key with a leading slash reads the setting, after a read barrier. If
the setting is turned on after that, a read finds no such key, and apply rejects a write. As in
MinIO, prefixes and markers stay as they were sent.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from sos.base.names.leading_slash import without_leading_slash
from sos.catalog.schema.transaction import CopyKey
from sos.catalog.store.reading.views import View
from sos.s3.documents.transaction import refuse_repeated_writes
from sos.s3.errors import InvalidArgument, InvalidRequest
from sos.s3.protocol.copy_source import CopySource
from sos.s3.protocol.xml import DeleteRequest
from sos.s3.routing import operations as ops
from sos.service.catalog_access.session import CatalogSession
from sos.service.objects.transaction_requests import Step, TransactionRequest

# These operations name a key in a header or in the query.
WITH_OTHER_KEY: Final = frozenset(
    {ops.CopyObject, ops.UploadPartCopy, ops.RenameObject, ops.ListSnapshots}
)


def other_key(operation: ops.Operation) -> str:
    """Return the key that an operation of ``WITH_OTHER_KEY`` names outside its path."""
    if isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        return operation.source.key
    if isinstance(operation, ops.RenameObject):
        return operation.source
    assert isinstance(operation, ops.ListSnapshots)
    return operation.holding


def only_slashes() -> InvalidArgument:
    message = "The bucket drops leading slashes, so a key needs another character."
    return InvalidArgument("key", message=message)


async def resolve_key(session: CatalogSession, bucket: str, key: str) -> str:
    """Return ``key`` as ``bucket`` stores it. Raises: InvalidArgument, Unavailable."""
    return _stored(key) if await _must_drop(session, bucket, [key]) else key


async def resolve_operation(session: CatalogSession, operation: ops.Operation) -> ops.Operation:
    """Return ``operation`` with its keys as they are stored. Raises: S3Error, Unavailable.

    The source of a copy follows the setting of its own bucket.
    """
    if isinstance(operation, ops.RenameObject):
        return await _resolve_rename(session, operation)
    if isinstance(operation, ops.ListSnapshots):
        holding = await resolve_key(session, operation.bucket, operation.holding)
        return replace(operation, holding=holding)
    if isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        operation = replace(operation, source=await _resolve_source(session, operation.source))
    assert isinstance(operation, ops.ObjectOperation)
    return replace(operation, key=await resolve_key(session, operation.bucket, operation.key))


async def resolve_deletes(
    session: CatalogSession, bucket: str, request: DeleteRequest
) -> DeleteRequest:
    """Return a DeleteObjects request with its keys as they are stored. Raises: Unavailable.

    A key that consists only of slashes becomes empty. It then fails alone, without the other keys.
    """
    if not await _must_drop(session, bucket, (entry.key for entry in request.entries)):
        return request
    entries = (replace(entry, key=without_leading_slash(entry.key)) for entry in request.entries)
    return replace(request, entries=tuple(entries))


async def resolve_transaction(
    session: CatalogSession, bucket: str, request: TransactionRequest
) -> TransactionRequest:
    """Return a transaction with its keys as they are stored. Raises: S3Error, Unavailable.

    Two writes that name one key in different spellings are an error.
    """
    keys = [step.key for step in request.steps]
    keys += [step.source for step in request.steps if isinstance(step, CopyKey)]
    keys += [condition.key for condition in request.conditions]
    if not await _must_drop(session, bucket, keys):
        return request
    steps = tuple(map(_stored_step, request.steps))
    refuse_repeated_writes(steps)
    conditions = (test._replace(key=_stored(test.key)) for test in request.conditions)
    return replace(request, steps=steps, conditions=tuple(conditions))


async def _resolve_source(session: CatalogSession, source: CopySource) -> CopySource:
    if not await _must_drop(session, source.bucket, [source.key]):
        return source
    others = (replace(other, key=without_leading_slash(other.key)) for other in source.alternatives)
    alternatives = tuple(other for other in others if other.key)
    return replace(source, key=_stored(source.key), alternatives=alternatives)


async def _resolve_rename(session: CatalogSession, rename: ops.RenameObject) -> ops.RenameObject:
    if not await _must_drop(session, rename.bucket, [rename.key, rename.source]):
        return rename
    key = _stored(rename.key)
    if _stored(rename.source) == key:
        raise InvalidRequest(message="The source and the destination are the same key.")
    readings = tuple(reading for reading in map(_stored, rename.readings) if reading != key)
    return replace(rename, key=key, source=readings[0], readings=readings)


async def _must_drop(session: CatalogSession, name: str, keys: Iterable[str]) -> bool:
    def has_setting(view: View) -> bool:
        bucket = session.lookups.bucket(view, name)
        return bucket is not None and bucket.drops_leading_slash

    has_slash = any(key.startswith("/") for key in keys)
    return has_slash and await session.read_settings(name, has_setting)


def _stored_step(step: Step) -> Step:
    if isinstance(step, CopyKey):
        step = replace(step, source=_stored(step.source))
    return replace(step, key=_stored(step.key))


def _stored(key: str) -> str:
    if not (stored := without_leading_slash(key)):
        raise only_slashes()
    return stored
