"""``@value()``: a dataclass that the type checker freezes, cheap to define and to make. Pure.

``mypy --strict`` refuses an assignment to a field as it does for ``dataclass(frozen=True)``; only the run time does not
look again here. That one sets each field through ``object.__setattr__`` (3.4 us for ten fields, against 1.5 us), and
compiles six methods per class: of 200 classes that was two fifths of what a process of a node needed to start
(docs/decisions/0015, 0051).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Any, TypeVar, dataclass_transform

_Class = TypeVar("_Class")


@dataclass_transform(kw_only_default=True, frozen_default=True, field_specifiers=(field,))
def value(*, kw_only: bool = True) -> Callable[[type[_Class]], type[_Class]]:
    """Make a class a dataclass with slots, compared and hashed by all its fields, which nobody assigns again."""
    make = dataclass(slots=True, kw_only=kw_only, eq=False, repr=False)

    def decorate(cls: type[_Class]) -> type[_Class]:
        # Before the class gets its slots, for which it is made again: afterwards each would cost as much as a field.
        methods: Any = cls
        methods.__eq__, methods.__hash__, methods.__repr__ = _is_equal, _hash, _text
        made: Any = make(cls)
        names = [f.name for f in fields(made)] or ["__class__"]  # without fields all are equal
        made._content = attrgetter(*names)  # noqa: SLF001 - made here
        return made  # type: ignore[no-any-return]

    return decorate


def _is_equal(self: Any, other: Any) -> Any:  # noqa: ANN401 - any value
    if type(other) is not type(self):
        return NotImplemented
    return self._content(self) == self._content(other)


def _hash(self: Any) -> int:  # noqa: ANN401
    return hash(self._content(self))


def _text(self: Any) -> str:  # noqa: ANN401
    """As a dataclass shows itself."""
    shown = ", ".join([f"{f.name}={getattr(self, f.name)!r}" for f in fields(self) if f.repr])
    return f"{type(self).__qualname__}({shown})"
