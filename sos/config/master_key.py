"""The master keys of a node, from ``--master-key-file`` or ``SOS_MASTER_KEY``."""

from __future__ import annotations

import os
import re
from typing import Final

from sos.base.crypto.key_wrapping import (
    MASTER_KEY_SETTING,
    MasterKey,
    MasterKeyUnavailable,
    WrappedKey,
)
from sos.base.text.text_input import BYTE_ORDER_MARK, decode_text, split_list
from sos.host.filesystem.user_files import read_file

KEYS_MAX: Final = 64
_KEY: Final = re.compile(r"[0-9a-fA-F]{64}")
_ASSIGNMENT: Final = re.compile(r"^\s*(export\s+)?SOS_MASTER_KEY\s*=")
_IGNORED: Final = str.maketrans(dict.fromkeys(f"\"'{BYTE_ORDER_MARK}", " "))
_ADVICE: Final = "`openssl rand -hex 32` makes a key"


def parse_master_keys(text: str) -> tuple[str, ...]:
    """Return the distinct keys in ``text``, in order, as lower-case hex digits.

    Line ends, blanks or commas separate keys. Comments, quotes and ``SOS_MASTER_KEY=`` are ignored.

    Raises: ValueError, whose message never quotes the text.
    """
    keys: dict[str, None] = {}
    for number, line in enumerate(text.split("\n"), start=1):
        for word in split_list(_ASSIGNMENT.sub("", line.translate(_IGNORED).partition("#")[0])):
            if not _KEY.fullmatch(word):
                found = "other characters" if len(word) == 64 else f"{len(word)} characters"
                raise ValueError(f"line {number}: expected 64 hex digits, not {found}; {_ADVICE}")
            keys[word.lower()] = None
    if not keys:
        raise ValueError(f"there is no key in it; {_ADVICE}")
    if len(keys) > KEYS_MAX:
        raise ValueError(f"it has more than {KEYS_MAX} keys; remove the retired ones")
    return tuple(keys)


def read_master_keys(path: str) -> tuple[str, ...]:
    """Return the keys in a key file. Raises: ValueError that names the cause."""
    try:
        text = decode_text(read_file(path))
    except ValueError as error:
        raise ValueError(f"cannot be read: {error}") from error
    return parse_master_keys(text)


class MasterKeys:
    """Implements ``KeyWrapper`` with keys in memory. Without any key, ``key_ids`` is empty.

    The file is read again by ``key_ids``, and whenever a key is missing. A key that disappears from
    the file stays usable until the process ends, so that a wrong edit interrupts no request.
    """

    def __init__(self, text: str = "", path: str = "") -> None:
        """``text`` and ``path`` are ``Secrets.master_key`` and ``Secrets.master_key_file``."""
        self._path = path
        self._keys: dict[str, MasterKey] = {}
        self._configured: tuple[str, ...] = ()
        self._key_ids: tuple[str, ...] = ()
        self.problem = ""  # Why the last attempt to read the file failed.
        if text:
            self._load(parse_master_keys(text))

    def key_ids(self) -> tuple[str, ...]:
        self._reload()
        return self._key_ids

    def wrap(self, key_id: str, plaintext: bytes) -> WrappedKey:
        return self._key(key_id).wrap(plaintext)

    def unwrap(self, wrapped: WrappedKey) -> bytes:
        return self._key(wrapped.key_id).unwrap(wrapped.ciphertext)

    def can_use(self, key_id: str) -> bool:
        """Whether the key is configured, or was at any time since this process started."""
        if key_id not in self._keys:
            self._reload()
        return key_id in self._keys

    def _key(self, key_id: str) -> MasterKey:
        if not self.can_use(key_id):
            raise MasterKeyUnavailable(
                f"this node does not have master key {key_id}: add it to {MASTER_KEY_SETTING}"
            )
        return self._keys[key_id]

    def _reload(self) -> None:
        # A pipe, as in `--master-key-file <(command)`, can be read only once.
        if not self._path or (os.path.exists(self._path) and not os.path.isfile(self._path)):
            return
        try:
            self._load(read_master_keys(self._path))
            self.problem = ""
        except ValueError as error:
            self.problem = f"--master-key-file {self._path}: {error}"

    def _load(self, configured: tuple[str, ...]) -> None:
        if configured != self._configured:
            keys = [MasterKey(bytes.fromhex(digits)) for digits in configured]
            self._keys |= {key.key_id: key for key in keys}
            self._configured = configured
            self._key_ids = tuple(key.key_id for key in keys)
