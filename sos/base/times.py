"""Parses times, in listed forms only. Pure.

``datetime.fromisoformat`` alone reads "14.30" as 14:00, and "2027-01-05+02:00" as two o'clock.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

_ISO: Final = re.compile(
    r"""\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)
    (?:
        (?!-(?:0\d|1[0-2]):[03]0$)[^\d+]  # any separator that cannot begin an offset
        (?!\d\d-\d\d$)  # 14-10 is rarely meant as an hour with an offset
        \d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?|\.00)?
        (?:\ ?(?:Z|[+-]\d\d(?::?[0-5]\d){0,2}))?
    )?""",
    re.ASCII | re.VERBOSE,
)


def is_iso_time(text: str) -> bool:
    return _ISO.fullmatch(text) is not None


def parse_iso_time(text: str) -> datetime:
    """Parse an ISO 8601 date, with an optional time and offset. Raises: ValueError."""
    if not is_iso_time(text):
        raise ValueError("expected a time such as 2027-01-05T14:30:00Z")
    return datetime.fromisoformat(text)
