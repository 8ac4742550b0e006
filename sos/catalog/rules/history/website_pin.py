"""The rules for a bucket's website, and the snapshot that the website is pinned to. Pure."""

from copy import replace

from sos.base.features import LEVEL_TEAMS
from sos.base.packing import PackingError
from sos.catalog.rules.buckets.bucket import authorized_bucket
from sos.catalog.rules.feed.feed_state import setting_writes
from sos.catalog.rules.history.reads import bucket_at, diff, find_snapshot, snapshots_of
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.task_state import pinned_snapshots, running_tasks
from sos.catalog.rules.view import CatalogView, Decision, PutRow, Rows, Write
from sos.catalog.schema.buckets.website import (
    DeployWebsite,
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
from sos.catalog.schema.snapshots.history import BucketSnapshot, ReleaseState
from sos.catalog.schema.snapshots.history_tables import SNAPSHOT_ORDER, SNAPSHOTS


def website_of(view: CatalogView, bucket: BucketRecord) -> Website | None:
    """Return the bucket's website configuration, if it has one."""
    stored = view.setting(bucket.bucket_id, BucketSetting.WEBSITE)
    try:
        return None if stored is None else unpack_website(stored)
    except PackingError:  # Rules are total, and PutBucketSetting stores any bytes.
        return None


def pinned_snapshot(view: Rows, bucket: BucketRecord, pin: Pin) -> BucketSnapshot | None:
    """Return the pinned snapshot, or None if it does not exist, which turns the website off.

    The snapshot is missing if the bucket was moved here without its snapshots.
    """
    snapshot = find_snapshot(view, bucket, pin.name) if pin.number else None
    return snapshot if snapshot is not None and snapshot.number == pin.number else None


def served_snapshot(view: CatalogView, bucket: BucketRecord) -> BucketSnapshot | None:
    """Return the snapshot that the bucket's website is pinned to, if any."""
    site = website_of(view, bucket)
    return pinned_snapshot(view, bucket, site.pin) if site and site.pin else None


def snapshots_in_use(view: CatalogView, bucket: BucketRecord) -> set[str]:
    """Return the names of the snapshots that the website or a running task needs."""
    names = pinned_snapshots(view, bucket)
    if served := served_snapshot(view, bucket):
        names.add(served.name)
    return names


@rule_for(SetWebsite)
def decide_set_website(view: CatalogView, command: SetWebsite, position: Position) -> Decision:
    """Store a website configuration, merged with the extensions of the stored one.

    The merge happens in apply, so that a concurrent request cannot undo a switch of the snapshot.
    """
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    old = website_of(view, bucket) or Website()
    site = command.website
    if site is None:
        if old.pin and command.keeps_pin:
            return Decision(Rejection.SNAPSHOT_IN_USE)
        return _store(view, bucket, None, position)
    if command.keeps_pin:
        site = site._replace(pin=old.pin)
    elif site.pin and not command.is_snapshot_missing:
        pin = _pin_to(view, bucket, site.pin.name)
        if isinstance(pin, Rejection):
            return Decision(pin)
        site = site._replace(pin=pin)
    if command.keeps_fallback and site.redirect_all is None:
        site = site._replace(fallback_key=old.fallback_key)
    return _store(view, bucket, site, position)


@rule_for(DeployWebsite)
def decide_deploy_website(
    view: CatalogView, command: DeployWebsite, position: Position
) -> Decision:
    """Pin the website to a snapshot.

    The comparison with the current objects happens in apply, so that a concurrent deletion cannot
    be published.
    """
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    site = website_of(view, bucket)
    if not site or site.redirect_all or (site.pin and not pinned_snapshot(view, bucket, site.pin)):
        return Decision(Rejection.WEBSITE_IS_OFF)
    pin = _pin_to(view, bucket, command.snapshot)
    if isinstance(pin, Rejection):
        return Decision(pin)
    if pin == site.pin:
        return Decision(Done())
    snapshot = pinned_snapshot(view, bucket, pin)
    assert snapshot is not None
    if snapshot.release is ReleaseState.NONE and not _shows_present(view, bucket, snapshot):
        return Decision(Rejection.SNAPSHOT_OUTDATED)
    switched = site._replace(pin=pin)
    if _has_front_page(view, bucket, site) and not _has_front_page(view, bucket, switched):
        return Decision(Rejection.NO_FRONT_PAGE)
    return _store(view, bucket, switched, position)


def _shows_present(view: CatalogView, bucket: BucketRecord, snapshot: BucketSnapshot) -> bool:
    """Whether all objects of the snapshot are still current.

    To bound the work, the result is False if the changes fill more than one page.
    """
    page = diff(view, bucket, snapshot.number)
    return page.cursor is None and all(change.old is None for change in page.differences)


def _has_front_page(view: CatalogView, bucket: BucketRecord, site: Website) -> bool:
    shown = bucket_at(bucket, site.pin.number) if site.pin else bucket
    keys = filter(None, (site.index_suffix, document_key(view, shown, site.fallback_key)))
    pages = (view.visible_object(shown, key) for key in keys)
    return site.redirects_everything or any(page and not page.is_marker for page in pages)


def _store(
    view: CatalogView, bucket: BucketRecord, site: Website | None, position: Position
) -> Decision:
    document = None if site is None else pack_website(site)
    writes: list[Write] = [*setting_writes(bucket, BucketSetting.WEBSITE, document, position)]
    if view.level() >= LEVEL_TEAMS and (snapshot := _replaced_release(view, bucket)):
        snapshot = replace(snapshot, release=ReleaseState.EARLIER if site else ReleaseState.KEPT)
        writes += [
            PutRow(SNAPSHOTS, snapshot.alias, snapshot),
            PutRow(SNAPSHOT_ORDER, (bucket.bucket_id, snapshot.number, snapshot.name), snapshot),
        ]
    return Decision(Done(), writes)


def _replaced_release(view: CatalogView, bucket: BucketRecord) -> BucketSnapshot | None:
    """Return the pinned snapshot, or the one that a deleted website has kept."""
    if website_of(view, bucket):
        return served_snapshot(view, bucket)
    snapshots = snapshots_of(view, bucket.bucket_id)
    return next((snapshot for snapshot in snapshots if snapshot.release is ReleaseState.KEPT), None)


def _pin_to(view: CatalogView, bucket: BucketRecord, name: str) -> Pin | Rejection:
    if (snapshot := find_snapshot(view, bucket, name)) is None:
        return Rejection.NO_SUCH_SNAPSHOT
    # Mirrors and running tasks delete the snapshots that they took.
    is_of_task = any(task.task_id == snapshot.number for task in running_tasks(view))
    if is_of_task or snapshot.owner == SNAPSHOT_OWNER:
        return Rejection.SNAPSHOT_IN_USE
    return Pin(name, snapshot.number)


def document_key(view: CatalogView, bucket: BucketRecord, configured: str) -> str:
    """Return an error or fallback page's key. A leading slash counts only if that key exists."""
    key = bucket.stored_key(configured)
    if not key.startswith("/"):
        return key or configured
    record = view.visible_object(bucket, key)
    is_missing = record is None or record.is_marker
    return (key.lstrip("/") or key) if is_missing else key
