"""Encodes the fields that have ``Since``, and derives the feature level of a value. Pure.

The *base form* of a value is the array that ``layout`` or ``released`` writes. It omits every
*later field*, which is a field with ``Since``. A value that uses nothing newer than its base form
is stored in that form, so its bytes never change. Any other value gets the *extended form*:

    [tag, level, bytes of the base form, {name: ...}]

``level`` is the highest level among the later fields that differ from their defaults, the enum
members and the classes, at any depth of the value. It takes the place of the version, so a release
that does not know the level treats the value like any other unknown version.

The map follows the structure of the value, and has only the paths that lead to a later field. Its
keys are field names and tuple indexes, in ascending order. A later field maps to ``[item]``, or to
``[item, map]`` if its value has later fields of its own. For example:

    {"seals": {0: {"former_grants": [[...]]}}}

A class whose level depends on opaque content, such as the document of a setting, defines the
method ``content_level()``. Only encoders call it. A later release may find more in the same
content, and must still accept the bytes in an old log. For the same reason, a decoder accepts a
level that is higher than the value needs.

All of this is derived at import. A type that contains no ``Since`` keeps its base codec unwrapped.
"""

import copy
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import cache
from operator import attrgetter, itemgetter
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Protocol, Union, get_args, get_origin

from msgspec import Struct

from sos.base import features
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.fields import Codec, items, number, refuse
from sos.catalog.schema.layout import base_codec
from sos.shared.since import (
    FROZEN_LEVEL,
    Since,
    StoredEnum,
    class_level,
    field_defaults,
    field_levels,
    field_types,
    is_record_type,
)

# The tag of an extended command, result or document. An extended row keeps the tag of its record.
EXTENDED_TAG: Final = 0

_Map = dict[Any, Any]


def extended_levels() -> range:
    """Return the levels of the extended forms that this build can decode."""
    return range(FROZEN_LEVEL + 1, features.LEVEL + 1)


class Extension:
    """Converts the values of one type between their base form and their extended form."""

    def __init__(self, shape: _Shape) -> None:
        self._shape = shape
        # Most values use nothing newer than their base form. One comparison of their watched
        # attributes shows that without a walk. If a type has none, the comparison always fails.
        unset = shape.unset_attributes() if isinstance(shape, _RecordShape) else None
        self._watched = attrgetter(*unset) if unset else type
        self._unset = itemgetter(*unset)(unset) if unset else None

    def extend(
        self, value: object, base: object, tag: int = EXTENDED_TAG, base_level: int = FROZEN_LEVEL
    ) -> list[object] | None:
        """Return the extended form of ``value``, or None if its base form is enough.

        ``base`` is that base form, as an array or as packed bytes.
        """
        if self._watched(value) == self._unset:
            return None
        search = _Search(reads_content=True)
        later = self._shape.collect(value, search)
        if not later and search.level <= max(base_level, FROZEN_LEVEL):
            return None
        packed = base if isinstance(base, bytes) else pack(base)
        return [tag, max(search.level, base_level), packed, later]

    def restore(self, base_value: object, level: int, later: object) -> Any:  # noqa: ANN401
        """Return the value of an extended form, given the value that its base form holds.

        Raises: PackingError for an unknown field, a field above ``level``, or a map that the
        encoder would not write.
        """
        try:
            value = base_value if later == {} else self._shape.insert(base_value, later)
        except (ValueError, TypeError, LookupError) as error:
            raise refuse("map of later fields") from error
        search = _Search(reads_content=False)
        if pack(self._shape.collect(value, search)) != pack(later) or search.level > level:
            raise refuse(f"value of feature level {level}")
        return value

    def check_base(self, value: object, base_level: int = FROZEN_LEVEL) -> None:
        """Reject a base form with a newer enum member or class, as older nodes do."""
        if self._watched(value) == self._unset:
            return
        search = _Search(reads_content=False)
        self._shape.collect(value, search)
        if search.level > max(base_level, FROZEN_LEVEL):
            raise refuse(f"value of feature level {base_level}")


def extended_level(body: bytes) -> int:
    """Return the level of an extended row body or result, or 0. Accepts any bytes."""
    if body.startswith(b"\x94"):  # An array of four items.
        with suppress(PackingError):
            match unpack(body):
                case [int(), int(level), bytes(), dict()]:
                    return level
    return 0


def extension_of(annotation: object) -> Extension | None:
    """Return the extension of a type, or None if every value of the type fits its base form."""
    shape = _shape_of(annotation)
    return None if shape is None else Extension(shape)


