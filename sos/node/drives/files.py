"""Reads and writes the drives from child processes, because a call on a hung drive never ends."""

import errno
import os
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from sos.base.disk_health import DRIVE_SURVEY_S_MAX
from sos.base.errors import DISK_FAULT_ERRNOS, FatalStop, StartRefused
from sos.base.limits import SPIN_UP_S_MAX
from sos.base.names.node_id import name_of
from sos.base.timing.progress_deadline import ProgressDeadline
from sos.cluster.bootstrap.formation_rules import Phase
from sos.cluster.bootstrap.identity import (
    IDENTITY_NAME,
    RESTORING_NAME,
    Empty,
    Prepared,
    is_unfinished_restore,
)
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.cluster.node_tls import key_file
from sos.cluster.time.stop_record import STOP_RECORD_NAME
from sos.cluster.upgrade_timer import RELEASE_TIME_NAME
from sos.cluster.usage import layout as usage_layout
from sos.config import addresses_file
from sos.config.drive_paths import CONVERSION_NAME, RECORD_NAME, STORE_NAME, given_path
from sos.config.https_files import HttpsFiles
from sos.host.filesystem import lookup
from sos.host.filesystem.files import access_advice, pread, space
from sos.host.memory.memory_file import new_memory_file
from sos.host.process.fork import Process, can_fork, fork_call
from sos.host.process.progress import io_counters
from sos.host.storage.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.storage.disk import SystemDisk
from sos.host.storage.volumes import Volume, existing_parent, missing_mount, volume_of
from sos.node.drives.layout import CONFIRMATION_NAME, Finding, Layout, Mount, Record
from sos.raft.transport.boot_numbers import BOOTS_NAME
from sos.status.drive_types import DriveState

_ANSWER_S_MAX: Final = 120.0  # A dying drive that still answers must not hold up the others.
_POLL_S: Final = 0.01
# A directory that holds only these entries counts as empty.
_NOT_DATA: Final = (
    "lost+found",
    CONFIRMATION_NAME,
    CONVERSION_NAME,
    RESTORING_NAME,
    f"{RECORD_NAME}.tmp",
)
_RUNNING_STATE: Final = (
    addresses_file.FILE_NAME,
    key_file.FILE_NAME,
    BOOTS_NAME,
    RELEASE_TIME_NAME,
    STOP_RECORD_NAME,
    usage_layout.FILE_NAME,
)
_RUNNING_STATE_BYTES_MAX: Final = 1 << 20
_NO_ANSWER: Final = Finding(problem="does not respond (see `dmesg`)", state=DriveState.HUNG)
_IO_ERRORS: Final = (*DISK_FAULT_ERRNOS, errno.ENOTCONN)


class Inspector:
    """Runs at most one child process for each path."""

    def __init__(self) -> None:
        self._children: dict[str, Process] = {}

    def inspect(
        self, paths: Iterable[str], first: Callable[[str], object] = lambda _: None
    ) -> dict[str, Finding]:
        """Call ``first`` with each path, and then report what is there. Raises: OSError."""
        return self.ask(paths, partial(_find, first), _NO_ANSWER)

    def ask[Answer](
        self, paths: Iterable[str], read: Callable[[str], Answer], default: Answer
    ) -> dict[str, Answer]:
        """Return ``read(path)`` for each path, or ``default`` if that hangs. Raises: OSError."""
        if not can_fork():  # A process with threads cannot fork, so it risks hanging on the drive.
            return {path: read(path) for path in paths}
        findings = dict.fromkeys(paths, default)
        with ExitStack() as stack:
            answers = {}
            for path in filter(self._is_idle, findings):
                answer = answers[path] = new_memory_file("sos-finding")
                stack.callback(os.close, answer)
                work = partial(_answer, path, read, answer)
                self._children[path] = fork_call(work, name="sos.inspect", descriptors=[answer])
            _wait_while_progressing([self._children[path] for path in answers])
            for path, answer in answers.items():
                if self._children[path].poll() == 0:
                    content = pread(answer, os.fstat(answer).st_size, 0)
                    findings[path] = msgspec.json.decode(content, type=type(default))
        return findings

    def running_ids(self) -> set[int]:
        return {child.pid for child in self._children.values() if child.poll() is None}

    def _is_idle(self, path: str) -> bool:
        return path not in self._children or self._children[path].poll() is not None


def _wait_while_progressing(children: list[Process]) -> None:
    """Wait until the children have ended, or until the remaining ones complete no more I/O."""
    deadline = ProgressDeadline(time.monotonic(), total_s=_ANSWER_S_MAX)
    while counters := [io_counters(child.pid) for child in children if child.poll() is None]:
        # If no drive has answered yet, they may all be spinning up, and so get more time.
        may_all_sleep = len(counters) == len(children) > 1
        deadline.stall_s = SPIN_UP_S_MAX if may_all_sleep else DRIVE_SURVEY_S_MAX
        if deadline.has_expired(time.monotonic(), counters):
            return
        time.sleep(_POLL_S)


def _answer(path: str, read: Callable[[str], object], answer: int) -> None:
    os.write(answer, msgspec.json.encode(read(path)))


