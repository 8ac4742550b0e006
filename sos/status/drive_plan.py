"""The voters, replicas and erasure scheme that suit a number of drives. Pure."""

from collections.abc import Sequence
from typing import Final

from sos.shared.redundancy import Scheme
from sos.status.capacity_types import ReplicationStatus
from sos.status.status_types import ClusterStatus, MemberStatus

REPLICAS: Final = 3


def voter_count(drive_count: int) -> int:
    return 5 if drive_count >= 5 else min(drive_count, 3)


def default_scheme(drive_count: int) -> Scheme:
    """The parity equals the number of voters that may fail, which limits the catalog anyway."""
    return Scheme(2, 1) if drive_count < 5 else Scheme(min(drive_count - 2, 4), 2)


def growth_note(status: ClusterStatus) -> str:
    """Describe whether the data is redundant, and what these or more drives would allow."""
    staying = [row for row in status.members if row.is_listed and not row.leaving]
    fewest = status.replication.fewest_replicas if status.replication else None
    is_on_several_drives = fewest is not None and fewest > 1
    if status.replication is None or (
        status.survives_disk_loss is None and not is_on_several_drives
    ):
        return ""
    if status.replica_number == 1 and len(staying) > 1:
        count = min(len(staying), REPLICAS)
        return f"The data is not redundant: run `sos cluster set replicas {count}`."
    if status.blobs_at_risk:
        return f"The data is not redundant yet: {status.blobs_at_risk:,} blob(s) to go."
    redundant = "All data is redundant. " if status.survives_disk_loss else ""
    if status.survives_disk_loss is None:
        redundant = "All data is redundant if the drives share no disk. "
    return redundant + (
        _advice_for_present_drives(staying, status.replication)
        or _advice_for_more_drives(len(staying))
    )


def _advice_for_present_drives(
    staying: Sequence[MemberStatus], replication: ReplicationStatus
) -> str:
    """Return the commands that give these drives the layout of a new store, or "" if none do."""
    count = len(staying)
    scheme = replication.scheme
    best = default_scheme(len(staying))
    commands = [f"sos member promote {name}" for name in promotions(staying, voter_count(count))]
    if scheme and scheme != best and scheme.data <= best.data and scheme.parity <= best.parity:
        commands.append(f"sos cluster set erasure {best}")
    elif scheme is None and replication.number == 2 < count:  # The store had shrunk to two drives.
        commands += [f"sos cluster set replicas {REPLICAS}", f"sos cluster set erasure {best}"]
    if not commands:
        return ""
    return f"These drives allow {_benefit(count)}: run `{' && '.join(commands)}`."


def _advice_for_more_drives(count: int) -> str:
    more = next((size for size in (3, 5, 6) if size > count), None)
    return f"{more} drives would allow {_benefit(more)}." if more else "Further drives add space."


def _benefit(count: int) -> str:
    scheme = default_scheme(count)
    share = scheme.data / scheme.total
    return f"any {scheme.parity} to fail without downtime, with {share:.0%} of the space usable"


def promotions(staying: Sequence[MemberStatus], wanted: int) -> list[str]:
    """Return the names of the drives that bring the number of voters up to ``wanted``."""
    missing_voters = max(wanted - sum(row.voter for row in staying), 0)
    return [row.name for row in staying if row.reachable and not row.voter][:missing_voters]
