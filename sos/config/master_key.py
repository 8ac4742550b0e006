"""The master keys of a node, from a file, a command or ``SOS_MASTER_KEY``."""

import asyncio
import base64
import os
import re
import threading
from collections.abc import Sequence
from functools import cache
from typing import Final

from sos.base.crypto.key_wrapping import MasterKey, MasterKeyUnavailable, WrappedKey
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.text.text_input import BYTE_ORDER_MARK, decode_text, split_list
from sos.config.key_command import (
    KeyCommand,
    KeyReading,
    new_key_memory,
    store_reading,
    stored_reading,
)
from sos.config.model import Secrets
from sos.config.secret_text import without_keys
from sos.host.filesystem.user_files import read_file

KEYS_MAX: Final = 64
_KEY: Final = re.compile(r"[0-9a-fA-F]{64}")
_NAMED_KEY: Final = re.compile(r"[^:]+:.")
_ASSIGNMENT: Final = re.compile(r"^\s*(export\s+)?SOS_MASTER_KEY\s*=")
# Bare hex digits could be another secret, but NAME:BASE64 is a master key in any variable.
_NAMED_ASSIGNMENT: Final = re.compile(r"^\s*(export\s+)?[A-Z][A-Z_0-9]*\s*=")
_IGNORED: Final = str.maketrans(dict.fromkeys(f"\"'{BYTE_ORDER_MARK}", " "))
_ADVICE: Final = "`openssl rand -hex 32` makes a key"


def parse_master_keys(text: str) -> tuple[str, ...]:
    """Return the distinct keys in ``text``, in order, as lower-case hex digits.

    Line ends, blanks or commas separate keys. Comments, quotes and ``SOS_MASTER_KEY=`` are ignored.

    Raises: ValueError, whose message never quotes the text.
    """
    keys: dict[str, None] = {}
    for number, line in enumerate(text.split("\n"), start=1):
        for word in _words(line, _ASSIGNMENT):
            if not _KEY.fullmatch(word):
                found = "other characters" if len(word) == 64 else f"{len(word)} characters"
                raise ValueError(f"line {number}: expected 64 hex digits, not {found}; {_ADVICE}")
            keys[word.lower()] = None
    if not keys:
        raise ValueError(f"there is no key in it; {_ADVICE}")
    if len(keys) > KEYS_MAX:
        raise ValueError(f"it has more than {KEYS_MAX} keys; remove the retired ones")
    return tuple(keys)


def _words(line: str, assignment: re.Pattern[str]) -> list[str]:
    return split_list(assignment.sub("", line.translate(_IGNORED).partition("#")[0]))


def parse_named_keys(items: Sequence[str]) -> KeyReading:
    """Parse keys in the form of MINIO_KMS_SECRET_KEY.

    The result has no names if a header cannot carry one of them.

    Raises: ValueError, whose message never quotes the text.
    """
    encoded = ["".join(item.partition(":")[2].split()) for item in items]
    try:
        keys = tuple(base64.b64decode(text, validate=True).hex() for text in encoded)
    except ValueError:
        keys = ()
    if not keys or not all(map(_KEY.fullmatch, keys)):
        raise ValueError("expected NAME:KEY, where `openssl rand -base64 32` makes KEY")
    names = tuple(_NAMED_ASSIGNMENT.sub("", item.partition(":")[0]).strip() for item in items)
    are_usable = all(name and name.isascii() and name.isprintable() for name in names)
    return KeyReading(keys, names=names if are_usable else ())


def _parse_output(text: str) -> KeyReading:
    """Parse a command's output, which is a key file or MinIO's variable. Raises: ValueError."""
    words = [word for line in text.split("\n") for word in _words(line, _NAMED_ASSIGNMENT)]
    if not words or not _NAMED_KEY.match(words[0]):
        return KeyReading(parse_master_keys(text))
    keys, _, names = parse_named_keys(words)
    if not names:
        raise ValueError("a key's name is empty or not printable ASCII")
    return KeyReading(parse_master_keys(",".join(keys)), names=names)


def _read_key_file(path: str) -> tuple[str, ...]:
    """Return the keys in a key file. Raises: ValueError that names the cause."""
    try:
        text = decode_text(read_file(path))
    except ValueError as error:
        raise ValueError(f"cannot be read: {error}") from error
    return parse_master_keys(text)


