"""Runs the program of ``--master-key-command``, and shares its result between processes.

Arguments may hold a token, and either output may hold a key. Messages therefore name only the
program.
"""

import os
import re
import threading
import zlib
from typing import Final, NamedTuple

from sos.config.model import secret_variables
from sos.config.secret_text import without_keys
from sos.host.process.program_output import ProgramFailed, read_output
from sos.host.shell import split_words

COMMAND_FLAG: Final = "--master-key-command"
# A rotation waits for one run on its own node, and then for one on all others at once. Both must
# fit into the time for which the admin client waits.
COMMAND_S_MAX: Final = 15.0
KEY_MEMORY_BYTES: Final = 8192
_OUTPUT_BYTES_MAX: Final = 64 * 1024
_NAME_CHARS_MAX: Final = 200
_CHECKSUM_BYTES: Final = 4
_SHELL_OPERATOR: Final = re.compile(r"\|\|?|&&|;|<|\d?>>?(&\d|/.*)?")


class KeyReading(NamedTuple):
    """What a source of master keys gave last. Without ``keys``, the earlier ones stay."""

    keys: tuple[str, ...] = ()
    problem: str = ""  # Why the last attempt failed.
    names: tuple[str, ...] = ()  # The KMS key's names, if a command has printed any.


class KeyCommand:
    """A command line that prints master keys."""

    def __init__(self, line: str) -> None:
        """Raises: ValueError, whose message never quotes the line."""
        try:
            self._words = split_words(line)
        except ValueError as error:
            raise ValueError(f"{COMMAND_FLAG}: {str(error).lower()}") from error
        program = self._words[0] if self._words else ""
        if not program or "\0" in line or re.fullmatch(r"[0-9a-fA-F,]{64,}", program):
            raise ValueError(f"{COMMAND_FLAG}: expected a program and its arguments")
        if re.match(r"\w+=", program) or any(map(_SHELL_OPERATOR.fullmatch, self._words)):
            raise ValueError(
                f"{COMMAND_FLAG} runs without a shell: put assignments, pipes and redirections "
                "into a script"
            )
        if not os.path.exists(program):  # Misplaced quotes may have joined the arguments to it.
            program = re.split(r"(?<=\S)[\s,]", program)[0]
        shown = "".join(char if char.isprintable() else "?" for char in without_keys(program))
        self.name = f"{COMMAND_FLAG} {shown[:_NAME_CHARS_MAX]}"

    def run(self, cancelled: threading.Event | None = None) -> bytes:
        """Return the output. This blocks. Raises: ValueError."""
        # The core lacks the secrets anyway, so the program sees the same variables in each run.
        hidden = {*secret_variables(os.environ), "NOTIFY_SOCKET"}
        try:
            return read_output(
                self._words,
                {name: text for name, text in os.environ.items() if name not in hidden},
                timeout_s=COMMAND_S_MAX,
                bytes_max=_OUTPUT_BYTES_MAX,
                cancelled=cancelled,
            )
        except ProgramFailed as error:
            raise ValueError(f"{error} (SOS shows no output: run it as the same user)") from error


def new_key_memory() -> memoryview:
    """Return the memory of a node that has only one process."""
    return memoryview(bytearray(KEY_MEMORY_BYTES))


def store_reading(memory: memoryview, reading: KeyReading) -> None:
    """Publish the result of a run to the processes that share ``memory``."""
    text = f"{','.join(reading.keys)}\n{reading.problem}".encode()
    body = text.ljust(KEY_MEMORY_BYTES - _CHECKSUM_BYTES, b"\0")
    memory[:] = zlib.crc32(body).to_bytes(_CHECKSUM_BYTES) + body


def stored_reading(memory: memoryview) -> KeyReading | None:
    """Return the result of the last run since the start. It is None while it is being written."""
    content = bytes(memory)
    body = content[_CHECKSUM_BYTES:]
    if zlib.crc32(body).to_bytes(_CHECKSUM_BYTES) != content[:_CHECKSUM_BYTES]:
        return None
    keys, _, problem = body.rstrip(b"\0").decode().partition("\n")
    return KeyReading(tuple(keys.split(",")), problem)
