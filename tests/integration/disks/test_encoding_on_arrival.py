"""A new store on several drives commits its uploads as fragments from the start."""

import pytest

from tests.support.cluster.drives import Machine
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import MIB, content, until
from tests.support.cluster.operator import s3_client
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.upgrades import running_drives

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path, 3)
    machine.variables |= {
        "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
    }
    return machine


def is_encoded_on_arrival(s3, node):
    body = content("key", 2 * MIB)
    s3.put_object(Bucket="photos", Key="key", Body=body)
    assert s3.get_object(Bucket="photos", Key="key")["Body"].read() == body
    return bool(fragments_of(node))


def test_new_drives_need_no_step(machine):
    with running_drives(machine) as drives:
        node = drives.nodes[0]
        s3 = s3_client(node)
        s3.create_bucket(Bucket="photos")
        until(lambda: is_encoded_on_arrival(s3, node), "uploads are encoded", WAIT_S)
