"""Findings about free space, the number of replicas, erasure coding, repair, balance and zones."""

from collections.abc import Iterator
from typing import Final

from sos.base.text.durations import approximate_duration
from sos.base.text.units import format_bytes
from sos.status.capacity import fill_levels
from sos.status.capacity_types import ReplicationStatus
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.members import writable_members
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus
from sos.status.terms import Terms

_STALLED_S: Final = 300.0  # The threshold of the alert SosRepairStalled.
# Members are out of balance if their fill levels differ by this share of their capacity.
_FILL_SPREAD_MAX: Final = 0.2


def check_capacity(status: ClusterStatus) -> Iterator[Finding]:
    yield from _check_forecast(status)
    replication = status.replication
    if replication is None or status.leader is None:
        return
    yield from _check_repair(status, replication)
    yield from _check_progress(status, replication)
    yield from _check_erasure(status, replication)
    yield from _check_zones(status, replication)
    if replication.number is not None:
        yield from _check_number(status, replication)
        if replication.progress is None:
            yield from _check_balance(status)


def _check_forecast(status: ClusterStatus) -> Iterator[Finding]:
    """Report a store that will be full soon. The note passes `--strict`: no data is at risk."""
    if (forecast := status.forecast) is None or not forecast.is_soon:
        return
    yield Finding(
        severity=Severity.NOTE,
        runbook=Runbook.STORE_FILLING,
        what=f"the store will be {forecast.summary}: {format_bytes(status.usable_bytes or 0)} are "
        f"usable, and use grew by {format_bytes(forecast.growth_bytes_per_day)} a day in the last "
        f"{forecast.observed_days} days",
        do="add capacity, or delete objects, old versions, history or unfinished uploads; the "
        "console's overview shows the buckets that grow fastest",
    )


def lost_blobs(status: ClusterStatus) -> int:
    """Return how many blobs have no good copy on any member.

    The counts of unreachable, at-risk and under-replicated blobs all include these blobs. They have
    a finding of their own, because neither a restart nor a repair brings them back.
    """
    unreachable = status.unreachable_blobs or 0
    if all(row.reachable for row in status.members):
        return unreachable
    return min(unreachable, status.damaged_blobs or 0)


def _check_repair(status: ClusterStatus, replication: ReplicationStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    blobs = replication.under_replicated_blobs
    progress = replication.progress
    if replication.uses_erasure:
        wanted = "all replicas or fragments reachable"
        do = repair_advice(status, replication)
    elif replication.number is None:
        # Each member that lacks replicas has a finding, except right after a return to `all`.
        if not (replication.needs_repair and all(row.in_sync for row in status.members)):
            return
        wanted = f"a replica on every {terms.member}"
        do = "wait for the resync"
    else:
        wanted = f"{replication.number} reachable replicas"
        do = repair_advice(status, replication)
    repairable = (blobs or 0) - lost_blobs(status)
    if replication.needs_repair and repairable > 0:
        running = "" if progress is None else f"; {progress.describe()}"
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.UNDER_REPLICATED,
            what=f"{repairable} blobs do not have {wanted}{running}",
            do=f"{do}; {terms.stop} no {terms.node} meanwhile",
        )
    elif blobs is None:
        why = f"{terms.member}s are checked"
        if replication.is_indexing:
            why = "the blobs are being indexed"
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.CHECKS_PENDING,
            what=f"it is not known yet whether every blob has {wanted}: {why} first",
            do=f"ask again later; {terms.stop} no {terms.node} meanwhile",
        )


def repair_advice(status: ClusterStatus, replication: ReplicationStatus) -> str:
    terms = Terms(status.drives)
    staying = [row for row in status.members if row.is_listed and not row.leaving]
    able = writable_members(status)
    scheme = replication.scheme
    if able < max(replication.number or 0, 0 if scheme is None else scheme.total):
        return (
            f"only {able} {terms.member}s are reachable and have room: start the others, make "
            f"room, or add a {terms.node}"
        )
    if awaited := [row.name for row in staying if not row.reachable and not row.out]:
        after = approximate_duration(replication.repair_after_s or 0)
        return f"start {terms.names(awaited)}, or wait: repair begins after an absence of {after}"
    return "wait for the repair, which `sos status --watch` shows"


