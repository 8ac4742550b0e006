"""A change of the erasure scheme on four real nodes."""

import pytest

from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import (
    QUICK_UNLINKS,
    WAIT_S,
    holder_of,
    record_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.master_keys import keys_of
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import BUCKET, MIB, content, get_settled, make_bucket, until
from tests.support.cluster.operator import run, run_json, s3_client

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def fill(s3):
    """Store one object of each kind, and return their bodies."""
    sizes = {"plain": 4 * MIB + 3, "encrypted": 3 * MIB + 1, "multipart": 6 * MIB + 5}
    bodies = {key: content(key, size) for key, size in sizes.items()}
    s3.put_object(Bucket=BUCKET, Key="plain", Body=bodies["plain"])
    s3.put_object(Bucket=BUCKET, Key="encrypted", Body=bodies["encrypted"], **SSE_S3)
    s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/plain")
    where = {"Bucket": BUCKET, "Key": "multipart"}
    where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
    parts = []
    for number, start in enumerate((0, 5 * MIB), start=1):
        body = bodies["multipart"][start : start + 5 * MIB]
        etag = s3.upload_part(**where, PartNumber=number, Body=body)["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
    return bodies | {"copy": bodies["plain"]}


def read_back(nodes, bodies):
    for node in nodes:
        s3 = s3_client(node)
        for key, body in bodies.items():
            assert get_settled(node, key, deadline_s=WAIT_S).body == body, (node.name, key)
            last = len(body) - 1
            # The middle range crosses the boundaries of fragments and of parts.
            for start, end in ((0, 0), (MIB // 2 + 1, last - 9), (last - 6, last)):
                reply = s3.get_object(Bucket=BUCKET, Key=key, Range=f"bytes={start}-{end}")
                assert reply["Body"].read() == body[start : end + 1], (node.name, key, start)


@pytest.fixture
def cluster(tmp_path):
    environment = {**QUICK_UNLINKS, "SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path, count=4, environment=environment) as cluster:
        cluster.start(ready_s=WAIT_S)
        make_bucket(cluster.nodes[0])
        until(lambda: keys_of(cluster.nodes[0]).get("current"), "the master key is in use", WAIT_S)
        yield cluster


def encode(cluster):
    bodies = fill(s3_client(cluster.nodes[0]))
    start_encoding(cluster.nodes[0], "2+1")
    wait_encoded(cluster, "2+1")
    return bodies


def lose_data_fragment(cluster):
    """Kill a node without which a read must decode, and return the others."""
    lost = holder_of(cluster, record_of(cluster.nodes[0], "encrypted").fragments[0])
    lost.kill()
    survivors = [node for node in cluster.nodes if node is not lost]
    cluster.wait_ready(survivors, deadline_s=WAIT_S)
    return survivors


def test_every_kind_of_object_is_readable_after_a_change_of_scheme(cluster):
    bodies = encode(cluster)

    run_json(cluster.nodes[0], "cluster", "set", "erasure", "3+1")

    read_back(cluster.nodes[:1], bodies)
    wait_encoded(cluster, "3+1")
    read_back(cluster.nodes, bodies)
    read_back(lose_data_fragment(cluster), bodies)


def test_stalled_conversion_shows_the_old_guarantee_and_the_reason(cluster):
    encode(cluster)
    node = lose_data_fragment(cluster)[0]
    assert "converted" not in run(node, "cluster", "show").stdout

    # The request is refused until the leader has reported the free space.
    until(lambda: not run(node, "cluster", "set", "erasure", "2+2").exit_code, "2+2", WAIT_S)

    shown = run(node, "cluster", "show").stdout
    assert "Until they are converted, some blobs survive only the loss of any 1 node" in shown
    reason = "fewer than 4 members are reachable"
    until(lambda: reason in " ".join(run(node, "status").stdout.split()), "the reason", WAIT_S)
