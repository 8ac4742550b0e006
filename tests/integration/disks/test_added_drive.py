"""A drive that is added to a full store takes data from the other drives."""

import os
import shutil
from contextlib import ExitStack
from functools import partial
from itertools import count

import pytest
from botocore.exceptions import ClientError

from sos.base.limits import MIB
from tests.support.cluster.drives import WAIT_S, Machine, wait_for_replication, wait_in_sync
from tests.support.cluster.objects import until
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

DRIVE_BYTES = 64 * MIB
NOISE = os.urandom(2_000_000)
NEARLY_FULL_OBJECTS = 68  # Four drives have room for about 75 objects, and five for about 94.
TOTAL_OBJECTS = 84


def body(number):
    return number.to_bytes(8) + NOISE


def is_accepted(client, number):
    try:
        client.put_object(Bucket="photos", Key=str(number), Body=body(number))
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
            raise
        return False
    return True


def upload(client, numbers):
    """A nearly full store refuses uploads until erasure coding has freed space."""
    for number in numbers:
        until(partial(is_accepted, client, number), f"room for object {number}", WAIT_S)


@needs("tmpfs")
@pytest.mark.long
@pytest.mark.timeout(600)
def test_fifth_drive_relieves_four_full_ones(tmp_path):
    machine = Machine(tmp_path, 5)
    machine.variables["SOS_TEST_UNLINK_DELAY_S"] = "1"
    old = machine.drives[:4]
    with ExitStack() as mounts:
        for drive in machine.drives:
            drive.mkdir()
            mounts.enter_context(tmpfs.small_disk(drive, DRIVE_BYTES))
        with machine.running("serve", *old):
            wait_in_sync(machine, 4)
            wait_for_replication(machine, erasure="2+1")
            client = machine.client(attempts=3)
            client.create_bucket(Bucket="photos")
            upload(client, range(NEARLY_FULL_OBJECTS))
            stored = next(
                number for number in count(NEARLY_FULL_OBJECTS) if not is_accepted(client, number)
            )
        assert stored < TOTAL_OBJECTS
        full_bytes = max(shutil.disk_usage(drive).used for drive in old)

        def is_relieved():
            return all(shutil.disk_usage(drive).used < full_bytes - MIB for drive in old)

        with machine.running():
            wait_in_sync(machine, 5)
            until(is_relieved, "room on every old drive", WAIT_S)
            wait_for_replication(machine, progress=None, under_replicated_blobs=0)
            client = machine.client(attempts=3)
            upload(client, range(stored, TOTAL_OBJECTS))
            for number in range(TOTAL_OBJECTS):
                answer = client.get_object(Bucket="photos", Key=str(number))
                assert answer["Body"].read() == body(number)
