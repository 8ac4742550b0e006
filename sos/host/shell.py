"""Writes commands to paste into the user's shell: PowerShell on Windows, and sh elsewhere."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Mapping
from typing import Final

# PowerShell needs the suffix for `curl`, which is otherwise an alias of another command.
PROGRAM_SUFFIX: Final = ".exe" if sys.platform == "win32" else ""


def export_command(variables: Mapping[str, str]) -> str:
    if sys.platform == "win32":
        return "; ".join(f"$env:{name}={_literal(value)}" for name, value in variables.items())
    return "export " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())


def program_command(path: str) -> str:
    return f"& {_literal(path)}" if sys.platform == "win32" else shlex.quote(path)


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
