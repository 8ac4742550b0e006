"""Where a crash state becomes real files, and the process that starts a node on them."""

from __future__ import annotations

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

_START_S_MAX: Final = 120.0  # a start that hangs is a finding, too
_FAN_OUT: Final = frozenset(FAN_OUT)


class Stage:
    """One directory that becomes one state after the other; what recovery changed in it is put right."""

    def __init__(self, root: Path) -> None:
        self.root = root
        root.mkdir()
        self._files: dict[
            str, tuple[bytes, tuple[int, int, int]]
        ] = {}  # what was written, and how it looked
        self._directories: set[str] = {"/"}

    def become(self, state: State) -> None:
        """Make the directory what ``state`` says."""
        wanted = {path: content for path, content in state.files.items() if path != "/"}
        unwanted = [
            (path, is_directory)
            for path, is_directory in self._found()
            if path not in wanted or (wanted[path] is None) != is_directory
        ]
        for path, is_directory in sorted(unwanted, reverse=True):  # a directory after what it holds
            self._remove(path, is_directory)
        for path, content in wanted.items():
            if content is None:
                if path not in self._directories:
                    os.mkdir(f"{self.root}{path}", 0o700)
                    self._directories.add(path)
            elif not self._is(path, content):
                self._write(path, content)

    def _found(self) -> list[tuple[str, bool]]:
        """All names that may not belong here. A start changes nothing among the blobs themselves."""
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

    def _is(self, path: str, content: bytes) -> bool:
        known = self._files.get(path)
        return (
            known is not None
            and known[1] == _look(f"{self.root}{path}")
            and (known[0] is content or known[0] == content)
        )

    def _write(self, path: str, content: bytes) -> None:
        full = f"{self.root}{path}"
        with open(full, "wb") as file:
            file.write(content)
        self._files[path] = (content, _look(full))


def _look(path: str) -> tuple[int, int, int]:
    """How a file looks that nobody touched."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return (0, 0, 0)
    return found.st_ino, found.st_mtime_ns, found.st_size


class Worker:
    """A process that recovers directories; another one when it dies."""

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
        self._told: Promises | None = None

    def recover(self, directory: Path, promises: Promises, *, twice: bool) -> str:
        """What is wrong after a start on ``directory``; empty if nothing is."""
        question = {"directory": str(directory), "twice": twice}
        if promises is not self._told:
            self._file.write_text(promises.as_json())
            self._told = promises
            question["promises"] = str(self._file)
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(question) + "\n")
        self._process.stdin.flush()
        if not select.select([self._process.stdout], [], [], _START_S_MAX)[0]:
            self._process.kill()
        line = self._process.stdout.readline()
        if line:
            return str(json.loads(line))
        code = self._process.wait(10)
        self.close()
        self._start()
        return f"the process ended with {code}"

    def close(self) -> None:
        with self._process:
            assert self._process.stdin is not None
            self._process.stdin.close()
