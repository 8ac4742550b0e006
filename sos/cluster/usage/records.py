"""A node's usage records in memory. Every question is answered from here, never from the disk."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from sos.cluster.usage.layout import DAY_S, EXTENTS, HOUR_S, SERIES
from sos.cluster.usage.sections import Section
from sos.cluster.usage.steps import Series, Step, decode_steps

Contents = Sequence[Mapping[int, bytes]]  # The payloads of each section, by slot.


class SpacePoint(NamedTuple):
    """The whole store's last known space in the hour that starts at ``time_s``."""

    time_s: int
    usable_bytes: int
    raw_bytes: int


class Changes(Struct, frozen=True):
    """A copy of the records for another thread, and the slots of each section that have changed."""

    contents: Contents
    slots: Sequence[set[int]]


class UsageRecords:
    """The time series and the buckets' section. Both are empty until ``is_loaded``."""

    def __init__(self, now_s: Callable[[], int]) -> None:
        self.now_s: Final = now_s  # The Unix time by which records are dated.
        self.is_loaded = False
        self._sections = [Section(extent) for extent in EXTENTS]
        self.buckets: Final = self._sections[-1]
        self._series = self._index_series()

    def _index_series(self) -> dict[int, Series]:
        sections = zip(SERIES, self._sections, strict=False)
        return {step_s: Series(step_s, section) for step_s, section in sections}

    def load(self, contents: Contents) -> None:
        """Start from the contents of the file. Missing sections stay empty."""
        for section, payloads in zip(self._sections, contents, strict=False):
            section.load(payloads)
        self._series = self._index_series()
        self.is_loaded = True

    def add(self, time_s: int, step: Step) -> None:
        """Add ``step`` to the minute, the hour and the day that contain ``time_s``."""
        for series in self._series.values():
            series.add(time_s, step)

    def encoded_steps(self, step_s: int, first_s: int, last_s: int) -> bytes | None:
        """Return the steps for ``decode_steps``, or None if no such series is available."""
        if not self.is_loaded or step_s not in self._series:
            return None
        return self._series[step_s].encoded(first_s, last_s)

    def space_history(self, *, days: int) -> list[SpacePoint]:
        """Return the hours of the last ``days`` in which the space was known, oldest first.

        Before the oldest step of an hour, each day's step stands for the last hour of that day.
        """
        now_s = self.now_s()
        first_s = now_s - days * DAY_S
        hours = self._space_points(HOUR_S, first_s, now_s)
        end_s = hours[0].time_s if hours else now_s
        return self._space_points(DAY_S, first_s, end_s - DAY_S) + hours

    def _space_points(self, step_s: int, first_s: int, last_s: int) -> list[SpacePoint]:
        return [
            SpacePoint(start_s + step_s - HOUR_S, step.space.usable_bytes, step.space.raw_bytes)
            for start_s, step in decode_steps(self._series[step_s].encoded(first_s, last_s))
            if step.space is not None
        ]

    def take_changes(self) -> Changes:
        """Return what has changed since the last call."""
        return Changes(
            contents=[dict(section.items()) for section in self._sections],
            slots=[section.take_changes() for section in self._sections],
        )

    def put_back(self, changes: Changes) -> None:
        """Make ``changes`` part of the next ones, because they could not be saved."""
        for section, slots in zip(self._sections, changes.slots, strict=True):
            section.mark_changed(slots)
