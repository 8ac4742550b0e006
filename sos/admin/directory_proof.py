"""Proof that a caller can write to a node's data directory now.

The caller puts a random secret into a file that is named after the node's challenge, signs one
request with that secret, and removes the file. A challenge is valid once and for 45 seconds, so no
copy of the directory holds anything that can be used later.
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from sos.host.filesystem import files

_SECRET_CHARS: Final = 64


def _path(directory: str, challenge: str) -> str:
    assert challenge.isalnum()
    return os.path.join(directory, f"rotate-root.{challenge}")


def _identity(directory: str) -> str:
    """Return a file of the node's user, who need not own the directory itself."""
    return os.path.join(directory, "identity")


@contextmanager
def placed_secret(directory: str, challenge: str) -> Iterator[str]:
    """Keep a new secret in the directory for the duration of one request. Raises: OSError."""
    path = _path(directory, challenge)
    identity = os.stat(_identity(directory))
    secret = secrets.token_hex(_SECRET_CHARS // 2)
    descriptor = files.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "w", encoding="ascii") as stream:
            if os.fstat(descriptor).st_uid != identity.st_uid:  # under sudo
                files.set_owner(descriptor, identity)
            stream.write(secret)
        yield secret
    finally:
        with suppress(OSError):  # a leftover file is useless once its challenge has expired
            os.unlink(path)


def read_secret(directory: str, challenge: str) -> str | None:
    """Return the secret that the node's own user has placed for ``challenge``, if any."""
    flags = os.O_RDONLY | files.NO_FOLLOW | files.NON_BLOCKING
    try:
        with open(files.open_file(_path(directory, challenge), flags), encoding="ascii") as stream:
            if files.owner_of(stream.fileno()) != files.owner_of(_identity(directory)):
                return None
            secret = stream.read(_SECRET_CHARS)
    except OSError, UnicodeDecodeError:
        return None
    return secret if len(secret) == _SECRET_CHARS else None
