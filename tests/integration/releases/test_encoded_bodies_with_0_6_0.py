"""When a store begins to commit uploads as fragments, which 0.6.0 cannot apply."""

import pytest

from sos.base.features import LEVEL
from tests.support.cluster.drives import Machine
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import MIB, check_digests, content, until
from tests.support.cluster.operator import refusal, run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.upgrades import running_cluster, running_drives, start_upgraded, stop

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_6_0, tmp_path_factory.mktemp("old"))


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


def is_reminded(node):
    return "writes each upload twice" in run(node, "doctor").output


def set_erasure(node, *words):
    """Return whether the command says that it rules out a downgrade."""
    return run_json(node, "cluster", "set", "erasure", *words, "--yes")["raises_level"]


def wait_scheme(node):
    until(lambda: node.status()["replication"]["erasure"] == "2+1", "the scheme is set", WAIT_S)


def test_scheme_enables_encoding_on_arrival_only_once_all_members_are_upgraded(tmp_path, old):
    """P39: a member of 0.6.0 never sees an encoded body."""
    with running_cluster(tmp_path, old, count=3) as cluster:
        first, second, last = cluster.nodes
        for node in (first, second):
            stop(cluster, node)
            start_upgraded(cluster, node)
        s3 = s3_client(first)
        s3.create_bucket(Bucket="photos")
        assert not set_erasure(first, "2+1")
        assert "needs every member" in refusal(first, "cluster", "raise-level", "--yes")
        assert not is_encoded_on_arrival(s3, first)
        assert not is_reminded(first)
        check_digests(cluster)

        stop(cluster, last)
        start_upgraded(cluster, last)
        follower = next(node for node in cluster.nodes if node is not cluster.leader())
        until(lambda: is_reminded(follower), "the doctor names the step", WAIT_S)
        assert not is_encoded_on_arrival(s3, first)
        assert not set_erasure(follower, "2+1"), "a deployment may repeat its settings"
        assert not set_erasure(follower, "off")
        assert set_erasure(follower, "2+1", "--dry-run")
        assert follower.status()["level"] <= 14

        assert set_erasure(follower, "2+1")
        assert follower.status()["level"] == 16
        assert not is_reminded(follower)
        assert "sos cluster raise-level" in run(follower, "doctor").output  # Higher levels remain.
        until(lambda: is_encoded_on_arrival(s3, first), "uploads are encoded", WAIT_S)


def test_upgraded_drives_can_go_back_until_the_level_is_raised(machine, old):
    with running_drives(machine, old) as drives:
        node = drives.nodes[0]
        s3 = s3_client(node)
        s3.create_bucket(Bucket="photos")
        wait_scheme(node)
    for program in (REPOSITORY, old):
        with running_drives(machine, program):
            assert not is_encoded_on_arrival(s3, node)
    with running_drives(machine, REPOSITORY):
        until(lambda: is_reminded(node), "the doctor names the step", WAIT_S)
        level = node.status()["level"]
        assert level in (13, 14)  # 0.6.0 may have been stopped before it adopted 14.
        assert run_json(node, "cluster", "raise-level", "--yes") == {
            "previous": level,
            "level": LEVEL,
        }
        until(lambda: is_encoded_on_arrival(s3, node), "uploads are encoded", WAIT_S)


def test_new_drives_need_no_step(machine):
    with running_drives(machine, REPOSITORY) as drives:
        node = drives.nodes[0]
        s3 = s3_client(node)
        s3.create_bucket(Bucket="photos")
        until(lambda: is_encoded_on_arrival(s3, node), "uploads are encoded", WAIT_S)
        assert not is_reminded(node)
