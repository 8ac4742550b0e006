"""Measure SOS on this machine. ``--help`` lists the scenarios, which are in ``benchmarks/``."""

import sys

from _environment import run_inside
from benchmarks.__main__ import parse_arguments, run

if __name__ == "__main__":
    arguments = parse_arguments()
    run_inside("dev")
    sys.exit(run(arguments))
