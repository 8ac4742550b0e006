"""Command line of a chaos run; see ``scripts/chaos.py``.

The run moves into its own network, mount and PID namespaces if the machine allows that.
"""

import argparse
import json
import os
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path
from typing import Final

from tests.support.chaos.driver import ChaosReport, ChaosRun
from tests.support.chaos.erasure import SCHEMES
from tests.support.chaos.formation import form_clusters
from tests.support.chaos.nemeses import NEMESES
from tests.support.chaos.soak import Soak
from tests.support.chaos.verdict import contradictions
from tests.support.faults.capabilities import CAPABILITIES, JAIL, missing, table
from tests.support.faults.cpu_quota import CpuQuota, cpu_quota

_JAILED: Final = "CHAOS_RUN_IS_JAILED"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/chaos.py")
    parser.add_argument(
        "--minutes", type=float, default=1.0, help="duration of the faults (default 1)"
    )
    parser.add_argument("--nodes", type=int, choices=(3, 4, 5), default=3)
    parser.add_argument(
        "--replicas", type=int, choices=(3, 4), metavar="R",
        help="store each blob on 3 or 4 of 5 nodes (default: on all)",
    )  # fmt: skip
    parser.add_argument(
        "--erasure", choices=SCHEMES, help="add objects of over 1 MiB, and erasure-code them"
    )
    parser.add_argument(
        "--arrival", action="store_true", help="encode those objects on arrival, not after 1 s"
    )
    parser.add_argument(
        "--zones", type=int, choices=(2, 3), default=0, help="spread the nodes over this many zones"
    )
    parser.add_argument(
        "--disks", type=int, choices=(2, 3), default=0, help="give each node this many blob disks"
    )
    parser.add_argument(
        "--light", action="store_true", help="pause between requests, for a machine with little CPU"
    )
    parser.add_argument(
        "--cpu", type=float, metavar="CORES", help="limit all nodes together to this many cores"
    )
    parser.add_argument(
        "--slow-disks", type=float, metavar="MS",
        help="use modelled hard disks whose flushes take MS milliseconds (a healthy one takes 6)",
    )  # fmt: skip
    parser.add_argument(
        "--faults", nargs="+", metavar="FAULT", help="kinds of faults (default: all)"
    )
    parser.add_argument("--list", action="store_true", help="list the kinds of faults and exit")
    parser.add_argument("--pairs", action="store_true", help="two faults at a time")
    parser.add_argument("--soak", action="store_true", help="no faults; check for leaks")
    parser.add_argument(
        "--births", type=int, metavar="N", help="form N clusters and cut the power meanwhile"
    )
    parser.add_argument(
        "--control", action="store_true",
        help="cut the power of disks that ignore syncs; exit with 0 if lost writes are found",
    )  # fmt: skip
    parser.add_argument("--encrypt", action="store_true", help="encrypt every object with SSE-S3")
    parser.add_argument("--swaps", action="store_true", help="all clients compare and swap one key")
    parser.add_argument(
        "--every", type=float, default=0.0, metavar="S",
        help="start a fault every S seconds, but not before the previous one ends "
        "(default: shortly after it ends)",
    )  # fmt: skip
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--clients", type=int, default=12)
    parser.add_argument("--brief", action="store_true", help="verify the disks once, not twice")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep logs and history in DIR")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to FILE")
    return parser


