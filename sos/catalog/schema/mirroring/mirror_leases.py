"""The leases under which mirrors hold snapshots of their source bucket. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from sos.base.values import value
from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.model import AccessKeyId

LEASES_MAX: Final = 16  # In one bucket.
LEASE_S_MAX: Final = 86_400
RENEWAL_S_MAX: Final = 300  # Lets the source tell an idle mirror from one that is gone.
SNAPSHOT_OWNER: Final = "lease"


@value(kw_only=False)
class MirrorLease:
    """The snapshots of one mirror and one caller. An ended lease remains, without snapshots."""

    mirror: str
    holder: str
    renewed_ms: int = 0
    lease_s: int = 0
    newest: int = 0  # The last snapshot that was taken under the lease.
    snapshots: tuple[int, ...] = ()  # Their numbers, ascending.
    advanced_ms: int = 0  # When the mirror last took a snapshot after applying the previous one.
    # A time at which the bucket had the state that the mirror has confirmed, or 0.
    reached_ms: int = 0


class MirrorLeases(NamedTuple):
    """The leases of one bucket."""

    leases: tuple[MirrorLease, ...] = ()
    forgotten: int = 0  # The highest ``newest`` of the ended leases that made room for others.
    revoked: int = 0  # No mirror may continue from a snapshot up to this number.

    def find(self, mirror: str, holder: str) -> MirrorLease:
        """Return the caller's lease, or an empty one."""
        own = (one for one in self.leases if (one.mirror, one.holder) == (mirror, holder))
        return next(own, MirrorLease(mirror, holder))

    def may_continue(self, mirror: str, base: int) -> bool:
        """Return False if ``base`` was revoked, or was taken in a history that has been lost."""
        taken = [one.newest for one in self.leases if one.mirror == mirror]
        taken = taken or [one.newest for one in self.leases]  # A restored target has a new id.
        return not base or self.revoked < base <= max([self.forgotten, *taken])


@value()
class SetMirrorLease:
    """Renew a lease, and delete its snapshots before ``base``. A ``lease_s`` of 0 ends it."""

    access_key: AccessKeyId
    bucket: BucketName
    mirror: str
    holder: str
    now_ms: int
    lease_s: int
    base: int = 0
    takes_snapshot: bool = False
    access_epoch: int = 0
    records_progress: bool = False  # Updates ``reached_ms``.


@value()
class EndMirrorLeases:
    """End the leases that have expired. ``revokes`` ends all, and stops their mirrors for good."""

    bucket: BucketName
    now_ms: int
    revokes: bool = False


LeaseCommand = SetMirrorLease | EndMirrorLeases
