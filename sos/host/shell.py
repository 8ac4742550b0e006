"""Writes commands to paste into the user's shell: PowerShell on Windows, and sh elsewhere."""

import os
import re
import shlex
import sys
from collections.abc import Iterable, Mapping
from typing import Final

# PowerShell needs the suffix for `curl`, which is otherwise an alias of another command.
PROGRAM_SUFFIX: Final = ".exe" if sys.platform == "win32" else ""
CAN_SOURCE: Final = sys.platform != "win32"  # Whether the shell can run lines of NAME=VALUE.


def export_command(variables: Mapping[str, str]) -> str:
    if sys.platform == "win32":
        return "; ".join(f"$env:{name}={_literal(value)}" for name, value in variables.items())
    return "export " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())


def shell_path(path: str) -> str:
    """Quote an absolute path for a shell, with ``~`` for the home directory."""
    if sys.platform == "win32":
        return _literal(path)
    home = os.path.expanduser("~").rstrip("/") + "/"
    if home != "/" and path.startswith(home):
        return "~/" + shlex.quote(path.removeprefix(home))
    return shlex.quote(path)


def export_path(name: str, path: str) -> str:
    return f"{'$env:' if sys.platform == 'win32' else 'export '}{name}={shell_path(path)}"


def export_from_file(name: str, path: str, key: str, *, is_quoted: bool = False) -> str:
    """Set a variable from a file's line KEY=VALUE, without interpreting the value."""
    if sys.platform == "win32":
        lines = f"(Get-Content -Encoding UTF8 -LiteralPath {shell_path(path)})"
        around = f"^{key}=.|.$" if is_quoted else f"^{key}="
        return f"$env:{name}={lines} -match '^{key}=' -replace '{around}'"
    unquote = " | sed 's/^.//; s/.$//'" if is_quoted else ""
    return f"export {name}=\"$(sed -n 's/^{key}=//p' {shell_path(path)}{unquote})\""


def program_command(path: str) -> str:
    return f"& {_literal(path)}" if sys.platform == "win32" else shlex.quote(path)


def join_words(words: Iterable[str]) -> str:
    """Quote and join arguments."""
    if sys.platform != "win32":
        return shlex.join(words)
    return " ".join(w if re.fullmatch(r"[\w:\\/.=-]+", w) else _literal(w) for w in words)


def with_variables(variables: Mapping[str, str], command: str) -> str:
    if sys.platform == "win32" and variables:
        return f"{export_command(variables)}; {command}"
    return "".join(f"{name}={shlex.quote(value)} " for name, value in variables.items()) + command


def split_words(line: str) -> list[str]:
    """Split a configured command. On Windows, a backslash is part of a path. Raises: ValueError."""
    lexer = shlex.shlex(line, posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    if sys.platform == "win32":
        lexer.escape = ""
        lexer.quotes = '"'
    return list(lexer)


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
