"""Parses sizes, and formats sizes and counts. All text output uses binary units. Pure."""

import re
from typing import Final

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB", "PiB", "EiB")
_SIZE: Final = re.compile(
    r"(?P<number>[0-9]{1,30}(\.[0-9]{1,30})?)\s*((?P<prefix>[kmgt])(?P<binary>i)?)?(?P<byte>b)?",
    re.IGNORECASE,
)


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


def parse_size(text: str) -> int:
    """Return the bytes of a size such as ``512MB`` or ``1GiB``. Raises: ValueError."""
    if not (match := _SIZE.fullmatch(text)):
        raise ValueError("expected a number of bytes, or a size such as 512MB or 1GiB")
    number = match["number"]
    prefix = (match["prefix"] or "").upper()
    if prefix and not match["binary"] and not match["byte"]:
        # Docker and systemd read 1G as 2**30, Kubernetes as 10**9.
        raise ValueError(f"the unit is ambiguous: write {number}{prefix}iB or {number}{prefix}B")
    if "." in number.removesuffix(".0") and not prefix:  # TOML reads 1e9 as a float.
        raise ValueError("expected a whole number of bytes, without separators")
    power = "KMGT".index(prefix) + 1 if prefix else 0
    whole, _, decimals = number.partition(".")
    unit: int = (1024 if match["binary"] else 1000) ** power
    size: int = int(whole + decimals) * unit // 10 ** len(decimals)
    if size == 0:
        raise ValueError("expected a number of bytes above zero")
    return size
