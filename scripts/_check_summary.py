"""Prints the summary of `check.py`, with a command that repeats each failure."""

import shlex
import subprocess
import sys
from collections import Counter

from _check_parts import IS_LINUX, PARTS, Part
from _check_runner import Outcome
from _environment import say

from tests.support.check import portable_tests
from tests.support.check.selection import select


def print_parts(outcomes: list[Outcome], seed: int) -> None:
    for part in PARTS:
        if own := [outcome for outcome in outcomes if outcome.job.part is part]:
            _print_part(part, own, seed)


def print_left_out(parts: list[Part]) -> None:
    """Say what runs only on Linux."""
    everything = select(["tests"])
    files = Counter(each.layer for each in everything)
    portable = portable_tests.restrict(everything)
    run = Counter(each.layer for each in portable)
    partly_run = Counter(each.layer for each in portable if each.excluded)
    say("left out on this system (see tests/support/check/portable_tests.py):")
    for part in parts:
        left_out = [shlex.join(command[1:]) for command in part.linux_commands]
        if count := files[part.name] - run[part.name]:
            left_out.append(f"{count} of {files[part.name]} test files")
        if count := partly_run[part.name]:
            left_out.append(f"some cases in {count} of the files that run")
        if left_out:
            say(f"        {part.name:12} {'; '.join(left_out)}")


def print_totals(outcomes: list[Outcome]) -> None:
    totals = Counter(result.outcome for outcome in outcomes for result in outcome.results)
    failed = totals["failed"] + sum(bool(outcome.error) for outcome in outcomes)
    if totals:
        say(f"{totals['passed']} passed, {failed} failed, {totals['skipped']} skipped")


def _print_part(part: Part, outcomes: list[Outcome], seed: int) -> None:
    results = [result for outcome in outcomes for result in outcome.results]
    skipped = Counter(result.reason for result in results if result.outcome == "skipped")
    if not all(outcome.has_passed for outcome in outcomes):
        verdict = "FAILED"
    elif part.commands or any(outcome.job.passed for outcome in outcomes):
        verdict = "passed"
    else:
        verdict = "SKIPPED" if skipped.total() == len(results) else "passed"
    counts = sum((Counter(result.counts) for result in results), Counter(tests=len(results)))
    details = "".join(f"; {name}: {count:,}" for name, count in counts.items() if count)
    cpu = f"CPU {sum(each.cpu_s for each in outcomes):5.0f} s" if IS_LINUX else ""
    say(f"{verdict:7} {part.name:12} {(cpu + details).removeprefix('; ')}")
    for reason, count in skipped.items():
        say(f"        skipped {count}: {reason}")
    for result in results:
        if result.outcome == "failed":
            _print_failure(result.reason, [result.file if result.fails_file else result.test], seed)
    for outcome in outcomes:
        if outcome.error:
            _print_failure(outcome.error, outcome.job.files or [part.name], seed)


def _print_failure(reason: str, names: list[str], seed: int) -> None:
    arguments = [*names, f"--seed={seed}"] if seed else names
    say(f"        {reason[:300]}")
    if sys.platform == "win32":
        say(f"          repeat: python scripts/check.py {subprocess.list2cmdline(arguments)}")
    else:
        say(f"          repeat: python3 scripts/check.py {shlex.join(arguments)}")
