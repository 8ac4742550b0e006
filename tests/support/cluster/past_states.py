"""A bucket whose past holds every kind of object, for tests of backups, repairs and upgrades."""

import json

from sos.base.limits import KIB
from tests.support.cluster.objects import content, request, until

LONG_KEY = "long/" + "k" * 900


def call(node, method, bucket, query):
    """Send a request of the snapshot API that must succeed, and return its JSON."""
    reply = request(node, method, f"/{bucket}", query=query)
    assert reply.status in (200, 204), reply
    return json.loads(reply.body or "null")


def take_snapshot(node, bucket, name):
    """Create a snapshot, and return its alias."""
    return call(node, "PUT", bucket, f"name={name}&sos-snapshots=")["alias"]


def run_task(node, bucket, query):
    """Start a rollback or a fork, and wait for its success."""
    task = call(node, "POST", bucket, query)
    progress = f"id={task['id']}&sos-task="
    until(lambda: call(node, "GET", bucket, progress)["state"] == "done", "the task ends", 90)
    return task


def write_generation(s3, bucket, seed, **extra):
    """Overwrite the same four keys, and add the key ``seed``. Return the bodies."""
    sizes = {"small": KIB, "large": 40 * KIB, LONG_KEY: 20 * KIB, seed: 0, "parts": 30 * KIB}
    bodies = {key: content(f"{bucket} {seed} {key}", size) for key, size in sizes.items()}
    extra |= {"Tagging": f"seed={seed}", "Metadata": {"seed": seed}}
    for key in ("small", "large", LONG_KEY, seed):
        s3.put_object(Bucket=bucket, Key=key, Body=bodies[key], **extra)
    where = {"Bucket": bucket, "Key": "parts"}
    where["UploadId"] = s3.create_multipart_upload(**where, **extra)["UploadId"]
    etag = s3.upload_part(**where, PartNumber=1, Body=bodies["parts"])["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**where, MultipartUpload=parts)
    return bodies


def state_of(s3, bucket):
    """Return the body, ETag, metadata, encryption and tags of each current object."""
    state = {}
    for row in s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        where = {"Bucket": bucket, "Key": row["Key"]}
        reply = s3.get_object(**where)
        shown = [reply.get(name) for name in ("ETag", "Metadata", "ServerSideEncryption")]
        state[row["Key"]] = reply["Body"].read(), *shown, s3.get_object_tagging(**where)["TagSet"]
    return state
