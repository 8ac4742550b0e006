"""The JSON request and response of a transaction. Pure.

docs/reference/s3-compatibility.md describes both. An error about one operation or condition gives
its index, in the message and in the element ``Operation`` or ``Condition``.
"""

import json
import re
from collections.abc import Awaitable, Callable, Sequence, Set
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Final

from sos.base.limits import (
    INLINE_BYTES_MAX,
    KEY_BYTES_MAX,
    KIB,
    METADATA_BYTES_MAX,
    TRANSACTION_OPERATIONS_MAX,
)
from sos.base.text.base64_text import decode_base64
from sos.catalog.schema.fields import NO_HEADERS
from sos.catalog.schema.model import CopySourceCondition, StoredHeaders
from sos.catalog.schema.transaction import CopyKey, DeleteKey, KeyCondition, UndoKey
from sos.s3.errors import (
    EntityTooLarge,
    InvalidRequest,
    KeyTooLongError,
    MalformedJSON,
    PreconditionFailed,
    S3Error,
)
from sos.s3.http.head import check_header
from sos.s3.protocol.conditional import parse_single_etag
from sos.s3.protocol.metadata import META_PREFIX, parse_stored_headers
from sos.service.objects.transaction_requests import PutData, Step, TransactionRequest

# A write that has this header gets the id of its change under the same name, for the op "undo".
CHANGE_HEADER: Final = "x-sos-change"
_CHANGE_ID: Final = re.compile(r"[1-9][0-9]{0,14}")
TOKEN_CHARS_MAX: Final = 128
_CONTENT_TYPE_BYTES_MAX: Final = KIB
_ETAG: Final = re.compile(r"[!#-~]{1,128}")  # RFC 9110, 8.8.3
_NAMED_CONDITIONS_MAX: Final = 10  # in the message; ``FailedConditions`` has all indexes
_DOCUMENT_FIELDS: Final = frozenset({"conditions", "operations", "token"})
_CONDITION_FIELDS: Final = frozenset({"key", "if_match", "if_none_match"})
_OPERATION_FIELDS: Final = {
    "put": frozenset({"op", "key", "data", "content_type", "metadata"}),
    "copy": frozenset({"op", "key", "from"}),
    "move": frozenset({"op", "key", "from"}),
    "delete": frozenset({"op", "key"}),
    "undo": frozenset({"op", "key", "change", "etag", "last_modified"}),
}
_QUOTED_CHARS_MAX: Final = 200


async def parse_transaction(
    document: bytes, pause: Callable[[], Awaitable[None]], *, minio_compat: bool
) -> TransactionRequest:
    """Parse and check a request, awaiting ``pause`` after each operation and condition.

    Raises: an S3Error with the status 400.
    """
    fields = fields_of(parse_json(document), "The transaction")
    refuse_unknown(fields, _DOCUMENT_FIELDS)
    parse_step = partial(_parse_step, minio_compat=minio_compat)
    steps = await _parse_items(list_field(fields, "operations"), "Operation", parse_step, pause)
    conditions = await _parse_items(
        list_field(fields, "conditions"), "Condition", _parse_condition, pause
    )
    if not (steps or conditions):
        raise InvalidRequest(message="A transaction needs an operation or a condition.")
    refuse_repeated_writes(steps)
    token = text_field(fields, "token") if "token" in fields else ""
    if "token" in fields and not 0 < len(token) <= TOKEN_CHARS_MAX:
        raise InvalidRequest(message=f"The token must have 1 to {TOKEN_CHARS_MAX} characters.")
    return TransactionRequest(steps, conditions, token)


async def _parse_items[Item](
    nodes: list[object],
    kind: str,
    parse: Callable[[dict[str, object]], Item],
    pause: Callable[[], Awaitable[None]],
) -> tuple[Item, ...]:
    if len(nodes) > TRANSACTION_OPERATIONS_MAX:
        message = f"A transaction has at most {TRANSACTION_OPERATIONS_MAX} {kind.lower()}s."
        raise _located(InvalidRequest(message=message), kind, TRANSACTION_OPERATIONS_MAX, "")
    items = []
    for index, node in enumerate(nodes):
        fields: dict[str, object] = {}
        try:
            fields = fields_of(node, "It")
            items.append(parse(fields))
        except S3Error as error:
            key = fields.get("key")
            _located(error, kind, index, quoted(key) if isinstance(key, str) else "")
            raise
        await pause()
    return tuple(items)


def _parse_step(fields: dict[str, object], minio_compat: bool) -> Step:
    name = text_field(fields, "op")
    known = _OPERATION_FIELDS.get(name)
    if known is None:
        raise MalformedJSON(
            message=f"The op {quoted(name)} is unknown. Use {', '.join(_OPERATION_FIELDS)}."
        )
    refuse_unknown(fields, known)
    key = _parse_key(fields, "key")
    if name == "put":
        return PutData(
            key=key, data=_parse_data(fields), headers=_parse_headers(fields, minio_compat)
        )
    if name == "delete":
        return DeleteKey(key=key)
    if name == "undo":
        return UndoKey(key=key, change=_parse_change(fields), replaced=_parse_replaced(fields))
    return CopyKey(key=key, source=_parse_key(fields, "from"), is_move=name == "move")


