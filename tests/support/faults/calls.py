"""System calls that fail in this process, for ``monkeypatch.setattr(os, ...)``."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NoReturn


def failing(number: int) -> Callable[..., NoReturn]:
    """Stands for any call, and fails with ``errno`` ``number``."""

    def call(*_: object) -> NoReturn:
        raise OSError(number, os.strerror(number))

    return call
