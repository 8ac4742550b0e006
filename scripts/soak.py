"""Run a store on four drives under a steady load, and check that its use of resources levels off.

    python3 scripts/soak.py                 two hours, on most of a core
    python3 scripts/soak.py --minutes 2     checks the features, but is too short to judge growth

The store uses encryption, sessions, history, scheduled snapshots, lifecycle rules, a webhook,
backups and a mirror, and each must be seen to work. At the end everything is deleted, and the space
must return. The stores keep their default retention, so what grows by design must stay within a
calculated bound. The script needs Linux and about 5 GiB in TMPDIR.

The exit code is 0 if every check passed, 1 if one failed, and 3 if the run was too short to judge.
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
    parser.add_argument(
        "--minutes", type=float, default=120, help="length of the load (default 120)"
    )
    parser.add_argument("--rate", type=float, default=20, help="requests per second (default 20)")
    parser.add_argument(
        "--output",
        type=Path,
        metavar="DIR",
        help="where to keep samples.json and the logs (default: a new temporary directory)",
    )
    arguments = parser.parse_args()
    if not (arguments.minutes >= 2 and arguments.rate >= 10):
        parser.error("using every feature takes at least --minutes 2 and --rate 10")
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from _soak_run import run

    output = arguments.output or Path(tempfile.mkdtemp(prefix="sos-soak-results-"))
    output.mkdir(parents=True, exist_ok=True)
    say(f"the samples and logs go to {output}")
    try:
        return run(arguments.minutes * 60, arguments.rate, output)
    except KeyboardInterrupt:
        say("stopped; the stores and their data are removed")
        return 130


if __name__ == "__main__":
    sys.exit(main())