def _check_progress(status: ClusterStatus, replication: ReplicationStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    progress = replication.progress
    if progress is None or progress.stalled_s < _STALLED_S:
        return
    is_encoding = progress.phase in ("encode", "convert")
    yield Finding(
        severity=Severity.AT_RISK if progress.phase == "repair" else Severity.NOTE,
        runbook=Runbook.ENCODING_STALLED if is_encoding else Runbook.REPAIR_STALLED,
        what=f"{progress.activity} has made no progress for "
        f"{approximate_duration(progress.stalled_s)}"
        + (f": {progress.last_error}" if progress.last_error else ""),
        do=f"start the {terms.member}s that are down, and make room on those that are full; the "
        "leader's log names the blobs that fail",
    )


def _check_erasure(status: ClusterStatus, replication: ReplicationStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    able = writable_members(status)
    scheme = replication.scheme
    if scheme is not None and able < scheme.total:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.ENCODING_STALLED,
            what=f"new blobs stay replicated: erasure {scheme} needs {scheme.total} reachable "
            f"{terms.member}s with room, and the cluster has {able}",
            do=f"start the others, make room or add a {terms.node}, or change the scheme with "
            "`sos cluster set erasure`",
        )


def _check_number(status: ClusterStatus, replication: ReplicationStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    members = sum(row.is_listed and not row.leaving for row in status.members)
    if replication.number == 1 < members:
        blob = "small or new blob" if replication.uses_erasure else "blob"
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.TOO_FEW_REPLICAS,
            what=f"each {blob} has one replica: while any {terms.node} is down, some objects "
            "cannot be read, and a lost disk loses them",
            do=f"raise the number before you {terms.stop} a {terms.node}: "
            f"`sos cluster set replicas {min(members, 3)}`",
        )


def _check_zones(status: ClusterStatus, replication: ReplicationStatus) -> Iterator[Finding]:
    """Report zones that give no protection. Failed nodes and repairs have their own findings."""
    if blobs := replication.blobs_short_of_zones:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.ZONES,
            what=f"{blobs} blobs have replicas that share a zone, although another zone has room",
            do="wait until they have moved, which `sos status --watch` shows",
        )
        return
    rows = [row for row in status.members if row.is_listed]
    is_settled = replication.progress is None and all(row.in_sync for row in rows)
    if status.tolerance is None or status.tolerance.zones != 0 or not is_settled:
        return
    if replication.under_replicated_blobs == 0 and len({row.failure_zone for row in rows}) > 1:
        fragments = ", or too many fragments," if replication.uses_erasure else ""
        cause = (
            f"some blobs have all their replicas{fragments} in one zone"
            if replication.fewest_zones == 1
            else "no majority of the voters is left without the zone that has the most"
        )
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.ZONES,
            what=f"the cluster does not survive the failure of a zone: {cause}",
            do="spread the voters over three zones, and give the zones similar capacity",
        )


def _check_balance(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    levels = sorted((level, name) for name, level in fill_levels(status.members).items())
    if levels and levels[-1][0] - levels[0][0] > _FILL_SPREAD_MAX:
        low, emptiest = levels[0]
        high, fullest = levels[-1]
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.IMBALANCE,
            what=f"the {terms.member}s are out of balance: replicas fill {high:.0%} of "
            f"{terms.name(fullest)}, and {low:.0%} of {terms.name(emptiest)}",
            do=f"add capacity to {terms.name(fullest)} or its zone: a {terms.node} holds one "
            "replica of a blob at most, and every zone gets an equal share, so the smallest fill "
            "first",
        )
