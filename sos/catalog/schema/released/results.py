"""The base forms of the results that are encoded by hand. Pure."""

from collections.abc import Callable
from typing import Any, Final

from sos.base.packing import pack
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    ID_BYTES,
    exact_bytes,
    flag,
    items,
    number,
    refuse,
    text,
    version_or_none,
)
from sos.catalog.schema.model import (
    Checksum,
    EncryptionMode,
    Expiry,
    Stored,
    UploadId,
    VersionNumber,
)
from sos.catalog.schema.results import (
    Deleted,
    DeletedMany,
    Done,
    PartFault,
    PartRefused,
    Rejection,
    Result,
    UploadCreated,
)


def encode_compact_result(result: Result) -> bytes:
    """Return the base form of ``result``."""
    if type(result) is Stored:
        checksum = result.checksum
        plain = (
            result.etag,
            result.modified_ms,
            ALGORITHM_NUMBERS[checksum.algorithm],
            checksum.digest,
            result.commit_index,
        )
        more = (result.version, result.composite, result.source_version)
        if result.encryption_mode is not None:
            return pack(
                (1, 4, *plain, more, _expiry_fields(result.expiry), result.encryption_mode.value)
            )
        if result.expiry is not None:
            return pack((1, 3, *plain, more, _expiry_fields(result.expiry)))
        if more == _NOTHING_MORE_STORED:
            return pack((1, 1, *plain))
        return pack((1, 2, *plain, more))
    if type(result) is Done:
        return pack((2, 1, result.existed))
    if type(result) is DeletedMany:
        version = 2 if any(type(outcome) is Deleted for outcome in result.outcomes) else 1
        return pack((3, version, [_outcome_field(outcome) for outcome in result.outcomes]))
    if type(result) is Deleted:
        return pack((5, 1, result.version, result.is_marker))
    if type(result) is UploadCreated:
        if result.expiry is not None:
            return pack((6, 2, result.upload, _expiry_fields(result.expiry)))
        return pack((6, 1, result.upload))
    if type(result) is PartRefused:
        return pack((7, 1, result.fault.value, result.number, result.size_bytes))
    assert type(result) is Rejection
    return pack((4, 1, result.value))


_NOTHING_MORE_STORED: Final = (None, False, None)


def _outcome_field(outcome: Rejection | Deleted | None) -> object:
    if outcome is None:
        return None
    if isinstance(outcome, Rejection):
        return outcome.value
    return (outcome.version, outcome.is_marker)


def _stored(fields: list[Any], mode: EncryptionMode | None = None) -> Stored:
    etag, modified_ms, algorithm, digest, commit_index, *more = fields
    version, composite, source_version = items(more[0]) if more else _NOTHING_MORE_STORED
    if type(digest) is not bytes:
        raise refuse("digest")
    return Stored(
        etag=text(etag),
        modified_ms=number(modified_ms),
        checksum=Checksum(algorithm=ALGORITHMS[algorithm], digest=digest),
        commit_index=number(commit_index),
        version=version_or_none(version),
        composite=flag(composite),
        source_version=version_or_none(source_version),
        expiry=_expiry(items(more[1])) if len(more) > 1 else None,
        encryption_mode=mode,
    )


def _stored_encrypted(fields: list[Any]) -> Stored:
    *plain, expiry, mode = fields
    return _stored(plain if expiry is None else [*plain, expiry], EncryptionMode(number(mode)))


def _expiry_fields(expiry: Expiry | None) -> tuple[int, str] | None:
    return None if expiry is None else (expiry.when_ms, expiry.rule)


def _expiry(fields: list[Any]) -> Expiry:
    when_ms, rule = fields
    return Expiry(number(when_ms), text(rule))


def _deleted(fields: list[Any]) -> Deleted:
    version, is_marker = fields
    return Deleted(version=VersionNumber(number(version)), is_marker=flag(is_marker))


def _upload_created(fields: list[Any]) -> UploadCreated:
    upload, *more = fields
    return UploadCreated(
        upload=UploadId(exact_bytes(upload, ID_BYTES)),
        expiry=_expiry(items(more[0])) if more else None,
    )


def _part_refused(fields: list[Any]) -> PartRefused:
    fault, part, size_bytes = fields
    return PartRefused(
        fault=PartFault(number(fault)), number=number(part), size_bytes=number(size_bytes)
    )


def _outcome(value: object) -> Rejection | Deleted | None:
    if value is None:
        return None
    return Rejection(value) if type(value) is int else _deleted(items(value))


def _done(fields: list[Any]) -> Done:
    (existed,) = fields
    return Done(existed=flag(existed))


def _deleted_many(fields: list[Any]) -> DeletedMany:
    (outcomes,) = fields
    return DeletedMany(outcomes=tuple(_outcome(outcome) for outcome in items(outcomes)))


def _rejection(fields: list[Any]) -> Rejection:
    (value,) = fields
    return Rejection(number(value))


COMPACT_RESULT_DECODERS: Final[dict[tuple[int, int], Callable[[list[Any]], Result]]] = {
    (1, 1): _stored,
    (1, 2): _stored,
    (1, 3): _stored,
    (1, 4): _stored_encrypted,
    (2, 1): _done,
    (3, 1): _deleted_many,
    (3, 2): _deleted_many,
    (4, 1): _rejection,
    (5, 1): _deleted,
    (6, 1): _upload_created,
    (6, 2): _upload_created,
    (7, 1): _part_refused,
}
