"""Standard output and error of a node: what cannot be written is lost, and changes nothing else.

They may lie on the disk that has just failed. Python keeps such bytes and raises at each later flush, also at its own end:
a node would not stop, or stop with another exit code.
"""

from __future__ import annotations

import io
import sys
from typing import Any, TextIO


class _LossyFile(io.FileIO):
    def write(self, data: Any, /) -> int:  # noqa: ANN401 - any buffer
        try:
            return super().write(data) or len(data)
        except OSError:
            return len(data)


def make_lossy() -> None:
    """Make this process and its forks discard output that cannot be written.

    Standard output and error may be on the disk that has just failed. Python keeps unwritten bytes
    and raises at every later flush, including the one at exit. A node would then fail to stop, or
    exit with the wrong code. Streams that other code has replaced are left alone.
    """
    if sys.stdout is sys.__stdout__ and sys.stdout is not None:
        sys.stdout = _lossy(sys.stdout)
    if sys.stderr is sys.__stderr__ and sys.stderr is not None:
        sys.stderr = _lossy(sys.stderr)


def _lossy(stream: TextIO) -> TextIO:
    file = _LossyFile(stream.fileno(), "w", closefd=False)
    return io.TextIOWrapper(
        io.BufferedWriter(file), stream.encoding, "backslashreplace", line_buffering=True
    )
