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
