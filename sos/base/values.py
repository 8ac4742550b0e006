"""The ``@value()`` decorator: a dataclass that only the type checker treats as frozen. Pure.

``mypy --strict`` rejects an assignment to a field, but nothing checks at run time.
``dataclass(frozen=True)`` is avoided because it sets each field through ``object.__setattr__``,
which doubles the cost of construction, and compiles six methods per class, which slows process
start.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Any, dataclass_transform


@dataclass_transform(kw_only_default=True, frozen_default=True, field_specifiers=(field,))
def value[Class](*, kw_only: bool = True) -> Callable[[type[Class]], type[Class]]:
    """Make a class an immutable dataclass with slots that is compared and hashed by all fields."""
    make = dataclass(slots=True, kw_only=kw_only, eq=False, repr=False)

    def decorate(cls: type[Class]) -> type[Class]:
        # Set the methods before ``dataclass`` recreates the class with slots. It is slower
        # afterwards.
        methods: Any = cls
        methods.__eq__ = _is_equal
        methods.__hash__ = _hash
        methods.__repr__ = _text
        methods.__doc__ = cls.__doc__ or cls.__name__  # ``dataclass`` would format a signature.
        made: Any = make(cls)
        # Instances without fields are all equal.
        names = [f.name for f in fields(made)] or ["__class__"]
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
    """Format the value like the ``repr`` of a dataclass."""
    shown = ", ".join([f"{f.name}={getattr(self, f.name)!r}" for f in fields(self) if f.repr])
    return f"{type(self).__qualname__}({shown})"
