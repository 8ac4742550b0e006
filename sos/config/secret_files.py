"""Secrets in files, which a variable ending in ``_FILE`` names."""

import os

from sos.base.text.text_input import decode_text, trim
from sos.config.cluster_key import key_from_file
from sos.config.secret_text import without_keys
from sos.host.filesystem.user_files import read_file


def read_secret_file(path: str) -> str:
    """Return the text of a file without its final line ends. Raises: ValueError."""
    if not (text := decode_text(read_file(path)).rstrip("\r\n")):
        raise ValueError("the file is empty")
    return text


def secret_variable(name: str) -> str:
    """Return the variable ``name``, else the file that NAME_FILE names, else "".

    Raises: ValueError that names the variable.
    """
    text = os.environ.get(name, "")
    path = os.environ.get(f"{name}_FILE")
    if text.encode(errors="replace").decode() != text:
        raise ValueError(f"{name} is not UTF-8 text")
    if text or not path:
        return text
    try:
        return read_secret_file(os.path.expanduser(path))
    except ValueError as error:
        raise ValueError(f"{name}_FILE {without_keys(path)}: {error}") from error


def read_cluster_key(path: str) -> str:
    """The key in a cluster key file. Raises: ValueError that names the cause."""
    try:
        key = key_from_file(read_file(path))
    except ValueError as error:
        raise ValueError(f"cannot be read: {error}") from error
    if not trim(key):
        raise ValueError("the file is empty")
    return key
