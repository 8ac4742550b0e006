"""Lowering and raising the number of replicas under a slow multipart read, on real nodes."""

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    BUCKET,
    blob_file,
    blob_of,
    blobs_on_disk,
    check_all,
    content,
    make_bucket,
    put_ok,
    referenced_blobs,
    until,
)
from tests.support.cluster.operator import run, s3_client
from tests.support.cluster.recorded_load import PART_BYTES_MIN, upload_parts

PARTS = 8  # More than the socket buffers hold, so the last parts are opened after the drops.


@pytest.mark.long
def test_slow_multipart_read_outlasts_the_drops_of_its_replicas(tmp_path):
    """P26: the read began while every node held every part."""
    with Cluster(tmp_path, environment={"SOS_TEST_UNLINK_DELAY_S": "0.2"}) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        node, body = cluster.nodes[0], content("parts", PARTS * PART_BYTES_MIN)
        make_bucket(node)
        assert upload_parts(node, f"/{BUCKET}/parts", body).status == 200
        put_ok(node, "unread", bytes(40_000))
        unread = [blob_file(one, blob_of(node, "unread")) for one in cluster.nodes]
        cluster.wait_in_sync()

        def set_replicas(count):
            command = ("cluster", "set", "replicas", count, "--yes")
            until(lambda: run(node, *command).exit_code == 0, f"R is {count}", 90)

        def files():
            return sum(len(blobs_on_disk(one)) for one in cluster.nodes)

        def listed():
            return sum(len(record.holders) for record in referenced_blobs(node))

        stream = s3_client(node).get_object(Bucket=BUCKET, Key="parts")["Body"]
        head = stream.read(1)
        set_replicas("1")
        until(lambda: listed() == PARTS + 1, "each blob has one holder", 90)
        until(lambda: sum(file.exists() for file in unread) == 1, "files are unlinked", 90)
        assert head + stream.read() == body

        check_all(cluster, {"parts": body})
        set_replicas("all")
        until(lambda: files() == listed() == 3 * (PARTS + 1), "every node has every blob", 120)
