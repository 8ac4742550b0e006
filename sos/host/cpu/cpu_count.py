"""How many CPUs this process may use."""

import os
from collections.abc import Iterator
from pathlib import Path


def usable_cpus(groups: str = "/sys/fs/cgroup", own_groups: str = "/proc/self/cgroup") -> int:
    """The CPUs in the affinity mask, or fewer if a control group sets a quota (rounded up)."""
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return min([count or 1, *_quotas(Path(groups), Path(own_groups))])


def _quotas(groups: Path, own_groups: Path) -> Iterator[int]:
    """The quota of this process's control group and of each ancestor, in CPUs."""
    for line in _read(own_groups).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            root = groups
            names = ["cpu.max"]
        elif "cpu" in controllers.split(","):
            root = groups / "cpu"
            names = ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        else:
            continue
        group = Path(path.strip("/"))
        for level in (group, *group.parents):
            fields = " ".join(_read(root / level / name) for name in names).split()
            # "max" and -1 mean no quota.
            if len(fields) == 2 and all(field.isdecimal() for field in fields):
                quota_us, period_us = map(int, fields)
                yield -(-quota_us // period_us)


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
