"""The types of options that take a size, a count, a duration or a time."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Final, cast

import click

from sos.base.text_input import trim
from sos.config.parsers import SIZE

_LIMIT_MAX: Final = (1 << 63) - 1
_UNIT_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400, "y": 365 * 86400}
_DURATION_PART: Final = re.compile(r"([0-9]{1,12})([smhdwy])")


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
    return 0 if text == "0" else cast("int", SIZE.parse(text))


def _parse_count(text: str) -> int:
    if not re.fullmatch("[0-9]{1,30}", text):
        raise ValueError("expected a whole number, without separators")
    return int(text)


def _parse_duration_s(text: str, years_max: int = 100) -> int:
    if not text or _DURATION_PART.sub("", text):
        raise ValueError("expected a duration such as 90s, 15m, 1h30m, 30d, 2w or 1y")
    seconds = sum(int(count) * _UNIT_S[unit] for count, unit in _DURATION_PART.findall(text))
    if not 0 < seconds <= years_max * _UNIT_S["y"]:
        raise ValueError(f"expected a duration from 1s to {years_max}y")
    return seconds


def _parse_past_time_s(text: str) -> int:
    """Return a Unix time, or a negative age, which the node subtracts from its own clock."""
    if _DURATION_PART.match(text):
        return -_parse_duration_s(text.removesuffix(" ago"))
    try:
        moment = datetime.fromisoformat(text)
        first_s, second_s = (moment.replace(fold=fold).timestamp() for fold in (0, 1))
    except (ValueError, OverflowError, OSError):
        raise ValueError('expected an age such as 10m, or a time as "2027-01-05 14:30"') from None
    if first_s != second_s:
        raise ValueError("the clocks changed at that time, so add an offset such as +01:00")
    return max(0, int(first_s))


def format_duration(seconds: int) -> str:
    """Return a positive duration in the form that ``DURATION_S`` parses, such as 1d12h."""
    text = ""
    for unit in "dhms":
        count, seconds = divmod(seconds, _UNIT_S[unit])
        text += f"{count}{unit}" if count else ""
    return text


SIZE_LIMIT: Final = _Quantity("size", _parse_size)
COUNT_LIMIT: Final = _Quantity("n", _parse_count)
DURATION_S: Final = _Quantity("duration", _parse_duration_s)
UP_TO_A_YEAR_S: Final = _Quantity("duration", partial(_parse_duration_s, years_max=1))
PAST_TIME_S: Final = _Quantity("time", _parse_past_time_s)