def _parse_change(fields: dict[str, object]) -> int:
    text = text_field(fields, "change")
    if not _CHANGE_ID.fullmatch(text):
        raise MalformedJSON(message=f'The field "change" must be a value of {CHANGE_HEADER}.')
    return int(text)


def _parse_replaced(fields: dict[str, object]) -> CopySourceCondition:
    """Return the condition that describes the object which a change has replaced, if any."""
    if "etag" not in fields and "last_modified" not in fields:
        return CopySourceCondition(if_none_match=("*",))
    text_field(fields, "etag")
    since_s = None
    if "last_modified" in fields:
        try:
            time = datetime.strptime(text_field(fields, "last_modified"), "%Y-%m-%dT%H:%M:%S.%f%z")
        except ValueError as error:
            message = 'The field "last_modified" must be a time like 2027-01-02T03:04:05.000Z.'
            raise MalformedJSON(message=message) from error
        since_s = int(time.timestamp()) - 1 if time.timestamp() >= 1 else None
    return CopySourceCondition(if_match=_parse_etag(fields, "etag"), if_modified_since_s=since_s)


def _parse_key(fields: dict[str, object], name: str) -> str:
    key = text_field(fields, name)
    if not key:
        raise MalformedJSON(message=f"The field {quoted(name)} is empty.")
    if (size_bytes := len(key.encode())) > KEY_BYTES_MAX:
        raise KeyTooLongError(str(size_bytes), str(KEY_BYTES_MAX))
    return key


def _parse_data(fields: dict[str, object]) -> bytes:
    try:
        data = decode_base64(text_field(fields, "data"))
    except ValueError as error:
        raise MalformedJSON(message='The field "data" is not base64 with padding.') from error
    if len(data) > INLINE_BYTES_MAX:
        raise EntityTooLarge(
            str(len(data)),
            str(INLINE_BYTES_MAX),
            message=f"A put has at most {INLINE_BYTES_MAX} bytes. Upload a larger object under"
            " another key, and move it in the transaction.",
        )
    return data


def _parse_headers(fields: dict[str, object], minio_compat: bool) -> StoredHeaders:
    """Treat ``content_type`` and ``metadata`` as the headers of a PutObject."""
    if "content_type" not in fields and "metadata" not in fields:
        return NO_HEADERS
    headers = {}
    if "content_type" in fields:
        text = headers["content-type"] = text_field(fields, "content_type")
        if len(text) > _CONTENT_TYPE_BYTES_MAX or not text.isascii():
            raise MalformedJSON(
                message=f'The field "content_type" has at most {_CONTENT_TYPE_BYTES_MAX} ASCII'
                " characters."
            )
    metadata = fields_of(fields.get("metadata", ()), 'The field "metadata"')
    # Each name has at least one byte, so this many already exceed the limit on metadata.
    for name in islice(metadata, METADATA_BYTES_MAX + 1):
        header = META_PREFIX + name.lower()
        if not name or not name.isascii() or header in headers:
            raise MalformedJSON(message=f"The metadata name {quoted(name)} is invalid or repeated.")
        headers[header] = text_field(metadata, name)
    for name, text in headers.items():
        check_header(name, text)
    stripped = {name: text.strip(" \t") for name, text in headers.items()}
    return parse_stored_headers(stripped, minio_compat=minio_compat)


def _parse_condition(fields: dict[str, object]) -> KeyCondition:
    refuse_unknown(fields, _CONDITION_FIELDS)
    key = _parse_key(fields, "key")
    if len(fields) == 1:
        raise MalformedJSON(message='It needs the field "if_match" or "if_none_match".')
    condition = CopySourceCondition(
        if_match=_parse_etag(fields, "if_match"), if_none_match=_parse_etag(fields, "if_none_match")
    )
    return KeyCondition(key, condition)


def _parse_etag(fields: dict[str, object], name: str) -> tuple[str] | None:
    if name not in fields:
        return None
    etag = parse_single_etag(text_field(fields, name))
    if etag is None or not _ETAG.fullmatch(etag):
        raise MalformedJSON(message=f'The field {quoted(name)} must be one ETag or "*".')
    return (etag,)


def refuse_repeated_writes(steps: Sequence[Step]) -> None:
    writers: dict[str, int] = {}
    for index, step in enumerate(steps):
        keys: tuple[str, ...] = (step.key,)
        if isinstance(step, CopyKey):
            if step.source == step.key:
                error = InvalidRequest(message="The source and the destination are the same key.")
                raise about_step(error, index, step)
            if step.is_move:
                keys += (step.source,)
        for key in keys:
            if (first := writers.setdefault(key, index)) != index:
                message = f"The key {quoted(key)} is written twice, first by operation {first}."
                raise about_step(InvalidRequest(message=message), index, step)