def run_key_command(command: KeyCommand, cancelled: threading.Event | None = None) -> KeyReading:
    """Return the keys that the command prints. Raises: ValueError that names the program."""
    try:
        output = command.run(cancelled)
    except ValueError as error:
        raise ValueError(f"{command.name}: {error}") from error
    try:
        return _parse_output(decode_text(output))
    except ValueError as error:
        raise ValueError(f"{command.name}: invalid output: {error}") from error


def read_key_source(*, text: str = "", path: str = "", command: str = "") -> KeyReading:
    """Read the keys from the one source that is given. A command runs only in the first call."""
    if command:
        return _first_run(command)
    try:
        return KeyReading(_read_key_file(path) if path else parse_master_keys(text))
    except ValueError as error:
        source = f"--master-key-file {without_keys(path)}" if path else "SOS_MASTER_KEY"
        return KeyReading(problem=f"{source}: {error}")


@cache
def _first_run(line: str) -> KeyReading:
    """Run the command only once, although `sos minio server` loads its settings several times."""
    try:
        return run_key_command(KeyCommand(line))
    except ValueError as error:
        return KeyReading(problem=str(error))


class MasterKeys:
    """Implements ``KeyWrapper`` with keys in memory. Without any key, ``key_ids`` is empty.

    The source is read again by ``key_ids``, and whenever a key is missing. A key that disappears
    from it stays usable until the process ends, so that a wrong edit interrupts no request.

    For a command, that source is the memory into which ``run_command`` has put its result. No
    request and no restart of a child process therefore depends on the key service.
    """

    def __init__(
        self, text: str = "", path: str = "", command: str = "", memory: memoryview | None = None
    ) -> None:
        """``text`` has the keys of the start. All processes of a node must share ``memory``."""
        self._path = path
        self.command = KeyCommand(command) if command else None
        self._memory = new_key_memory() if command and memory is None else memory
        self._keys: dict[str, MasterKey] = {}
        self._configured: tuple[str, ...] = ()
        self._key_ids: tuple[str, ...] = ()
        self.problem = ""  # Why the last attempt to read the file or to run the command failed.
        if text:
            self._load(parse_master_keys(text))

    @classmethod
    def of(cls, secrets: Secrets, memory: memoryview | None = None) -> MasterKeys:
        """Return the keys of a node. Only a check before the start may leave out ``memory``."""
        return cls(secrets.master_key, secrets.master_key_file, secrets.master_key_command, memory)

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

    async def run_command(self, needed: Sequence[str]) -> str:
        """Run the command in a thread, and pass its keys to all processes. Return any problem.

        After a failure, the keys stay as they are. It is a failure to drop one of the ``needed``
        keys, because a gateway that restarts would then lack it.
        """
        assert self.command is not None
        assert self._memory is not None
        cancelled = threading.Event()
        try:
            keys = (await asyncio.to_thread(run_key_command, self.command, cancelled)).keys
            dropped = set(self.key_ids()).difference(MasterKeys(",".join(keys)).key_ids())
            if lacking := " and ".join(key_id for key_id in needed if key_id in dropped):
                raise ValueError(
                    f"{self.command.name}: did not print master key {lacking}, which is in use"
                )
            reading = KeyReading(keys)
        except ValueError as error:
            self._reload()
            reading = KeyReading(self._configured, str(error))
        finally:
            cancelled.set()
        store_reading(self._memory, reading)
        self._reload()
        return reading.problem

    def _key(self, key_id: str) -> MasterKey:
        if not self.can_use(key_id):
            raise MasterKeyUnavailable(
                f"this node does not have master key {key_id}: add it to {MASTER_KEY_SETTING}"
            )
        return self._keys[key_id]

    def _reload(self) -> None:
        if (reading := self._read_source()) is not None:
            self.problem = reading.problem
            self._load(reading.keys or self._configured)

    def _read_source(self) -> KeyReading | None:
        if self.command is not None and self._memory is not None:
            return stored_reading(self._memory)
        # A pipe, as in `--master-key-file <(command)`, can be read only once.
        if not self._path or (os.path.exists(self._path) and not os.path.isfile(self._path)):
            return None
        return read_key_source(path=self._path)

    def _load(self, configured: tuple[str, ...]) -> None:
        if configured != self._configured:
            keys = [MasterKey(bytes.fromhex(digits)) for digits in configured]
            self._keys |= {key.key_id: key for key in keys}
            self._configured = configured
            self._key_ids = tuple(key.key_id for key in keys)