def forbid_later_fields(*classes: type) -> None:
    """Fail at import if one of these classes, whose encoder would drop a later field, has one."""
    for cls in classes:
        for part in classes_in(cls):
            assert not (is_record_type(part) and field_levels(part)), (
                f"the format of {cls.__name__} cannot hold the later fields of {part.__name__}"
            )


def classes_in(annotation: object) -> Iterator[type]:
    """Yield the record types and enums that a type contains at any depth, with repetitions."""
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        yield annotation
    elif isinstance(annotation, type) and is_record_type(annotation):
        yield annotation
        for field_type in field_types(annotation).values():
            yield from classes_in(field_type)
    elif get_origin(annotation) is Annotated:
        yield from classes_in(get_args(annotation)[0])
    else:
        for argument in get_args(annotation):
            yield from classes_in(argument)


# --- documents ------------------------------------------------------------------------------------
def document_codec(annotation: object, compact: Codec | None = None) -> Codec:
    """Return the codec of a value that has no tag, such as a setting's document or a message.

    ``compact`` is the codec of the base form, if that form is not derived from ``annotation``.
    """
    base = compact or base_codec(annotation)
    extension = extension_of(annotation)
    if extension is None:
        return base

    def encode(value: object) -> object:
        item = value if base.encode is None else base.encode(value)
        return extension.extend(value, item) or item

    def decode(item: object) -> object:
        match item:  # No base form contains a map.
            case [0, int(level), bytes(data), dict(later)] if level in extended_levels():
                return extension.restore(base.decode(unpack(data)), level, later)
        value = base.decode(item)
        extension.check_base(value)
        return value

    return Codec(decode, encode)


def document_level(document: bytes) -> int:
    """Return the level of a packed document in the extended form, or 0. Accepts any bytes."""
    with suppress(PackingError):
        match unpack(document):
            case [0, int(level), bytes(), dict()]:
                return level
    return 0


# --- shapes ---------------------------------------------------------------------------------------
class _Search(Struct, kw_only=True):
    """The state of one walk over a value."""

    reads_content: bool
    level: int = 0  # The highest level so far.

    def note(self, level: int) -> None:
        self.level = max(self.level, level)


class _Shape(Protocol):
    """The parts of a type that can raise the level of a value. The walk skips all other parts."""

    def collect(self, value: Any, search: _Search) -> _Map:  # noqa: ANN401
        """Return the map of the later fields that are set, and note the levels in ``search``."""

    def insert(self, value: Any, later: Any) -> Any:  # noqa: ANN401
        """Return ``value`` with the fields of a map. Raises: ValueError, TypeError, LookupError."""


