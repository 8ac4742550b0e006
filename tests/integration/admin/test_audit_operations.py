"""Every admin operation that is not a GET runs for real, and the audit log records it."""

import functools
import json
import os
from string import Template

import pytest

from sos.admin.signing import RANDOM_BYTES, seal_secret
from tests.support.cluster import disks, membership, operator
from tests.support.cluster.audit_cases import ADMIN_CASES, UNLOGGED_FIELDS
from tests.support.cluster.audited import ADMIN_OPERATIONS, AuditedNode, LogTail
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.node_tls import wait_required
from tests.support.cluster.nodes import MASTER_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.past_states import call
from tests.support.cluster.stalled_tasks import spoil, stalling_program
from tests.support.cluster.webhooks import Receiver
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.s3.audit_cases import HIDDEN

WAIT_S = 90
ACTIONS_OF_STORIES = set()


def story(*actions):
    """Declare the operations of a test, which must return the ``AuditedNode`` that ran them."""
    ACTIONS_OF_STORIES.update(actions)

    def decorate(test):
        @functools.wraps(test)
        def checked(**fixtures):
            assert test(**fixtures).checked_actions >= set(actions)

        return checked

    return decorate


def sealed(text):
    return seal_secret(ROOT_SECRET_KEY, text, salt=os.urandom(RANDOM_BYTES))


@pytest.fixture(scope="module")
def audited(tmp_path_factory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path_factory.mktemp("audit"), count=1, environment=environment) as cluster:
        (node,) = cluster.nodes
        node.program = stalling_program(tmp_path_factory.mktemp("program"))
        cluster.start()
        yield AuditedNode(node)


def test_every_operation_is_run_and_logs_its_fields():
    assert ADMIN_CASES.keys() | ACTIONS_OF_STORIES == ADMIN_OPERATIONS.keys()
    for action, operation in ADMIN_OPERATIONS.items():
        fields = set(getattr(operation.body, "__struct_encode_fields__", ()))
        unlogged = fields - set(operation.audit.arguments)
        assert unlogged == set(UNLOGGED_FIELDS.get(action, "").split()), action


@pytest.mark.parametrize("action", ADMIN_CASES)
def test_operation_on_a_plain_node(audited, action):
    template = json.dumps(ADMIN_CASES[action])
    values = {"bucket": action.replace(".", "-").replace("_", "-")}
    audited.root.s3("PUT", values["bucket"])
    if "$hold" in template:
        values |= audited.root.admin("POST", "/backup/begin").json
    if "$access_key" in template:
        values |= audited.root.new_key()
    body = json.loads(Template(template).substitute(values))
    if "index" in body:
        body["index"] = values["index"]
    buckets = [body[name] for name, value in ADMIN_CASES[action].items() if "$bucket" in str(value)]

    audited.run(action, body, bucket=next(iter(buckets), None))


@story("webhook.add", "webhook.test", "webhook.remove")
def test_webhook_is_logged_without_its_path_token_or_secret(audited):
    with Receiver() as receiver:
        new = {"name": "hook", "url": f"{receiver.url}/{HIDDEN}", "auth_token": HIDDEN}
        added = audited.run("webhook.add", new)
        assert audited.run("webhook.test", {"name": "hook"})["failure"] is None
        assert receiver.requests[0].is_signed_with(added["secret"])
    audited.run("webhook.remove", {"name": "hook", "force": True})

    assert audited.root.admin("GET", "/webhooks").json["webhooks"] == []
    audited.assert_not_logged(added["secret"].removeprefix("whsec_"))
    return audited


@story("iam.own")
def test_user_issues_an_own_key(audited):
    ann = audited.root.new_user("ann", allow("iam:CreateAccessKey"), allow("s3:ListAllMyBuckets"))
    log = LogTail(audited.node)

    reply = audited.run("iam.own", {"actions": [{"action": "IssueAccessKey"}]}, key=ann)

    issued = reply["results"][0]["AccessKey"]
    s3 = operator.s3_client(audited.node, issued["AccessKeyId"], issued["SecretAccessKey"])
    assert "Buckets" in s3.list_buckets()
    (line,) = log.wait("iam.action", action="IssueAccessKey", user="ann")
    assert issued["AccessKeyId"] in str(line)
    audited.assert_not_logged(issued["SecretAccessKey"])
    return audited


@story("issuer.check")
def test_check_of_a_token_does_not_log_the_token(audited):
    with LoopbackIssuer() as issuer:
        audited.root.iam("CreateOpenIDConnectProvider", Url=issuer.url, ClientIDList=["sos"])
        token = issuer.token(aud="sos")
        reply = audited.run("issuer.check", {"url": issuer.url, "sealed_token": sealed(token)})

    assert reply["steps"]
    assert issuer.requests
    audited.assert_not_logged(*token.split(".")[1:])
    return audited


