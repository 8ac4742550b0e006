"""The leases under which mirrors hold snapshots of their source bucket. Pure."""

from typing import Final

from msgspec import Struct

from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import AccessKeyId

LEASES_MAX: Final = 16  # In one bucket.
LEASE_S_MAX: Final = 86_400
SNAPSHOT_OWNER: Final = "lease"


class MirrorLease(Struct, frozen=True):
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


class MirrorLeases(Struct, frozen=True):
    """The leases of one bucket."""

    leases: tuple[MirrorLease, ...] = ()
    forgotten: int = 0  # The highest ``newest`` among the ended leases that were evicted.
    revoked: int = 0  # No mirror may continue from a snapshot up to this number.

    def find(self, mirror: str, holder: str) -> MirrorLease:
        """Return the caller's lease, or an empty one."""
        own = (lease for lease in self.leases if (lease.mirror, lease.holder) == (mirror, holder))
        return next(own, MirrorLease(mirror, holder))

    def may_continue(self, mirror: str, base: int) -> bool:
        """Return whether a mirror may continue from the snapshot with the number ``base``.

        It may not if the snapshot was revoked. Nor may it if ``base`` is above every snapshot that
        the leases record, which means that this cluster has lost the history in which the snapshot
        was taken.
        """
        taken = [lease.newest for lease in self.leases if lease.mirror == mirror]
        taken = taken or [lease.newest for lease in self.leases]  # A restored target has a new id.
        return not base or self.revoked < base <= max([self.forgotten, *taken])


@footprint(no_keys)
class SetMirrorLease(Struct, frozen=True, kw_only=True):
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


class EndMirrorLeases(Struct, frozen=True, kw_only=True):
    """End the expired leases. With ``revokes``, end all and stop their mirrors permanently."""

    bucket: BucketName
    now_ms: int
    revokes: bool = False


LeaseCommand = SetMirrorLease | EndMirrorLeases
