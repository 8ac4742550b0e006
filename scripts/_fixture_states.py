"""Brings a release into states that a cleanly stopped single node does not have."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from functools import partial
from types import SimpleNamespace
from unittest import mock

from _environment import ROOT
from _fixture_contents import BLOB, content, put, record_buckets, write_basics
from _fixture_journals import read_journal
from _fixture_workshop import Workshop

from tests.support.cluster import checkpoints
from tests.support.cluster.disks import disk_flags
from tests.support.cluster.drives import Machine
from tests.support.cluster.fragments import QUICK_UNLINKS, wait_encoded
from tests.support.cluster.identity import (
    allow,
    aws_client,
    create_role,
    create_user,
    policy,
    trust,
)
from tests.support.cluster.mirror_rights import create_writer, deny_agent, sids
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import BUCKET, MIB, make_bucket, until
from tests.support.cluster.operator import error_code, post, s3_client
from tests.support.cluster.past_states import call, take_snapshot
from tests.support.cluster.stalled_tasks import spoil, stalling_program
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer
from tests.support.release.features import run_sos
from tests.support.release.fixtures import STORED_HOST, WAIT_S
from tests.support.s3.bucket_settings import put_policy
from tests.support.s3.minio_admin import grant, new_user, root_of


def killed_cluster(workshop: Workshop) -> None:
    """Three killed nodes. One lags, and the other two have entries that they have not applied.

    The follower has not applied the acknowledged writes of ``inline`` and ``blob``. Neither it nor
    the leader has applied the write of ``unanswered``.
    """
    with workshop.cluster(3) as cluster, ThreadPoolExecutor(1) as thread:
        gates = {node.name: workshop.scratch / node.name for node in cluster.nodes}
        for node in cluster.nodes:
            gate = gates[node.name]
            node.environment["SOS_FAILPOINTS"] = f"apply.before_txn=pause:{gate}.paused@{gate}"
        workshop.start(cluster)
        leader = cluster.leader()
        follower, lagging = (node for node in cluster.nodes if node is not leader)
        workshop.manifest |= {
            "leader": leader.name,
            "follower": follower.name,
            "lagging": lagging.name,
        }
        write_basics(leader)
        record_buckets(workshop, leader, "basics", "basics")
        if workshop.since("0.6.0"):
            workshop.sos(leader, "cluster", "set", "erasure", "2+1", "--yes")
            _write_fragments(workshop, cluster, leader)
        else:
            _write_parts(leader)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        s3 = s3_client(leader)

        lagging.kill()
        s3.create_bucket(Bucket="late")
        bodies = {key: content(key, BLOB) for key in ("missed", "blob")}
        bodies |= {"inline": b"acknowledged", "unanswered": (body := b"logged by a majority")}
        workshop.expect_bodies("late", "late", bodies)

        def write(key: str) -> None:
            s3.put_object(Bucket="late", Key=key, Body=bodies[key])

        write("missed")
        s3_client(follower).head_object(Bucket="late", Key="missed")
        gates[follower.name].touch()  # The follower pauses when it learns of a commit.
        write("inline")
        write("blob")
        s3.head_object(Bucket="late", Key="blob")
        gates[leader.name].touch()
        thread.submit(write, "unanswered")
        for node in (leader, follower):
            what = "the follower has logged the write before its pause; run the script again"
            until(partial(_has_logged, node, body), what, 3)
        for node in (leader, follower):
            node.kill()


def _has_logged(node: TestNode, text: bytes) -> bool:
    return any(text in payload for _, payload in read_journal(node).values())


def _write_parts(node: TestNode) -> None:
    """Leave 70 uploads with 16 parts of 10 bytes. Their migration takes many entries."""
    s3 = s3_client(node)
    s3.create_bucket(Bucket="uploads")

    def upload(number: int) -> None:
        target = {"Bucket": "uploads", "Key": str(number)}
        target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
        for part in range(1, 17):
            s3.upload_part(**target, PartNumber=part, Body=bytes(10))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(upload, range(70)))


def _write_fragments(workshop: Workshop, cluster: Cluster, node: TestNode) -> None:
    """Only a snapshot holds the first of two encoded objects."""
    workshop.sos(node, "cluster", "set", "erasure-after", "1s")
    s3 = s3_client(node)
    s3.create_bucket(Bucket="encoded")
    put(s3, "encoded", "large", MIB + 1, "first")
    alias = take_snapshot(node, "encoded", "first")
    put(s3, "encoded", "large", MIB + 2, "second")
    wait_encoded(cluster, "2+1")
    with workshop.recording(node, "encoded") as ask:
        for bucket in ("encoded", alias):
            assert "Body" in ask("root", "s3", "get_object", {"Bucket": bucket, "Key": "large"})


def blob_disks(workshop: Workshop) -> None:
    """A node with the blob disk ``disk``, whose marker names no owner."""
    (workshop.directory / "disk").mkdir()
    with workshop.node(*disk_flags(workshop.directory / "disk")) as node:
        write_basics(node)
        record_buckets(workshop, node, "basics", "basics")


def passphrases(workshop: Workshop) -> None:
    """A node, and backups whose passphrases have blanks that the release did not strip."""
    names = workshop.manifest["backups"] = {"two words \n": "after", "\t two words \n": "around"}
    file = workshop.scratch / "passphrase"
    with workshop.node() as node:
        for text, name in names.items():
            place = (workshop.directory / name, "--passphrase-file", file)
            file.write_text(text)
            workshop.sos(node, "backup", "create", *place)
            file.write_text("two words")
            assert run_sos(workshop.tree, "backup", "list", *place).returncode == 2


def drives(workshop: Workshop) -> None:
    """Three drives with fragments, and their backup."""
    workshop.manifest |= {"has_master_key": False, "nodes": 1}
    machine = Machine(workshop.directory, 3)
    del machine.variables["SOS_ALLOW_SHARED_DISKS"]  # 0.6.0 lacks it.
    machine.variables |= QUICK_UNLINKS | {
        "SOS_LISTEN": f"{STORED_HOST}:{machine.s3_port + 2}",
        "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
    }
    ports = {"s3_port": machine.s3_port, "admin_port": machine.s3_port + 1, "node_port": 0}
    nodes = [TestNode(name=drive.name, data=drive, **ports) for drive in machine.drives]
    with chdir(workshop.tree), machine.running():
        machine.wait_ready(3)
        assert nodes[0].status()["version"] == workshop.release
        write_basics(nodes[0])
        record_buckets(workshop, nodes[0], "basics", "basics")
        _write_fragments(workshop, SimpleNamespace(nodes=nodes), nodes[0])
        workshop.sos(nodes[0], "backup", "create", workshop.directory / "backup", "--no-encryption")


def mirror(workshop: Workshop) -> None:
    """The sites ``source`` and ``target``, of which the second mirrors the bucket ``photos``."""
    with (
        workshop.cluster(directory=workshop.directory / "source") as site_a,
        workshop.cluster(directory=workshop.directory / "target") as site_b,
    ):
        (source,), (target,) = site_a.nodes, site_b.nodes
        workshop.start(site_a)
        s3 = s3_client(source)
        s3.create_bucket(Bucket="photos")
        s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        put(s3, "photos", "large", MIB + 1)
        put(s3, "photos", "small", ServerSideEncryption="AES256")
        site_a.stop_node(source, deadline_s=WAIT_S)
        source.host = STORED_HOST
        workshop.start(site_a)
        workshop.start(site_b)
        workshop.sos(target, "mirror", "add", "photos", "--from", source.endpoint)
        workshop.sos(target, "mirror", "wait", "photos")


def failover(workshop: Workshop) -> None:
    """The bucket ``data`` has moved to ``target`` and back. Only ``source`` has revoked a key."""
    with (
        workshop.cluster(directory=workshop.directory / "source") as site_a,
        workshop.cluster(directory=workshop.directory / "target") as site_b,
    ):
        (source,), (target,) = site_a.nodes, site_b.nodes
        for site in (site_a, site_b):
            workshop.start(site)
            create_writer(site.nodes[0], "app")
        s3 = s3_client(source)
        s3.create_bucket(Bucket="data")
        put(s3, "data", "key")
        put_policy(s3, "data", deny_agent("Old"))
        workshop.sos(source, "user", "key", "delete", "app", "KEYOFAPP", "--yes")
        for node, origin, flags in ((target, source, ()), (source, target, ("--adopt",))):
            workshop.sos(node, "mirror", "create", "data", "--from", origin.endpoint, *flags)
            workshop.sos(node, "mirror", "wait", "data")
            workshop.sos(node, "mirror", "promote", "data", "--yes")
        assert sids(s3_client(target)) == ["Old"]


def policies(workshop: Workshop) -> None:
    """Policies that later releases would refuse, or would read differently."""
    with workshop.node() as node, LoopbackIssuer(algorithm="ES256", host=STORED_HOST) as issuer:
        s3, iam = s3_client(node), aws_client(node, "iam")
        deny = {"Effect": "Deny", "Principal": "*"}
        secret = {"StringEquals": {"s3:ExistingObjectTag/is": "secret"}}
        for bucket, statement in (
            ("logs", allow("s3:DeleteObject", "arn:aws:s3:::logs/", **deny)),
            ("files", allow("s3:GetObject", "arn:aws:s3:::files/*", **deny, Condition=secret)),
        ):
            s3.create_bucket(Bucket=bucket)
            s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))
            put(s3, bucket, "k")
            take_snapshot(node, bucket, "s")
        document = policy(allow("s3:DeleteObject", "arn:aws:s3:::other", Effect="Deny"))
        iam.create_policy(PolicyName="keep", PolicyDocument=document)

        created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])

        def trusting(**claims: str) -> str:
            like = {f"{issuer.host}:{name}": text for name, text in claims.items()}
            principal = {"Federated": created["OpenIDConnectProviderArn"]}
            return trust(principal, "sts:AssumeRoleWithWebIdentity", Condition={"StringLike": like})

        create_role(iam, "wide", trusting(aud=AUDIENCE, sub="organization:*"), allow("s3:*"))
        with_oaud = trusting(aud=AUDIENCE, oaud=AUDIENCE, sub="job")
        role = create_role(iam, "closed", with_oaud, allow("s3:*"))
        exchange = aws_client(node, "sts").assume_role_with_web_identity
        assert error_code(exchange, RoleArn=role, WebIdentityToken=issuer.token()) == "AccessDenied"
        _, key = create_user(iam, "app", allow("s3:*"))
        assert error_code(aws_client(node, "iam", key).create_access_key) == "AccessDenied"
        workshop.credentials["app"] = [key["AccessKeyId"], key["SecretAccessKey"]]
        workshop.manifest |= {"issuer": issuer.host, "role": role, "with_oaud": with_oaud}


def minio_policy(workshop: Workshop) -> None:
    """MinIO mode, with grants whose condition never matches in the release."""
    no_version = {"StringEquals": {"s3:versionid": ""}}
    reading = allow("s3:GetObject", "arn:aws:s3:::site/*", Condition=no_version)
    deny = allow("s3:GetObject", "arn:aws:s3:::site/private", Effect="Deny", Principal="*")
    with workshop.node("--s3-compat", "minio") as node:
        root = root_of(node)
        s3, user = root.client(), new_user(root)
        grant(root, user, reading)
        s3.create_bucket(Bucket="site")
        for key in ("k", "private"):
            s3.put_object(Bucket="site", Key=key)
        s3.put_bucket_policy(Bucket="site", Policy=policy(reading | {"Principal": "*"}, deny))
        workshop.credentials["user"] = [user.access_key, user.secret_key]
        workshop.manifest["statement"] = reading


def unfinished_tasks(workshop: Workshop) -> None:
    """A cancelled fork, and a rollback that has restored two keys."""
    workshop.tree = stalling_program(workshop.scratch / "stalling", workshop.tree)
    with workshop.node() as node:
        spoil(node, "stalled")
        fork = call(node, "POST", "stalled", "sos-fork=&target=fork")
        workshop.sos(node, "task", "cancel", fork["id"])
        task = call(node, "POST", "stalled", "snapshot=old&sos-rollback=")
        query = workshop.manifest["task_query"] = f"id={task['id']}&sos-task="
        until(lambda: call(node, "GET", "stalled", query)["restored"] == 2, "a stall", WAIT_S)


def fast_clock(workshop: Workshop) -> None:
    """The history of the bucket ``www`` has a time mark that is ten minutes ahead."""
    clock = workshop.scratch / "clock"
    clock.write_text("0")
    with workshop.node(SOS_TEST_CLOCK_FILE=str(clock)) as node:
        s3 = s3_client(node)
        s3.create_bucket(Bucket="www")
        workshop.sos(node, "bucket", "history", "www", "--keep", "7d")
        clock.write_text("600")
        s3.put_object(Bucket="www", Key="fast")
        clock.write_text("0")
        s3.put_object(Bucket="www", Key="report")
        workshop.manifest["unmarked_ms"] = (int(time.time()) + 1) * 1000


def scan_and_hold(workshop: Workshop) -> None:
    """A recorded lifecycle scan, and the narrowed hold of a running backup."""
    with workshop.node(SOS_TEST_SWEEP_PERIOD_S="0.02") as node:
        s3 = s3_client(node)
        s3.create_bucket(Bucket="logs")
        s3.put_object(Bucket="logs", Key="kept")
        with ThreadPoolExecutor(8) as pool:  # Only the scan of a large bucket is recorded.
            list(pool.map(lambda n: s3.put_object(Bucket="logs", Key=f"old/{n}"), range(1001)))
        rule = ("--prefix=old/", "--objects=1d", "--yes")
        workshop.sos(node, "bucket", "expiry", "set", "logs", *rule)
        dump = [sys.executable, ROOT / "scripts/dump_catalog.py", node.data]
        until(lambda: b"lifecycle_scans" in subprocess.check_output(dump), "a record", WAIT_S)
        hold = post(node, "/backup/begin").body
        narrowing = workshop.manifest["narrowing"] = {"hold": hold["hold"], "index": hold["index"]}
        assert post(node, "/backup/narrow", **narrowing).status == 200


def torn_catalog(workshop: Workshop) -> None:
    """A catalog that has lost the pages after its last checkpoint, as in a power cut."""
    with workshop.cluster() as cluster, mock.patch.object(checkpoints, "content", content):
        cluster.variables |= checkpoints.ALWAYS_SLOW
        workshop.start(cluster)
        writer = checkpoints.Writer(cluster)
        until(lambda: writer.node.status()["level"] == workshop.level, "the level", WAIT_S)
        make_bucket(writer.node)
        assert writer.lose_unsynced_pages() != writer.written
        workshop.expect_bodies("written", BUCKET, writer.written)
