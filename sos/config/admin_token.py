"""The bearer token of the admin port, which nodes and commands read in the same way."""

from sos.base.text.text_input import decode_text
from sos.config.secret_text import parse_token
from sos.host.filesystem.user_files import read_file


def read_token(path: str) -> str:
    """Return the token in a file. Raises: ValueError that names the cause."""
    if not (token := parse_token(decode_text(read_file(path)))):
        raise ValueError("the file is empty")
    return token
