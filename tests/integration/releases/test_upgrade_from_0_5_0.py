"""Repair and identities during a rolling upgrade from 0.5.0, the way back, and the new level."""

import compileall

import pytest
from botocore.exceptions import ClientError

from sos.base.features import LEVEL
from tests.support.cluster.balancing import is_balanced, set_replicas
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    blob_file,
    blobs_on_disk,
    catalog_view,
    check_all,
    content,
    have_equal_digests,
    make_bucket,
    put_ok,
    referenced_blobs,
    request,
)
from tests.support.cluster.operator import refusal, run_json
from tests.support.cluster.releases import RELEASE_0_5_0, checkout
from tests.support.cluster.tracing import tracing
from tests.support.cluster.webhooks import Receiver, notify
from tests.support.console_client import ConsoleClient

WAIT_S = 90


class Upgrade:
    def __init__(self, cluster):
        self.cluster, self.objects = cluster, {}

    def write(self, node):
        for _ in range(6):
            key = str(len(self.objects))
            self.objects[key] = content(key, 20_000)
            put_ok(node, key, self.objects[key])

    def restart(self, node, program):
        """Restart a node that has lost its blobs and missed writes, and wait for the repair."""
        assert self.cluster.stop_node(node) == 0
        for blob in blobs_on_disk(node):
            blob_file(node, blob).unlink()
        self.write(next(other for other in self.cluster.nodes if other is not node))
        node.program = program
        self.cluster.start_node(node)
        self.cluster.wait_ready(deadline_s=WAIT_S)
        self.wait_repaired()

    def wait_repaired(self):
        cluster = self.cluster
        cluster.wait_in_sync()
        leader = cluster.leader()
        replicas = leader.status()["replication"]["replicas"]

        def is_repaired():
            files = {node.name: blobs_on_disk(node) for node in cluster.nodes}
            return all(
                len(record.holders) == (3 if replicas == "all" else replicas)
                and all(record.blob in files[one.partition("@")[0]] for one in record.holders)
                for record in referenced_blobs(leader)
            )

        cluster.wait(is_repaired, "every replica is back", deadline_s=WAIT_S)
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree")


def check_new_features_must_wait(node, released_key):
    assert "every member" in refusal(node, "user", "create", "ann")
    with pytest.raises(ClientError, match="every member"):
        aws_client(node, "iam").create_user(UserName="ann")
    with pytest.raises(ClientError, match=r"every (member|node)"):
        aws_client(node, "sts").get_session_token()
    home = allow("s3:*", f"arn:aws:s3:::{BUCKET}/${{aws:username}}", Principal="*", Effect="Deny")
    with pytest.raises(ClientError, match="needs every node"):
        aws_client(node, "s3").put_bucket_policy(Bucket=BUCKET, Policy=policy(home))
    assert aws_client(node, "sts").get_caller_identity()["Arn"].endswith(":root")
    console = ConsoleClient(node).sign_in(
        access_key=released_key["access_key"], secret_key=released_key["secret_key"]
    )
    assert console.s3("GET", BUCKET, "0").status == 200
    assert request(node, "PUT", f"/{BUCKET}", query="name=early&sos-snapshots=").status == 501
    assert node.status()["level"] == 9


def check_only_released_webhooks_work(cluster, node):
    s3 = aws_client(node, "s3")
    with Receiver() as receiver:
        assert "every member" in refusal(node, "webhook", "add", "_", receiver.url)
        run_json(node, "webhook", "add", "hook", receiver.url, "--replace")
        with pytest.raises(ClientError, match="NotImplemented"):
            notify(s3, BUCKET, "hook", QueueArn="arn:minio:sqs::hook:webhook")
        notify(s3, BUCKET, "hook")
        s3.put_object(Bucket=BUCKET, Key="event", ContentType="a/b")
        receiver.wait_for("event")
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree")
        notify(s3, BUCKET)
        s3.delete_object(Bucket=BUCKET, Key="event")


@pytest.mark.timeout(720)
def test_either_release_repairs_the_other_until_the_level_is_raised(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_5_0, tmp_path / "old")
    compileall.compile_dir(old, quiet=1)
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start(ready_s=WAIT_S)
        upgrade, last = Upgrade(cluster), cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        make_bucket(last)
        upgrade.write(last)
        released_key = run_json(last, "key", "create")

        # The older release leads.
        upgrade.restart(first, REPOSITORY)
        assert "needs every member" in refusal(first, "cluster", "raise-level", "--yes")
        check_only_released_webhooks_work(cluster, first)
        check_new_features_must_wait(first, released_key)
        assert "older release without traces" in refusal(last, "trace")
        with tracing(first) as trace:
            trace.wait_for_note(f"requests to {last.name} are missing: it runs release 0.5.0")
        set_replicas(last, 2)
        upgrade.wait_repaired()
        upgrade.restart(second, REPOSITORY)

        # This release leads, and the last node goes back.
        upgrade.restart(last, REPOSITORY)
        upgrade.restart(last, old)
        check_only_released_webhooks_work(cluster, first)
        check_new_features_must_wait(first, released_key)
        cluster.wait(lambda: is_balanced(first), "the substitutes are relieved", deadline_s=WAIT_S)
        run_json(cluster.leader(), "cluster", "set", "replicas", "all")
        upgrade.wait_repaired()
        upgrade.restart(last, old)

        upgrade.restart(last, REPOSITORY)
        assert last.status()["level"] == 9
        run_json(last, "user", "create", "ann", "--policy", "read-write", "--no-key")
        assert run_json(last, "cluster", "raise-level", "--yes") == {"previous": 11, "level": LEVEL}
        key = aws_client(last, "iam").create_access_key(UserName="ann")["AccessKey"]
        session = aws_client(second, "sts", key).get_session_token()["Credentials"]
        upgrade.restart(first, REPOSITORY)
        upgrade.objects["0"] = b"written in a session"
        aws_client(first, "s3", session).put_object(
            Bucket=BUCKET, Key="0", Body=upgrade.objects["0"]
        )
        with catalog_view(first) as view:
            assert view.has_holder_index()
        check_all(cluster, upgrade.objects)
