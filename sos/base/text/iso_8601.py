"""Parses ISO 8601 times with the grammar and the values of Python 3.11's ``fromisoformat``. Pure.

Stored policies hold such times as text, and all releases must read them alike. Later versions of
Python refuse some of them, such as "14.00", and accept others, such as "24:00".
"""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Final

_DATE_AND_REST: Final = re.compile(
    r"""(\d{4}(?>
        -\d\d-\d\d | \d{4}
        # The separator may be a digit, so the count of digits tells whether a week has a day.
        | -W\d\d(?:-\d(?!\d))? | W\d\d(?:\d(?=(?:\d(?:\d\d)*)?(?!\d)))?
    ))
    (?:.([^Z+-]*)(Z|[+-].*)?)?""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)
_CLOCK: Final = re.compile(
    r"""(?P<hours>\d\d)
    (?:(?P<colon>:?)(?P<minutes>\d\d)(?:(?P=colon)(?P<seconds>\d\d))?)?
    (?:
        (?:[.,]|(?(seconds)(?P=colon)(?:(?<=:)|(?=\d\d))|(?!)))
        (?P<fraction>\d+)  # of a second, also if it follows the hours or the minutes
    )?
    (?P<surplus>.*)""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)
_FRACTION_DIGITS: Final = 6


def parse_any_form(text: str) -> datetime:
    """Parse a date, with an optional time and offset. Raises: ValueError."""
    if not (found := _DATE_AND_REST.fullmatch(text)):
        raise ValueError("expected a time such as 2027-01-05T14:30:00Z")
    day, clock, offset = found.groups()
    fields = (0, 0, 0, 0) if clock is None else _clock_fields(clock, has_offset=bool(offset))
    return datetime.combine(date.fromisoformat(day), time(*fields), _zone(offset))


def _zone(offset: str | None) -> timezone | None:
    if offset is None:
        return None
    if offset == "Z":
        return UTC
    hours, minutes, seconds, micros = _clock_fields(offset[1:], has_offset=False)
    if not (length := timedelta(hours=hours, minutes=minutes, seconds=seconds)):
        return UTC
    length += timedelta(microseconds=micros)
    return timezone(-length if offset[0] == "-" else length)


def _clock_fields(text: str, *, has_offset: bool) -> tuple[int, int, int, int]:
    """Return the hours, minutes, seconds and microseconds, without checking their ranges."""
    found = _CLOCK.fullmatch(text)
    if not found or (found["surplus"] and not (has_offset and _ignores_surplus(found))):
        raise ValueError("expected a time of day such as 14:30:00")
    micros = (found["fraction"] or "").ljust(_FRACTION_DIGITS, "0")[:_FRACTION_DIGITS]
    return int(found["hours"]), int(found["minutes"] or 0), int(found["seconds"] or 0), int(micros)


def _ignores_surplus(clock: re.Match[str]) -> bool:
    """Whether the text between a time and its offset, such as a space, is skipped."""
    if clock["fraction"]:
        return len(clock["fraction"]) >= _FRACTION_DIGITS
    return len(clock["surplus"]) == 1