@story("task.cancel")
def test_cancelled_fork(audited):
    s3 = spoil(audited.node, "stalled")
    call(audited.node, "POST", "stalled", "sos-fork=&target=forked")
    (task,) = audited.root.admin("GET", "/tasks").json["tasks"]

    audited.run("task.cancel", {"id": task["id"]})

    until(lambda: not audited.root.admin("GET", "/tasks").json["tasks"], "no task runs", WAIT_S)
    assert "forked" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
    return audited


@story("disk.add", "disk.drain", "disk.remove", "disk.retiring", "compaction.start")
def test_disks_and_compaction(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        audited = AuditedNode(node)
        disk = tmp_path / "disk"
        disk.mkdir()

        audited.run("disk.add", {"path": str(disk), "replace": False})
        disks.wait_state(cluster, node, disk, "active")
        audited.run("disk.drain", {"path": str(disk)})
        disks.wait_state(cluster, node, disk, "drained")
        audited.run("disk.remove", {"path": str(disk)})
        rows = audited.root.admin("GET", "/disks").json["disks"]
        assert [row["state"] for row in rows if row["path"] == str(disk)] == ["removed"]

        audited.run("cluster.raise_level", {})
        assert audited.run("disk.retiring", {"name": "n1", "is_retiring": True})["recorded"]

        def is_compacted():
            (row,) = audited.root.admin("GET", "/compaction").json["nodes"]
            return "ab" in row["requests"] and row["after_bytes"]

        audited.run("compaction.start", {"name": "n1", "request": "ab"})
        until(is_compacted, "the compaction ends", WAIT_S)
    return audited


@story("member.change", "cluster.rotate-key", "key.rotate-root")
def test_members_and_keys_of_a_cluster(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        audited = AuditedNode(cluster.nodes[0])
        new = cluster.new_node("n2", join=cluster.nodes)
        cluster.start_node(new)

        addition = {"action": "add", "name": "n2", "address": membership.address_of(new)}
        audited.run("member.change", addition, until_state="done")
        cluster.wait_ready([new])
        wait_required(cluster)

        # The second rotation must not be taken for a poll of the first.
        cluster_keys = [os.urandom(32).hex(), os.urandom(32).hex()]
        for cluster_key in cluster_keys:
            audited.run(
                "cluster.rotate-key", {"sealed_key": sealed(cluster_key)}, until_state="done"
            )

        audited.run("member.change", {"action": "remove", "name": "n2"}, until_state="done")
        membership.wait_removed(cluster, new)

        pair = audited.run("key.rotate-root", {})
        s3 = operator.s3_client(audited.node, pair["access_key"], pair["secret_key"])
        assert s3.list_buckets()["Buckets"] == []
        audited.assert_not_logged(pair["secret_key"], *cluster_keys)
    return audited


@story(
    *(f"mirror.{verb}" for verb in ("add", "set", "pause", "resume", "sync", "promote", "remove")),
    "bucket.allow_namesakes",
)
def test_mirrors_and_a_failover(tmp_path):
    with two_sites(tmp_path) as sites:
        far = AuditedNode(sites.source.nodes[0]).root
        audited = AuditedNode(sites.target.nodes[0])
        far_key = far.new_key()
        far.new_user("ann")
        ann = operator.s3_client(audited.node, **audited.root.new_user("ann"))
        principal = {"AWS": far.iam("GetUser", UserName="ann")["User"]["Arn"]}
        for bucket in ("promoted", "removed"):
            sites.source_s3.create_bucket(Bucket=bucket)
            sites.source_s3.put_object(Bucket=bucket, Key="first")
            grant = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal=principal)
            sites.source_s3.put_bucket_policy(Bucket=bucket, Policy=policy(grant))
            new = {"bucket": bucket, "url": sites.link.url, **far_key, "adopt": False}
            audited.run("mirror.add", new, bucket=bucket)
            sites.wait_equal(bucket)

        def run(action, bucket="promoted", **fields):
            rows = audited.run(action, {"bucket": bucket, **fields}, bucket=bucket)["mirrors"]
            return rows[0]

        changed = run("mirror.set", **far_key, bandwidth_bytes_per_s=2**20)
        assert changed["bandwidth_bytes_per_s"] == 2**20
        assert run("mirror.pause")["state"] == "paused"
        sites.source_s3.put_object(Bucket="promoted", Key="second")
        assert run("mirror.resume")["state"] != "paused"
        run("mirror.sync")
        sites.wait_equal("promoted")
        run("mirror.promote", allow_namesakes=False)
        run("mirror.remove", "removed")
        assert audited.root.admin("GET", "/mirrors").json["mirrors"] == []
        sites.target_s3.put_object(Bucket="promoted", Key="third")

        assert operator.error_code(ann.get_object, Bucket="promoted", Key="third") == "AccessDenied"
        reply = audited.run("bucket.allow_namesakes", {"name": "promoted"}, bucket="promoted")
        assert len(reply["allowed"]) == 1
        assert ann.get_object(Bucket="promoted", Key="third")["Body"].read() == b""
        audited.assert_not_logged(far_key["secret_key"])
    return audited
