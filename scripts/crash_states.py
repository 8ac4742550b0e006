#!/usr/bin/env python3
"""Record nodes with strace, and start a node on every disk state that a crash could leave.

    scripts/crash_states.py --minutes 60              all states of one load, within the time
    scripts/crash_states.py --seeds 1:20 --share 0.1  a random tenth of the states of 19 loads
    scripts/crash_states.py --paths put vote          only the states of these code paths
    scripts/crash_states.py --calls 1 --minutes 90    instead, fail each disk call of each path

The exit code is 1 if a promise was violated.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from _environment import ROOT, run_inside, say


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.crash import calls, replay

    known = list(calls.PATHS if arguments.calls else replay.PATHS)
    paths = arguments.paths or known
    if unknown := sorted(set(paths) - set(known)):
        parser.error(f"no such path: {', '.join(unknown)}; there are: {', '.join(known)}")
    end = time.monotonic() + arguments.minutes * 60
    if arguments.calls:
        figures = _fail_calls(paths, arguments.calls, end)
    else:
        figures = _try_states(paths, arguments.seeds, arguments.share, end)
    say(", ".join(f"{name}: {value}" for name, value in figures.items()))
    if not figures["whole"]:
        say(f"some cases did not run within --minutes {arguments.minutes:g}")
    return 1 if figures["problems"] else 0


def _try_states(paths: Sequence[str], seeds: range, share: float, end: float) -> dict[str, object]:
    from tests.support.crash.recording import record
    from tests.support.crash.replay import try_states

    states: Counter[str] = Counter()
    keys: set[bytes] = set()
    problems = 0
    for seed in seeds:
        with tempfile.TemporaryDirectory(prefix="sos-recorded-") as home:
            nodes = Path(home) / "nodes"
            nodes.mkdir()
            operations = record(
                "tests.support.crash.recorded", nodes, Path(home) / "calls", seed=seed
            )
        say(f"seed {seed}: {len(operations)} operations recorded")
        tried = try_states(
            operations, share=share, seconds=end - time.monotonic(), seed=seed, paths=paths
        )
        for counts in (tried.states, tried.kinds):
            say("  " + "  ".join(f"{name}={count}" for name, count in sorted(counts.items())))
        for problem, where in tried.problems.items():
            say(f"{len(where)} times: {problem}\n  first: {where[0]}")
            problems += len(where)
        states += tried.states
        keys |= tried.keys
        if not tried.is_whole:
            break
    return {
        "seeds": f"{seeds.start}:{seed + 1}",
        "states": states.total(),
        "distinct": len(keys),
        "of_recoveries": states["recovery"],
        "whole": tried.is_whole,
        "problems": problems,
    }


def _fail_calls(paths: Sequence[str], every: int, end: float) -> dict[str, object]:
    """Run each path once for every combination of disk call and kind of failure."""
    from tests.support.crash.calls import KINDS, WRITE_KINDS, run_path, sample, writes

    runs = problems = 0
    for path in paths:
        plan: dict[str, Sequence[int]] = dict.fromkeys(KINDS, sample(path, every))
        plan |= dict.fromkeys(WRITE_KINDS, writes(path))
        for kind, calls in plan.items():
            for call in calls:
                if time.monotonic() > end:
                    return {"runs": runs, "whole": False, "problems": problems}
                runs += 1
                try:
                    run_path(path, call, kind)
                except AssertionError as problem:
                    problems += 1
                    say(f"{path}, {kind} at call {call}: {str(problem)[:400]}")
            say(f"{path} {kind}: {len(calls)} runs")
    return {"runs": runs, "whole": True, "problems": problems}


def _seeds(text: str) -> range:
    first, _, stop = text.partition(":")
    if not (first.isdecimal() and (not stop or (stop.isdecimal() and int(stop) > int(first)))):
        raise argparse.ArgumentTypeError("give one seed, or FIRST:STOP such as 1:5")
    return range(int(first), int(stop or int(first) + 1))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--share", type=float, default=1.0, help="share of the states to sample")
    parser.add_argument(
        "--seeds", type=_seeds, default="1", help="FIRST:STOP or one seed; one load per seed"
    )
    parser.add_argument("--paths", nargs="+", metavar="PATH", help="default: all")
    parser.add_argument(
        "--minutes", type=float, default=10.0, help="start no new state after this time"
    )
    parser.add_argument(
        "--calls",
        type=int,
        metavar="N",
        help="instead, fail each disk call in turn; in loops over the 256 blob directories, "
        "only every N-th iteration",
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())
