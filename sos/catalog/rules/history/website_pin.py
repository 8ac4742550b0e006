"""The rule for a bucket's website, and the snapshot that the website is pinned to. Pure."""

from __future__ import annotations

from sos.base.packing import PackingError
from sos.catalog.rules.bucket import authorized_bucket
from sos.catalog.rules.feed.feed_state import setting_writes
from sos.catalog.rules.history.reads import find_snapshot
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.task_state import pinned_snapshots, running_tasks
from sos.catalog.rules.view import CatalogView, Decision, Rows
from sos.catalog.schema.buckets.website import (
    Pin,
    SetWebsite,
    Website,
    pack_website,
    unpack_website,
)
from sos.catalog.schema.commands import Position
from sos.catalog.schema.mirroring.mirror_leases import SNAPSHOT_OWNER
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.history import BucketSnapshot


def website_of(view: CatalogView, bucket: BucketRecord) -> Website | None:
    """Return the bucket's website configuration, if it has one."""
    stored = view.setting(bucket.bucket_id, BucketSetting.WEBSITE)
    try:
        return None if stored is None else unpack_website(stored)
    except PackingError:  # Rules are total, and PutBucketSetting stores any bytes.
        return None


def pinned_snapshot(view: Rows, bucket: BucketRecord, pin: Pin) -> BucketSnapshot | None:
    """Return the snapshot, or None if a move did not carry it. The website is then off."""
    snapshot = find_snapshot(view, bucket, pin.name) if pin.number else None
    return snapshot if snapshot is not None and snapshot.number == pin.number else None


def snapshots_in_use(view: CatalogView, bucket: BucketRecord) -> set[str]:
    """Return the names of the snapshots that the website or a running task needs."""
    names, site = pinned_snapshots(view, bucket), website_of(view, bucket)
    if site and site.pin and pinned_snapshot(view, bucket, site.pin):
        names.add(site.pin.name)
    return names


@rule_for(SetWebsite)
def decide_set_website(view: CatalogView, command: SetWebsite, position: Position) -> Decision:
    """Merge the extensions here, so that a concurrent request cannot undo a switch."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    old, site = website_of(view, bucket) or Website(), command.website
    if site is None:
        if old.pin and command.keeps_pin:
            return Decision(Rejection.SNAPSHOT_IN_USE)
        return Decision(Done(), setting_writes(bucket, BucketSetting.WEBSITE, None, position))
    if command.keeps_pin:
        site = site._replace(pin=old.pin)
    elif site.pin and not command.is_snapshot_missing:
        pin = _pin_to(view, bucket, site.pin.name)
        if isinstance(pin, Rejection):
            return Decision(pin)
        site = site._replace(pin=pin)
    if command.keeps_fallback and site.redirect_all is None:
        site = site._replace(fallback_key=old.fallback_key)
    document = pack_website(site)
    return Decision(Done(), setting_writes(bucket, BucketSetting.WEBSITE, document, position))


def _pin_to(view: CatalogView, bucket: BucketRecord, name: str) -> Pin | Rejection:
    if (snapshot := find_snapshot(view, bucket, name)) is None:
        return Rejection.NO_SUCH_SNAPSHOT
    # Mirrors and running tasks delete the snapshots that they took.
    is_of_task = any(task.task_id == snapshot.number for task in running_tasks(view))
    if is_of_task or snapshot.owner == SNAPSHOT_OWNER:
        return Rejection.SNAPSHOT_IN_USE
    return Pin(name, snapshot.number)
