"""``Since`` gives a new field, enum member or class its feature level. Pure.

    label: Annotated[str, Since(LEVEL_LABELS)] = ""    # A field of a struct or a named tuple.
    LOGGING = 14, Since(LEVEL_LOGGING)                 # A member of a ``StoredEnum``.
    @Since(LEVEL_LIMITS)                               # A command, or a new member of a union.

``later_fields`` derives the bytes and the level of every value from these declarations.
"""

from enum import Enum
from functools import cache
from typing import TYPE_CHECKING, Any, Final, get_type_hints

from msgspec import NODEFAULT, Struct, StructMeta
from msgspec.structs import fields

from sos.base import features

# The formats up to this level are in ``released``. This constant never changes.
FROZEN_LEVEL: Final = features.LEVEL_TEAMS

_CLASS_LEVELS: Final[dict[type, int]] = {}


class Since(Struct, frozen=True):
    """The first feature level whose nodes know a field, an enum member or a class."""

    level: int

    def __post_init__(self) -> None:
        assert self.level <= features.LEVEL, "raise LEVEL in sos/base/features.py"

    def __call__[Class: type](self, cls: Class) -> Class:
        _CLASS_LEVELS[cls] = self.level
        return cls


class StoredEnum(Enum):
    """An enum that commands carry. ``level`` is 0 for a member without ``Since``."""

    level: int

    if TYPE_CHECKING:  # mypy would take a member's whole declaration for its value.

        @property
        def value(self) -> int: ...

    else:

        def __new__(cls, value: object, since: Since | None = None) -> StoredEnum:
            member = object.__new__(cls)
            member._value_ = value
            member.level = 0 if since is None else since.level
            return member


def class_level(cls: type) -> int:
    """Return the level that ``@Since`` has given to a class, or 0."""
    return _CLASS_LEVELS.get(cls, 0)


def is_record_type(annotation: object) -> bool:
    """Return whether ``annotation`` is a struct or a named tuple."""
    return isinstance(annotation, StructMeta) or hasattr(annotation, "_fields")


@cache
def field_types(cls: type) -> dict[str, Any]:
    """Return the annotation of each field, in the order of the class."""
    return get_type_hints(cls, include_extras=True)


def field_levels(cls: type) -> dict[str, int]:
    """Return the level of each field that has ``Since``."""
    levels = {
        name: marker.level
        for name, annotation in field_types(cls).items()
        for marker in getattr(annotation, "__metadata__", ())
        if isinstance(marker, Since)
    }
    for name, level in levels.items():
        assert level > FROZEN_LEVEL, f"{cls.__name__}.{name} needs a level that is not released"
    return levels


def field_defaults(cls: Any) -> dict[str, object]:  # noqa: ANN401 - a struct or a named tuple
    """Return the default of each field that has one."""
    if hasattr(cls, "_field_defaults"):
        return dict(cls._field_defaults)
    return {field.name: field.default for field in fields(cls) if field.default is not NODEFAULT}
