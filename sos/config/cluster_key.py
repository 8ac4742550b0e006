"""The spellings of one cluster key. Pure.

An editor or a shell may add a byte order mark or blanks to a key. Nodes use the key without them.
"""

from typing import Final

from sos.base.text.text_input import BYTE_ORDER_MARK, decode_text, trim

CLUSTER_KEY_CHARS_MIN: Final = 16
_KEY_CHARS_MAX: Final = 4096  # The rest of a key file is ignored.


def key_from_file(content: bytes) -> str:
    """The key in a key file. Raises: ValueError."""
    return decode_text(content)[:_KEY_CHARS_MAX].strip()


def plain_key(key: str) -> str:
    """The key without what an editor or shell added. All spellings of a key give the same result.

    A key that release 0.9.0 stored may have the NUL characters of a UTF-16 file.
    """
    plain = trim(key.replace("\0", ""))
    return plain if len(plain) >= CLUSTER_KEY_CHARS_MIN else key


def check_new_key(key: str) -> str:
    """Return the plain spelling of a key that is to replace the cluster key. Raises: ValueError."""
    plain = plain_key(key)
    if not CLUSTER_KEY_CHARS_MIN <= len(plain) <= _KEY_CHARS_MAX or not plain.isprintable():
        raise ValueError(
            f"a cluster key is one line of {CLUSTER_KEY_CHARS_MIN} to {_KEY_CHARS_MAX} characters "
            "(try: openssl rand -hex 32)"
        )
    return plain


def key_spellings(key: bytes) -> tuple[bytes, ...]:
    """Return the forms of ``key`` that the blob port of 0.9.0 may prove without TLS."""
    try:
        plain = plain_key(key.decode())
    except UnicodeDecodeError:  # A node without a configured key uses random bytes.
        return (key,)
    return tuple(dict.fromkeys((key, plain.encode(), (BYTE_ORDER_MARK + plain).encode())))
