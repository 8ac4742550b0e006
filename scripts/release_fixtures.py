"""Runs a release of SOS, and archives what it stored and served in tests/upgrade.

    python3 scripts/release_fixtures.py 0.9.0 0.8.0-killed    make these archives
    python3 scripts/release_fixtures.py                       list the names

The tests open the archives with today's code, so they need no old source. An archive differs
from run to run, so make each only once. The script needs Linux, GNU tar and the git history.
"""

import argparse
import sys
import tempfile
from pathlib import Path

from _environment import ROOT, run_inside, say


def main() -> int:
    """Run the script and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME")
    names = parser.parse_args().names
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from _fixture_makers import MAKERS
    from _fixture_workshop import Workshop

    if not names or set(names) - MAKERS.keys():
        say("\n".join(MAKERS))
        return 2 if names else 0
    for name in names:
        with tempfile.TemporaryDirectory(prefix="sos-", dir="/tmp") as directory:
            workshop = Workshop(name.partition("-")[0], Path(directory))
            MAKERS[name](workshop)
            archive = workshop.pack(name)
        say(f"{archive.relative_to(ROOT)}: {archive.stat().st_size:,} bytes")
    return 0


if __name__ == "__main__":
    sys.exit(main())
