"""Checks that a seed produces the same trace in every process."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[3]


def assert_one_trace(program: str) -> None:
    """Check that ``program`` prints the same digests under different hash seeds."""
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
