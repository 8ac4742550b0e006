"""Temporary control groups below this process's own, with cgroup v1 or v2."""

import os
import signal
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

_GROUPS: Final = Path("/sys/fs/cgroup")
_EXIT_S: Final = 30.0


def own_group(controller: str) -> tuple[Path, int]:
    """Return this process's group for a controller, and its cgroup version. Raises: OSError."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {name: path.lstrip("/") for _, names, path in lines for name in names.split(",")}
    if controller in own:
        return _GROUPS / controller / own[controller], 1
    group = _GROUPS / own.get("", "")
    if controller not in (group / "cgroup.subtree_control").read_text().split():
        raise OSError(f"the {controller} controller is not delegated to the groups below {group}")
    return group, 2


@contextmanager
def new_group(parent: Path, settings: Mapping[str, int | str]) -> Iterator[Path]:
    group = Path(tempfile.mkdtemp(prefix="sos-test-", dir=parent))
    try:
        for name, value in settings.items():
            (group / name).write_text(str(value))
        yield group
    finally:
        _remove(group)


def command_prefix(group: Path) -> tuple[str, ...]:
    """Return a prefix that runs a command, and all its children, in the group."""
    return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"))


@contextmanager
def memory_limit(size_bytes: int) -> Iterator[tuple[str, ...]]:
    """Yield a command prefix that limits memory and page cache, as `docker run --memory` does."""
    parent, version = own_group("memory")
    setting = "memory.limit_in_bytes" if version == 1 else "memory.max"
    with new_group(parent, {setting: size_bytes}) as group:
        yield command_prefix(group)


def _remove(group: Path) -> None:
    """Kill what remains of the commands that were started in the group, and remove the group."""
    threads = group / ("tasks" if (group / "tasks").exists() else "cgroup.threads")
    end = time.monotonic() + _EXIT_S
    while (ids := threads.read_text().split()) and time.monotonic() < end:
        for thread in filter(None, map(int, ids)):  # 0 is a thread of another PID namespace.
            with suppress(ProcessLookupError):
                os.kill(thread, signal.SIGKILL)
        time.sleep(0.05)
    group.rmdir()