# --- errors and results ---------------------------------------------------------------------------
def about_step(error: S3Error, index: int, step: Step) -> S3Error:
    """Make ``error`` name an operation of the transaction, and return it."""
    return _located(error, "Operation", index, f"{_name_of(step)} {quoted(step.key)}")


def about_condition(error: S3Error, index: int, condition: KeyCondition) -> S3Error:
    """Make ``error`` name a condition of the transaction, and return it."""
    return _located(error, "Condition", index, quoted(condition.key))


def _located(error: S3Error, kind: str, index: int, subject: str) -> S3Error:
    error.message = f"{kind} {index}{f' ({subject})' if subject else ''}: {error.message}"
    error.fields += ((kind, str(index)),)
    return error


def conditions_failed(conditions: Sequence[KeyCondition], failed: Sequence[int]) -> S3Error:
    """Return the 412 for the conditions with the indexes ``failed``."""
    shown = failed[:_NAMED_CONDITIONS_MAX]
    names = ", ".join([f"{index} ({quoted(conditions[index].key)})" for index in shown])
    more = f" and {len(failed) - len(shown)} more" if len(failed) > len(shown) else ""
    error = PreconditionFailed(message=f"These conditions failed: {names}{more}.")
    error.fields = (("FailedConditions", ",".join(map(str, failed))),)
    return error


def render_results(
    steps: Sequence[Step],
    etags: Sequence[str | None],
    version_id: str | None,
    dropped_acls: Sequence[int],
) -> bytes:
    """Render the response. ``version_id`` is None if the bucket was never versioned.

    All versions and delete markers of one transaction have the same id.
    """
    results = []
    for index, (step, etag) in enumerate(zip(steps, etags, strict=True)):
        name = _name_of(step)
        result: dict[str, object] = {
            "op": name,
            "key": step.key,
            "etag": etag and f'"{etag}"',
            "version_id": version_id,
        }
        if isinstance(step, UndoKey):  # It can store a version, add a delete marker or remove one.
            result = {"op": name, "key": step.key}
            if index in dropped_acls:
                result["acl_dropped"] = True
        elif name == "delete":
            result["delete_marker"] = version_id is not None
        elif name == "move" and version_id is not None:
            result["source_version_id"] = version_id
        results.append(result)
    return json.dumps({"results": results}, separators=(",", ":")).encode()


def _name_of(step: Step) -> str:
    if isinstance(step, CopyKey):
        return "move" if step.is_move else "copy"
    if isinstance(step, UndoKey):
        return "undo"
    return "put" if isinstance(step, PutData) else "delete"


def parse_json(document: bytes) -> object:
    """Parse UTF-8 JSON. An object becomes a tuple of pairs, so that ``fields_of`` sees repeats.

    Raises: MalformedJSON.
    """
    try:
        return json.loads(document.decode(), object_pairs_hook=tuple, parse_int=float)
    except RecursionError as error:
        raise MalformedJSON(message="The JSON document is nested too deeply.") from error
    except ValueError as error:
        raise MalformedJSON(message=f"The body is not valid JSON in UTF-8: {error}.") from error


def fields_of(node: object, what: str) -> dict[str, object]:
    """Return the fields of a JSON object. ``what`` names it in errors. Raises: MalformedJSON."""
    if not isinstance(node, tuple):
        raise MalformedJSON(message=f"{what} must be a JSON object.")
    fields = dict(node)
    if len(fields) < len(node):
        seen = set()
        for name, _ in node:
            if name in seen:
                raise MalformedJSON(message=f"The field {quoted(name)} appears twice.")
            seen.add(name)
    return fields


def refuse_unknown(fields: dict[str, object], known: Set[str]) -> None:
    """Check that every field is in ``known``. Raises: MalformedJSON."""
    if not fields.keys() <= known:
        name = next(name for name in fields if name not in known)
        raise MalformedJSON(
            message=f"The field {quoted(name)} is unknown. Use {', '.join(sorted(known))}."
        )


def text_field(fields: dict[str, object], name: str) -> str:
    """Return a required string that UTF-8 can encode. Raises: MalformedJSON."""
    text = fields.get(name)
    if not isinstance(text, str):
        fault = "must be a string" if name in fields else "is missing"
        raise MalformedJSON(message=f"The field {quoted(name)} {fault}.")
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            message = f"The field {quoted(name)} has an unpaired surrogate."
            raise MalformedJSON(message=message) from error
    return text


def list_field(fields: dict[str, object], name: str) -> list[object]:
    """Return an optional array. Raises: MalformedJSON."""
    items = fields.get(name, [])
    if not isinstance(items, list):
        raise MalformedJSON(message=f"The field {quoted(name)} must be an array.")
    return items


def quoted(text: str) -> str:
    """Return the start of ``text`` as a JSON string in ASCII, for an error message."""
    return json.dumps(text[:_QUOTED_CHARS_MAX])
