"""Parses and formats the durations that people type and read. Pure."""

import re
from typing import Final

from msgspec import Struct


class _Unit(Struct, frozen=True):
    seconds: float
    symbol: str
    word: str
    abbreviations: tuple[str, ...] = ()


YEAR_S: Final = 365 * 86_400
_SECOND: Final = _Unit(1, "s", "second", ("sec", "secs"))
_MINUTE: Final = _Unit(60, "m", "minute", ("min", "mins"))
_SHOWN: Final = (
    _Unit(86_400, "d", "day"),
    _Unit(3600, "h", "hour", ("hr", "hrs")),
    _MINUTE,
    _SECOND,
)
_ONLY_PARSED: Final = (
    _Unit(YEAR_S, "y", "year"),
    _Unit(7 * 86_400, "w", "week"),
    _Unit(0.001, "ms", "millisecond"),
)
_SECONDS_BY_NAME: Final = {
    name: unit.seconds
    for unit in (*_SHOWN, *_ONLY_PARSED)
    for name in (unit.symbol, unit.word, f"{unit.word}s", *unit.abbreviations)
}
_PART: Final = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?)\s*([a-z]+)(?:,?\s+)?")
# "6M" and "6 months", and an m where months would stand, as in "1y6m" and "1m15d".
_MONTHS: Final = re.compile(r"\d\s*(?:M(?![A-Za-z])|(?i:mo|y[a-z]*\W*\d+\s*m\b|m\W*\d+\s*[dw]))")


def parse_duration_s(text: str) -> float:
    """Parse a duration such as ``90s``, ``1h 30m`` or ``7 days``. Raises: ValueError."""
    if _MONTHS.search(text):
        raise ValueError("expected a duration without months: write days as 180d, minutes as 6min")
    parts = _PART.findall(text.lower())
    rest = _PART.sub("", text.lower())
    if rest or not parts or any(name not in _SECONDS_BY_NAME for _, name in parts):
        raise ValueError("expected a duration such as 90s, 15m, 1h30m, 30d, 2w or 1y")
    return sum(float(count) * _SECONDS_BY_NAME[name] for count, name in parts)


def format_duration(seconds: float) -> str:
    """Return a duration as it is typed, such as "1d12h"."""
    return "".join(f"{count}{unit.symbol}" for count, unit in _split(seconds))


def describe_duration(seconds: float, *, units_max: int = len(_SHOWN)) -> str:
    """Return a duration in words, such as "1 day 12 hours"."""
    parts = _split(seconds)[:units_max]
    return " ".join(f"{count} {unit.word}{'' if count == 1 else 's'}" for count, unit in parts)


def approximate_duration(seconds: float) -> str:
    """Return a measured or estimated duration in one unit, such as "90 min"."""
    unit = next((shown for shown in _SHOWN if seconds >= 2 * shown.seconds), _SECOND)
    return f"{round(seconds) // unit.seconds} {'min' if unit is _MINUTE else unit.symbol}"


def _split(seconds: float) -> list[tuple[int, _Unit]]:
    parts = []
    rest_s = max(0, round(seconds))
    for unit in _SHOWN:
        count, rest_s = divmod(rest_s, int(unit.seconds))
        if count:
            parts.append((count, unit))
    return parts or [(0, _SECOND)]
