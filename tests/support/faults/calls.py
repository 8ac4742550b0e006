"""Failing replacements for system calls, for use with ``monkeypatch.setattr(os, ...)``."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NoReturn


def failing(number: int) -> Callable[..., NoReturn]:
    """Return a function that takes any arguments and raises OSError with errno ``number``."""

    def call(*_: object, **__: object) -> NoReturn:
        raise OSError(number, os.strerror(number))

    return call


def failing_for[T](call: Callable[..., T], name: str, number: int) -> Callable[..., T]:
    """Return ``call``, changed to raise errno ``number`` for each path that ends in ``name``."""

    def changed(path: object, *arguments: object, **options: object) -> T:
        if isinstance(path, str | os.PathLike) and os.path.basename(path) == name:
            raise OSError(number, os.strerror(number), os.fspath(path))
        return call(path, *arguments, **options)

    return changed
