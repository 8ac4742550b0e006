"""The conversion_memory scenario of ``bench.py``: the memory of a conversion as objects grow.

An ``xl.meta`` holds a small body but not its key, so a link to it is another object. All objects
are in one folder, which is the worst case for the walk.
"""

import tempfile
from pathlib import Path
from typing import Final

from _environment import say

from benchmarks.conversion import convert, write_drive
from benchmarks.figures import Figures, Options
from benchmarks.imports import BUCKET

_WRITTEN_COUNT: Final = 100


def measure(figures: Figures, options: Options) -> None:
    for full_count in (20_000, 200_000) * options.runs:
        count = max(_WRITTEN_COUNT, int(full_count * options.scale))
        label = f"conversion of {count:,} objects"
        say(f"  {label}")
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            drive = write_drive(Path(directory), _WRITTEN_COUNT, size_bytes=100)
            written = list(drive.glob(f"{BUCKET}/*/xl.meta"))
            for number in range(_WRITTEN_COUNT, count):
                folder = drive / BUCKET / f"{number:08d}"
                folder.mkdir()
                (folder / "xl.meta").hardlink_to(written[number % _WRITTEN_COUNT])
            seconds, peak_mib = convert(drive, count, sample_s=1.0)
        figures.add(label, seconds, "s")
        figures.add(f"{label}: peak memory of all processes", peak_mib, "MiB")
