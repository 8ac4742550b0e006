"""The recorded CPU times of the tests. They balance the work, and never decide whether it runs."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.support.check.results import Result
from tests.support.check.selection import EVERY_CASE, Selection

RECORDED: Final = Path(__file__).with_name("cpu_times.txt")
_HEADER: Final = """\
# CPU seconds, written by `python3 scripts/check.py --record-times`.
# Slow cases are indented below their file. A file's own figure is the sum of its other cases.
"""
_SLOW_CASE_S: Final = 2.0
_NEW_FILE_S: Final = 10.0


@dataclass(slots=True)
class FileTimes:
    other_cases_s: float = 0.0
    slow_cases_s: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class CpuTimes:
    by_file: dict[str, FileTimes]

    @classmethod
    def read(cls, path: Path = RECORDED) -> CpuTimes:
        by_file, current = {}, FileTimes()
        for line in path.read_text("utf-8").removeprefix(_HEADER).splitlines():
            name, seconds = line.rsplit(maxsplit=1)
            if name.startswith(" "):
                current.slow_cases_s[name.strip()] = float(seconds)
            else:
                current = by_file[name] = FileTimes(float(seconds))
        return cls(by_file)

    @classmethod
    def measured_in(cls, results: Iterable[Result]) -> CpuTimes:
        by_file: dict[str, FileTimes] = {}
        for result in results:
            file, _, case = result.test.partition("::")
            times = by_file.setdefault(file, FileTimes())
            if result.cpu_s >= _SLOW_CASE_S:
                times.slow_cases_s[case] = result.cpu_s
            else:
                times.other_cases_s += result.cpu_s
        return cls(by_file)

    def write(self, path: Path = RECORDED) -> None:
        lines = []
        for file, times in sorted(self.by_file.items()):
            lines.append(f"{file} {times.other_cases_s:.1f}\n")
            lines += [f"  {case} {s:.0f}\n" for case, s in sorted(times.slow_cases_s.items())]
        path.write_text(_HEADER + "".join(lines))

    def slow_cases(self, selection: Selection) -> dict[str, float]:
        recorded = self.by_file.get(selection.file, FileTimes()).slow_cases_s
        return {case: seconds for case, seconds in recorded.items() if selection.contains(case)}

    def estimate_s(self, selection: Selection) -> float:
        slow_s = sum(self.slow_cases(selection).values())
        other_s = self.by_file.get(selection.file, FileTimes(_NEW_FILE_S)).other_cases_s
        if EVERY_CASE in selection.included:
            return slow_s + other_s
        return slow_s or min(other_s, _SLOW_CASE_S)
