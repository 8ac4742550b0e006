"""The spellings of one cluster key, and which spelling to present to each peer. Pure.

Release 0.2.0 used the key as it found it, including a byte order mark in a key file or blanks
around SOS_CLUSTER_KEY. A node therefore presents its key as it found it, which keeps a running
cluster connected during an upgrade. It also accepts the plain and the marked spelling, and falls
back to them when a peer rejects the first.
"""

import io
from typing import Final

from msgspec import Struct

from sos.base.text.text_input import BYTE_ORDER_MARK, decode_text, trim

CLUSTER_KEY_CHARS_MIN: Final = 16
_KEY_CHARS_MAX: Final = 4096  # The rest of a key file is ignored.
_PEERS_MAX: Final = 256  # Unauthenticated peers choose their own names.


def key_from_file(content: bytes) -> str:
    """The key in a key file, in the spelling that a node presents first. Raises: ValueError."""
    decode_text(content)  # Only a check, because this spelling keeps the byte order mark.
    return io.TextIOWrapper(io.BytesIO(content), encoding="utf-8").read(_KEY_CHARS_MAX).strip()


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
    """Return the forms of ``key`` that a peer may use, starting with ``key`` itself."""
    try:
        plain = plain_key(key.decode())
    except UnicodeDecodeError:  # A node without a configured key uses random bytes.
        return (key,)
    return tuple(dict.fromkeys((key, plain.encode(), (BYTE_ORDER_MARK + plain).encode())))


class _Choice(Struct):
    index: int = 0
    rejections: int = 0  # Counted since the last successful handshake.
    is_confirmed: bool = False


class KeyRing:
    """Every spelling of the cluster key, and the spelling to present to each peer next."""

    def __init__(self, key: bytes) -> None:
        self.spellings = key_spellings(key)
        self._choices: dict[str, _Choice] = {}

    def choose(self, peer: str) -> bytes:
        """The spelling to present to ``peer``."""
        return self.spellings[self._choices[peer].index if peer in self._choices else 0]

    def confirm(self, peer: str, key: bytes) -> None:
        """Record that ``peer`` proved the spelling ``key``."""
        choice = self._choice(peer)
        choice.index = self.spellings.index(key)
        choice.rejections = 0
        choice.is_confirmed = True

    def reject(self, peer: str, key: bytes) -> bool:
        """Move on to the next spelling. Returns whether a spelling is left for ``peer`` to try."""
        choice = self._choice(peer)
        if self.spellings[choice.index] == key:  # Concurrent attempts count once.
            choice.index = (choice.index + 1) % len(self.spellings)
            choice.rejections += 1
            choice.is_confirmed = False
        return choice.rejections < len(self.spellings)

    def abandon(self, peer: str, key: bytes) -> None:
        """Record that ``peer`` hung up without a proof, which may be a rejection or a timeout.

        A peer that has proved this node's own spelling keeps it.
        """
        choice = self._choice(peer)
        if not (choice.is_confirmed and choice.index == 0):
            self.reject(peer, key)

    def _choice(self, peer: str) -> _Choice:
        if peer not in self._choices and len(self._choices) >= _PEERS_MAX:
            del self._choices[next(iter(self._choices))]
        return self._choices.setdefault(peer, _Choice())
