"""Destroys the stored data of objects on a single node, and lets its scrub find that."""

from sos.catalog.rules.history.reads import find_snapshot
from tests.support.cluster import operator
from tests.support.cluster.objects import blob_file, catalog_view


def lose_objects(node, bucket, *keys, snapshot):
    """Corrupt the blob of each key in ``snapshot``, or only its last part."""
    with catalog_view(node) as view:
        found = view.bucket(bucket)
        number = find_snapshot(view, found, snapshot).number
        for key in keys:
            record = view.object_at(found.bucket_id, key, number)
            blob = record.blob or view.parts(record.manifest)[record.part_count].blob
            path = blob_file(node, blob)
            path.write_bytes(bytes(path.stat().st_size))
    assert operator.run(node, "scrub", "--now").exit_code == 1
