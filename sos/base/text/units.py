"""Formats sizes and counts for people. All text output uses binary units. Pure."""

from __future__ import annotations

import re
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


def format_count(count: int, noun: str) -> str:
    """Format a count of a regular noun, such as ``1 version`` or ``2,000 entries``."""
    plural = re.sub(r"(?<![aeou])y$", "ie", noun) + "s"
    return f"{count:,} {noun if count == 1 else plural}"
