"""Formats times for people, and parses them in listed forms only. Pure.

``parse_any_form`` alone reads "14.30" as 14:00, and "2027-01-05+02:00" as two o'clock.
"""

import re
from datetime import UTC, datetime
from typing import Final

from sos.base.text.iso_8601 import parse_any_form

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


def has_iso_time_form(text: str) -> bool:
    """Whether ``text`` has an accepted form. Ranges are not checked, so "2027-13-45" passes."""
    return _ISO.fullmatch(text) is not None


def parse_iso_time(text: str) -> datetime:
    """Parse an ISO 8601 date, with an optional time and offset. Raises: ValueError."""
    if not has_iso_time_form(text):
        raise ValueError("expected a time such as 2027-01-05T14:30:00Z")
    return parse_any_form(text)


def format_time(time_ms: float) -> str:
    """Return a Unix time as all text output shows it: "2027-01-05 14:30:00+01:00", in local time.

    Every flag that takes a time accepts this form. It depends on the machine's zone, so the
    catalog's rules must not use it.
    """
    try:
        return datetime.fromtimestamp(time_ms // 1000, UTC).astimezone().isoformat(" ")
    except ValueError, OverflowError, OSError:
        return "before 1970" if time_ms < 0 else "in the far future"


def format_iso_time(text: str) -> str:
    """Return an ISO 8601 time of a reply in the form of ``format_time``."""
    return format_datetime(parse_iso_time(text))


def format_datetime(moment: datetime) -> str:
    return format_time(moment.timestamp() * 1000)
