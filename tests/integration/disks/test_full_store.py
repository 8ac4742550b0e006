"""A store on small real file systems is filled. It keeps encoding, repairing and deleting."""

import json
import math
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.fragments import files_of, flip_bit, record_of, wait_encoded
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    check_all,
    content,
    delete_ok,
    get_settled,
    put,
    put_ok,
    until,
)
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.small_disks import fill, small_cluster
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

pytestmark = [needs("tmpfs"), pytest.mark.timeout(600)]
DRIVE_BYTES = 128 * MIB


@pytest.mark.long
@pytest.mark.parametrize("drives", [3, 4])
def test_fast_client_can_use_the_promised_space(tmp_path, drives, record_property):
    machine, body = Machine(tmp_path, drives), content("body", 4 * MIB)
    with ExitStack() as stack:
        for drive in machine.drives:
            drive.mkdir()
            stack.enter_context(tmpfs.small_disk(drive, DRIVE_BYTES))
        stack.enter_context(machine.running())
        machine.wait_ready(drives)

        def promise():
            status = machine.status()
            is_whole = status.get("raw_bytes") == drives * DRIVE_BYTES
            return is_whole and status["replication"]["erasure"] == "2+1" and status["usable_bytes"]

        until(promise, "all drives have reported", WAIT_S)
        promised_bytes, client = promise(), machine.client()
        machine.client(attempts=10).create_bucket(Bucket=BUCKET)
        stored, times = [], [time.monotonic()]

        def share():
            return len(stored) * len(body) / promised_bytes

        def upload(key):
            while time.monotonic() - times[-1] < 90 and key not in stored:
                try:
                    client.put_object(Bucket=BUCKET, Key=key, Body=body)
                    stored.append(key)
                    times.append(time.monotonic())
                except ClientError as error:
                    assert error.response["Error"]["Code"] == "SlowDown"  # noqa: PT017
                    time.sleep(2)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(upload, map(str, range(math.ceil(0.9 * promised_bytes / len(body))))))
        record_property(
            "stored",
            f"{share():.1%} of {promised_bytes // MIB} MiB in {times[-1] - times[0]:.0f} s",
        )
        assert share() >= 0.9
        until(
            lambda: machine.status()["replication"]["under_replicated_blobs"] == 0,
            "every blob is redundant",
            WAIT_S,
        )
        for key in stored:
            assert client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body


@pytest.mark.parametrize("size_mib", [2, 12])
def test_turning_on_erasure_coding_frees_a_full_cluster(tmp_path, size_mib):
    """A fragment of the larger blobs is about as large as the whole reserve."""
    with small_cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        stored = fill(node, size_mib * MIB, 500 * KIB)

        run_json(node, "cluster", "set", "erasure", "2+1", "--yes")

        wait_encoded(cluster, "2+1")
        put_ok(node, "more", content("more", 4 * MIB))
        check_all(cluster, stored)


def test_full_cluster_rebuilds_a_corrupt_fragment(tmp_path):
    with small_cluster(tmp_path) as cluster:
        node, body = cluster.nodes[0], content("large", 2 * MIB)
        put_ok(node, "large", body)
        run_json(node, "cluster", "set", "erasure", "2+1", "--yes")
        run_json(node, "cluster", "set", "erasure-after", "1s")
        wait_encoded(cluster, "2+1")
        for one in cluster.nodes:
            (one.data / "other").write_bytes(bytes(shutil.disk_usage(one.data).free - 5900 * KIB))
        until(lambda: put(node, "refused", body) == 503, "the cluster is full", WAIT_S)
        fragment = record_of(node, "large").fragments[0]

        flip_bit(*files_of(cluster, fragment.blob))

        assert get_settled(node, "large").body == body
        until(lambda: record_of(node, "large").fragments[0].blob != fragment.blob, "a rebuild", 60)
        check_all(cluster, {"large": body})


@pytest.mark.parametrize("request_keys", [100, 1000])
def test_emptied_store_takes_uploads_again(tmp_path, request_keys):
    """The remaining rows fit beside the catalog only once the journal has made room."""
    with small_cluster(tmp_path, nodes=1, disk_bytes=16 * MIB) as cluster:
        (node,) = cluster.nodes
        stored = fill(node, 15_000)
        until(lambda: node.status()["storage"]["journal_bytes"] < 2.3 * MIB, "a trimmed log", 60)
        (node.data / "other").write_bytes(
            bytes(max(shutil.disk_usage(node.data).free - 2 * MIB, 0))
        )
        keys = [{"Key": key} for key in list(stored)[140:]]
        for start in range(0, len(keys), request_keys):
            batch = keys[start : start + request_keys]
            s3_client(node).delete_objects(Bucket=BUCKET, Delete={"Objects": batch})

        put_ok(node, "large", content("large", 5 * MIB))
        check_all(cluster, {"fill-0": stored["fill-0"]})


@pytest.mark.long
def test_store_emptied_under_history_takes_uploads_again(tmp_path):
    """With history, the deletes themselves add rows, which use up the reserve."""
    with small_cluster(tmp_path, nodes=1, disk_bytes=DRIVE_BYTES) as cluster:
        (node,) = cluster.nodes
        run_json(node, "bucket", "history", BUCKET, "--keep", "1d")
        run_json(node, "snapshot", "create", BUCKET, "empty")
        keys, client = [{"Key": key} for key in fill(node, 15_000)], s3_client(node)
        for start in range(0, len(keys), 1000):
            client.delete_objects(Bucket=BUCKET, Delete={"Objects": keys[start : start + 1000]})
        run_json(node, "bucket", "history", BUCKET, "--disable", "--yes")

        body = content("large", 30 * MIB)
        until(lambda: put(node, "large", body) == 200, "the catalog has shrunk", 60)


def test_inline_objects_stop_before_they_use_up_the_reserve(tmp_path):
    """They pass no check of their own, and a second's worth can exceed a small disk's reserve."""
    with small_cluster(tmp_path, nodes=1, disk_bytes=DRIVE_BYTES) as cluster:
        (node,) = cluster.nodes
        free_bytes = 7 * MIB  # Just under half of the reserve.
        (node.data / "other").write_bytes(bytes(shutil.disk_usage(node.data).free - free_bytes))

        stored = fill(node, 15_000)

        assert len(stored) <= 2
        delete_ok(node, "fill-0")


def test_doctor_names_what_holds_the_space(tmp_path):
    with small_cluster(tmp_path, nodes=1) as cluster:
        (node,) = cluster.nodes
        run_json(node, "bucket", "history", BUCKET, "--keep", "1d")
        (node.data / "other").write_bytes(bytes(25 * MIB))
        stored = fill(node, 4 * MIB)
        run_json(node, "snapshot", "create", BUCKET, "kept")
        for key in stored:
            delete_ok(node, key)

        def advice():
            return run(node, "doctor").stdout

        until(lambda: "taken by other files" in advice(), "doctor counts the files", 60)
        assert f"taken by the history and snapshots of the bucket {BUCKET}" in advice()
        assert f"bucket {BUCKET}" not in json.dumps(node.status())
        run_json(node, "bucket", "history", BUCKET, "--disable", "--yes")
        run_json(node, "snapshot", "delete", BUCKET, "kept", "--yes")
        put_ok(node, "more", content("more", 8 * MIB))
