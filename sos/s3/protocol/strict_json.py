"""Reads JSON request documents strictly: no unknown, repeated or mistyped field. Pure."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from sos.s3.errors import MalformedJSON

if TYPE_CHECKING:
    from collections.abc import Set

_QUOTED_CHARS_MAX: Final = 200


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
