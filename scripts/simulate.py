#!/usr/bin/env python3
"""Simulate whole nodes in virtual time. A failing seed prints the command that replays it.

scripts/simulate.py --seeds 0:1000 --minutes 90
scripts/simulate.py --replicas 2 --zones 2      pin two choices; each seed draws the others
scripts/simulate.py --seeds 17:18 --shrink      minimize the faults and save them as a test
scripts/simulate.py --seeds 0:1000 --engines --members

Most seeds save CPU with a light load, no TLS and a slower Raft tick. To look for races between
requests, use ``--load heavy --timers long --seconds 15``. The script continues after a bad seed,
and ends with the counts of operations, choices, faults and events. With 500 or more seeds and no
pinned choice, it also fails if an expected event never occurred.
"""

import argparse
import json
import os
import sys
import time
from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from _environment import ROOT, run_inside

if TYPE_CHECKING:
    from tests.support.node_sim import schedule as nodes
    from tests.support.raft_sim import schedule as engines


def main() -> int:
    run_inside("dev")
    if os.environ.get("PYTHONHASHSEED") != "0":  # set iteration order must be reproducible
        environment = {**os.environ, "PYTHONHASHSEED": "0"}
        os.execve(sys.executable, [sys.executable, *sys.argv], environment)
    sys.path.insert(0, str(ROOT))
    from tests.support.node_sim.sometimes import missing
    from tests.support.progress import Progress

    arguments = _parse()
    is_of_nodes = not _is_of_engines(arguments)
    covered: defaultdict[str, Counter[str]] = defaultdict(Counter)
    first, _, stop = arguments.seeds.partition(":")
    end = time.monotonic() + arguments.minutes * 60
    counts: Counter[str] = Counter()
    bad: list[dict[str, object]] = []
    runs, operations, virtual_s = 0, 0, 0.0
    started, progress = time.monotonic(), Progress()
    for seed in range(int(first), int(stop or int(first) + 1)):
        if time.monotonic() > end:
            break
        began_s = time.process_time()
        report = _run(seed, arguments)
        if is_of_nodes:
            for name, value in report.choices.items():
                covered[name][value] += 1
            if not arguments.json:
                _print_result(report, time.process_time() - began_s)
        runs += 1
        operations += report.ops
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
        progress.report(lambda: f"{runs} seeds, {operations} operations, {len(bad)} bad")  # noqa: B023
    wall_s, cpu_s = time.monotonic() - started, time.process_time()
    never = missing(counts, runs) if is_of_nodes and not arguments.pinned else []
    summary = {
        "seeds": f"{first}:{int(first) + runs}",
        "runs": runs,
        "operations": operations,
        "bad": bad,
        "choices": covered,
        "never_happened": never,
        "virtual_s": round(virtual_s),
        "cpu_s": round(cpu_s),
    }
    if arguments.json:
        print(json.dumps({**summary, "wall_s": wall_s, "counts": counts}, sort_keys=True))
    else:
        _print_coverage(covered, counts)
        print(
            f"{runs} seeds, {operations} operations, {len(bad)} bad, "
            f"{virtual_s:.0f} virtual seconds in {wall_s:.0f} s ({cpu_s:.0f} s of CPU)"
        )
        if bad:
            print("bad seeds:", *(one["seed"] for one in bad))
        if never:
            print(f"not covered by any run: {', '.join(never)}")
    return 1 if bad or never else 0


def _print_result(report: nodes.Report, cpu_s: float) -> None:
    choices = [
        name if text == "on" else f"{name}={text}"
        for name, text in report.choices.items()
        if text not in ("off", "0")
    ]
    cost = f"{len(report.faults)} faults, {report.virtual_s:.0f} virtual s, {cpu_s:.1f} s of CPU"
    verdict = "BAD" if report.violations else "ok"
    print(f"seed {report.seed} {verdict} ({report.ops} operations, {cost}):", *choices, flush=True)


def _print_coverage(covered: dict[str, Counter[str]], counts: Counter[str]) -> None:
    """Print the runs for each choice, the faults that were tried, and the events that followed."""
    faults = {name: count for name, count in counts.items() if name.startswith("fault_")}
    events = {name: count for name, count in counts.items() if name not in faults}
    for title, row in {**covered, "faults tried": faults, "events": events}.items():
        print(f"{title}:", "  ".join(f"{name}={count}" for name, count in sorted(row.items())))


def _is_of_engines(arguments: argparse.Namespace) -> bool:
    modes = ("engines", "catalog", "members", "roles", "wipes")
    return any(getattr(arguments, mode) for mode in modes)


def _run(seed: int, arguments: argparse.Namespace) -> engines.Report | nodes.Report:
    if arguments.wipes:
        from tests.support.raft_sim.wiping import run_wiping_seed

        return run_wiping_seed(seed, **arguments.pinned)
    if _is_of_engines(arguments):
        from tests.support.raft_sim.schedule import run_seed

        return run_seed(
            seed,
            nodes=arguments.pinned.get("nodes"),
            seconds=arguments.pinned.get("seconds", 15.0),
            catalog=arguments.catalog,
            members=arguments.members,
            roles=arguments.roles,
            threads=arguments.pinned.get("threads", False),
        )
    from tests.support.node_sim.schedule import run_seed as run_nodes

    return run_nodes(seed, **arguments.pinned)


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


def _parse() -> argparse.Namespace:
    """Parse the command line. ``pinned`` in the result holds the choices that flags have set."""
    from tests.support.node_sim.configuration import CHOICES, draw_configuration, flag_of, text_of

    parser = _parser()
    group = parser.add_argument_group("choices", "Each seed draws those that no flag pins.")
    values = {name: {text_of(one): one for one in CHOICES[name]["weights"]} for name in CHOICES}
    for name, choice in CHOICES.items():
        accepted = {"type": float} if name == "seconds" else {"choices": values[name]}
        group.add_argument(flag_of(name), help=choice["help"], **accepted)
    arguments = parser.parse_args()
    given = {name: text for name in CHOICES if (text := getattr(arguments, name)) is not None}
    arguments.pinned = {name: values[name].get(text, text) for name, text in given.items()}
    if _is_of_engines(arguments) and given.keys() - {"nodes", "seconds", "threads"}:
        parser.error("of the choices, only --nodes, --seconds and --threads apply to Raft alone")
    if arguments.wipes and arguments.members:
        parser.error("--wipes makes its own member changes, so --members does not apply")
    try:
        draw_configuration(0, **arguments.pinned)
    except ValueError as error:
        parser.error(str(error))
    return arguments


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seeds", default="0:1000000", help="FIRST:STOP, or one seed")
    parser.add_argument("--minutes", type=float, default=1.0, help="time limit for starting seeds")
    parser.add_argument("--shrink", action="store_true", help="write a failing seed as a test")
    parser.add_argument("--engines", action="store_true", help="Raft alone, over a small map")
    machine = parser.add_mutually_exclusive_group()  # A new catalog has only voters.
    machine.add_argument("--roles", action="store_true", help="Raft alone, with storage nodes")
    machine.add_argument("--catalog", action="store_true", help="Raft alone, over the real catalog")
    machine.add_argument("--wipes", action="store_true", help="Raft alone, with lost disks")
    parser.add_argument("--members", action="store_true", help="Raft alone, with member changes")
    parser.add_argument("--json", action="store_true", help="one JSON line instead of text")
    return parser


if __name__ == "__main__":
    sys.exit(main())
