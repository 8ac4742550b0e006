"""Runs rollbacks and forks in the sample catalog step by step, and lists their results."""

from copy import replace

from sos.catalog.rules.task_state import find_task
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.model import LockMode, ObjectLock
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartRollback, TaskOptions
from sos.catalog.schema.snapshots.history import CreateSnapshot
from sos.catalog.store.listing.list_versions import scan_versions
from sos.shared.lifecycle_rule import DAY_MS
from tests.support.samples.catalog import ROOT, delete
from tests.support.samples.uploads import NOW

OWN = {"access_key": ROOT, "bucket": "bucket"}
ROLLBACK = StartRollback(**OWN, snapshot="good", undo_snapshot="undo", now_ms=NOW + 5000)
PROTECTING = replace(ROLLBACK, options=TaskOptions(pauses_lifecycle=True))
LOCK = ObjectLock(LockMode.GOVERNANCE, NOW + 99 * DAY_MS, legal_hold=True)


def snapshot(catalog, name, **more):
    return catalog.do(CreateSnapshot(**OWN, name=name, **{"now_ms": NOW} | more))


def remove(catalog, key, **more):
    return catalog.do(replace(delete(key), modified_ms=NOW, **more))


def configure(catalog, setting, document):
    return catalog.do(PutBucketSetting(**OWN, setting=setting, document=document))


def steps(catalog, target="bucket", now_ms=NOW):
    """Yield before each step, until the task has ended."""
    yield
    while catalog.do(AdvanceTask(target=target, now_ms=now_ms)).existed:
        yield


def task_of(catalog, started):
    with catalog.store.view() as view:
        return find_task(view, started.task_id)


def finish(catalog, command):
    started = catalog.do(command)
    list(steps(catalog, getattr(command, "target", "bucket")))
    return task_of(catalog, started)


def sizes(catalog, name="bucket"):
    with catalog.store.view() as view:
        bucket = view.bucket(name)
        page = view.list_keys(bucket.bucket_id, limit=100, switch=bucket.switch)
        for one in page.objects:
            assert view.visible_object(bucket, one.key).size_bytes == one.size_bytes
    return {one.key: one.size_bytes for one in page.objects}


def versions(catalog, limit=100, delimiter=""):
    bucket, found, after = catalog.bucket(), set(), None
    with catalog.store.view() as view:
        while True:
            *_, page = scan_versions(
                view.transaction,
                bucket.bucket_id,
                prefix="",
                delimiter=delimiter,
                after=after,
                limit=limit,
                switch=bucket.switch,
            )
            for one, is_latest in zip(page.versions, page.is_latest, strict=True):
                record = view.visible_version(bucket, one.key, one.version)
                entry = (one.key, one.version, record.size_bytes, is_latest)
                assert entry not in found
                found.add(entry)
            found.update(page.common_prefixes)
            if not page.truncated:
                return found
            assert page.versions or page.common_prefixes, "a truncated page is empty"
            after = page.last


def record_of(catalog, key, name="bucket"):
    with catalog.store.view() as view:
        return view.object(view.bucket(name).bucket_id, key)
