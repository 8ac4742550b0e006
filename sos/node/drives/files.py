"""Reads and writes the drives from child processes, because a call on a hung drive never ends."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from sos.base.errors import FatalStop, StartRefused
from sos.cluster.bootstrap.formation_rules import Phase
from sos.cluster.bootstrap.identity import IDENTITY_NAME, Empty, Prepared
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.config.drive_paths import RECORD_NAME
from sos.config.https_files import HttpsFiles
from sos.host.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.disk import SystemDisk
from sos.host.memory_file import new_memory_file
from sos.host.process.fork import Process, fork_call
from sos.node.drives.layout import CONFIRMATION_NAME, Finding, Layout, Mount, Record
from sos.node.launcher import mount_id

_ANSWER_S_MAX: Final = 10.0
_POLL_S: Final = 0.01
_NOT_DATA: Final = ("lost+found", CONFIRMATION_NAME, f"{RECORD_NAME}.tmp")
_NO_ANSWER: Final = Finding(problem="does not respond (see `dmesg`)")


class Inspector:
    """Runs at most one child process for each path."""

    def __init__(self) -> None:
        self._children: dict[str, Process] = {}

    def inspect(
        self, paths: Iterable[str], first: Callable[[str], object] = lambda _: None
    ) -> dict[str, Finding]:
        """Call ``first`` with each path, and then report what is there. Raises: OSError."""
        findings = dict.fromkeys(paths, _NO_ANSWER)
        with ExitStack() as stack:
            answers = {}
            for path in filter(self._is_idle, findings):
                answer = answers[path] = new_memory_file("sos-finding")
                stack.callback(os.close, answer)
                work = partial(_answer, path, first, answer)
                self._children[path] = fork_call(work, name="sos.inspect", descriptors=[answer])
            deadline = time.monotonic() + _ANSWER_S_MAX
            while not all(map(self._is_idle, answers)) and time.monotonic() < deadline:
                time.sleep(_POLL_S)
            for path, answer in answers.items():
                if self._children[path].poll() == 0:
                    content = os.pread(answer, os.fstat(answer).st_size, 0)
                    findings[path] = msgspec.json.decode(content, type=Finding)
        return findings

    def running_ids(self) -> set[int]:
        return {child.pid for child in self._children.values() if child.poll() is None}

    def _is_idle(self, path: str) -> bool:
        return path not in self._children or self._children[path].poll() is not None


def _answer(path: str, first: Callable[[str], object], answer: int) -> None:
    try:
        first(path)
        found = _inspect(path)
    except FileNotFoundError:
        found = Finding(problem="does not exist: mount or create it", is_absent=True)
    except (OSError, FatalStop, StartRefused) as error:
        found = Finding(problem=f"cannot be used: {getattr(error, 'strerror', error)}")
    os.write(answer, msgspec.json.encode(found))


def _inspect(path: str) -> Finding:
    content = next((entry.name for entry in sorted(Path(path).iterdir()) if _is_data(entry)), "")
    mount, device = _mount_of(path)
    name, phase = _read_identity(path)
    return Finding(
        real_path=os.path.realpath(path),
        mount=mount,
        device=device,
        record=_read_record(path),
        content=content.encode(errors="replace").decode(),
        node_name=name,
        phase=phase,
        is_confirmed=Path(path, CONFIRMATION_NAME).exists(),
        authority=read_file(SystemDisk(), HttpsFiles.of(path).ca_key) or b"",
    )


def _is_data(entry: Path) -> bool:
    return entry.name not in _NOT_DATA and (not entry.is_dir() or any(entry.iterdir()))


def _mount_of(path: str) -> tuple[Mount, str]:
    """Return the mount that contains ``path``, and its device (proc_pid_mountinfo(5))."""
    wanted = mount_id(path)
    for line in Path("/proc/self/mountinfo").read_text("utf-8", "replace").strip().split("\n"):
        number, _, device, root, point, *_ = line.split(" ")
        if number == wanted:
            return Mount(point=point, root=root), device
    return Mount(), str(os.stat(path).st_dev)


def _read_identity(path: str) -> tuple[str, Phase]:
    """Return the node's name and phase. A damaged or rebuilding node counts as formed."""
    if (content := read_file(SystemDisk(), os.path.join(path, IDENTITY_NAME))) is None:
        return "", Phase.EMPTY
    if (parsed := parse_identity(content)) is None:
        return "", Phase.FORMED
    identity, _ = parsed
    if isinstance(identity.formation, Prepared):
        return identity.name, Phase.PREPARED
    return identity.name, Phase.EMPTY if identity.formation == Empty() else Phase.FORMED


def _read_record(path: str) -> Record | None:
    with suppress(ValueError, msgspec.ValidationError):
        content = read_file(SystemDisk(), os.path.join(path, RECORD_NAME))
        return msgspec.convert(decode_document(content or b""), Record)
    return None


def write_record(record: Record, path: str) -> None:
    """Make ``path`` a drive, which uses up a confirmation. Raises: OSError, FatalStop."""
    if _read_record(path) != record:
        write_file(SystemDisk(), path, RECORD_NAME, encode_document(msgspec.to_builtins(record)))
    Path(path, CONFIRMATION_NAME).unlink(missing_ok=True)


def update_record(layout: Layout, path: str) -> None:
    """Replace the layout at ``path`` if it is one of this store. Raises: OSError, FatalStop."""
    if (old := _read_record(path)) and old.layout.store_id == layout.store_id:
        write_record(Record(index=old.index, layout=layout), path)
