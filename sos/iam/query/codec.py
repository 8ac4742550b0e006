"""Converts form parameters to typed arguments, and typed results to XML. Pure.

Arguments and results are msgspec structs, whose encoded field names are AWS's. For example,
the key of the first tag is the parameter ``Tags.member.1.Key``.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from enum import Enum
from functools import cache
from typing import Final

import msgspec
from msgspec import inspect

from sos.base.text.validation import readable
from sos.iam.errors import ValidationError, excerpt
from sos.shared.xml_text import escape

_type_info: Final[Callable[[type], inspect.Type]] = cache(inspect.type_info)


def decode_arguments[T](parameters: dict[str, str], shape: type[T]) -> T:
    """Build a struct from all of ``parameters``. Raises: ValidationError."""
    unread = dict(parameters)
    tree = _take(unread, "", _type_info(shape))
    if unread:
        raise ValidationError(
            message=f"The parameter {excerpt(next(iter(unread)))} is unknown or not supported."
        )
    try:
        return msgspec.convert(tree or {}, shape, strict=False)
    except msgspec.ValidationError as error:
        raise ValidationError(message=f"Invalid parameters: {readable(error)}.") from error


def _take(unread: dict[str, str], name: str, kind: inspect.Type) -> object:
    """Remove the parameters of one value from ``unread``. Returns None if there are none."""
    match kind:
        case inspect.Metadata():
            return _take(unread, name, kind.type)
        case inspect.UnionType():
            return _take(unread, name, kind.types[0])  # the other type is None
        case inspect.StructType():
            prefix = f"{name}." if name else ""
            fields = {
                field.encode_name: _take(unread, prefix + field.encode_name, field.type)
                for field in kind.fields
            }
            return {key: value for key, value in fields.items() if value is not None} or None
        case inspect.CollectionType():
            return _take_list(unread, name, kind.item_type)
        case _:
            return unread.pop(name, None)


def _take_list(unread: dict[str, str], name: str, kind: inspect.Type) -> list[object] | None:
    if unread.get(name) == "":  # how the SDKs send an empty list
        del unread[name]
        return []
    items: list[object] = []
    while (item := _take(unread, f"{name}.member.{len(items) + 1}", kind)) is not None:
        items.append(item)
    return items or None


def encode_response(action: str, result: object, namespace: str, request_id: str) -> bytes:
    """Return the document for a successful action. ``result`` is a struct or None."""
    # botocore requires the result element for some actions that return nothing, such as UpdateRole.
    content = _element(f"{action}Result", "" if result is None else result)
    return (
        f'<{action}Response xmlns="{namespace}">{content}'
        f"<ResponseMetadata>{_element('RequestId', request_id)}</ResponseMetadata>"
        f"</{action}Response>"
    ).encode()


def _element(name: str, value: object) -> str:
    """Return the XML element for ``value``. None has no element."""
    return "" if value is None else f"<{name}>{_content(value)}</{name}>"


def _content(value: object) -> str:
    match value:
        case msgspec.Struct():
            names = zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True)
            return "".join(_element(encoded, getattr(value, name)) for name, encoded in names)
        case list() | tuple():
            return "".join(_element("member", item) for item in value)
        case bool():
            return "true" if value else "false"
        case datetime():
            return value.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        case Enum():
            return _content(value.value)
        case _:
            assert isinstance(value, str | int), f"{type(value)} has no XML form"
            return escape(str(value))
