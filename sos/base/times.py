"""Parses times, in listed forms only.

``datetime.fromisoformat`` alone reads "14.30" as 14:00, and "2027-01-05+02:00" as two o'clock.
"""

from __future__ import annotations

import re
import time
from datetime import datetime
from typing import Final

_ISO: Final = re.compile(
    r"""\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)
    (?:
        (?!-(?:0\d|1[0-2]):[03]0$)[^\d+]  # any separator that cannot begin an offset
        \d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?|\.00)?
        (?:\ ?(?:Z|[+-]\d\d(?::?[0-5]\d){0,2}))?
    )?""",
    re.ASCII | re.VERBOSE,
)
_SHORT_HOUR: Final = re.compile(r"(?<=[ T])(?=\d:\d\d)")
_ZONE_NAME: Final = re.compile(r"(.*?)(?: ?([A-Z]{3,5}))?")


def is_iso_time(text: str) -> bool:
    return _ISO.fullmatch(text) is not None


def parse_iso_time(text: str) -> datetime:
    """Parse an ISO 8601 date, with an optional time and offset. Raises: ValueError."""
    if not is_iso_time(text):
        raise ValueError("expected a time such as 2027-01-05T14:30:00Z")
    return datetime.fromisoformat(text)


def parse_typed_time_s(text: str) -> float:
    """Return the Unix time of a local time, or of one with an offset or the name of its zone.

    Zones share names, so only UTC and this machine's zone can be named. Raises: ValueError.
    """
    found = _ZONE_NAME.fullmatch(" ".join(text.upper().strip("[]").split()))
    assert found is not None
    written, zone = _SHORT_HOUR.sub("0", found[1]), found[2]
    if zone in ("UTC", "GMT"):
        written, zone = f"{written}Z", None
    try:
        moment = parse_iso_time(written)
        readings = {moment.replace(fold=fold).timestamp() for fold in (0, 1)}
        if zone and moment.tzinfo is None:
            readings = {each for each in readings if time.localtime(each).tm_zone == zone}
    except (ValueError, OverflowError, OSError):
        raise ValueError('expected an age such as 10m, or a time as "2027-01-05 14:30"') from None
    if not readings:
        raise ValueError(f"{zone} is not this machine's zone, so write an offset such as +01:00")
    if len(readings) > 1:
        raise ValueError("the clocks changed at that time, so add an offset such as +01:00")
    return readings.pop()
