"""Writes the objects of the drills that use erasure coding, and finds their fragments."""

from tests.support.cluster.disks import blob_names
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.objects import MIB, content, referenced_blobs
from tests.support.cluster.past_states import state_of, write_generation
from tests.support.cluster.restores import sos

PLAINTEXT = b"no fragment may contain this text"


def fill(s3, bucket, seed):
    """Write encrypted objects of every kind, with three blobs to encode. Return their state."""
    write_generation(s3, bucket, seed, **SSE_S3)
    body = PLAINTEXT + content(f"{bucket} {seed}", 6 * MIB)
    s3.put_object(Bucket=bucket, Key="whole", Body=body[: 2 * MIB + 1], **SSE_S3)
    where = {"Bucket": bucket, "Key": "joined"}
    where["UploadId"] = s3.create_multipart_upload(**where, **SSE_S3)["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**where, PartNumber=number, Body=part)["ETag"],
        }
        for number, part in enumerate((body[: 5 * MIB], body[5 * MIB :]), start=1)
    ]
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
    state = state_of(s3, bucket)
    assert (state["joined"][0], state["whole"][0]) == (body, body[: 2 * MIB + 1])
    return state


def fragments_of(node):
    return {one.blob for one in referenced_blobs(node) if one.parent is not None}


def fullest_disk(node):
    names = {blob.hex() for blob in fragments_of(node)}
    return max(node.blob_disks, key=lambda disk: len(names.intersection(blob_names(disk))))


def stop_and_verify(cluster):
    for node in cluster.nodes:
        cluster.stop_node(node, deadline_s=WAIT_S)
        done = sos("verify", node.data)
        assert done.returncode == (3 if "NOT A COMPLETE COPY" in done.stdout else 0), done.stdout
