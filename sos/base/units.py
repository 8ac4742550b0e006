"""Formats sizes for people. All text output uses binary units. Pure."""

from __future__ import annotations

from typing import Final

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB", "PiB", "EiB")


def format_bytes(size_bytes: float) -> str:
    """Format a size such as ``512 B`` or ``1.5 GiB``."""
    text = f"{size_bytes:.0f} B"
    for unit in _UNITS:
        if round(size_bytes, 1) < 1024:
            break
        size_bytes /= 1024
        text = f"{size_bytes:.1f} {unit}"
    return text
