"""Limits a set of processes to a share of one core, as `docker run --cpus` does."""

from __future__ import annotations

import os
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_GROUPS: Final = Path("/sys/fs/cgroup")
_PERIOD_US: Final = 100_000
# The group's weight, as a multiple of the default. On a busy machine, a group of the default weight
# would get less than its quota.
_WEIGHT: Final = 8
_EXIT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class CpuQuota:
    """A control group with a CPU quota."""

    group: Path
    cores: float

    @property
    def prefix(self) -> tuple[str, ...]:
        """A command prefix that runs the command, and all its children, in the group."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.group / "cgroup.procs"))

    def throttled_share(self) -> float:
        """Return the share of the scheduler's periods in which the group used up its quota."""
        counts = dict(map(str.split, (self.group / "cpu.stat").read_text().splitlines()))
        return int(counts["nr_throttled"]) / max(int(counts["nr_periods"]), 1)


@contextmanager
def cpu_quota(cores: float) -> Iterator[CpuQuota]:
    """Create an empty group below this process's own, and remove it on exit. Raises: OSError."""
    parent, settings = _parent_and_settings(round(cores * _PERIOD_US))
    group = Path(tempfile.mkdtemp(prefix="sos-test-", dir=parent))
    try:
        for name, value in settings.items():
            (group / name).write_text(str(value))
        yield CpuQuota(group, cores)
    finally:
        _remove(group)


def _parent_and_settings(quota_us: int) -> tuple[Path, dict[str, int | str]]:
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {name: path.lstrip("/") for _, names, path in lines for name in names.split(",")}
    if "cpu" in own:  # cgroup v1
        return _GROUPS / "cpu" / own["cpu"], {
            "cpu.cfs_period_us": _PERIOD_US,
            "cpu.cfs_quota_us": quota_us,
            "cpu.shares": 1024 * _WEIGHT,
        }
    parent = _GROUPS / own.get("", "")
    if "cpu" not in (parent / "cgroup.subtree_control").read_text().split():
        raise OSError(f"the cpu controller is not delegated to the groups below {parent}")
    settings: dict[str, int | str] = {}
    if (kind := parent / "cgroup.type").exists() and "threaded" in kind.read_text():
        settings["cgroup.type"] = "threaded"  # Required below a group that holds processes.
    return parent, settings | {"cpu.max": f"{quota_us} {_PERIOD_US}", "cpu.weight": 100 * _WEIGHT}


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
