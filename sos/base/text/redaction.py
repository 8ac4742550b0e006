"""Keeps the secret fields of a struct out of its ``repr``, and so out of logs and errors. Pure."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import asdict


def repr_without(*hidden: str) -> Callable[[Any], str]:
    """Return a ``__repr__`` for a struct that omits the fields in ``hidden``."""

    def describe(record: Any) -> str:  # noqa: ANN401 - any struct
        shown = asdict(record)
        for name in hidden:
            del shown[name]  # After a field is renamed, this fails instead of showing the field.
        fields = ", ".join(f"{name}={value!r}" for name, value in shown.items())
        return f"{type(record).__name__}({fields})"

    return describe
