"""A change to MinIO mode does not open the aws:kms objects that AWS mode has kept closed."""

from contextlib import contextmanager

import pytest
import urllib3

from tests.support.cluster.anonymous_kms import (
    anonymous_status,
    by_import,
    by_promotion,
    by_restore,
    kms_findings,
    open_kms_findings,
    publish,
)
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import MASTER_KEY, Cluster, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.operator import http_status, s3_client
from tests.support.cluster.restores import back_up, sos, sos_json

pytestmark = pytest.mark.timeout(600)


def store_in(directory, mode, count=1):
    environment = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_COMPAT": mode}
    return Cluster(directory, count=count, environment=environment)


def restart(store, **variables):
    store.variables |= variables
    for node in store.nodes:
        store.stop_node(node)
        store.start_node(node)
        store.wait_ready()
    store.wait_in_sync()


@contextmanager
def changed_store(directory, *buckets):
    with store_in(directory, "aws") as store:
        store.start()
        for bucket in buckets:
            publish(store, bucket)
        restart(store, SOS_S3_COMPAT="minio")
        yield store


def test_objects_stay_closed_on_every_node_until_the_operator_opens_them(tmp_path):
    with store_in(tmp_path, "aws", count=3) as store:
        store.start()
        publish(store, "policy")
        publish(store, "acl", "acl")
        buckets = ("policy", "acl")

        def statuses(key):
            urls = [f"{node.endpoint}/{name}/{key}" for node in store.nodes for name in buckets]
            return set(map(http_status, urls))

        restart(store, SOS_S3_COMPAT="minio")

        assert statuses("key") == {403}
        assert http_status(f"{store.nodes[0].endpoint}/policy/a") == 200
        refusal = urllib3.request("GET", f"{store.nodes[0].endpoint}/policy/key")
        assert b"--s3-anonymous-kms" in refusal.data
        signed = s3_client(store.nodes[0]).get_object(Bucket="policy", Key="key")
        assert signed["Body"].read() == b"text"
        assert len(kms_findings(store, "kms-objects-stay-closed")) == len(buckets)
        assert not open_kms_findings(store)

        restart(store, SOS_S3_ANONYMOUS_KMS="true")
        assert statuses("key") == {200}
        assert open_kms_findings(store)

        restart(store, SOS_S3_COMPAT="aws")
        assert statuses("key") == {403}


def test_website_keeps_withholding_the_objects(tmp_path):
    with changed_store(tmp_path, "site") as store:
        (port,) = free_ports(1)
        restart(store, SOS_WEBSITE=f"127.0.0.1:{port}")
        website = {"IndexDocument": {"Suffix": "a"}}
        s3_client(store.nodes[0]).put_bucket_website(Bucket="site", WebsiteConfiguration=website)

        def status(key):
            url = f"http://127.0.0.1:{port}/{key}"
            return urllib3.request("GET", url, headers={"Host": "site"}).status

        assert (status("a"), status("key")) == (200, 403)


@pytest.mark.parametrize(("mode", "status"), [("aws", 403), ("minio", 200)])
@pytest.mark.parametrize("drive_count", [1, 3])
def test_restored_store_gives_the_answer_of_the_original(tmp_path, mode, status, drive_count):
    with store_in(tmp_path / "original", mode) as original:
        original.start()
        publish(original, "bucket")
        back_up(original.nodes[0], tmp_path / "backup")
    (tmp_path / "copy").mkdir()
    machine = Machine(tmp_path / "copy", drive_count)
    machine.variables |= {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_COMPAT": "minio"}
    data = f"{machine.directory}/d{{1...3}}" if drive_count > 1 else machine.drives[0]

    sos_json("restore", tmp_path / "backup", "--data", data, **machine.variables)

    with machine.running():
        machine.wait_ready(drive_count)
        assert http_status(f"http://{machine.variables['SOS_S3']}/bucket/key") == status


def test_copies_from_a_changed_store_stay_closed(tmp_path):
    copies = {"imported": by_import, "restored": by_restore, "promoted": by_promotion}
    with (
        changed_store(tmp_path / "source", *copies) as source,
        store_in(tmp_path / "target", "minio") as target,
    ):
        target.start()
        for bucket, copy in copies.items():
            assert "aws:kms objects" in copy(source, target, bucket, tmp_path)
            assert anonymous_status(target, bucket) == 403


@pytest.mark.parametrize("mode", ["aws", "minio"])
def test_copies_into_a_changed_store_keep_their_grants_and_report_what_differs(tmp_path, mode):
    copies = {
        "imported": by_import,
        "restored": by_restore,
        "promoted": by_promotion,
    }
    with (
        store_in(tmp_path / "source", mode) as source,
        changed_store(tmp_path / "target") as target,
    ):
        source.start()
        for bucket, copy in copies.items():
            publish(source, bucket)

            reported = copy(source, target, bucket, tmp_path)

            assert ("aws:kms objects" in reported) == (mode == "minio"), bucket
            assert anonymous_status(target, bucket) == 403
            assert http_status(f"{target.nodes[0].endpoint}/{bucket}/a") == 200


def test_mode_of_a_follower_counts(tmp_path):
    with store_in(tmp_path, "minio", count=3) as store:
        store.start()
        publish(store, "bucket")
        leader = store.leader()
        follower = next(node for node in store.nodes if node is not leader)
        url = f"{leader.endpoint}/bucket/key"
        assert http_status(url) == 200

        store.stop_node(follower)
        follower.environment["SOS_S3_COMPAT"] = "aws"
        store.start_node(follower)

        until(lambda: http_status(url) == 403, "the leader refuses the object too", 60)


def test_restore_prints_the_mode_of_the_original(tmp_path):
    with store_in(tmp_path / "original", "minio") as original:
        original.start()
        back_up(original.nodes[0], tmp_path / "backup")

    done = sos(
        "restore", tmp_path / "backup", "--data", tmp_path / "copy", SOS_MASTER_KEY=MASTER_KEY
    )

    assert f"sos serve {tmp_path / 'copy'} --s3-compat minio\n" in done.stdout
