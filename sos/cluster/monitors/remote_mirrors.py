"""Derives from a source's leases who mirrors its buckets, and how far behind they are."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec import structs

from sos.catalog.rules.history.leased_snapshots import is_confirmed, leases_of
from sos.catalog.rules.history.log_blocks import spans_after
from sos.catalog.schema.mirroring.mirror_leases import MirrorLease
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import AccessKeyId, BucketRecord
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS
from sos.catalog.schema.security.signers import shown_key
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.lookups import CALLER_PREFIX, managed_key_id
from sos.service.mirror.messages import WAIT_S_MAX
from sos.shared.mirrors import RENEWAL_S_MAX
from sos.status.mirror_types import RemoteMirror

_OVERDUE_S: Final = RENEWAL_S_MAX + WAIT_S_MAX + 10  # A renewal can be delayed by one long poll.
_LATE_S: Final = 3 * RENEWAL_S_MAX
# A lease that was not renewed for this long is no longer shown. A mirror that is removed during an
# outage cannot end its lease.
_FORGOTTEN_MS: Final = 7 * 86_400_000
_HOLDERS_MAX: Final = 4096
_keys_by_holder: dict[str, str] = {}


def remote_mirrors(view: View, buckets: Iterable[BucketRecord], now_ms: int) -> list[RemoteMirror]:
    """Return one item for each of ``buckets`` and each cluster that mirrors it."""
    found = []
    for bucket in buckets:
        # A new key, or a mirror that was added again, has a later lease than the one it replaces.
        leases = leases_of(view, bucket).leases
        latest = {lease.mirror.partition("-")[0]: lease for lease in leases}
        # After a failover, this bucket mirrors its former mirror. Ignore the leases from before
        # that.
        own = view.get(MIRRORS, bucket.name) if latest and bucket.is_mirror else None
        since_ms = max(now_ms - _FORGOTTEN_MS, 0 if own is None else own.created_ms)
        found += [
            _describe(view, bucket, cluster, lease, now_ms)
            for cluster, lease in sorted(latest.items())
            if lease.lease_s and lease.renewed_ms >= since_ms
        ]
    return found


def by_cluster(mirrors: list[RemoteMirror]) -> list[RemoteMirror]:
    """Return each cluster's most urgent mirror, without the names of its bucket and key."""
    counts = Counter(mirror.cluster for mirror in mirrors)
    worst = {mirror.cluster: mirror for mirror in sorted(mirrors, key=RemoteMirror.urgency)}
    return [
        structs.replace(worst[cluster], bucket="", access_key="", bucket_count=count)
        for cluster, count in sorted(counts.items())
    ]


def _describe(
    view: View, bucket: BucketRecord, cluster: str, lease: MirrorLease, now_ms: int
) -> RemoteMirror:
    reached_ms = lease.reached_ms
    has_newest = is_confirmed(view, bucket, lease)
    is_current = has_newest and not any(
        spans_after(view.scan_rows, bucket.bucket_id, lease.snapshots[0])
    )
    lag_s = 0 if is_current else max(0, now_ms - reached_ms) // 1000 + 1
    contact_s = max(0, now_ms - lease.renewed_ms) // 1000
    is_stuck = now_ms - lease.advanced_ms > _LATE_S * 1000
    if contact_s > _LATE_S:
        state = "silent"
    elif reached_ms and is_stuck and lag_s > _LATE_S:
        state = "behind"
    elif contact_s > _OVERDUE_S:  # No failure yet, because one large object can take this long.
        state = "overdue"
    else:
        state = "following" if reached_ms else "copying"
    return RemoteMirror(
        cluster=cluster,
        state=state,
        lag_s=lag_s if reached_ms else None,
        contact_s=contact_s,
        is_confirmed=True,
        bucket=bucket.name,
        access_key=_key_of(view, AccessKeyId(lease.holder)),
    )


def _key_of(view: View, holder: AccessKeyId) -> str:
    """Return the access key that holds a lease.

    A user's key holds its lease under a digest, which only a scan of the keys can resolve.
    """
    if not holder.startswith(CALLER_PREFIX):
        return shown_key(holder)
    if holder not in _keys_by_holder:
        if len(_keys_by_holder) >= _HOLDERS_MAX:
            _keys_by_holder.clear()
        rows = view.scan_rows(ACCESS_KEYS.prefix, ACCESS_KEYS.prefix)
        keys = (ACCESS_KEYS.decode(*row) for row in rows)
        found = (key.access_key for key in keys if managed_key_id(key) == holder)
        _keys_by_holder[holder] = next(found, "(unknown)")
    return _keys_by_holder[holder]
