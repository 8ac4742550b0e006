"""Converts a bucket policy as a client sent it into the text to store. Pure.

The stored text is always UTF-8 with AWS's field names, so every release can evaluate it in every
compatibility mode. Checks that are stricter than those of an earlier release belong here and not
in ``parse_bucket_policy``, which also reads the stored policies.
"""

import json
from contextlib import suppress
from typing import Any, Final

from sos.base.text.text_input import decode_text
from sos.s3.access.policy.minio import DIALECT_FIELD, MINIO, with_aws_conditions
from sos.s3.access.policy.parser import (
    POLICY_FIELDS,
    PRINCIPAL_FIELDS,
    STATEMENT_FIELDS,
    WITH_VARIABLES,
    load_policy_json,
    parse_bucket_policy,
    with_bindings,
)
from sos.s3.errors import MalformedPolicy, PolicyTooLarge

_LISTEN: Final = "s3:ListenBucketNotification"
_LIST: Final = "s3:ListBucket"


def normalize_policy(data: bytes, bucket: str, *, minio_compat: bool) -> bytes:
    """Validate the policy of ``bucket`` and return the bytes to store.

    A policy in plain UTF-8 and AWS's spelling is stored byte for byte, but for its bindings, which
    ``policy.binding`` fills in.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    text = _without_mark(data)
    document = load_policy_json(text)
    respelled = _with_aws_spelling(document)
    if respelled == document:
        return _stored_form(text, bucket)
    if minio_compat:
        text = serialize_policy(respelled)
    try:
        return _stored_form(text, bucket)
    except MalformedPolicy as error:
        if not minio_compat and _is_valid(respelled, bucket):
            message = f"{error.message}. SOS accepts this spelling with --s3-compat minio."
            raise MalformedPolicy(message=message) from error
        raise


def load_minio_policy(data: bytes) -> dict[str, Any]:
    """Decode a bucket policy, with AWS's field names. Raises: PolicyTooLarge, MalformedPolicy."""
    return _with_aws_spelling(load_policy_json(_without_mark(data)))


def _without_mark(data: bytes) -> bytes:
    try:
        text = decode_text(data).encode()
    except ValueError as error:
        raise MalformedPolicy(message=f"This policy contains invalid Json: {error}") from error
    differs_in_line_ends_only = text.split() == data.split()
    return data if differs_in_line_ends_only else text


def _stored_form(text: bytes, bucket: str) -> bytes:
    """Validate a policy, and give it empty bindings if it exceeds the basic grammar."""
    refuse_bindings(text)
    with suppress(MalformedPolicy):
        parse_bucket_policy(text, bucket)
        if b"\\u" in text:  # an escape such as \u0024 could hide a policy variable from the check
            parse_bucket_policy(serialize_policy(load_policy_json(text)), bucket)
        return text
    stored = with_bindings(text, {})
    parse_bucket_policy(stored, bucket)
    return stored


def refuse_bindings(text: bytes) -> None:
    """Refuse a client's policy that has the field which only SOS adds. Raises: MalformedPolicy."""
    if "Bindings" in load_policy_json(text):
        raise MalformedPolicy(message="Unknown field Bindings")


def _is_valid(document: dict[str, Any], bucket: str) -> bool:
    with suppress(MalformedPolicy, PolicyTooLarge):
        _stored_form(serialize_policy(document), bucket)
        return True
    return False


def serialize_policy(document: dict[str, Any]) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()


def statements_of(document: dict[str, Any]) -> list[dict[str, Any]]:
    statements = document.get("Statement", [])
    return statements if isinstance(statements, list) else [statements]


def is_same_policy(first: str | bytes, second: str | bytes) -> bool:
    """Compare two valid or empty policies, but not their layout and the order of their lists."""
    return _canonical(json.loads(first or "{}")) == _canonical(json.loads(second or "{}"))


def _canonical(value: object) -> frozenset[object]:
    """Return a form of a JSON value that ignores the order and the nesting of lists.

    Clients such as MinIO's write single values as lists, and lists in a random order.
    """
    if isinstance(value, list):
        return frozenset().union(*map(_canonical, value))
    if isinstance(value, dict):
        value = frozenset((name, _canonical(field)) for name, field in value.items())
    return frozenset([value])


def in_minio_dialect(text: str) -> str:
    """Return the stored form of an identity or session policy that was written for MinIO.

    The caller still has to parse the result. Raises: PolicyTooLarge, MalformedPolicy.
    """
    text = text.replace("aws:userid", "aws:username")  # A MinIO user's id is its name.
    given = _set_fields(load_policy_json(text.encode(errors="surrogatepass")), POLICY_FIELDS)
    policy = {"Version": WITH_VARIABLES, **given, DIALECT_FIELD: MINIO}
    policy["Statement"] = [
        with_aws_conditions(_set_fields(row, STATEMENT_FIELDS)) if isinstance(row, dict) else row
        for row in statements_of(policy)
    ]
    return json.dumps(policy, ensure_ascii=False, separators=(",", ":"))


def _set_fields(fields: dict[str, Any], known: frozenset[str]) -> dict[str, Any]:
    """Drop what MinIO ignores in an identity policy: empty fields, and a principal."""
    respelled = _respell(fields, known)
    return {name: value for name, value in respelled.items() if value and name != "Principal"}


def _with_aws_spelling(document: dict[str, Any]) -> dict[str, Any]:
    """Undo the variations that MinIO accepts: field names in any case, and unset fields."""
    policy = _respell(document, POLICY_FIELDS)
    if policy.get("Id", "") is None:
        del policy["Id"]
    statements = policy.get("Statement")
    if isinstance(statements, list):
        policy["Statement"] = [_respell_statement(statement) for statement in statements]
    elif statements is not None:
        policy["Statement"] = _respell_statement(statements)
    return policy


def _respell_statement(value: object) -> object:
    if not isinstance(value, dict):
        return value
    statement = _respell(value, STATEMENT_FIELDS)
    if statement.get("Sid", "") is None:
        del statement["Sid"]
    for name in ("Principal", "Action", "Resource"):
        # An empty field is dropped only beside its counterpart. Alone, it is an error.
        for unset, other in ((f"Not{name}", name), (name, f"Not{name}")):
            if statement.get(other) and statement.get(unset, "") in (None, [], {}):
                del statement[unset]
    for name in ("Principal", "NotPrincipal"):
        if isinstance(statement.get(name), dict):
            statement[name] = _respell(statement[name], PRINCIPAL_FIELDS)
    _drop_listen_action(statement)
    return statement


def _drop_listen_action(statement: dict[str, Any]) -> None:
    """Remove MinIO's action for listeners, which s3:ListBucket covers. Raises: MalformedPolicy."""
    given = statement.get("Action")
    actions = given if isinstance(given, list) else [given]
    if _LISTEN not in actions:
        return
    if _LIST not in actions:
        raise MalformedPolicy(
            message=f"Policy has invalid action: {_LISTEN!r}. In SOS, listening needs {_LIST}."
        )
    statement["Action"] = [action for action in actions if action != _LISTEN]


def _respell(fields: dict[str, Any], known: frozenset[str]) -> dict[str, Any]:
    """Give each field the case of its ``known`` name. Raises: MalformedPolicy."""
    spellings = {name.lower(): name for name in known}
    respelled: dict[str, Any] = {}
    for given, value in fields.items():
        name = spellings.get(given.lower(), given)
        if name in respelled:
            raise MalformedPolicy(message=f"The field {name} is repeated in another case")
        respelled[name] = value
    return respelled