def main() -> int:
    """Run the command and return its exit code, which is 0 if every promise held."""
    parser = _parser()
    arguments = parser.parse_args()
    if arguments.list:
        for name in NEMESES:
            _say(f"{name:17} {_purpose(name)}")
        return 0
    kinds = ["blackout"] if arguments.control else arguments.faults or list(NEMESES)
    if set(kinds) - set(NEMESES):
        parser.error(f"faults are: {', '.join(NEMESES)}")
    if arguments.births and arguments.encrypt:
        parser.error("--encrypt does not apply to --births")
    if arguments.replicas and (arguments.nodes != 5 or arguments.births or arguments.soak):
        parser.error("--replicas needs --nodes 5, and does not apply to --births or --soak")
    if arguments.erasure and SCHEMES[arguments.erasure].total > arguments.nodes:
        parser.error(f"--erasure {arguments.erasure} needs a node for each fragment")
    if arguments.arrival and not arguments.erasure:
        parser.error("--arrival needs --erasure")
    if (arguments.zones or arguments.disks or arguments.light or arguments.erasure) and (
        arguments.births or arguments.soak or arguments.control
    ):
        parser.error(
            "--zones, --disks, --light and --erasure do not apply to --births, --soak or --control"
        )
    _check_hardware(parser, arguments)
    if _JAILED not in os.environ and missing("jail") is None:
        os.environ[_JAILED] = "1"
        os.execvp(JAIL[0], [*JAIL, sys.executable, "-m", "tests.support.chaos", *sys.argv[1:]])
    with tempfile.TemporaryDirectory(prefix="sos-chaos-") as temporary:
        directory = arguments.keep or Path(temporary)
        directory.mkdir(parents=True, exist_ok=True)
        if arguments.births:
            return _run_formations(directory.resolve(), arguments.births, arguments.seed)
        with cpu_quota(arguments.cpu) if arguments.cpu else nullcontext() as quota:
            run = _run(directory.resolve(), arguments, kinds, quota)
            report = run.run()
            if quota:
                _say(f"the nodes were throttled in {quota.throttled_share():.0%} of the periods")
                if not quota.throttled_share():
                    report.problems.append("fault: --cpu never took effect")
    if isinstance(run, Soak):
        _say("\n".join(map(str, run.drifts)))
    _print_report(report)
    if arguments.json:
        arguments.json.write_text(json.dumps({**report.figures(), "found": report.problems}))
    if arguments.control:
        lost = contradictions(report.problems)
        _say(f"control: {len(lost)} contradictions found: {'as expected' if lost else 'FAILED'}")
        return 0 if lost else 1
    return 1 if report.problems else 0


def _check_hardware(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    if arguments.cpu is not None:
        if arguments.cpu < 0.01 or arguments.births or arguments.soak:
            parser.error("--cpu must be at least 0.01, and does not apply to --births or --soak")
        if why := missing("cpu"):
            parser.error(f"cannot limit the CPU on this machine: {why}")
    if arguments.slow_disks is not None:
        if not 0 < arguments.slow_disks <= 10_000:
            parser.error("--slow-disks must be above 0 and at most 10000")
        if arguments.births or arguments.soak or arguments.control:
            parser.error("--slow-disks does not apply to --births, --soak or --control")
        if why := missing("jail") or missing("slow-disks"):
            parser.error(f"cannot model hard disks on this machine: {why}")


def _run_formations(directory: Path, count: int, seed: int) -> int:
    why = missing("power")
    if why is not None:
        _say(f"cannot simulate power loss on this machine: {why}")
        return 2
    problems = form_clusters(directory, count=count, seed=seed)
    for problem in problems:
        _say(f"VIOLATED {problem}")
    _say(f"{count} clusters formed under power cuts, {len(problems)} problems")
    return 1 if problems else 0


def _run(
    directory: Path, arguments: argparse.Namespace, kinds: list[str], quota: CpuQuota | None
) -> ChaosRun:
    seconds = arguments.minutes * 60
    if arguments.soak:
        return Soak(
            directory, nodes=arguments.nodes, seconds=seconds, seed=arguments.seed,
            clients=arguments.clients, encrypts=arguments.encrypt,
        )  # fmt: skip
    return ChaosRun(
        directory, nodes=arguments.nodes, seconds=seconds, kinds=kinds, seed=arguments.seed,
        clients=arguments.clients, in_pairs=arguments.pairs, syncs_ignored=arguments.control,
        swaps=arguments.swaps, every_s=arguments.every, brief=arguments.brief or arguments.control,
        encrypts=arguments.encrypt, replicas=arguments.replicas, zones=arguments.zones,
        disks=arguments.disks, is_light=arguments.light, erasure=SCHEMES.get(arguments.erasure),
        encodes_on_arrival=arguments.arrival, quota=quota,
        flush_s=arguments.slow_disks and arguments.slow_disks / 1000,
    )  # fmt: skip


def _print_report(report: ChaosReport) -> None:
    for line in table(list(CAPABILITIES)):
        _say(line)
    for problem in report.problems:
        _say(f"VIOLATED {problem}")
    for record in report.injected_faults:
        if not record.hits:
            _say(f"{record.fault.kind}: {'; '.join(record.notes) or 'had no effect'}")
    _say("\n".join(report.lines()))


def _purpose(name: str) -> str:
    return " ".join((NEMESES[name].act.__doc__ or "").split("\n")[0].split())


def _say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
