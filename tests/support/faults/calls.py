"""Failing replacements for system calls, for use with ``monkeypatch.setattr(os, ...)``."""

import errno
import os
from collections.abc import Callable
from functools import partial
from typing import NoReturn

import pytest

_PATH_TESTS = ("exists", "lexists", "isdir", "isfile")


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


def damage_inodes(monkeypatch: pytest.MonkeyPatch, *paths: object) -> None:
    """Make every call that names one of ``paths`` fail with EIO, as a bad sector under it does."""
    damaged = set(map(str, paths))

    def guarded[T](call: Callable[..., T]) -> Callable[..., T]:
        def changed(*arguments: object, **options: object) -> T:
            if named := damaged.intersection(map(str, arguments)):
                raise OSError(errno.EIO, os.strerror(errno.EIO), min(named))
            return call(*arguments, **options)

        return changed

    for name in ("open", "stat", "lstat", "listdir", "rename", "unlink"):
        monkeypatch.setattr(os, name, guarded(getattr(os, name)))
    # These ignore every error.
    for module, name in [(os, "access"), *((os.path, name) for name in _PATH_TESTS)]:
        test = getattr(module, name)
        monkeypatch.setattr(module, name, partial(_unless_among, damaged, test))


def _unless_among(paths: set[str], test: Callable[..., bool], path: object, *more: object) -> bool:
    return str(path) not in paths and test(path, *more)
