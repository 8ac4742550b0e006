"""The format of DATA/root-keys, the file that holds the current root key pair."""

import os
import shlex
from typing import Final

from msgspec import Struct

from sos.base.text.redaction import repr_without
from sos.base.text.text_input import decode_text
from sos.config.environment_file import parse_assignments, unquoted
from sos.host.filesystem.user_files import open_without_atime, read_stream

FILE_NAME: Final = "root-keys"
# This marker exists until the file is first written, so that a deletion can be recognized.
PENDING_NAME: Final = "root-keys.pending"
ACCESS_VARIABLE: Final = "SOS_ROOT_ACCESS_KEY"
SECRET_VARIABLE: Final = "SOS_ROOT_SECRET_KEY"  # noqa: S105 - the name of a variable


class RootPair(Struct, frozen=True):
    """A root access key and its secret."""

    access_key: str
    secret_key: str

    __repr__ = repr_without("secret_key")


def render_file(pair: RootPair) -> bytes:
    """The content of ``root-keys``. The secret is quoted only if it would be misread otherwise."""
    secret = pair.secret_key
    if unquoted(secret) != secret:
        secret = f"'{secret}'"
    access_key = pair.access_key
    if shlex.quote(access_key) != access_key:
        access_key = f"'{access_key}'"
    return f"{ACCESS_VARIABLE}={access_key}\n{SECRET_VARIABLE}={secret}\n".encode()


def read_file(directory: str) -> RootPair:
    """Read ``root-keys``, with or without quotes and ``export``.

    A variable that the file does not set is empty. Raises: OSError, ValueError if it is not text.
    """
    with open(os.path.join(directory, FILE_NAME), "rb", opener=open_without_atime) as stream:
        values = parse_assignments(decode_text(read_stream(stream)))
    return RootPair(values.get(ACCESS_VARIABLE, ""), values.get(SECRET_VARIABLE, ""))
