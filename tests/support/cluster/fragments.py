"""Waits for real nodes to encode their blobs, and finds and damages the fragments' files."""

from pathlib import Path

from sos.base.names.node_id import name_of
from sos.blob.store.layout import blob_path
from sos.catalog.schema.replicas.erasure import ENCODED_BYTES_MIN
from tests.support.cluster.objects import blob_of, catalog_view, referenced_blobs, until
from tests.support.cluster.operator import run_json

WAIT_S = 180.0
QUICK_UNLINKS = {"SOS_TEST_UNLINK_DELAY_S": "0.2"}


def start_encoding(node, scheme):
    run_json(node, "cluster", "set", "erasure-after", "1s")
    run_json(node, "cluster", "set", "erasure", scheme, "--yes")


def record_of(node, key):
    blob = blob_of(node, key)
    with catalog_view(node) as view:
        return view.blob_file(blob)


def files_of(cluster, blob):
    """Return the files with this id on all disks of all nodes."""
    directories = (one for node in cluster.nodes for one in node.blob_directories)
    return [path for one in directories if (path := Path(blob_path(str(one), blob))).exists()]


def holder_of(cluster, fragment):
    return next(node for node in cluster.nodes if node.name == name_of(fragment.holder))


def flip_bit(path, offset=100):
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def wait_encoded(cluster, scheme):
    """Wait until each large blob has all its fragments on members, and no whole replica."""

    def is_settled(node):
        with catalog_view(node) as view:
            members = {one.node for one in view.members()}
        records = [one for one in referenced_blobs(node) if one.parent is None]
        large = [one for one in records if one.size_bytes >= ENCODED_BYTES_MIN]
        return large and all(
            str(record.scheme) == scheme
            and not files_of(cluster, record.blob)
            and all(
                one.holder in members and files_of(cluster, one.blob) for one in record.fragments
            )
            for record in large
        )

    until(lambda: all(map(is_settled, cluster.nodes)), f"all blobs are {scheme}", WAIT_S)
