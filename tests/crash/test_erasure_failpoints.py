"""Kills real gateways at each failpoint of encoding, rebuilding and decoding."""

from contextlib import contextmanager
from http.client import HTTPException

import pytest

from sos.base.failpoints import NAMES
from tests.support.cluster.fragments import (
    QUICK_UNLINKS,
    WAIT_S,
    files_of,
    record_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    blobs_on_disk,
    check_all,
    content,
    get_settled,
    make_bucket,
    put_ok,
    referenced_blobs,
    request,
    temporary_files,
    until,
)
from tests.support.cluster.operator import run_json

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

ARRIVAL_POINT = "erasure.arrival.synced"
POINTS = sorted(name for name in NAMES - {ARRIVAL_POINT} if name.startswith("erasure."))
QUICK_SWEEPS = {"SOS_TEST_ORPHAN_AGE_S": "8", "SOS_TEST_SWEEP_PERIOD_S": "0.5"}
BODY = content("large", 2 * MIB + 3)


@contextmanager
def killed_once(directory):
    """Arm the failpoint on every node, and disarm it once it has killed a gateway."""
    gate, told = directory / "gate", directory / "told"
    told.unlink(missing_ok=True)
    gate.touch()
    yield
    until(told.exists, "a gateway reaches the failpoint", WAIT_S)
    gate.unlink()


def has_only_its_file(node):
    records = referenced_blobs(node)
    own = {one.blob for one in records for at in one.holders if at.startswith(f"{node.name}@")}
    return len(own) == 1 and blobs_on_disk(node) == own and not temporary_files(node)


@pytest.mark.parametrize("point", POINTS)
def test_erasure_coding_resumes_after_a_kill(tmp_path, point):
    """P14, P31, P32: the object keeps its bytes, and no file of a killed attempt remains."""
    failpoints = {"SOS_FAILPOINTS": f"{point}=kill@{tmp_path}/gate;told={tmp_path}/told"}
    with Cluster(tmp_path, environment=QUICK_UNLINKS | QUICK_SWEEPS | failpoints) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        make_bucket(node)
        put_ok(node, "large", BODY)

        with killed_once(tmp_path):
            start_encoding(node, "2+1")
        wait_encoded(cluster, "2+1")
        check_all(cluster, {"large": BODY})

        with killed_once(tmp_path):
            (path,) = files_of(cluster, record_of(node, "large").fragments[0].blob)
            path.unlink()
            get_settled(node, "large")  # The read reports the loss.
        wait_encoded(cluster, "2+1")
        check_all(cluster, {"large": BODY})

        with killed_once(tmp_path):
            run_json(node, "cluster", "set", "erasure", "off", "--yes")
        until(lambda: record_of(node, "large").is_replicated, "the blob is decoded", WAIT_S)
        until(lambda: all(map(has_only_its_file, cluster.nodes)), "no other file is left", WAIT_S)
        check_all(cluster, {"large": BODY})


def test_kill_before_the_commit_of_an_upload_leaves_only_orphans(tmp_path):
    """P14, P39: all fragments of an overwrite are durable, but the old object stays."""
    failpoints = {"SOS_FAILPOINTS": f"{ARRIVAL_POINT}=kill@{tmp_path}/gate;told={tmp_path}/told"}
    with Cluster(tmp_path, environment=QUICK_UNLINKS | QUICK_SWEEPS | failpoints) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        run_json(node, "cluster", "set", "erasure", "2+1", "--yes")
        make_bucket(node)

        def is_killed():
            body = content(f"version {len(acknowledged)}", len(BODY))
            try:  # On a busy machine, an upload may fall back to replicas.
                reply = request(node, "PUT", f"/{BUCKET}/large", body=body)
            except OSError, HTTPException:
                return True
            assert reply.status == 200
            acknowledged.append(body)
            return False

        put_ok(node, "large", BODY)
        acknowledged = [BODY]
        with killed_once(tmp_path):
            until(is_killed, "an upload is encoded on arrival", WAIT_S)

        assert not any(map(has_only_its_file, cluster.nodes))
        until(lambda: all(map(has_only_its_file, cluster.nodes)), "the orphans are swept", WAIT_S)
        check_all(cluster, {"large": acknowledged[-1]})
