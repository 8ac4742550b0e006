"""Runs the checks of SOS.

    python3 scripts/check.py               lint, types, docs, and fixed tests of every feature
    python3 scripts/check.py --full        also all unit and upgrade tests, a fault test for each
                                           feature, and a twentieth of all other tests
    python3 scripts/check.py --all         everything, with fresh seeds; run it again to resume
    python3 scripts/check.py --all sim     only this part of a check; --list names the parts
    python3 scripts/check.py tests/unit/raft tests/sim/test_nodes.py::NAME     only these tests

`.ci/run` runs `--full` by default, and the GitHub workflow runs `--all`.

The script needs Python 3.15+ and a package index. It creates `.venv-scripts` from
`requirements-dev.lock`. As root on Debian it also installs the tools that inject faults, and
Chromium. Beyond the quick check, it installs nginx, HAProxy and real S3 clients (below
`.clients/`, with pip, npm and micromamba). A test whose program or privilege is missing is skipped
and named. The lint part needs npm, and fails if npm is missing and cannot be installed.

On macOS and Windows it runs the portable checks and tests, and lists what it leaves out.
"""

import argparse
import os
import re
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parent.parent))

from _check_parts import IS_LINUX, PARTS, Part
from _check_runner import LANES, Job, run
from _check_summary import print_left_out, print_parts, print_totals
from _check_tools import install_for
from _environment import PYTHON, ROOT, fail, run_inside, say
from _host import StealTime

from tests.support.check import plan, portable_tests
from tests.support.check.cpu_times import RECORDED, CpuTimes
from tests.support.check.results import Result
from tests.support.check.saved_run import SavedRun, digest_of_sources
from tests.support.check.selection import Selection, select

_SAVED_RUN = ROOT / ".check"
_CALLERS_OPTIONS = os.environ.get("PYTEST_ADDOPTS", "")
_PYTEST = (
    *(str(PYTHON), "-m", "pytest", "-q", "-rsfE", "--continue-on-collection-errors"),
    "--hypothesis-profile=ci",  # fixed seeds, so that a failure can be repeated
    *shlex.split(_CALLERS_OPTIONS),
)


def _shard(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,2})/([0-9]{1,2})", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError("expected I/N with 1 <= I <= N <= 99, such as 2/6")
    return int(found[1]), int(found[2])


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="PART|TEST", help="what to run (default: all)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--full", action="store_true", help="run the fixed tests and one share of the others")
    add("--all", action="store_true", help="run every test, and save the results in .check/")
    add("--long", action="store_true", help="run only the tests with the mark `long`")
    add("--list", action="store_true", help="list the parts and exit")
    add("--record-times", action="store_true", help="record the CPU times of --all and exit")
    parser.add_argument(
        "--share",
        type=int,
        choices=range(1, plan.SHARES + 1),
        help="with --full: run this share instead of the commit's",
    )
    parser.add_argument(
        "--shard", type=_shard, metavar="I/N", help="with --all: run the I-th of N equal parts"
    )
    parser.add_argument("--seed", type=int, default=0, help="use the seed that --all has printed")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--resume", action="store_true", help="with --all: resume although files have changed")
    add("--restart", action="store_true", help="with --all: discard the saved results")
    return parser


def _with_slashes(name: str) -> str:
    path, separator, case = name.partition("::")
    return path.replace(os.sep, "/") + separator + case


