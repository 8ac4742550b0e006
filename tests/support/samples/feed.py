"""Reads and controls the change feed of the sample catalog's bucket."""

from copy import replace

from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.feed.changes import SetFeed
from sos.catalog.schema.model import BucketSetting
from sos.catalog.store.listing.changes import read_changes
from tests.support.samples.catalog import ROOT, delete
from tests.support.samples.uploads import NOW


def set_feed(keep_s=3600, bucket="bucket"):
    return SetFeed(bucket=bucket, keep_s=keep_s)


def set_notification(document):
    return PutBucketSetting(
        access_key=ROOT, bucket="bucket", setting=BucketSetting.NOTIFICATION, document=document
    )


def timed_delete(key, version=None):
    return replace(delete(key), modified_ms=NOW, version=version)


def read(catalog, after=None, bucket="bucket", **more):
    with catalog.store.view() as view:
        return read_changes(view, view.bucket(bucket), after, **more)


def keys_of(page):
    return [entry.event.key for entry in page.entries]
