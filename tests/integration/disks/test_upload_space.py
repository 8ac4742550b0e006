"""A body that cannot fit is refused before it is sent, and a store that is that full says so."""

import shutil
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from sos.base.limits import GIB, KIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    content,
    delete_ok,
    metric,
    put,
    put_ok,
    until,
)
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.small_disks import fill, small_cluster
from tests.support.faults.capabilities import needs

pytestmark = [needs("tmpfs"), pytest.mark.timeout(300)]
EXPECT = {"Expect": "100-continue"}
CONTINUE = "HTTP/1.1 100"
REFUSAL = "HTTP/1.1 503"


class HeadSigner(S3SigV4Auth):
    def payload(self, request):
        is_chunked = "x-amz-trailer" in request.headers
        return "STREAMING-UNSIGNED-PAYLOAD-TRAILER" if is_chunked else "UNSIGNED-PAYLOAD"


def first_answer(node, size_bytes, headers=EXPECT, target="key"):
    """Send only the head of a PUT, and return the start of the first response."""
    host, path = node.endpoint.removeprefix("http://"), f"/{BUCKET}/{target}"
    signed = AWSRequest("PUT", node.endpoint + path, headers | {"Content-Length": str(size_bytes)})
    HeadSigner(Credentials(ROOT_ACCESS_KEY, ROOT_SECRET_KEY), "s3", "us-east-1").add_auth(signed)
    lines = [f"PUT {path} HTTP/1.1", f"Host: {host}", *map(": ".join, signed.headers.items())]
    address, port = host.split(":")
    with socket.create_connection((address, int(port)), timeout=15) as connection:
        connection.sendall("\r\n".join([*lines, "", ""]).encode())
        return connection.recv(len(CONTINUE)).decode()


def leave_room(node, room_bytes):
    """Fill the node's disk with another program's file, up to ``room_bytes`` above the reserve."""
    (node.data / "other").unlink(missing_ok=True)
    disk = shutil.disk_usage(node.data)
    (node.data / "other").write_bytes(bytes(disk.free - disk.total // 8 - room_bytes))


def health(node):
    return run_json(node, "status")["health"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with small_cluster(tmp_path_factory.mktemp("space"), nodes=1) as cluster:
        node = cluster.nodes[0]
        put_ok(node, "first", b"")
        # Until a node's first round of reports, only its disk refuses a body.
        until(lambda: first_answer(node, GIB) == REFUSAL, "the room is reported", 5)
        yield node


def test_oversized_body_is_refused_unsent_and_the_store_stays_healthy(node):
    upload = s3_client(node).create_multipart_upload(Bucket=BUCKET, Key="key")["UploadId"]
    chunked = EXPECT | {
        "Content-Encoding": "aws-chunked",
        "x-amz-decoded-content-length": str(4 * GIB),
        "x-amz-trailer": "x-amz-checksum-crc32",
    }

    assert first_answer(node, 4 * GIB) == REFUSAL
    assert first_answer(node, 4 * GIB, headers={}) == REFUSAL
    assert first_answer(node, 4 * GIB + MIB, chunked) == REFUSAL
    assert first_answer(node, 4 * GIB, target=f"key?partNumber=1&uploadId={upload}") == REFUSAL
    assert first_answer(node, 20 * MIB) == CONTINUE

    for _ in range(3):
        assert run(node, "doctor").exit_code == 0
        assert health(node) == "healthy"


def test_oversized_form_is_refused_after_its_fields(node):
    fields = s3_client(node).generate_presigned_post(BUCKET, "key")["fields"]
    part = '--b\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}\r\n'
    start = "".join(part.format(*field) for field in [*fields.items(), ("file", "x" * 100)])
    headers = {"Content-Type": "multipart/form-data; boundary=b", "Content-Length": str(4 * GIB)}

    with closing(HTTPConnection(node.host, node.s3_port, timeout=15)) as connection:
        connection.request("POST", f"/{BUCKET}", start.encode(), headers)
        assert b"does not fit" in connection.getresponse().read()


def test_store_that_uploads_have_filled_is_degraded_until_space_is_freed(node):
    leave_room(node, 23 * MIB)  # The last 7 MiB are more than the reserve.
    stored = fill(node, 8 * MIB)
    assert len(stored) == 2

    warning = "nearly full: n1 has refused an upload of 8.0 MiB"
    until(lambda: warning in str(node.status()["warnings"]), "the refusal is reported", 20)
    assert health(node) == "degraded"
    client = s3_client(node)
    part = {"Bucket": BUCKET, "Key": "copy"}
    part |= {"UploadId": client.create_multipart_upload(**part)["UploadId"], "PartNumber": 1}
    client.upload_part_copy(**part, CopySource=f"{BUCKET}/fill-0")  # It shares the source's blob.
    client.abort_multipart_upload(Bucket=BUCKET, Key="copy", UploadId=part["UploadId"])
    assert put(node, "smaller", content("smaller", MIB // 4)) == 200
    doctor = run(node, "doctor")
    assert doctor.exit_code == 1
    assert warning in doctor.stdout
    assert f"taken by the objects of the bucket {BUCKET}" in doctor.stdout
    assert metric(node, "sos_uploads_lack_space") == 1

    delete_ok(node, "fill-0")
    until(lambda: health(node) == "healthy", "the store is healthy", 60)
    assert run(node, "doctor").exit_code == 0
    assert metric(node, "sos_uploads_lack_space") == 0


def test_body_that_only_the_disk_refuses_gets_the_same_answer(node):
    leave_room(node, 8 * MIB - 16 * KIB)  # The node reports this as 8 MiB.
    until(lambda: first_answer(node, 9 * MIB) == REFUSAL, "the room is reported", 20)

    with pytest.raises(ClientError, match="does not fit"):
        s3_client(node).put_object(Bucket=BUCKET, Key="key", Body=bytes(8 * MIB))


def test_cluster_refuses_only_what_fits_neither_as_replicas_nor_as_fragments(tmp_path):
    with small_cluster(tmp_path, disk_bytes=64 * MIB) as cluster:
        leader = cluster.leader()
        follower, third = (node for node in cluster.nodes if node is not leader)
        body = content("body", 12 * MIB)

        leave_room(follower, 11 * MIB)
        until(lambda: put(follower, "quorum", body) == 200, "two members are a quorum", 20)
        delete_ok(follower, "quorum")
        until(lambda: not any(tmp_path.glob("*/blobs/??/*")), "the files are deleted", 30)

        leave_room(third, 11 * MIB)
        until(lambda: first_answer(follower, len(body)) == REFUSAL, "no quorum has room", 20)
        for node in cluster.nodes:
            until(lambda node=node: "nearly full" in str(node.status()["warnings"]), "warned", 20)
            assert "delete objects or enlarge the disks" in run(node, "doctor").stdout

        run_json(leader, "cluster", "set", "erasure", "2+1", "--yes")
        put_ok(follower, "fragments", body)
        assert first_answer(follower, 40 * MIB) == REFUSAL
