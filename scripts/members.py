"""Repeatedly grow a real cluster from 1 to 3 to 5 members and shrink it to 1, under load.

    python3 scripts/members.py --minutes 5
    python3 scripts/members.py --minutes 20 --faults --seed 7   # also wipe, kill and pause members

The script starts its own nodes on loopback in a temporary directory. Clients write and read
throughout, and at the end every acknowledged write is read through every node. The exit code is 0
if every request succeeded, possibly after retries.
"""

import argparse
import sys
import tempfile
from pathlib import Path

from _environment import ROOT, run_inside, say


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=3.0, help="at least one round (default 3)")
    parser.add_argument("--faults", action="store_true", help="also wipe, kill and pause members")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.chaos.operator import Operator

    with tempfile.TemporaryDirectory(prefix="sos-members-") as directory:
        operator = Operator(Path(directory), seed=arguments.seed, say=say, faults=arguments.faults)
        load = operator.run(arguments.minutes * 60)
    steps = ", ".join(f"{name} {count}" for name, count in sorted(operator.done.items()))
    say(f"{steps}; {len(load.stored)} writes acknowledged and kept, {load.retries} retries")
    return 0


if __name__ == "__main__":
    sys.exit(main())
