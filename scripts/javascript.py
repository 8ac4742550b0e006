"""Lints the console's JavaScript with Biome, and checks its types with TypeScript.

`scripts/javascript/` has the pins and settings of both tools, which npm installs in `.clients/`.
Every file is checked unless `exempt.txt` there lists it. Do not add to that list.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from _environment import ROOT, fail, install_debian_packages, is_root_on_debian, say
from clients import NotInstalled, install

SETTINGS = ROOT / "scripts" / "javascript"
STATIC = Path("sos", "console", "static")


def _install_checkers() -> Path:
    """Return the directory with both programs. Exit with an error if they cannot be installed."""
    if not shutil.which("npm") and is_root_on_debian():
        say("installing npm for the JavaScript checks")
        install_debian_packages(["npm"])
    try:
        return install("checkers") / "node_modules" / ".bin"
    except NotInstalled as error:
        fail(f"the JavaScript checks need Node.js, npm and an npm registry: {error}")


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    files = {path.relative_to(ROOT) for path in (ROOT / STATIC).rglob("*.js")}
    exempt = {STATIC / name for name in (SETTINGS / "exempt.txt").read_text().split()}
    if missing := sorted(map(str, exempt - files)):
        fail(f"remove these missing files from {SETTINGS / 'exempt.txt'}: {', '.join(missing)}")
    programs = _install_checkers()
    commands = (
        [programs / "biome", "lint", "--error-on-warnings", *sorted(files - exempt)],
        [programs / "tsc"],
    )
    # TypeScript checks every imported file unless a comment in it opts out, so it gets a copy.
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory)
        shutil.copytree(ROOT / STATIC, copy / STATIC)
        for name in ("biome.json", "tsconfig.json"):
            shutil.copy(SETTINGS / name, copy)
        for file in exempt:
            (copy / file).write_bytes(b"// @ts-nocheck\n" + (ROOT / file).read_bytes())
        codes = [subprocess.run(command, cwd=copy).returncode for command in commands]
    return 1 if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
