"""Writes a crash state to real files and starts a node on them in a worker process."""

import json
import os
import select
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from sos.blob.store.layout import FAN_OUT
from tests.support.crash.enumeration import State
from tests.support.crash.recovery import Promises

_START_S_MAX: Final = 120.0  # A start that hangs is reported as a problem.
_FAN_OUT: Final = frozenset(FAN_OUT)


class Stage:
    """A directory that is reused for successive states, undoing whatever recovery changed."""

    def __init__(self, root: Path) -> None:
        self.root = root
        root.mkdir()
        self._files: dict[
            str, tuple[bytes, tuple[int, int, int]]
        ] = {}  # The content and fingerprint of each file that was written.
        self._directories: set[str] = {"/"}

    def materialize(self, state: State) -> None:
        """Update the directory to match ``state``."""
        wanted = {path: content for path, content in state.files.items() if path != "/"}
        unwanted = [
            (path, is_directory)
            for path, is_directory in self._found()
            if path not in wanted or (wanted[path] is None) != is_directory
        ]
        # Reverse order removes a directory's contents first.
        for path, is_directory in sorted(unwanted, reverse=True):
            self._remove(path, is_directory)
        for path, content in wanted.items():
            if content is None:
                if path not in self._directories:
                    os.mkdir(f"{self.root}{path}", 0o700)
                    self._directories.add(path)
            elif not self._has_content(path, content):
                self._write(path, content)

    def _found(self) -> list[tuple[str, bool]]:
        """Return (path, is directory) for every entry that may need to be removed.

        The blob fan-out directories are not scanned, because start-up does not change them.
        """
        found = [(path, False) for path in self._files]
        self._directories = {"/"}
        queue = [""]
        while queue:
            directory = queue.pop()
            for entry in os.scandir(f"{self.root}{directory}"):
                path = f"{directory}/{entry.name}"
                is_directory = entry.is_dir(follow_symlinks=False)
                if is_directory:
                    self._directories.add(path)
                    if entry.name not in _FAN_OUT:
                        queue.append(path)
                if is_directory or path not in self._files:
                    found.append((path, is_directory))
        return found

    def _remove(self, path: str, is_directory: bool) -> None:
        full = f"{self.root}{path}"
        if is_directory:
            self._directories.discard(path)
            shutil.rmtree(full, ignore_errors=True)
        else:
            self._files.pop(path, None)
            if os.path.lexists(full):
                os.unlink(full)

    def _has_content(self, path: str, content: bytes) -> bool:
        known = self._files.get(path)
        return (
            known is not None
            and known[1] == _fingerprint(f"{self.root}{path}")
            and (known[0] is content or known[0] == content)
        )

    def _write(self, path: str, content: bytes) -> None:
        full = f"{self.root}{path}"
        with open(full, "wb") as file:
            file.write(content)
        self._files[path] = (content, _fingerprint(full))


def _fingerprint(path: str) -> tuple[int, int, int]:
    """Return the inode, modification time and size, which reveal whether a file changed."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return (0, 0, 0)
    return found.st_ino, found.st_mtime_ns, found.st_size


class Worker:
    """A subprocess that recovers directories. It is restarted if it dies."""

    def __init__(self, home: Path) -> None:
        self._file = home / "promises"
        self._start()

    def _start(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.crash.recovery"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._sent_promises: Promises | None = None

    def recover(self, directory: Path, promises: Promises, *, twice: bool) -> str:
        """Start a node on ``directory`` and return the problem found, or "" if there is none."""
        request = {"directory": str(directory), "twice": twice}
        if promises is not self._sent_promises:
            self._file.write_text(promises.as_json())
            self._sent_promises = promises
            request["promises"] = str(self._file)
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(request) + "\n")
        self._process.stdin.flush()
        if not select.select([self._process.stdout], [], [], _START_S_MAX)[0]:
            self._process.kill()
        line = self._process.stdout.readline()
        if line:
            return str(json.loads(line))
        code = self._process.wait(10)
        self.close()
        self._start()
        return f"the recovery process exited with {code}"

    def close(self) -> None:
        with self._process:
            assert self._process.stdin is not None
            self._process.stdin.close()
