"""The check for commands that need Linux. Commands that are only clients run elsewhere, too."""

from __future__ import annotations

import sys

from sos.base.errors import StartRefused


def require_linux(command: str) -> None:
    """Raises: StartRefused on another operating system."""
    if sys.platform != "linux":
        raise StartRefused(f"`{command}` needs Linux: run it in a container or a virtual machine")