def _parse_arguments() -> argparse.Namespace:
    parser = _parser()
    arguments = parser.parse_intermixed_args()
    known = [part.name for part in PARTS]
    arguments.names = [_with_slashes(name) for name in arguments.names]
    arguments.tests = [name for name in arguments.names if "/" in name or name == "tests"]
    arguments.parts = [name for name in arguments.names if name not in arguments.tests]
    arguments.is_quick = not (arguments.full or arguments.all or arguments.long or arguments.tests)
    if unknown := [name for name in arguments.parts if name not in known]:
        parser.error(f"no such part: {', '.join(unknown)}; the parts are: {', '.join(known)}")
    if arguments.tests and (arguments.parts or arguments.full or arguments.all):
        parser.error("names of tests cannot be combined with parts, --full or --all")
    if arguments.names and (arguments.list or arguments.record_times):
        parser.error("--list and --record-times take no names")
    if arguments.seed and arguments.all:
        parser.error("--all draws its own seed; to repeat all tests, use `--seed SEED tests`")
    if arguments.share and not arguments.full:
        parser.error("--share needs --full")
    if (arguments.shard or arguments.resume or arguments.restart) and not arguments.all:
        parser.error("--shard, --resume and --restart need --all")
    return arguments


def _choose_tests(arguments: argparse.Namespace, times: CpuTimes) -> tuple[str, list[Selection]]:
    """Return the title of the check and its tests."""
    if arguments.tests:
        return "the named tests", select(arguments.tests)
    if arguments.long:
        return "the long tests", plan.files_with_long_tests()
    if arguments.full:
        share = arguments.share or plan.share_of_commit()
        return f"the full check with share {share} of {plan.SHARES}", plan.full_check(share, times)
    if arguments.shard:
        shard, shards = arguments.shard
        return f"shard {shard} of {shards}", plan.shard_of_all(shard, shards, times)
    if arguments.all:
        return "all tests", select(["tests"])
    if not IS_LINUX:
        return "the portable check", select(["tests"])
    return "the quick check", plan.quick_check()


def _static_jobs(arguments: argparse.Namespace, parts: list[Part]) -> list[Job]:
    if arguments.tests or arguments.long or (arguments.shard and arguments.shard[0] != 1):
        return []
    return [
        Job(part=part, command=command)
        for part in parts
        for command in part.commands + (part.linux_commands if IS_LINUX else ())
    ]


def _test_jobs(
    parts: list[Part],
    selections: list[Selection],
    times: CpuTimes,
    passed: dict[str, Result],
    options: tuple[str, ...],
) -> list[Job]:
    """Return the pytest jobs, longest first, so that all lanes end together."""
    by_file: dict[str, dict[str, Result]] = {}
    for test, result in passed.items():
        file, _, case = test.partition("::")
        by_file.setdefault(file, {})[case] = result

    def passed_in(selection: Selection) -> list[Result]:
        cases = by_file.get(selection.file, {})
        return [result for case, result in cases.items() if selection.contains(case)]

    def remaining_s(selection: Selection) -> float:
        done_s = sum(result.cpu_s for result in passed_in(selection))
        return max(0.0, times.estimate_s(selection) - done_s)

    jobs = []
    for part in parts:
        own = [selection for selection in selections if selection.layer == part.name]
        for batch in plan.batches(own, LANES[part.load], remaining_s):
            done = [result.test for selection in batch for result in passed_in(selection)]
            jobs.append(Job(part=part, command=_PYTEST + options, selections=batch, passed=done))
    return sorted(jobs, key=lambda job: -sum(map(remaining_s, job.selections)))


@contextmanager
def _saved_run(arguments: argparse.Namespace) -> Iterator[SavedRun]:
    """Open the folder for this run's results. Only --all keeps them."""
    if not arguments.all:
        with tempfile.TemporaryDirectory(prefix="sos-results-") as scratch:
            yield SavedRun(Path(scratch))
        return
    from sos.host.filesystem import (
        files,  # Only the scripts' environment has the dependencies of SOS.
    )

    _SAVED_RUN.mkdir(exist_ok=True)
    with (_SAVED_RUN / "lock").open("a+") as lock:
        try:
            files.lock(lock.fileno())
        except BlockingIOError:
            fail("another run of --all uses this checkout; wait until it ends")
        saved = SavedRun(_SAVED_RUN, digest_of_sources(ROOT))
        if arguments.restart:
            saved.clear()
        if not arguments.resume and (outdated := saved.passed_with_other_sources()):
            fail(
                f"files have changed since {len(outdated):,} tests passed in an earlier run; "
                "add --resume to run only the other tests, or --restart to run them all"
            )
        yield saved


