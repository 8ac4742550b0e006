"""Limits a set of processes to a share of one core, as `docker run --cpus` does."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.support.faults.control_groups import command_prefix, new_group, own_group

_PERIOD_US: Final = 100_000
# The group's weight, as a multiple of the default. On a busy machine, a group of the default weight
# would get less than its quota.
_WEIGHT: Final = 8


@dataclass(frozen=True, slots=True)
class CpuQuota:
    """A control group with a CPU quota."""

    group: Path
    cores: float

    @property
    def prefix(self) -> tuple[str, ...]:
        return command_prefix(self.group)

    def throttled_share(self) -> float:
        """Return the share of the scheduler's periods in which the group used up its quota."""
        counts = dict(map(str.split, (self.group / "cpu.stat").read_text().splitlines()))
        return int(counts["nr_throttled"]) / max(int(counts["nr_periods"]), 1)


@contextmanager
def cpu_quota(cores: float) -> Iterator[CpuQuota]:
    """Create an empty group below this process's own, and remove it on exit. Raises: OSError."""
    parent, settings = _parent_and_settings(round(cores * _PERIOD_US))
    with new_group(parent, settings) as group:
        yield CpuQuota(group, cores)


def _parent_and_settings(quota_us: int) -> tuple[Path, dict[str, int | str]]:
    parent, version = own_group("cpu")
    if version == 1:
        return parent, {
            "cpu.cfs_period_us": _PERIOD_US,
            "cpu.cfs_quota_us": quota_us,
            "cpu.shares": 1024 * _WEIGHT,
        }
    settings: dict[str, int | str] = {}
    if (kind := parent / "cgroup.type").exists() and "threaded" in kind.read_text():
        settings["cgroup.type"] = "threaded"  # Required below a group that holds processes.
    return parent, settings | {"cpu.max": f"{quota_us} {_PERIOD_US}", "cpu.weight": 100 * _WEIGHT}
