"""Injects one deliberate bug at a time into a copy of SOS and runs the tests that must catch it.

    python3 scripts/mutants.py                          every mutant, in each of its layers
    python3 scripts/mutants.py --first-catch --jobs 2   the fastest check that all are caught
    python3 scripts/mutants.py M7 M25                   only these mutants
    python3 scripts/mutants.py --layer unit             only this layer
    python3 scripts/mutants.py --sample 3               a sample, chosen by --seed
    python3 scripts/mutants.py --list                   describe the mutants

A mutant is caught when a test fails and names a promise that the bug breaks. Import errors,
timeouts and unrelated crashes do not count. For a survivor, the output says whether the tests
reached the mutated code. The exit code is 1 if a mutant survives or no longer fits the code.
"""

import argparse
import queue
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import TYPE_CHECKING

from _environment import ROOT, run_inside, say

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.mutants.definitions import Mutant
    from tests.support.mutants.running import Outcome, Workspace


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError("must be a positive integer")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="such as M7 (default: all)")
    add("--layer", help="run only this folder of tests: unit, property, crash, sim, ...")
    add("--sample", type=_positive, metavar="N", help="N at random, and up to N in changed files")
    add("--seed", type=int, default=0, help="the random seed for --sample (default: 0)")
    add("--first-catch", action="store_true", help="stop at the cheapest layer that catches each")
    add("--jobs", type=_positive, default=1, metavar="N", help="run N mutants at a time")
    add("--minutes", type=float, default=90.0, help="start no mutant after this time (default: 90)")
    add("--list", action="store_true", help="describe the mutants and exit")
    return parser


def _changed_files() -> set[str]:
    """Return the files changed in the last commit or the working tree; none outside a checkout."""
    found = subprocess.run(
        ["git", "diff", "--name-only", "HEAD~1"], cwd=ROOT, capture_output=True, text=True
    )
    return set(found.stdout.split()) if found.returncode == 0 else set()


def _sample(mutants: list[Mutant], count: int, seed: int) -> list[Mutant]:
    from tests.support.mutants.edits import find_file

    changed = _changed_files()
    drawn = random.Random(seed).sample(mutants, min(count, len(mutants)))
    affected = [
        mutant
        for mutant in mutants
        if mutant not in drawn
        and any(str(find_file(ROOT, edit.target, edit.uses)) in changed for edit in mutant.edits)
    ]
    return drawn + affected[:count]


def _run_all(
    mutants: list[Mutant], arguments: argparse.Namespace
) -> Iterator[tuple[Mutant, list[Outcome]]]:
    """Yield the outcomes of each mutant in order. A mutant that was not started has none."""
    from tests.support.mutants.running import run, workspace
    from tests.support.ports import split_ports

    deadline = time.monotonic() + arguments.minutes * 60
    stop = threading.Event()
    free_spaces: queue.SimpleQueue[Workspace] = queue.SimpleQueue()

    def run_one(mutant: Mutant) -> tuple[Mutant, list[Outcome]]:
        if time.monotonic() > deadline:
            return mutant, []
        layers = [arguments.layer] if arguments.layer else mutant.layers
        space = free_spaces.get()
        try:
            return mutant, run(mutant, layers, space, first_catch=arguments.first_catch, stop=stop)
        finally:
            free_spaces.put(space)

    with ExitStack() as stack, ThreadPoolExecutor(arguments.jobs) as pool:
        for ports in split_ports(arguments.jobs):
            free_spaces.put(stack.enter_context(workspace(ports)))
        try:
            yield from pool.map(run_one, mutants)
        finally:
            stop.set()  # After Ctrl-C or an error, the workers kill their tests.


def _print_outcome(mutant: Mutant, outcome: Outcome) -> None:
    prefix = f"{mutant.name:4} {outcome.seconds:5.1f} s "
    if outcome.caught_by:
        say(f"caught   {prefix} {outcome.caught_by}")
        return
    if outcome.is_reached is None:
        say(f"missed   {prefix} {outcome.layer}")
    else:
        reached = "reached" if outcome.is_reached else "never reached"
        say(f"SURVIVED {prefix} {outcome.layer} (code {reached}): {mutant.bug}")
    for failure in outcome.other_failures[:3]:
        say(f"         does not count: {failure}")


def _check(mutants: list[Mutant], arguments: argparse.Namespace) -> int:
    survivors, not_started, total = [], 0, 0
    for mutant, outcomes in _run_all(mutants, arguments):
        for outcome in outcomes:
            _print_outcome(mutant, outcome)
        not_started += not outcomes
        counted = outcomes[-1:] if arguments.first_catch else outcomes
        total += len(counted)
        survivors += [f"{mutant.name} ({each.layer})" for each in counted if not each.caught_by]
    if not_started:
        say(f"{not_started} mutants were not started within {arguments.minutes:g} minutes")
    say(f"{total - len(survivors)} of {total} caught; survivors: {', '.join(survivors) or 'none'}")
    return 1 if survivors or not total else 0


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.mutants.definitions import LAYERS, MUTANTS
    from tests.support.mutants.edits import MutantError

    chosen = [m for m in MUTANTS if not arguments.names or m.name in arguments.names]
    if unknown := set(arguments.names) - {mutant.name for mutant in chosen}:
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    if arguments.layer is not None:
        if arguments.layer not in LAYERS:
            parser.error(f"--layer must be one of: {', '.join(LAYERS)}")
        chosen = [mutant for mutant in chosen if arguments.layer in mutant.layers]
    try:
        if arguments.sample is not None:
            chosen = _sample(chosen, arguments.sample, arguments.seed)
            say(f"sample for --seed {arguments.seed}: {' '.join(m.name for m in chosen)}")
        if not arguments.list:
            return _check(chosen, arguments)
    except MutantError as error:
        say(f"error: {error}")
        return 1
    for mutant in chosen:
        promises, layers = " ".join(mutant.promises), ", ".join(mutant.layers)
        say(f"{mutant.name:4} {promises:14} {mutant.bug} ({layers})")
    return 0


if __name__ == "__main__":
    sys.exit(main())
