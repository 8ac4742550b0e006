"""Reads the CPU time and memory of processes. A process that has exited counts as zero."""

import os
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from sos.host.process.running import child_pids


def process_tree(pid: int) -> list[int]:
    """Return a process and all its descendants."""
    return [pid, *(each for child in child_pids(pid) for each in process_tree(child))]


def named(pids: Iterable[int], name: str) -> list[int]:
    return [pid for pid in pids if _proc_lines(pid, "comm") == [name]]


def cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU seconds of all threads, including those that have ended."""
    total_s = 0.0
    for pid in pids:
        with suppress(OSError):
            total_s += time.clock_gettime(~pid << 3 | 2)  # The id of clock_getcpuclockid(3).
    return total_s


def reaped_cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU seconds of the children that the processes have waited for."""
    rows = (line.rpartition(")")[2].split() for pid in pids for line in _proc_lines(pid, "stat"))
    # These are cutime and cstime of proc_pid_stat(5).
    return sum(int(row[13]) + int(row[14]) for row in rows) / os.sysconf("SC_CLK_TCK")


def written_bytes(pids: Iterable[int]) -> int:
    """Return the bytes that the processes have sent to storage, or left in the page cache."""
    return _sum(pids, "io", "write_bytes:")


def read_bytes(pids: Iterable[int]) -> int:
    """Return the bytes that the processes and their ended children have fetched from storage."""
    return _sum(pids, "io", "read_bytes:")


def wake_ups(pids: Iterable[int]) -> Counter[str]:
    """Return how often each living thread has slept, by thread id."""
    counts: Counter[str] = Counter()
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").glob("*"):
            for line in _proc_lines(pid, f"task/{thread.name}/status"):
                if line.startswith("voluntary_ctxt_switches:"):
                    counts[thread.name] = int(line.split()[1])
    return counts


def memory_mib(pids: Iterable[int]) -> float:
    """Return the proportional set size, without mappings of ``data.mdb``, which are page cache."""
    total_kib = 0
    for pid in pids:
        is_counted = True
        for line in _proc_lines(pid, "smaps"):
            first = line.split(None, 1)[0]
            if not first.endswith(":"):
                is_counted = not line.endswith("data.mdb")
            elif is_counted and first == "Pss:":
                total_kib += int(line.split()[1])
    return total_kib / 1024


def anonymous_mib(pids: Iterable[int]) -> float:
    """Return the resident memory that no file backs. A shared page counts for each process."""
    return _sum(pids, "status", "RssAnon:") / 1024


def proportional_anonymous_mib(pids: Iterable[int]) -> float:
    """Return the resident memory that no file backs. A shared page counts once."""
    return _sum(pids, "smaps_rollup", "Pss_Anon:") / 1024


def _sum(pids: Iterable[int], file: str, label: str) -> int:
    lines = (line for pid in pids for line in _proc_lines(pid, file))
    return sum(int(line.split()[1]) for line in lines if line.startswith(label))


def _proc_lines(pid: int, file: str) -> list[str]:
    try:
        return Path(f"/proc/{pid}/{file}").read_text().splitlines()
    except OSError:
        return []
