"""A store of 0.9.0 keeps its level, and its way back, until the operator or the time raises it."""

import asyncio

import pytest
from botocore.exceptions import ClientError

from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.model import BucketSetting
from sos.net.address import Address
from sos.service.ingest.messages import Setting
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from tests.support.cluster.anonymous_kms import anonymous_status, publish
from tests.support.cluster.drives import Machine
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import http_status, refusal, run, run_json, s3_client, succeed
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import back_up, sos
from tests.support.release.upgrades import stop, wait_level

WEEK_S = 7 * 86_400
ADVICE = "sos cluster raise-level"


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))


def start_old(cluster, old):
    for node in cluster.nodes:
        node.program = old
    cluster.start(ready_s=WAIT_S)
    for node in cluster.nodes:
        wait_level(node, LEVEL_SERVED_MIN)


def restart(cluster, node, program):
    stop(cluster, node)
    node.program = program
    cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)


def notify(node, *names):
    rule = {
        "QueueArn": "arn:sos:sqs::hook:webhook",
        "Events": [f"s3:ObjectCreated:{name}" for name in names],
    }
    s3_client(node).put_bucket_notification_configuration(
        Bucket="site", NotificationConfiguration={"QueueConfigurations": [rule]}
    )


def check_post_rule_is_refused(node):
    with pytest.raises(ClientError, match=ADVICE) as refused:
        notify(node, "Post")
    assert refused.value.response["Error"]["Code"] == "NotImplemented"


def convert_put_rule(node):
    """Store a rule as the conversion of a MinIO volume does, and return the outcome."""
    rule = NotificationRule(
        rule_id="put", webhook="hook", event_types=("s3:ObjectCreated:Put",), omits_forms=True
    )
    document = pack_notifications((rule,))
    setting = Setting(setting=BucketSetting.NOTIFICATION, document=document, is_stored=True)

    async def store():
        address = Address(host=node.host, port=node.admin_port)
        async with BulkClient(address, ROOT_SECRET_KEY) as bulk:
            return await IngestClient(bulk).put_setting("site", setting, replaces=True)

    return asyncio.run(store())


def counted_s(node):
    return WEEK_S - until(lambda: node.status()["level_rises_in_s"], "a report", WAIT_S)


def test_request_does_not_raise_the_level_under_a_leader_of_either_release(tmp_path, old):
    with Cluster(tmp_path) as cluster:
        start_old(cluster, old)
        leader = cluster.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        run_json(leader, "webhook", "create", "hook", f"{leader.endpoint}/unused")
        s3_client(leader).create_bucket(Bucket="site")
        for node in followers:
            restart(cluster, node, REPOSITORY)
        check_post_rule_is_refused(followers[0])
        assert "needs every member" in refusal(followers[0], "cluster", "raise-level", "--yes")

        restart(cluster, leader, REPOSITORY)
        counted_s(leader)
        assert convert_put_rule(leader).is_ok
        for node in cluster.nodes:
            check_post_rule_is_refused(node)
            notify(node, "Put")
            notify(node, "Put", "Post")
        assert [node.status()["level"] for node in cluster.nodes] == [LEVEL_SERVED_MIN] * 3
        restart(cluster, leader, old)
        stored = s3_client(leader).get_bucket_notification_configuration(Bucket="site")
        assert len(stored["QueueConfigurations"][0]["Events"]) == 2

        restart(cluster, leader, REPOSITORY)
        until(lambda: all(map(counted_s, cluster.nodes)), "every node has all reports", WAIT_S)
        succeed(leader, "cluster", "raise-level", "--yes")
        for node in cluster.nodes:
            notify(node, "Post")


def test_single_node_counts_again_after_it_has_run_0_9_0(tmp_path, old):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        start_old(cluster, old)
        restart(cluster, node, REPOSITORY)
        until(lambda: counted_s(node) >= 10, "ten seconds are counted", WAIT_S)
        for command in ("status", "doctor"):
            assert "after another 6 days 23 hours" in " ".join(run(node, command).stdout.split())

        restart(cluster, node, REPOSITORY)
        before_s = counted_s(node)
        assert before_s >= 10
        restart(cluster, node, old)
        restart(cluster, node, REPOSITORY)
        assert counted_s(node) < before_s

        node.environment["SOS_TEST_DOWNGRADE_WINDOW_S"] = "1"
        restart(cluster, node, REPOSITORY)
        wait_level(node, LEVEL)
        until(
            lambda: "cluster.level.raised" in node.log_path.read_text(), "the log says so", WAIT_S
        )


def test_raised_level_keeps_kms_objects_closed_in_minio_mode_without_a_write(tmp_path, old):
    with Cluster(tmp_path, count=1, environment={"SOS_MASTER_KEY": MASTER_KEY}) as cluster:
        (node,) = cluster.nodes
        start_old(cluster, old)
        publish(cluster, "bucket")
        restart(cluster, node, REPOSITORY)
        assert anonymous_status(cluster, "bucket") == 403

        succeed(node, "cluster", "raise-level", "--yes")
        cluster.variables["SOS_S3_COMPAT"] = "minio"
        restart(cluster, node, REPOSITORY)

        assert anonymous_status(cluster, "bucket") == 403


def test_advice_of_a_restore_below_the_level_keeps_kms_objects_closed(tmp_path, old):
    key = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path / "original", count=1, environment=key) as original:
        (node,) = original.nodes
        start_old(original, old)
        publish(original, "bucket")
        restart(original, node, REPOSITORY)
        back_up(node, tmp_path / "backup")
    machine = Machine(tmp_path, 1)
    machine.variables |= key

    done = sos("restore", tmp_path / "backup", "--data", machine.drives[0], **machine.variables)

    assert f"first start the store in AWS mode and run `{ADVICE}`" in done.stdout
    with machine.running():
        machine.wait_ready(1)
        raised = sos("cluster", "raise-level", "--yes", **machine.variables)
        assert raised.returncode == 0, raised.stderr
    machine.variables["SOS_S3_COMPAT"] = "minio"
    with machine.running():
        machine.wait_ready(1)
        url = f"http://{machine.variables['SOS_S3']}/bucket"
        assert (http_status(f"{url}/a"), http_status(f"{url}/key")) == (200, 403)
