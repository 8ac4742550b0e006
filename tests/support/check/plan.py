"""Decides which tests each check runs, and divides them into shares, shards and batches."""

import math
import subprocess
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from tests.support.check import fixed_tests
from tests.support.check.cpu_times import CpuTimes
from tests.support.check.selection import ROOT, Selection, select
from tests.support.faults import points

SHARES: Final = 20
# These layers install large programs, such as Wine, Docker and PostgreSQL, so they are in no share.
ONLY_IN_ALL: Final = ("tests/applications/", "tests/deployed/", "tests/emulated/")
# These limits are in the seconds of the machine that recorded the times.
# A cheaper file stays in one piece, so that its cases share their nodes.
_WHOLE_FILE_S_MAX: Final = 40.0
# A pytest process spends several CPU seconds on imports, with its fork servers.
_BATCH_S_MIN: Final = 40.0
_BATCH_S_MAX: Final = 130.0


def quick_check() -> list[Selection]:
    return select(fixed_tests.QUICK)


def full_check(share: int, times: CpuTimes) -> list[Selection]:
    """Return the fixed tests and one share of all others. Shares are numbered from 1.

    Adding or deleting a file moves no other test, which could then miss its turn. The recorded
    files are balanced whether they exist or not, and the name of any other file selects its share.
    """
    fixed = {selection.file: selection for selection in select(fixed_tests.FULL)}

    def rotating(files: Iterable[str]) -> Iterator[Selection]:
        for file in sorted(files):
            if file.startswith(ONLY_IN_ALL):
                continue
            if file not in fixed:
                yield Selection(file)
            elif not fixed[file].is_whole_file:
                yield Selection(file, excluded=fixed[file].included)

    existing = {selection.file for selection in select(["tests"])}
    recorded = _split_slow_files(rotating(times.by_file), times)
    balanced = _divide(recorded, SHARES, times.estimate_s)[share - 1]
    new = rotating(existing - times.by_file.keys())
    return [
        *fixed.values(),
        *(each for each in balanced if each.file in existing),
        *(each for each in new if zlib.crc32(each.file.encode()) % SHARES == share - 1),
    ]


def shard_of_all(shard: int, shards: int, times: CpuTimes) -> list[Selection]:
    """Return one of ``shards`` disjoint parts of all tests. Shards are numbered from 1."""
    return _divide(_split_slow_files(select(["tests"]), times), shards, times.estimate_s)[shard - 1]


def files_with_long_tests() -> list[Selection]:
    return [each for each in select(["tests"]) if b"mark.long" in (ROOT / each.file).read_bytes()]


def share_of_commit(repository: Path = ROOT) -> int:
    """Return the share of HEAD. Consecutive commits get consecutive shares; without Git it is 1."""
    command = ["git", "rev-list", "--count", "HEAD"]
    try:
        counted = subprocess.run(command, cwd=repository, capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return 1
    return int(counted.stdout) % SHARES + 1


def batches(
    selections: Iterable[Selection], lanes: int, estimate_s: Callable[[Selection], float]
) -> list[list[Selection]]:
    """Divide one layer's tests among pytest processes, if possible one for each lane.

    The selections of a file stay together.
    """
    by_file: dict[str, list[Selection]] = {}
    for selection in selections:
        by_file.setdefault(selection.file, []).append(selection)

    def file_s(whole: Selection) -> float:
        return sum(map(estimate_s, by_file[whole.file]))

    files = [Selection(file) for file in by_file]
    total_s = sum(map(file_s, files))
    count = max(1, min(lanes, int(total_s / _BATCH_S_MIN)), math.ceil(total_s / _BATCH_S_MAX))
    groups = _divide(files, count, file_s)
    return [[each for whole in group for each in by_file[whole.file]] for group in groups if group]


def must_run_whole(file: str) -> bool:
    """Whether the file ends with a check of its failpoints, which needs all its cases."""
    return bool(points.expected_of(ROOT / file))


def _split_slow_files(selections: Iterable[Selection], times: CpuTimes) -> Iterator[Selection]:
    for selection in selections:
        if times.estimate_s(selection) <= _WHOLE_FILE_S_MAX or must_run_whole(selection.file):
            yield selection
            continue
        slow = times.slow_cases(selection)
        yield from (Selection(selection.file, (case,)) for case in slow)
        yield Selection(selection.file, excluded=(*selection.excluded, *slow))


def _divide(
    selections: Iterable[Selection], count: int, estimate_s: Callable[[Selection], float]
) -> list[list[Selection]]:
    """Divide the selections into groups of similar CPU time, each with a part of every layer."""
    groups: list[list[Selection]] = [[] for _ in range(count)]
    totals_s = [0.0] * count
    for selection in sorted(selections, key=lambda each: (each.layer, -estimate_s(each))):
        lightest = totals_s.index(min(totals_s))
        groups[lightest].append(selection)
        totals_s[lightest] += estimate_s(selection)
    return groups