@cache
def _shape_of(annotation: Any) -> _Shape | None:  # noqa: ANN401 - any type expression
    """Return the shape of a type, or None if nothing in the type can raise the level."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        is_marked = any(isinstance(marker, Since) for marker in arguments)
        assert not is_marked, f"Since must annotate a whole field, and not its part {annotation}"
        return _shape_of(arguments[0])
    if origin is tuple and arguments[-1] is Ellipsis:
        element = _shape_of(arguments[0])
        return None if element is None else _SequenceShape(element)
    if origin is tuple:
        positions = {index: shape for index, shape in enumerate(map(_shape_of, arguments)) if shape}
        return _TupleShape(positions) if positions else None
    if origin in (Union, UnionType):
        variants = {_class_of(part): shape for part in arguments if (shape := _shape_of(part))}
        return _UnionShape(variants) if variants else None
    if isinstance(annotation, type) and issubclass(annotation, StoredEnum):
        return _EnumShape() if any(member.level > FROZEN_LEVEL for member in annotation) else None
    if is_record_type(annotation):
        record = _RecordShape(annotation)
        return record if record.can_raise_level else None
    return None


def _class_of(annotation: Any) -> Any:  # noqa: ANN401
    """Return the class that the values of a type have at run time."""
    if get_origin(annotation) is Annotated:
        return _class_of(get_args(annotation)[0])
    return get_origin(annotation) or annotation


def _entries(later: object) -> _Map:
    if type(later) is not dict:
        raise refuse("map")
    return later


class _EnumShape:
    def collect(self, value: StoredEnum, search: _Search) -> _Map:
        search.note(value.level)
        return {}

    def insert(self, value: object, later: object) -> object:
        raise refuse("field of an enum")


class _UnionShape(Struct, frozen=True):
    variants: dict[type, _Shape]

    def collect(self, value: object, search: _Search) -> _Map:
        shape = self.variants.get(type(value))
        return {} if shape is None else shape.collect(value, search)

    def insert(self, value: object, later: object) -> object:
        if value is None:
            # A base form may store None for a value whose other fields all have their defaults,
            # as a bucket's row does for a ``Quota`` without the released limits.
            (cls,) = self.variants
            value = cls()
        return self.variants[type(value)].insert(value, later)


class _SequenceShape(Struct, frozen=True):
    element: _Shape

    def collect(self, value: tuple[object, ...], search: _Search) -> _Map:
        maps = (self.element.collect(element, search) for element in value)
        return {index: later for index, later in enumerate(maps) if later}

    def insert(self, value: tuple[object, ...], later: object) -> object:
        elements = list(value)
        for index, nested in _entries(later).items():
            elements[index] = self.element.insert(elements[number(index)], nested)
        return tuple(elements)


class _TupleShape(Struct, frozen=True):
    positions: dict[int, _Shape]

    def collect(self, value: tuple[object, ...], search: _Search) -> _Map:
        maps = ((i, shape.collect(value[i], search)) for i, shape in self.positions.items())
        return {index: later for index, later in maps if later}

    def insert(self, value: tuple[object, ...], later: object) -> object:
        elements = list(value)
        for index, nested in _entries(later).items():
            elements[index] = self.positions[index].insert(elements[number(index)], nested)
        return tuple(elements)


class _Field(NamedTuple):
    """A later field, or a field of the base form that leads to something newer."""

    shape: _Shape | None
    level: int = 0  # The remaining attributes describe a later field.
    default: object = None
    codec: Codec | None = None


class _RecordShape:
    """The shape of a struct or a named tuple."""

    def __init__(self, cls: type) -> None:
        self._level = class_level(cls)
        self._content_level = getattr(cls, "content_level", None)
        self._fields: dict[str, _Field] = {}
        levels = field_levels(cls)
        defaults = field_defaults(cls)
        # The names are sorted, so that the order of the declarations does not affect the bytes.
        for name, annotation in sorted(field_types(cls).items()):
            if name in levels:
                assert name in defaults, f"{cls.__name__}.{name} needs a default"
                shape = _shape_of(get_args(annotation)[0])
                codec = base_codec(annotation)
                self._fields[name] = _Field(shape, levels[name], defaults[name], codec)
            elif shape := _shape_of(annotation):
                self._fields[name] = _Field(shape)
        if issubclass(cls, tuple):
            last_names = list(field_types(cls))[len(field_types(cls)) - len(levels) :]
            assert last_names == list(levels), f"the later fields of {cls.__name__} must be last"
        self.can_raise_level = bool(self._level or self._content_level or self._fields)

    def unset_attributes(self) -> dict[str, object] | None:
        """Return values, by dotted attribute name, with which ``collect`` finds nothing.

        Returns None if there are no such values.
        """
        if self._level or self._content_level is not None:
            return None
        unset: dict[str, object] = {}
        for name, (shape, _, default, codec) in self._fields.items():
            if codec is not None:
                unset[name] = default
            elif isinstance(shape, _UnionShape):
                unset[name] = None
            elif isinstance(shape, _SequenceShape):
                unset[name] = ()
            elif isinstance(shape, _RecordShape) and (nested := shape.unset_attributes()):
                unset |= {f"{name}.{path}": value for path, value in nested.items()}
            else:
                return None
        return unset

    def collect(self, value: object, search: _Search) -> _Map:
        search.note(self._level)
        if self._content_level is not None and search.reads_content:
            search.note(self._content_level(value))
        later: _Map = {}
        for name, (shape, level, default, codec) in self._fields.items():
            field = getattr(value, name)
            if codec is not None and field == default:
                continue
            nested = {} if shape is None else shape.collect(field, search)
            if codec is not None:
                search.note(level)
                item = field if codec.encode is None else codec.encode(field)
                later[name] = [item, nested] if nested else [item]
            elif nested:
                later[name] = nested
        return later

    def insert(self, value: Any, later: object) -> object:  # noqa: ANN401
        changes = {}
        for name, entry in _entries(later).items():
            shape, _, _, codec = self._fields[name]
            if codec is None:
                field = getattr(value, name)
                maps = [entry]
            else:
                item, *maps = items(entry)
                field = codec.decode(item)
            if maps and shape is not None:
                field = shape.insert(field, maps[0])
            changes[name] = field
        return copy.replace(value, **changes)
