"""The copy of a real MinIO's drives stays within the space that its plan names."""

import json

import pytest

from sos.base.limits import KIB, MIB
from tests.support.s3.conversion import Server, assert_serves, server_variables, sos, stopped_volume
from tests.support.s3.minio_volumes import content, put_parts

RESERVE_BYTES = 64 * MIB
SETTINGS = {
    "SOS_MEMORY_BYTES": "1GiB",  # A gateway can retain 16 MiB.
    "SOS_TEST_MODE": "1",
    "SOS_TEST_DISK_RESERVE_BYTES": str(RESERVE_BYTES),
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(MIB),
}


def fill(store):
    s3 = store.client()
    s3.create_bucket(Bucket="mix")
    for size in (0, 9 * KIB, 300 * KIB, MIB, 3 * MIB + 1, 17 * MIB):
        s3.put_object(Bucket="mix", Key=str(size), Body=content(size))
    put_parts(s3, "mix", "parts", {1: 12 * MIB, 2: 100})


@pytest.mark.timeout(300)
def test_bodies_that_exceed_the_memory_stay_within_the_estimate(tmp_path):
    written = stopped_volume(tmp_path, fill, drive_count=4)
    plan = sos("minio", "plan", "--json", *written.drives, **server_variables() | SETTINGS)
    (need,) = json.loads(plan.stdout)["space"]

    with Server(tmp_path, written.drives).serving(**SETTINGS) as s3:
        assert_serves(s3, written)

    files = [path for drive in written.drives for path in (drive / ".sos").rglob("*")]
    used_bytes = sum(512 * path.lstat().st_blocks for path in files)
    assert used_bytes < need["needed_bytes"] - RESERVE_BYTES < used_bytes + 20 * MIB
