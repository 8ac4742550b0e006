"""Plays an operator of a store on small drives, and checks bytes and status after each step."""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.chaos.drives.controls import run_controls
from tests.chaos.drives.plan import DRIVE_COUNTS, STEP_COUNT, STEPS, draw
from tests.chaos.drives.steps import Operator
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.faults.capabilities import CHILD_JAIL, missing
from tests.support.faults.drives import FILE_SYSTEMS, drive_supply

_DIRECTORY = "JAILED_OPERATOR_DIRECTORY"


def _parser():
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.drives", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="draws what is not given (default 0)")
    parser.add_argument("--file-system", choices=FILE_SYSTEMS)
    parser.add_argument("--drives", type=int, choices=DRIVE_COUNTS, help="at the first start")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="a new directory for the log")
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument("--count", type=int, default=STEP_COUNT, help="the number of steps to draw")
    steps.add_argument("--steps", metavar="STEP,...", help=", ".join(STEPS))
    steps.add_argument("--control", action="store_true", help="show that each check can fail")
    return parser


def main():
    parser = _parser()
    options = parser.parse_args()
    try:
        plan = draw(
            options.seed,
            file_system=options.file_system,
            drives=options.drives,
            steps=options.steps and options.steps.split(","),
            count=0 if options.control else options.count,
        )
    except ValueError as error:
        parser.error(str(error))
    if _DIRECTORY in os.environ:
        _play(plan, options, Path(os.environ[_DIRECTORY]))
        return 0
    if options.count < 0:
        parser.error("--count cannot be negative")
    if options.control and plan.drives == 1:
        parser.error("--control needs several drives: add --drives 3")
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists: give --keep a new directory")
    if why := missing(plan.file_system):
        parser.error(f"this machine cannot make drives with {plan.file_system}: {why}")
    with tempfile.TemporaryDirectory(prefix="sos-drives-") as temporary:
        directory = (options.keep or Path(temporary)).resolve()
        directory.mkdir(parents=True, exist_ok=True)
        command = [*CHILD_JAIL, sys.executable, "-m", "tests.chaos.drives", *sys.argv[1:]]
        return subprocess.call(command, env=os.environ | {_DIRECTORY: str(directory)})


def _play(plan, options, directory):
    """After a failure, the end of the jail kills the store."""
    began = time.monotonic()

    def say(text):
        sys.stderr.write(f"{time.monotonic() - began:4.0f} s  {text}\n")
        with (directory / "log").open("a") as log:
            log.write(f"operator: {text}\n")

    say(
        f"--seed {options.seed} --file-system {plan.file_system} --drives {plan.drives} "
        f"--steps {','.join(plan.steps)}"
    )
    with FORK_SERVERS.used(), drive_supply(directory / "images", plan.file_system) as new_drive:
        operator = Operator(directory, new_drive, random.Random(options.seed), plan.drives)
        operator.check()
        for step in plan.steps:
            say(step)
            getattr(operator, step)()
            operator.check()
        if options.control:
            run_controls(operator)
        else:
            say("finish")
            operator.finish()
    FORK_SERVERS.close()
    say("each check failed as it must" if options.control else "all checks passed")


if __name__ == "__main__":
    sys.exit(main())
