"""Compares the Python calls per S3 request with their budgets, and updates the budgets."""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

COMMAND: Final = ".venv-scripts/bin/python -m tests.support.node_sim.work_budget"
NODE_COUNTS: Final = (1, 3)
TOLERANCE: Final = 0.02
_ROOT: Final = Path(__file__).parents[3]
_BUDGETS: Final = _ROOT / "tests/sim/work_budgets.txt"
_HEADING: Final = (
    "# Python calls per request. See 'The work budget' in docs/contributing/testing.md."
)
_COUNT: Final = """
import json, sys
from tests.support.node_sim.work import work_per_request
event = getattr(sys.monitoring.events, sys.argv[2])
json.dump(work_per_request(int(sys.argv[1]), event), sys.stdout)
"""


def count_work(nodes: int, event: str = "PY_START") -> dict[str, dict[str, float]]:
    """Return the count per request of each function, by load. A new process does the counting."""
    done = subprocess.run(
        [sys.executable, "-c", _COUNT, str(nodes), event],
        cwd=_ROOT,
        env={"PYTHONHASHSEED": "0", "PATH": os.defpath},
        stdout=subprocess.PIPE,
        check=True,
    )
    return json.loads(done.stdout)


def read_budgets() -> dict[str, int]:
    """Return the budget of each load. In a merge conflict, the later line wins."""
    lines = re.findall(r"^(\w.*): (\d+)$", _BUDGETS.read_text(), re.MULTILINE)
    return {load: int(calls) for load, calls in lines}


def is_within(calls: float, budget: int) -> bool:
    return abs(calls - budget) <= TOLERANCE * budget


def function_lines(counts: dict[str, float]) -> list[str]:
    """Return a line for each function, beginning with the highest count."""
    ranked = sorted(counts.items(), key=lambda item: (-item[1], item[0]))
    return [f"{count:9.2f}  {function}" for function, count in ranked]


def _show(load: str, event: str) -> None:
    nodes = re.findall(r"nodes=(\d+)", load)[0]
    counts = count_work(int(nodes), event)[load]
    print(*function_lines(counts), f"{sum(counts.values()):9.2f}  in all", sep="\n")  # noqa: T201


def _compare(*, updates: bool) -> None:
    budgets = read_budgets()
    lines = [_HEADING]
    for nodes in NODE_COUNTS:
        for load, counts in count_work(nodes).items():
            calls = sum(counts.values())
            budget = budgets.get(load, 0)
            holds = is_within(calls, budget)
            print(f"{load:26} {calls:8.2f}  budget {budget:5}{'' if holds else '  differs'}")  # noqa: T201
            lines.append(f"{load}: {budget if holds else round(calls)}")
    if updates:  # Git merges changes of two lines only if another line separates them.
        _BUDGETS.write_text("\n\n".join(lines) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--update", action="store_true", help="rewrite the budgets that fail")
    action.add_argument(
        "--show", choices=read_budgets(), metavar="LOAD", help="print a load's calls per function"
    )
    parser.add_argument("--bytecodes", action="store_true", help="with --show, count bytecodes")
    arguments = parser.parse_args()
    if arguments.show:
        _show(arguments.show, "INSTRUCTION" if arguments.bytecodes else "PY_START")
    else:
        _compare(updates=arguments.update)


if __name__ == "__main__":
    main()
