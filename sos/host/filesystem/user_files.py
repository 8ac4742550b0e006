"""Finds and reads the files that a user names in a flag, a variable or the config file."""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, Final

from sos.base.text.text_input import BYTE_ORDER_MARK, decode_text, trim
from sos.host.filesystem import files

_FILE_BYTES_MAX: Final = 1 << 20
_NO_ATIME: Final[int] = getattr(os, "O_NOATIME", 0)


def resolve_path(text: str, warn: Callable[[str], None]) -> str:
    """Remove surrounding blanks and expand ``~``, unless the path exists exactly as typed.

    A node may keep its data in a directory named ``~``, and must not start an empty store instead.

    Raises: ValueError.
    """
    if "\0" in text:
        raise ValueError("a path cannot contain a NUL character")
    path = os.path.expanduser(trim(text))
    if os.path.exists(text):
        if path != text:
            warn(
                f"using {os.path.abspath(text)!r}, which exists, and not {path!r}; "
                "move it there or give its full path"
            )
        return text
    if path.startswith("~"):
        raise ValueError("the home directory is unknown; give the full path")
    return path


def read_file(path: str) -> bytes:
    """The content of a small file. Raises: ValueError that names the cause."""
    try:
        with open(path, "rb", opener=open_without_atime) as stream:
            return read_stream(stream)
    except OSError as error:
        raise ValueError(error.strerror) from error


def open_without_atime(path: str, flags: int) -> int:
    """Open a file so that reads leave its access time alone, where the system allows that.

    Commands abandon a thread that reads from a hung drive. The kernel ends a waiting read when the
    process exits, but not an update of the access time, which waits for the file system's journal.
    The process could then not exit until the drive responds.
    """
    with suppress(PermissionError):  # Only the file's owner and root may use the flag.
        return files.open_file(path, flags | _NO_ATIME)
    return files.open_file(path, flags)


def read_stream(stream: BinaryIO) -> bytes:
    """The content of a small open file. Raises: ValueError if it is too large."""
    content = stream.read(_FILE_BYTES_MAX + 1)
    if len(content) > _FILE_BYTES_MAX:
        raise ValueError("the file is larger than 1 MiB")
    return content


def clean_pem(content: bytes) -> bytes:
    """PEM as OpenSSL reads it, also if it was indented or joined from several files.

    Raises: ValueError if the content is not text and has no PEM block.
    """
    try:
        text = decode_text(content)
    except ValueError as error:
        if b"-----BEGIN" not in content:
            raise ValueError(f"expected PEM, but {error}") from error
        return content  # OpenSSL skips any bytes between the blocks.
    text = text.replace(BYTE_ORDER_MARK, "").replace("----------BEGIN", "-----\n-----BEGIN")
    return "\n".join(line.strip() for line in text.split("\n")).encode()
