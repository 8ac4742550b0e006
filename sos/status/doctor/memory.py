"""Findings about memory: a budget above the limit, and catalogs that have outgrown the cache."""

from collections.abc import Iterator
from math import ceil
from typing import Final

from sos.base.limits import GIB
from sos.base.text.units import format_bytes
from sos.status.capacity_types import CatalogCache
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus, MemberStatus
from sos.status.terms import Terms

# The share of the memory that the page cache can use. The processes and the kernel need the rest.
_CACHE_SHARE: Final = 0.75


def check_memory(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    drives = []
    for row in status.members:
        if row.storage is not None and row.storage.is_drive:
            drives.append(row)
        else:
            yield from _check_machine([row], terms)
    yield from _check_machine(drives, terms)


def _check_machine(rows: list[MemberStatus], terms: Terms) -> Iterator[Finding]:
    yield from _check_budget(rows, terms)
    yield from _check_catalogs(rows, terms)


def _check_budget(rows: list[MemberStatus], terms: Terms) -> Iterator[Finding]:
    """Report a memory budget above the limit, for the first member that has one.

    One finding is enough, because all drives of a machine have the same setting and limit.
    """
    for row in rows:
        if row.storage and row.storage.requested_memory_bytes and (machine := row.storage.cache):
            requested = format_bytes(row.storage.requested_memory_bytes)
            owner = "" if row.storage.is_drive else f" of {terms.name(row.name)}"
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.MEMORY_BUDGET,
                what=f"--memory-bytes{owner} is {requested}, but the {_limit_name(machine)} is "
                f"only {format_bytes(machine.memory_bytes)}, so that is the budget",
                do=f"raise the {_limit_name(machine)} and restart SOS, or lower --memory-bytes",
            )
            return


def _limit_name(machine: CatalogCache) -> str:
    return "cgroup's memory limit" if machine.has_memory_limit else "machine's memory"


def _check_catalogs(rows: list[MemberStatus], terms: Terms) -> Iterator[Finding]:
    """Report catalogs that do not fit in the page cache.

    All catalogs of a machine share its page cache, including those on fast disks.
    """
    caches = {row.name: cache for row in rows if row.storage and (cache := row.storage.cache)}
    slow = [
        row.name
        for row in rows
        if row.name in caches and (caches[row.name].has_slow_reads or row.has_slow_disk)
    ]
    if not slow:
        return
    machine = caches[slow[0]]
    size_bytes = sum(cache.catalog_live_bytes for cache in caches.values())
    if size_bytes <= _CACHE_SHARE * machine.memory_bytes:
        return
    catalogs = f"the catalog of {terms.name(slow[0])} takes"
    move = "move the data directory to an SSD, and keep the blobs on a --blob-dir"
    if len(rows) > 1:
        catalogs = f"the catalogs of {len(caches)} drives take"
        move = "replace the rotating drives with SSDs, one at a time"
    memory = _limit_name(machine)
    needed_gib = ceil(size_bytes / _CACHE_SHARE / GIB)
    yield Finding(
        severity=Severity.NOTE,
        runbook=Runbook.CATALOG_TOO_LARGE,
        what=f"{catalogs} {format_bytes(size_bytes)}, too much to stay cached in the {memory} of "
        f"{format_bytes(machine.memory_bytes)}, so requests wait for disk reads on "
        f"{terms.names(slow)}",
        do=f"raise the {memory} to {needed_gib} GiB or more and restart SOS, or {move}",
    )
