"""Records each long run as a JSON line in ``docs/ledger.jsonl``, so that figures have a source."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

REPOSITORY: Final = Path(__file__).parents[2]
LEDGER: Final = REPOSITORY / "docs" / "ledger.jsonl"


def append(command: str, figures: Mapping[str, object]) -> None:
    """Append the date, commit, command and results of a run.

    The commit ends in ``+`` if the source has uncommitted changes.
    """
    row = {
        "day": time.strftime("%Y-%m-%d", time.gmtime()),
        "commit": _commit(),
        "command": command,
        **figures,
    }
    with LEDGER.open("a") as file:
        file.write(json.dumps(row) + "\n")


def _commit() -> str:
    def git(*arguments: str) -> str:
        done = subprocess.run(("git", *arguments), cwd=REPOSITORY, capture_output=True, text=True)
        return done.stdout.strip()

    is_changed = bool(git("status", "--porcelain", "--untracked-files=no", "--", "sos"))
    return git("rev-parse", "--short=10", "HEAD") + "+" * is_changed
