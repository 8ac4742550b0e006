"""Proof that a caller can write to a node's data directory now.

The caller puts a random secret into a file that is named after the node's challenge, signs one
request with that secret, and removes the file. A challenge is valid once and for 30 seconds, so no
copy of the directory holds anything that can be used later.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

_SECRET_CHARS: Final = 64


def _path(directory: str, challenge: str) -> str:
    assert challenge.isalnum()
    return os.path.join(directory, f"rotate-root.{challenge}")


def _node_user(directory: str) -> int:
    """Return the node's user id, which need not own the directory itself. Raises: OSError."""
    return os.stat(os.path.join(directory, "identity")).st_uid


@contextmanager
def placed_secret(directory: str, challenge: str) -> Iterator[str]:
    """Keep a new secret in the directory for the duration of one request. Raises: OSError."""
    path, user = _path(directory, challenge), _node_user(directory)
    secret = secrets.token_hex(_SECRET_CHARS // 2)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "w", encoding="ascii") as stream:
            if os.fstat(descriptor).st_uid != user:  # under sudo
                os.fchown(descriptor, user, -1)
            stream.write(secret)
        yield secret
    finally:
        with suppress(OSError):  # a leftover file is useless once its challenge has expired
            os.unlink(path)


def read_secret(directory: str, challenge: str) -> str | None:
    """Return the secret that the node's own user has placed for ``challenge``, if any."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        with open(os.open(_path(directory, challenge), flags), encoding="ascii") as stream:
            if os.fstat(stream.fileno()).st_uid != _node_user(directory):
                return None
            secret = stream.read(_SECRET_CHARS)
    except (OSError, UnicodeDecodeError):
        return None
    return secret if len(secret) == _SECRET_CHARS else None
