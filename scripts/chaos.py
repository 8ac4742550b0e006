"""Inject faults into a real cluster under load, and check the history that the clients saw.

    python3 scripts/chaos.py --minutes 5 --nodes 3           every kind of fault, one at a time
    python3 scripts/chaos.py --minutes 60 --nodes 5 --pairs  two faults at a time
    python3 scripts/chaos.py --nodes 5 --replicas 3          also change R, and check every drop
    python3 scripts/chaos.py --nodes 5 --replicas 3 --zones 3 --disks 2 --light
    python3 scripts/chaos.py --minutes 1 --faults kill-leader cut-leader --seed 7
    python3 scripts/chaos.py --minutes 5 --slow-disks 6      on hard disks with flushes of 6 ms
    python3 scripts/chaos.py --soak --minutes 40             no faults; check for resource leaks
    python3 scripts/chaos.py --births 50                     power loss during cluster formation
    python3 scripts/chaos.py --control                       ignore syncs; must find lost writes

The script starts its own nodes, as root in temporary network, mount and PID namespaces. It exits
with 0 if every promise held. Otherwise it prints the violations and exits with 1. ``--help`` lists
the options, and ``--list`` the faults. See docs/contributing/testing.md.
"""

import os
import sys

from _environment import PYTHON, ROOT, run_inside


def main() -> None:
    run_inside("dev")
    os.environ["PYTHONPATH"] = str(ROOT)
    os.execv(str(PYTHON), [str(PYTHON), "-m", "tests.support.chaos", *sys.argv[1:]])


if __name__ == "__main__":
    main()
