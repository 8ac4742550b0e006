"""This build keeps using what 0.9.0 stored at feature level 21, and keeps the way back open."""

import json
from contextlib import chdir
from functools import partial

import pytest

from sos.base.errors import EXIT_USAGE
from sos.base.features import LEVEL, LEVEL_TRUSTED_TIME
from sos.base.limits import KIB
from sos.client import Client, RollbackIncomplete
from tests.support.cluster import backups
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.identity import allow, aws_client, create_user, credentials
from tests.support.cluster.kms_label import KMS, configure, kms_rule, label
from tests.support.cluster.losses import lose_objects
from tests.support.cluster.mirror_commands import differences, follow, put, rows
from tests.support.cluster.mirror_rights import BUCKET, DRY_RUN, NOTE, OUTDATED, create_with
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import (
    MASTER_KEY,
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    free_ports,
)
from tests.support.cluster.objects import check_digests, until
from tests.support.cluster.operator import error_code, refusal, run, run_json, s3_client, succeed
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.usage import usage
from tests.support.cluster.wrong_clocks import Server
from tests.support.console_client import ConsoleClient
from tests.support.faults.capabilities import needs
from tests.support.faults.site_link import SiteLink
from tests.support.oidc.console_sign_in import sign_in
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.features import admin
from tests.support.release.load import LOAD_BUCKET, under_load
from tests.support.release.upgrades import site, start_upgraded, stop, stop_and_verify, wait_level
from tests.support.s3.bucket_settings import put_policy
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.routes import TAGS_PATH
from tests.support.s3.transactions import delete, results, transact

pytestmark = pytest.mark.timeout(600)

BODY = b"b" * 20 * KIB
NEW_TAG = "<TagResourceRequest><Tags><Tag><Key>{}</Key><Value/></Tag></Tags></TagResourceRequest>"


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))


def raw_client(node):
    root = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    return RawClient(node.host, node.s3_port, root)


def replace(cluster, node, program):
    stop(cluster, node)
    node.program = program
    cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)
    cluster.wait_in_sync(deadline_s=WAIT_S)


def reminder(node):
    findings = json.loads(run(node, "doctor", "--json").stdout)
    return next((row for row in findings if row["code"] == "upgrade-is-unfinished"), None)


class Features:
    """A bucket and its users, with each feature of 0.9.0 that a request can store."""

    def __init__(self, name, node):
        self.name = name
        s3 = s3_client(node)
        run_json(node, "bucket", "create", name, "--history")
        s3.put_object(Bucket=name, Key="labelled", Body=BODY, **KMS)
        configure(s3, name, kms_rule(has_bucket_key=True))
        for key in ("home/report", "undone", "sized"):
            s3.put_object(Bucket=name, Key=key, Body=BODY)
        Client(s3).snapshots(name).create("first")
        self._tag(node, "first")
        denial = allow("s3:GetObjectAnnotation", f"arn:aws:s3:::{name}/*", Effect="Deny")
        put_policy(s3, name, denial | {"Principal": "*"})
        grant = ("--bucket", name, "--prefix", "home/", "--access", "write")
        self._writer = credentials(run_json(node, "user", "create", f"{name}-writer", *grant))
        create_user(aws_client(node, "iam"), f"{name}-kms", allow("kms:Decrypt", Effect="Deny"))
        (port,) = free_ports(1)  # No rule names the queue, so nothing is sent to it.
        run_json(node, "webhook", "create", name, f"nats://127.0.0.1:{port}/unused")
        with raw_client(node) as client:
            deletion = transact(client, name, delete("undone"), headers={"x-sos-change": "true"})
        self._change = deletion.header("x-sos-change")

    def use(self, node):
        """Use and change what was stored. This works once."""
        name, s3 = self.name, s3_client(node)
        with raw_client(node) as client:
            results(transact(client, name, {"op": "undo", "key": "undone", "change": self._change}))
        self._tag(node, "second")
        sized = [{"Key": "sized", "Size": len(BODY)}, {"Key": "labelled", "Size": 1}]
        deleted = s3.delete_objects(Bucket=name, Delete={"Objects": sized})
        assert [row["Key"] for row in deleted["Errors"]] == ["labelled"]
        writer = aws_client(node, "s3", self._writer)
        writer.delete_object(Bucket=name, Key="home/report")
        past = f"{name}--first-s3alias"
        writer.copy_object(Bucket=name, Key="home/report", CopySource=f"{past}/home/report")
        assert error_code(writer.get_object, Bucket=past, Key="labelled") == "AccessDenied"

    def check(self, node):
        """Read what ``use`` has left."""
        name, s3 = self.name, s3_client(node)
        bucket_keys = {"labelled": None, "undone": True, "home/report": True}
        assert {row["Key"] for row in s3.list_objects_v2(Bucket=name)["Contents"]} == {*bucket_keys}
        for key, has_bucket_key in bucket_keys.items():
            read = s3.get_object(Bucket=name, Key=key)
            assert label(read) == ("aws:kms", "arn:aws:kms:sos", has_bucket_key)
            assert read["Body"].read() == BODY
        tags = s3.get_bucket_tagging(Bucket=name)["TagSet"]
        assert [tag["Key"] for tag in tags] == ["first", "second"]
        assert "GetObjectAnnotation" in s3.get_bucket_policy(Bucket=name)["Policy"]
        assert name in [row["name"] for row in run_json(node, "webhook", "list")]

    def _tag(self, node, key):
        headers = {"x-amz-account-id": aws_client(node, "sts").get_caller_identity()["Account"]}
        with raw_client(node) as client:
            path, body = f"{TAGS_PATH}{self.name}", NEW_TAG.format(key).encode()
            assert client.request("POST", path, headers=headers, body=body).status == 204


