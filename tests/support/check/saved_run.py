"""Keeps the results of ``check.py --all``, so that the run can be resumed."""

import hashlib
import os
import random
import time
from pathlib import Path
from typing import Final

from tests.support.check.results import Result, read_results

_SOURCE_FOLDERS: Final = ("deploy", "docs", "scripts", "sos", "tests")
_SOURCE_SUFFIXES: Final = (".lock", ".md", ".toml", ".yml")
_GENERATED: Final = {"__pycache__", "node_modules", "cpu_times.txt"}


class SavedRun:
    """A folder with a file of results for each batch, named for its start and its sources."""

    def __init__(self, folder: Path, sources: str = "") -> None:
        self._folder = folder
        self._suffix = f"-{sources}.jsonl"
        self._last_ns = 0

    def seed(self) -> int:
        """Return the run's seed, which is drawn once and kept until ``clear``."""
        if saved := next(self._folder.glob("*.seed"), None):
            return int(saved.stem)
        seed = random.randrange(1_000, 1_000_000_000, 1_000)  # The tests add their case numbers.
        (self._folder / f"{seed}.seed").touch()
        return seed

    def new_file(self) -> Path:
        self._last_ns = max(time.time_ns(), self._last_ns + 1)  # Windows' clock is coarse.
        path = self._folder / f"{self._last_ns}{self._suffix}"
        path.touch()
        return path

    def passed(self) -> dict[str, Result]:
        """Return the cases whose last run passed, unless their file has failed since."""
        passed: dict[str, Result] = {}
        for path in self._files():
            for result in read_results([path]).values():
                if result.outcome == "passed":
                    passed[result.test] = result
                elif result.fails_file:
                    passed = {test: old for test, old in passed.items() if old.file != result.file}
                else:
                    passed.pop(result.test, None)
        return passed

    def passed_with_other_sources(self) -> set[str]:
        last_files = {test: path for path in self._files() for test in read_results([path])}
        return {test for test in self.passed() if not last_files[test].name.endswith(self._suffix)}

    def clear(self) -> None:
        for path in (*self._files(), *self._folder.glob("*.seed")):
            path.unlink()

    def _files(self) -> list[Path]:
        return sorted(self._folder.glob("*.jsonl"))


def digest_of_sources(root: Path) -> str:
    """Return a digest of the files that can change a test's result, committed or not."""
    paths = [p for p in root.iterdir() if p.suffix in _SOURCE_SUFFIXES or p.name == "Dockerfile"]
    for top in _SOURCE_FOLDERS:
        for folder, subfolders, names in os.walk(root / top):
            subfolders[:] = set(subfolders) - _GENERATED
            paths += [Path(folder, name) for name in set(names) - _GENERATED]
    digest = hashlib.sha256()
    for path in sorted(filter(Path.is_file, paths)):
        digest.update(b"%s\0%s\0" % (bytes(path.relative_to(root)), path.read_bytes()))
    return digest.hexdigest()[:12]
