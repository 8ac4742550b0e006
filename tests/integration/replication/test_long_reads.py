"""A GET of many parts outlasts its object, on real nodes with the real unlink delay."""

from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, MIB, blob_file, blob_of, content, until
from tests.support.cluster.operator import s3_client

PARTS = 36
FILLER = content("part", 5 * MIB)
TARGET = {"Bucket": BUCKET, "Key": "video"}


def body_of(number):
    """The last part is inline."""
    return bytes([number]) + (FILLER if number < PARTS else b"")


def upload(s3):
    target = TARGET | {"UploadId": s3.create_multipart_upload(**TARGET)["UploadId"]}
    parts = []
    for number in range(1, PARTS + 1):
        etag = s3.upload_part(**target, PartNumber=number, Body=body_of(number))["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})


def check_get_outlasts_a_delete(cluster):
    s3 = s3_client(cluster.nodes[0])
    s3.create_bucket(Bucket=BUCKET)
    upload(s3)
    s3.put_object(Bucket=BUCKET, Key="marker", Body=bytes(40_000))
    markers = [blob_file(node, blob_of(cluster.nodes[0], "marker")) for node in cluster.nodes]
    stream = s3.get_object(**TARGET, Range="bytes=3-")["Body"]
    received = bytearray()

    def is_collected():
        if len(received) < 50 * MIB:  # The server disconnects a client that reads nothing.
            received.extend(stream.read(64 * 1024))
        return not any(marker.exists() for marker in markers)

    for key in ("video", "marker"):
        s3_client(cluster.nodes[-1]).delete_object(Bucket=BUCKET, Key=key)
    until(is_collected, "garbage collection has passed the object", WAIT_S)

    received += stream.read()
    is_intact = received == b"".join(map(body_of, range(1, PARTS + 1)))[3:]
    assert is_intact, "P13"


def test_get_outlasts_a_delete(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start(ready_s=WAIT_S)
        check_get_outlasts_a_delete(cluster)
