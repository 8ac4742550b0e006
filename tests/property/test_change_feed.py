"""Replaying the change feed gives the bucket, after every rule and in every versioning state."""

from copy import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.commands import (
    DeleteEntry,
    DeleteImported,
    DeleteObjects,
    DueVersion,
    Expire,
    ImportVersion,
    PutBucketSetting,
    PutObjectTags,
    ReviseImported,
    SetVersioning,
    WholeContent,
)
from sos.catalog.schema.model import NULL_VERSION, BucketSetting, Versioning
from sos.catalog.schema.transaction import CopyKey, DeleteKey
from sos.shared.lifecycle_rule import LifecycleRule
from tests.support.samples.catalog import MD5, ROOT, copy, move_key, put, put_key, transact
from tests.support.samples.feed import read, set_feed, timed_delete
from tests.support.samples.uploads import CRC, NOW, open_catalog

KEYS = ("a", "b", "k" * 900)
IN_BUCKET = {"access_key": ROOT, "bucket": "bucket"}
RULE = LifecycleRule(name="all", is_enabled=True, days=1, noncurrent_days=1, removes_markers=True)


def history(view, key):
    """Return the versions of a key, newest first."""
    bucket_id = view.bucket("bucket").bucket_id
    current = view.object(bucket_id, key)
    return [] if current is None else [current, *view.older_versions(bucket_id, key)]


def histories(catalog):
    with catalog.store.view() as view:
        return {key: history(view, key) for key in KEYS}


def commands(catalog, key, other, choice):
    """Return a command of each kind. Those that name a version name an existing one, if any."""
    records, index = histories(catalog)[key], catalog.log.index
    record = records[choice % len(records)] if records else None
    version = record.version if record else NULL_VERSION
    origin = record.origin.digest if record and record.origin else bytes(16)
    imported = {"bucket": "bucket", "key": key, "now_ms": NOW}
    new_import = ImportVersion(
        **imported,
        origin=index.to_bytes(16, "big"),
        follows=records[0].origin.digest if records and records[0].origin else None,
        is_null=choice < 2,
        modified_ms=1,
        whole=WholeContent(body=catalog.body(index), md5=MD5, checksum=CRC),
        etag=f"imported-{index}",
    )
    tags = (("t", str(choice)),) if choice else ()
    entries = (DeleteEntry(key=key, version=version), DeleteEntry(key=other), DeleteEntry(key=key))
    due = (DueVersion(key, 0, version), DueVersion(other, 0))
    return {
        "put": put(key, catalog.body(index), md5=index.to_bytes(16, "big")),
        "copy": copy(other, key),
        "delete": timed_delete(key),
        "delete_version": timed_delete(key, version),
        "delete_many": DeleteObjects(**IN_BUCKET, entries=entries, modified_ms=NOW),
        "tag": PutObjectTags(**IN_BUCKET, key=key, tags=tags, version=version, modified_ms=NOW),
        "expire": Expire(bucket="bucket", now_ms=NOW * 2 + index * 10**9, versions=due),
        "move": transact(move_key(other, key)),
        "transact": transact(put_key(key, catalog.body(index)), DeleteKey(key=other)),
        "swap": transact(CopyKey(key=key, source=other), CopyKey(key=other, source=key)),
        "import": new_import,
        "import_marker": replace(new_import, whole=None),
        "revise_imported": ReviseImported(**imported, version=version, origin=origin, tags=tags),
        "delete_imported": DeleteImported(**imported, version=version, origin=origin),
        "enable": SetVersioning(**IN_BUCKET, versioning=Versioning.ENABLED),
        "suspend": SetVersioning(**IN_BUCKET, versioning=Versioning.SUSPENDED),
    }


KINDS = """put put put copy delete delete_version delete_many tag expire move transact swap import
    import import_marker revise_imported delete_imported enable suspend complete"""
keys = st.sampled_from(KEYS)
steps = st.tuples(st.sampled_from(KINDS.split()), keys, keys, st.integers(0, 3))


def replay(versions, event):
    """Apply an event to the versions of its key, and check what it says about the current one."""
    version = event.version or NULL_VERSION
    subject = (version, event.is_marker, event.etag, event.size_bytes)
    if event.is_permanent:
        versions.remove(subject)
    elif event.event_type == "tagged":
        assert subject in versions
    else:
        versions[:] = [subject, *(each for each in versions if each[0] != version)]
    if not versions or versions[0][1]:
        assert event.current is None
    else:
        current = event.current
        assert (
            current.version or NULL_VERSION,
            False,
            current.etag,
            current.size_bytes,
        ) == versions[0]


@settings(max_examples=100, deadline=None)
@given(first=st.sampled_from(["put", "enable", "suspend"]), steps=st.lists(steps, max_size=25))
def test_replay_of_the_feed_equals_the_bucket(first, steps):
    with TemporaryDirectory() as directory, open_catalog(Path(directory)) as catalog:
        rules = pack_rules([RULE])
        catalog.do(PutBucketSetting(**IN_BUCKET, setting=BucketSetting.LIFECYCLE, document=rules))
        catalog.do(set_feed())
        replica, cursor = {key: [] for key in KEYS}, None
        for kind, key, other, choice in [(first, "a", "b", 0), *steps]:
            before = histories(catalog)
            if kind == "complete":
                upload = catalog.create(key)
                catalog.part(upload, 1, catalog.body(7), key)
                catalog.complete(upload, 1, key=key)
            else:
                catalog.do(commands(catalog, key, other, choice)[kind])

            page, after = read(catalog, cursor), histories(catalog)
            cursor = page.cursor
            for _, event in page.entries:
                replay(replica[event.key], event)
                assert (event.event_type == "expired") == (kind == "expire")
            assert replica == {
                name: [(one.version, one.is_marker, one.etag, one.size_bytes) for one in records]
                for name, records in after.items()
            }
            if kind in ("tag", "revise_imported"):
                old, new = ([one.tags for one in state[key]] for state in (before, after))
                assert len(page.entries) == (old != new)
