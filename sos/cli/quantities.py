"""The types of all arguments that take a size, a count, a duration or a time."""

import math
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import click
from msgspec import Struct

from sos.base.text.durations import YEAR_S, parse_duration_s
from sos.base.text.text_input import trim
from sos.base.text.times import parse_iso_time
from sos.base.text.units import parse_size

_LIMIT_MAX: Final = (1 << 63) - 1
_AGE: Final = re.compile(r"[0-9.]+\s*(?!W[0-9])(?i:[smhdwy])")  # 2027W01 is a week's date.
_SHORT_HOUR: Final = re.compile(r"(?<=[ T])(?=\d:\d\d)")
_ZONE_NAME: Final = re.compile(r"(.*?)(?: ?([A-Z]{3,5}))?")


class _Quantity(click.ParamType[int]):
    def __init__(self, name: str, parse: Callable[[str], int]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            quantity = self._parse(trim(value))
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        if quantity > _LIMIT_MAX:
            self.fail(f"{value!r} is too large", param, ctx)
        return quantity


def _parse_size(text: str) -> int:
    return 0 if text == "0" else parse_size(text)


def parse_count(text: str) -> int:
    """Parse a whole number that is not negative. Raises: ValueError."""
    with suppress(ValueError):
        if (count := int(trim(text))) >= 0:
            return count
    raise ValueError("expected a whole number, without separators")


class Count(click.IntRange):
    """A count whose range the help shows."""

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        try:
            count = parse_count(str(value))
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        return super().convert(count, param, ctx)


class Timespan(click.FloatRange):
    """A duration such as 10m, in a flag that also takes a bare number in units of ``unit_s``."""

    def __init__(self, shortest: float, longest: float | None = None, *, unit_s: int = 1) -> None:
        super().__init__(shortest, longest)
        self._unit_s = unit_s

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            units = self._parse(trim(str(value)))
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        return super().convert(units, param, ctx)

    def _parse(self, text: str) -> float:
        with suppress(ValueError):
            if not math.isnan(units := float(text)):  # NaN would pass the check of the range.
                return units
        return parse_duration_s(text) / self._unit_s


class _Milliseconds(click.ParamType[float]):
    name = "duration"

    def convert(
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            return round(parse_duration_s(trim(value)) * 1000, 6)
        except ValueError:
            self.fail(f"{value!r}: expected a duration such as 250ms, 1.5s or 2m", param, ctx)


def _parse_duration_s(text: str, years_max: int = 100) -> int:
    seconds = parse_duration_s(text)
    if "." in text or not seconds.is_integer():  # 1.30h may be meant as 1h30m.
        raise ValueError("expected a duration such as 90s or 1h30m, without fractions")
    if not 0 < seconds <= years_max * YEAR_S:
        raise ValueError(f"expected a duration from 1s to {years_max}y")
    return int(seconds)


def _parse_days(text: str) -> int:
    days, rest_s = divmod(_parse_duration_s(text), 24 * 60 * 60)
    if rest_s:
        raise ValueError("expected whole days, such as 30d")
    return days


def _parse_time_s(text: str) -> float:
    """Return the Unix time of a local time, or of one with an offset or the name of its zone.

    Zones share names, so only UTC and this machine's zone can be named. Raises: ValueError.
    """
    found = _ZONE_NAME.fullmatch(" ".join(text.upper().strip("[]").split()))
    assert found is not None
    written = _SHORT_HOUR.sub("0", found[1])
    zone = found[2]
    if zone in ("UTC", "GMT"):
        written = f"{written}Z"
        zone = None
    try:
        moment = parse_iso_time(written)
        readings = {moment.replace(fold=fold).timestamp() for fold in (0, 1)}
        if zone and moment.tzinfo is None:
            readings = {time_s for time_s in readings if time.localtime(time_s).tm_zone == zone}
    except ValueError, OverflowError, OSError:
        raise ValueError('expected an age such as 10m, or a time as "2027-01-05 14:30"') from None
    if not readings:
        raise ValueError(f"{zone} is not this machine's zone, so write an offset such as +01:00")
    if len(readings) > 1:
        raise ValueError("the clocks changed at that time, so add an offset such as +01:00")
    return readings.pop()


class Age(Struct, frozen=True, kw_only=True):
    """A time before now. The node subtracts it from its own clock."""

    age_s: int


class Moment(Struct, frozen=True, kw_only=True):
    unix_s: int


class _PastTime(click.ParamType[Age | Moment]):
    name = "time"

    def convert(
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> Age | Moment:
        text = trim(value)
        try:
            if _AGE.match(text):
                return Age(age_s=_parse_duration_s(text.removesuffix(" ago")))
            return Moment(unix_s=max(0, int(_parse_time_s(text))))
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)


SIZE_LIMIT: Final = _Quantity("size", _parse_size)
COUNT_LIMIT: Final = _Quantity("n", parse_count)
DURATION_S: Final = _Quantity("duration", _parse_duration_s)
DURATION_MS: Final = _Milliseconds()
DAYS: Final = _Quantity("duration", _parse_days)
UP_TO_A_YEAR_S: Final = _Quantity("duration", partial(_parse_duration_s, years_max=1))
PAST_TIME: Final = _PastTime()
