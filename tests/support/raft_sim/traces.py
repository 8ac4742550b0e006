"""A seed is a run: the same trace every time, in whatever process (faults.md 3.3)."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[3]


def assert_one_trace(program: str) -> None:
    """``program`` prints a list of digests; processes of different hash seeds must print the same."""
    traces = {
        subprocess.run(
            [sys.executable, "-c", program],
            cwd=_ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for hash_seed in ("0", "1")
    }
    assert len(traces) == 1
    assert "[" in traces.pop()