def make_ordinary_requests(node, directory):
    """Make requests that 0.9.0 accepted, and whose defaults are now stricter."""
    s3 = s3_client(node)
    s3.create_bucket(Bucket="plain")
    s3.put_object(Bucket="plain", Key="key", Body=BODY, ACL="public-read", **KMS)
    s3.copy_object(Bucket="plain", Key="copy", CopySource="plain/key")
    run_json(node, "bucket", "public", "plain", "--prefix", "public/")
    snapshots = Client(s3).snapshots("plain")
    snapshots.create("good")
    s3.delete_object(Bucket="plain", Key="key")
    snapshots.rollback("good")
    backups.succeed("bucket", "fork", "plain", "forked", "--endpoint", node.endpoint)
    backups.succeed("backup", "create", directory / "backup", *backups.admin(node))
    into = ("--bucket", "plain", "--into", "restored")
    backups.succeed("restore", directory / "backup", *into, *backups.admin(node))
    with site(directory / "source") as source:
        source_s3 = s3_client(source.nodes[0])
        source_s3.create_bucket(Bucket="imported", ObjectLockEnabledForBucket=True)
        source_s3.put_object(Bucket="imported", Key="key", Body=BODY)
        for _ in range(2):
            backups.succeed("import", "--from", source.nodes[0].endpoint, *backups.admin(node))
    run_json(node, "user", "create", "leaver", "--bucket", "plain", "--access", "read")
    succeed(node, "group", "create", "team")
    succeed(node, "group", "add-user", "team", "leaver")
    succeed(node, "group", "disable", "team")
    succeed(node, "user", "delete", "leaver", "--force", "--yes")
    run_json(node, "key", "create", "--bucket", "plain", "--access", "read")


def test_rolling_upgrade_keeps_level_21_until_it_is_raised(tmp_path, old):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path, environment=environment, flags=["--s3-compat=minio"]) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start(ready_s=WAIT_S)
        last = cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        assert last.status()["version"] == "0.9.0"
        wait_level(first, LEVEL_TRUSTED_TIME)
        clients = [s3_client(node) for node in cluster.nodes]
        clients[0].create_bucket(Bucket=LOAD_BUCKET)
        acknowledged = {}
        released = Features("released", first)

        with under_load(clients, acknowledged):
            first.kill()
            start_upgraded(cluster, first)
        mixed = Features("mixed", first)
        mixed.use(last)
        assert "needs every member" in refusal(first, "cluster", "raise-level", "--yes")
        assert usage(ConsoleClient(first).sign_in())["missing"] == []
        check_digests(cluster)
        with under_load(clients, acknowledged):
            replace(cluster, second, REPOSITORY)
            replace(cluster, last, REPOSITORY)

        note = until(partial(reminder, last), "doctor names the last step", WAIT_S)
        assert f"is 21, but can be raised to {LEVEL}" in note["what"]
        released.use(last)
        upgraded = Features("upgraded", second)
        make_ordinary_requests(first, tmp_path)
        check_digests(cluster)
        assert [node.status()["level"] for node in cluster.nodes] == [LEVEL_TRUSTED_TIME] * 3

        for node in cluster.nodes:
            replace(cluster, node, old)
        upgraded.use(first)
        for features in (released, mixed, upgraded):
            features.check(second)
        for bucket in ("plain", "forked", "restored", "imported"):
            assert clients[0].get_object(Bucket=bucket, Key="key")["Body"].read() == BODY
            admin(old, first, "bucket", "show", bucket)

        for node in cluster.nodes:
            replace(cluster, node, REPOSITORY)
        until(partial(reminder, first), "the level can be raised", WAIT_S)
        raised = run(first, "cluster", "raise-level", "--yes", "--json")
        assert json.loads(raised.stdout) == {"previous": LEVEL_TRUSTED_TIME, "level": LEVEL}
        for node, features in zip(cluster.nodes, (released, mixed, upgraded), strict=True):
            wait_level(node, LEVEL)
            assert reminder(node) is None
            features.check(node)
        for key, body in acknowledged.items():
            assert clients[0].get_object(Bucket=LOAD_BUCKET, Key=key)["Body"].read() == body
        check_digests(cluster)
        stop_and_verify(cluster)
        first.program = old
        cluster.start_node(first)
        assert first.process.wait(WAIT_S) == EXIT_USAGE


