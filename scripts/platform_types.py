"""Type-checks SOS for another system than Linux.

    python3 scripts/platform_types.py darwin
    python3 scripts/platform_types.py win32

To save time, mypy checks only the modules whose result can differ from that on Linux: those that
use the operating system or `sys.platform`, and those that import one of the latter.
"""

import argparse
import gc
import subprocess
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parent.parent))

from _environment import ROOT, run_inside

from tests.support.platforms.source import SYSTEM_MODULES, imports_of, read_modules


def _system_dependent_files() -> list[str]:
    modules = read_modules()
    differing = SYSTEM_MODULES | {each.name for each in modules if "sys.platform" in each.text}
    return [
        each.path.relative_to(ROOT).as_posix()
        for each in modules
        if not each.is_linux_only
        # asyncio differs only in its functions for Unix sockets.
        if differing & {each.name, *imports_of(each.tree)} or "_unix_" in each.text
    ]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("platform", choices=("darwin", "win32"))
    platform = parser.parse_args().platform
    run_inside("dev")
    gc.disable()  # The collector would scan the syntax trees again and again.
    options = (f"--platform={platform}", f"--cache-dir=.mypy_cache/{platform}")
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", *options]
    return subprocess.call([*command, *_system_dependent_files()], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
