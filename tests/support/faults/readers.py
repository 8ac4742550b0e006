"""Reads a catalog from a separate process, because LMDB identifies readers by process id."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def reading(path: Path) -> Iterator[subprocess.Popen[str]]:
    """Run a process that holds a catalog view open for the duration of the block."""
    script = (
        "import sys; from sos.catalog.store.reader import CatalogReader;"
        "view = CatalogReader(sys.argv[1]).view(); print('open', flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", script, str(path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as reader:
        assert reader.stdout is not None
        assert reader.stdout.readline() == "open\n"
        yield reader