def test_sign_ins_lost_objects_and_usage_records_survive_a_crash(tmp_path, old):
    with Cluster(tmp_path, count=1) as cluster, LoopbackIssuer(algorithm="ES256") as issuer:
        (node,) = cluster.nodes
        node.program = old
        cluster.start(ready_s=WAIT_S)
        wait_level(node, LEVEL_TRUSTED_TIME)
        s3 = s3_client(node)
        s3.create_bucket(Bucket="site")
        s3.put_object(Bucket="site", Key="lost", Body=BODY)
        snapshots = Client(s3).snapshots("site")
        snapshots.create("good")
        s3.put_object(Bucket="site", Key="lost", Body=b"new")
        lose_objects(node, "site", "lost", snapshot="good")
        with pytest.raises(RollbackIncomplete) as incomplete:
            snapshots.rollback("good")
        for name in ("authorization", "token", "userinfo"):
            issuer.discovery[f"{name}_endpoint"] = f"{issuer.url}/{name}"
        succeed(node, "issuer", "create", issuer.url, "--audience", "sos")
        succeed(node, "issuer", "enable-sign-in", issuer.url, "--client-id", "console")
        succeed(node, "issuer", "map", issuer.url, "--group", "staff", "--policy", "read-only")
        sign_in(ConsoleClient(node), issuer, policy="staff")
        succeed(node, "issuer", "unmap", issuer.url, "--group", "staff")
        access = run_json(node, "bucket", "show", "site")["access"]
        earlier = [row for row in access if row["kind"] == "earlier sign-in"]
        assert earlier
        console = ConsoleClient(node).sign_in()
        requests = until(lambda: usage(console)["totals"]["requests"], "a usage record", WAIT_S)
        replace(cluster, node, old)  # A stop saves the usage records.

        node.kill()
        start_upgraded(cluster, node)

        access = run_json(node, "bucket", "show", "site")["access"]
        assert [row for row in access if row["kind"] == "earlier sign-in"] == earlier
        console = ConsoleClient(node).sign_in()
        task = console.s3("GET", "site", query=f"sos-task&id={incomplete.value.task.id}").json
        assert task["lost_objects"] == [{"key": "lost", "is_kept": True}]
        assert usage(console)["totals"]["requests"] >= requests
        assert node.status()["level"] == LEVEL_TRUSTED_TIME


@needs("faketime")
def test_trusted_time_survives_a_first_start_with_a_wrong_clock(tmp_path, old):
    server = Server(tmp_path, 1)
    with chdir(old), server.started():
        wait_level(server, LEVEL_TRUSTED_TIME)
        assert server.status()["version"] == "0.9.0"
        assert "nothing changed" in server.succeeds("cluster", "accept-clock", "--yes")

    with server.started(40 * 86_400):
        assert "ahead of" in server.wait_for_finding("note")
        assert "forward by 40 days" in server.succeeds("cluster", "accept-clock", "--yes")
        assert server.status()["level"] == LEVEL_TRUSTED_TIME


def test_mirror_works_between_the_releases_in_both_directions(tmp_path, old):
    with (
        site(tmp_path / "a", old) as source,
        site(tmp_path / "b", old) as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        sites.source_s3.create_bucket(Bucket=BUCKET)
        follow(sites, BUCKET)
        for programs in ((old, REPOSITORY), (REPOSITORY, old), (REPOSITORY, REPOSITORY)):
            link.cut()
            for cluster, program in zip((source, target), programs, strict=True):
                replace(cluster, cluster.nodes[0], program)
            # Only the recorded contact shows that the source's rights are recent.
            assert OUTDATED not in differences(sites, *DRY_RUN, exit_code=1)
            link.heal()
            put(sites, BUCKET, "-".join(program.name for program in programs))
            rows(sites, "wait", BUCKET)
            sites.wait_equal(BUCKET)
            if programs[0] == old:
                no_kms = allow("kms:Decrypt", "*", Effect="Deny")
                for cluster in (source, target):
                    create_with(cluster.nodes[0], "app", allow("s3:GetObject", "*"), no_kms)
            # A source of 0.9.0 does not report its Denies on the KMS key.
            found = differences(sites, "promote", BUCKET, "--dry-run")
            assert set(found) == ({NOTE} if programs[0] == old else set())

        assert differences(sites, "promote", BUCKET, "--yes", "--strict") == {}
        for cluster in (source, target):
            assert cluster.nodes[0].status()["level"] == LEVEL_TRUSTED_TIME


def test_new_cluster_is_never_reminded(tmp_path):
    def has_adopted(node):
        status = node.status() or {}
        assert status.get("raisable_level") is None
        return status.get("level") == LEVEL

    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            cluster.start_node(node)
        until(lambda: all([*map(has_adopted, cluster.nodes)]), "the level is adopted", WAIT_S)
        assert [*map(reminder, cluster.nodes)] == [None] * 3