def _find(first: Callable[[str], object], path: str) -> Finding:
    try:
        first(path)
        found = _inspect(path)
    except FileNotFoundError:
        found = Finding(
            problem="does not exist",
            remedy="mount or create it",
            is_absent=True,
            state=DriveState.ABSENT,
        )
        with suppress(OSError):
            found = replace(found, mount=_mount_of(volume_of(path)))
    except (OSError, FatalStop, StartRefused) as error:
        number = getattr(error.__cause__ or error, "errno", None)
        problem = f"cannot be used: {getattr(error, 'strerror', error)}"
        if isinstance(error, PermissionError):
            problem += f"; {access_advice(existing_parent(os.path.join(path, IDENTITY_NAME)))}"
        found = Finding(
            problem=problem,
            state=DriveState.IO_ERRORS if number in _IO_ERRORS else DriveState.FAILED,
        )
    if not (found.content or found.is_confirmed) and (problem := missing_mount(path)):
        found = Finding(problem=problem, remedy="mount it", state=DriveState.NOT_MOUNTED)
    return found


def _inspect(path: str) -> Finding:
    if is_unfinished_restore(SystemDisk(), path):
        remedy = "wait for `sos restore`, or run it again"
        return Finding(
            problem="holds an unfinished restore", remedy=remedy, state=DriveState.FOREIGN
        )
    # A converted store comes first, because it is newer than MinIO's files beside it.
    entries = sorted(Path(path).iterdir(), key=lambda entry: (entry.name != STORE_NAME, entry))
    content = next((entry.name for entry in entries if _is_data(entry)), "")
    volume = volume_of(path)
    is_read_only = volume.is_halted or space(path).is_read_only
    node, phase = _read_identity(path)
    return Finding(
        real_path=os.path.realpath(path),
        state=DriveState.READ_ONLY if is_read_only else DriveState.OK,
        mount=_mount_of(volume),
        volume=volume,
        record=read_record(path),
        content=content.encode(errors="replace").decode(),
        node=node,
        node_name=name_of(node),
        phase=phase,
        is_confirmed=bool(_confirmations(path)),
        authority=read_file(SystemDisk(), HttpsFiles.of(path).ca_key) or b"",
    )


def as_created(path: str, found: Finding) -> Finding:
    """Return what an inspection would find once a start has created the absent ``path``."""
    if not found.is_absent:
        return found
    volume = volume_of(path)
    return Finding(
        real_path=os.path.realpath(path),
        mount=_mount_of(volume),
        volume=volume,
        is_confirmed=bool(_confirmations(path)),
    )


def _mount_of(volume: Volume) -> Mount:
    return Mount(point=volume.mount_point, root=volume.mount_root)


def _confirmations(path: str) -> list[Path]:
    """Return the confirmations in a data directory, and in the converted volume around it."""
    files = {Path(directory, CONFIRMATION_NAME) for directory in (path, given_path(path, ()))}
    return [file for file in files if lookup.exists(file)]


def _is_data(entry: Path) -> bool:
    if entry.name in _NOT_DATA or _is_running_state(entry):
        return False
    return not lookup.is_dir(entry) or any(entry.iterdir())


def _is_running_state(entry: Path) -> bool:
    """Whether ``entry`` is a state file that a running node rewrites.

    Such a file can appear after the drive was emptied under the node, so it does not count as data.
    The content is checked too, so that a user's file of the same name is never deleted.
    """
    if entry.name.removesuffix(".tmp") not in _RUNNING_STATE or not lookup.is_file(entry):
        return False
    with entry.open("rb") as file:
        content = file.read(_RUNNING_STATE_BYTES_MAX)
    is_usage = content.startswith(usage_layout.MAGIC)
    return not content or is_usage or decode_document(content) is not None


def _read_identity(path: str) -> tuple[str, Phase]:
    """Return the node's id and phase. A damaged or rebuilding node counts as formed."""
    if (content := read_file(SystemDisk(), os.path.join(path, IDENTITY_NAME))) is None:
        return "", Phase.EMPTY
    if (parsed := parse_identity(content)) is None:
        return "", Phase.FORMED
    identity, _ = parsed
    if isinstance(identity.formation, Prepared):
        return identity.node, Phase.PREPARED
    return identity.node, Phase.EMPTY if identity.formation == Empty() else Phase.FORMED


def read_record(path: str) -> Record | None:
    with suppress(ValueError, msgspec.ValidationError):
        content = read_file(SystemDisk(), os.path.join(path, RECORD_NAME))
        return msgspec.convert(decode_document(content or b""), Record)
    return None


def write_record(record: Record, path: str) -> None:
    """Make ``path`` a drive, and delete the operator's confirmation file.

    A confirmation counts only once, because the path may later be empty for another reason. Raises:
    OSError, FatalStop.
    """
    entries = list(Path(path).iterdir())
    if not any(map(_is_data, entries)):
        for entry in filter(_is_running_state, entries):
            entry.unlink()
    if read_record(path) != record:
        write_file(SystemDisk(), path, RECORD_NAME, encode_document(msgspec.to_builtins(record)))
    for file in _confirmations(path):
        file.unlink(missing_ok=True)


def update_record(layout: Layout, path: str) -> None:
    """Replace the layout at ``path`` if it is one of this store. Raises: OSError, FatalStop."""
    if (old := read_record(path)) and old.layout.store_id == layout.store_id:
        write_record(Record(index=old.index, layout=layout), path)