def _record_times() -> None:
    measured = CpuTimes.measured_in(SavedRun(_SAVED_RUN).passed().values()).by_file
    if not measured:
        fail("no results are saved; run python3 scripts/check.py --all first")
    merged = CpuTimes.read().by_file | measured
    CpuTimes({file: times for file, times in merged.items() if (ROOT / file).exists()}).write()
    say(f"recorded the times of {len(measured)} test files in {RECORDED.relative_to(ROOT)}")


def _check(arguments: argparse.Namespace, saved: SavedRun) -> bool:
    times = CpuTimes.read()
    try:
        title, selections = _choose_tests(arguments, times)
    except ValueError as error:
        fail(str(error))
    is_restricted = not IS_LINUX and not arguments.tests
    if is_restricted:
        selections = portable_tests.restrict(selections)
    layers = {part.name for part in PARTS}
    if outside := [selection.file for selection in selections if selection.layer not in layers]:
        fail(f"{outside[0]} is in no test layer; add its folder to scripts/_check_parts.py")
    parts = [part for part in PARTS if not arguments.parts or part.name in arguments.parts]
    if arguments.parts:
        title += f" (only {', '.join(arguments.parts)})"
    if _CALLERS_OPTIONS:
        title += f", as changed by PYTEST_ADDOPTS={shlex.quote(_CALLERS_OPTIONS)}"
    options = ("-m", "long") if arguments.long else ()
    seed = saved.seed() if arguments.all else arguments.seed
    os.environ["SOS_TEST_SEED"] = str(seed)
    if seed:
        title += f", with seed {seed}"
        options += ("--hypothesis-profile=seeded", f"--hypothesis-seed={seed}")
    tests = _test_jobs(parts, selections, times, saved.passed(), options)
    static = _static_jobs(arguments, parts)
    if empty := set(arguments.parts) - {job.part.name for job in static + tests}:
        advice = "try --all" if IS_LINUX else "try --all on Linux"
        fail(f"{title} has nothing in {', '.join(sorted(empty))}; {advice}")
    chosen = [selection for job in tests for selection in job.selections]
    if IS_LINUX:
        install_for(chosen, with_clients=not arguments.is_quick)

    say(f"running {title}")
    started, steal = time.monotonic(), StealTime()
    outcomes = run(static + tests, saved)
    ran = {result.test for outcome in outcomes for result in outcome.results}
    kept = {test for job in tests for test in job.passed} - ran
    has_passed = all(outcome.has_passed for outcome in outcomes)
    if has_passed and not (static or ran or kept):
        fail(f"no test belongs to {title}")

    say(f"--- summary of {title}")
    print_parts(outcomes, seed)
    if is_restricted:
        print_left_out(parts)
    if kept:
        outdated = kept & saved.passed_with_other_sources()
        say(f"passed in an earlier run: {len(kept):,}, before files changed: {len(outdated):,}")
    elapsed_s, cpu_s = time.monotonic() - started, sum(outcome.cpu_s for outcome in outcomes)
    usage = f"; CPU time {cpu_s:.0f} s; steal time {steal.share():.0%}" if IS_LINUX else ""
    say(f"elapsed {elapsed_s:.0f} s{usage}")
    print_totals(outcomes)
    return has_passed


def main() -> int:
    arguments = _parse_arguments()
    if arguments.list:
        for part in PARTS:
            say(f"{part.name:12} {part.purpose}")
        return 0
    if arguments.record_times:
        _record_times()
        return 0
    run_inside("dev")
    for number in (signal.SIGINT, signal.SIGTERM):  # Both must stop the jobs.
        signal.signal(number, signal.default_int_handler)
    try:
        with _saved_run(arguments) as saved:
            return 0 if _check(arguments, saved) else 1
    except KeyboardInterrupt:
        say("stopped; --all --resume continues this run" if arguments.all else "stopped")
        return 130


if __name__ == "__main__":
    sys.exit(main())
