#!/usr/bin/env python3
"""Simulate whole nodes in virtual time. A failing seed prints the command that replays it.

scripts/simulate.py --seeds 0:1000 --minutes 3
scripts/simulate.py --seeds 17:18 --shrink      minimize the faults and save them as a test
scripts/simulate.py --seeds 0:1000 --engines --members
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections import Counter
from typing import TYPE_CHECKING

from _environment import ROOT, run_inside

if TYPE_CHECKING:
    from tests.support.node_sim import schedule as nodes
    from tests.support.raft_sim import schedule as engines


def main() -> int:
    arguments = _parser().parse_args()
    run_inside("dev")
    if os.environ.get("PYTHONHASHSEED") != "0":  # set iteration order must be reproducible
        environment = {**os.environ, "PYTHONHASHSEED": "0"}
        os.execve(sys.executable, [sys.executable, *sys.argv], environment)
    sys.path.insert(0, str(ROOT))
    from tests.support.node_sim.sometimes import missing
    from tests.support.progress import Progress

    first, _, stop = arguments.seeds.partition(":")
    end = time.monotonic() + arguments.minutes * 60
    counts: Counter[str] = Counter()
    bad: list[dict[str, object]] = []
    runs, virtual_s, started, progress = 0, 0.0, time.monotonic(), Progress()
    for seed in range(int(first), int(stop or int(first) + 1)):
        if time.monotonic() > end:
            break
        report = _run(seed, arguments)
        runs += 1
        virtual_s += report.virtual_s
        counts += report.counts
        if report.violations:
            violation = str(report.violations[0])
            bad.append({"seed": seed, "violation": violation, "replay": report.replay})
            if not arguments.json:
                print(f"seed {seed}: {violation}\n  replay: {report.replay}", flush=True)
            if arguments.shrink:
                _shrink(report, arguments.minutes * 60)
        elif runs == 1 and not arguments.json:
            print(f"seed {seed}: trace {report.digest}", flush=True)
        progress.report(lambda: f"{runs} runs, {virtual_s:.0f} virtual seconds, {len(bad)} bad")  # noqa: B023
    wall_s, cpu_s = time.monotonic() - started, time.process_time()
    is_of_nodes = not _is_of_engines(arguments)
    never = missing(counts, runs, is_partial=bool(arguments.replicas)) if is_of_nodes else []
    summary = {
        "seeds": f"{first}:{int(first) + runs}",
        "runs": runs,
        "bad": bad,
        "never_happened": never,
        "virtual_s": round(virtual_s),
        "cpu_s": round(cpu_s),
    }
    if arguments.json:
        print(json.dumps({**summary, "wall_s": wall_s, "counts": counts}, sort_keys=True))
    else:
        print(
            f"{runs} runs, {len(bad)} bad, {virtual_s:.0f} virtual seconds "
            f"in {wall_s:.0f} s ({cpu_s:.0f} s of CPU)"
        )
        print("  ".join(f"{name}={count}" for name, count in sorted(counts.items())))
        if never:
            print(f"not covered by any run: {', '.join(never)}")
    return 1 if bad or never else 0


def _is_of_engines(arguments: argparse.Namespace) -> bool:
    return bool(arguments.engines or arguments.catalog or arguments.members or arguments.roles)


def _run(seed: int, arguments: argparse.Namespace) -> engines.Report | nodes.Report:
    if _is_of_engines(arguments):
        from tests.support.raft_sim.schedule import run_seed

        return run_seed(
            seed,
            nodes=arguments.nodes,
            seconds=arguments.virtual_seconds,
            catalog=arguments.catalog,
            members=arguments.members,
            roles=arguments.roles,
        )
    from tests.support.node_sim.schedule import run_seed as run_nodes

    return run_nodes(
        seed,
        nodes=arguments.nodes,
        seconds=arguments.virtual_seconds,
        has_transactions=arguments.transactions,
        replicas=arguments.replicas,
    )


def _shrink(report: engines.Report | nodes.Report, seconds: float) -> None:
    """Remove the faults that the violation does not need, and write the rest as a test."""
    from tests.support.node_sim.schedule import Report
    from tests.support.node_sim.shrink import shrink_report, write_test

    if not isinstance(report, Report):
        print("  --shrink works only for runs of whole nodes")
        return
    faults = shrink_report(report, seconds=seconds)
    path = write_test(report, faults, ROOT / "tests" / "sim")
    print(f"  {len(faults)} of {len(report.faults)} faults are needed: {path.relative_to(ROOT)}")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seeds", default="0:1000000", help="FIRST:STOP, or one seed")
    parser.add_argument("--minutes", type=float, default=1.0, help="time limit for starting seeds")
    parser.add_argument("--nodes", type=int, choices=(3, 5), help="default: drawn from the seed")
    parser.add_argument(
        "--virtual-seconds", type=float, default=15.0, help="fault duration per seed"
    )
    parser.add_argument("--shrink", action="store_true", help="write a failing seed as a test")
    parser.add_argument(
        "--transactions",
        action="store_true",
        help="add bank transfers and consumers of the change feed",
    )
    parser.add_argument(
        "--replicas",
        type=int,
        choices=(2, 3),
        help="keep this many replicas, and change the number and the members during the run",
    )
    parser.add_argument("--engines", action="store_true", help="Raft alone, over a small map")
    machine = parser.add_mutually_exclusive_group()  # A new catalog has only voters.
    machine.add_argument("--roles", action="store_true", help="Raft alone, with storage nodes")
    machine.add_argument("--catalog", action="store_true", help="Raft alone, over the real catalog")
    parser.add_argument("--members", action="store_true", help="Raft alone, with member changes")
    parser.add_argument("--json", action="store_true", help="one JSON line instead of text")
    return parser


if __name__ == "__main__":
    sys.exit(main())
