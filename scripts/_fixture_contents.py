"""Uses the features that a release has, and records how the release serves the result."""

import random
from contextlib import closing
from typing import Any

from _fixture_workshop import Workshop

from sos.base.limits import INLINE_BYTES_MAX
from tests.support.cluster.encryption import BUCKET_DEFAULT, SSE_S3, sse_c
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.operator import s3_client
from tests.support.cluster.past_states import LONG_KEY, call, run_task, take_snapshot
from tests.support.cluster.webhooks import notify
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.features import BUCKET_READS, Clients, Dataset
from tests.support.release.fixtures import STORED_HOST, Questioner
from tests.support.release.identities import OBJECTS, Identities

BLOB = INLINE_BYTES_MAX + 1
CUSTOMER_KEY = sse_c(b"k" * 32)
_BUCKET_READS = (
    *BUCKET_READS,
    *("get_bucket_encryption", "get_bucket_notification_configuration", "get_bucket_website"),
)


def content(seed: str, size: int) -> bytes:
    """Return bytes that compress well. Their period is prime, so a misplaced block shows."""
    return (random.Random(seed).randbytes(61) * (size // 61 + 1))[:size]


def put(s3: Any, bucket: str, key: str, size: int = 100, seed: str = "", **more: Any) -> None:
    s3.put_object(Bucket=bucket, Key=key, Body=content(f"{bucket} {key} {seed}", size), **more)


def write_basics(node: TestNode) -> None:
    """Write the bucket ``basics`` with what the first release could do."""
    s3 = s3_client(node)
    s3.create_bucket(Bucket="basics")
    for key, size in (
        ("empty", 0),
        ("inline", 9000),
        ("blob", BLOB),
        (LONG_KEY, 9),
        ("gone", BLOB),
    ):
        put(s3, "basics", key, size, Metadata={"size": str(size)}, ContentType="text/x-test")
    put(s3, "basics", "inline", seed="second", CacheControl="max-age=5")
    s3.copy_object(Bucket="basics", Key="copy/é", CopySource="basics/blob")
    s3.delete_object(Bucket="basics", Key="gone")


def record_buckets(workshop: Workshop, node: TestNode, section: str, *buckets: str) -> None:
    """Record the settings, versions and unfinished uploads of the buckets."""
    with workshop.recording(node, section) as ask:

        def read(operation: str, **arguments: Any) -> Any:
            return ask("root", "s3", operation, {"Bucket": bucket, **arguments})

        for bucket in buckets:
            if not workshop.since("0.2.0"):
                for row in read("list_objects_v2")["Contents"]:
                    assert "Body" in read("get_object", Key=row["Key"])
                continue
            found = {operation: read(operation) for operation in _BUCKET_READS}
            for row in found["list_object_versions"].get("Versions", ()):
                name = {"Key": row["Key"], "VersionId": row["VersionId"]}
                key = CUSTOMER_KEY if row["Key"] == "customer-key" else {}
                served = read("get_object", **name, **key, ChecksumMode="ENABLED")
                assert "Body" in served, (bucket, name, served)
                read("get_object_acl", **name)
                if served.get("TagCount"):
                    read("get_object_tagging", **name)
                if "-" in row["ETag"]:
                    read("get_object_attributes", **name, ObjectAttributes=["ObjectParts"])
            for row in found["list_multipart_uploads"].get("Uploads", ()):
                read("list_parts", Key=row["Key"], UploadId=row["UploadId"])


def write_features(workshop: Workshop, node: TestNode) -> None:
    """Write whatever the release has added to the first one."""
    for release, write in (
        ("0.2.0", _write_dataset),
        ("0.3.0", _write_storage_class),
        ("0.4.0", _write_encrypted),
        ("0.5.0", _write_feed),
        ("0.6.0", _write_identities),
        ("0.6.0", _write_history),
        ("0.7.0", _write_administrators),
        ("0.7.0", _write_website),
    ):
        if workshop.since(release):
            write(workshop, node)


def _write_dataset(workshop: Workshop, node: TestNode) -> None:
    with closing(Clients()) as clients:
        dataset = Dataset("data", clients, content=content)
        dataset.write(node, workshop.tree)
        dataset.read(node)
    workshop.credentials |= dataset.keys
    with workshop.recording(node, "access") as ask:
        for caller in (*dataset.keys, "anonymous"):
            for key in ("empty", "inline", "blob", "lease"):
                ask(caller, "s3", "get_object", {"Bucket": dataset.plain, "Key": key})
            ask(caller, "s3", "put_object", {"Bucket": dataset.plain, "Key": "refused"})
        ask("account", "s3", "list_buckets", {})
        for bucket, key, version in dataset.bodies:
            if bucket == dataset.locked:
                name = {"Bucket": bucket, "Key": key, "VersionId": version}
                assert ask("root", "s3", "delete_object", name) == "AccessDenied"


def _write_storage_class(_workshop: Workshop, node: TestNode) -> None:
    put(s3_client(node), "data-plain", "cool", StorageClass="STANDARD_IA")


def _write_encrypted(workshop: Workshop, node: TestNode) -> None:
    s3 = s3_client(node)
    s3.create_bucket(Bucket="encrypted")
    with Questioner(node, workshop.credentials) as questioner:
        put(questioner.client(), "encrypted", "customer-key", **CUSTOMER_KEY)
    put(s3, "encrypted", "blob", BLOB, **SSE_S3)
    s3.put_bucket_encryption(Bucket="encrypted", **BUCKET_DEFAULT)
    put(s3, "encrypted", "by-default")
    if workshop.since("0.9.0"):
        put(s3, "encrypted", "labelled", ServerSideEncryption="aws:kms", SSEKMSKeyId="sos")
    workshop.sos(node, "bucket", "quota", "encrypted", "--bytes", "20000")
    pair = workshop.sos(node, "key", "create", "--name", "expiring", "--expires", "30d")
    workshop.credentials["expiring"] = [pair["access_key"], pair["secret_key"]]
    with workshop.recording(node, "access") as ask:
        ask("expiring", "s3", "get_object", {"Bucket": "encrypted", "Key": "blob"})
        ask("root", "s3", "get_object", {"Bucket": "encrypted", "Key": "customer-key"})
        excess = {"Bucket": "encrypted", "Key": "excess", "Body": "x" * 5000}
        assert ask("root", "s3", "put_object", excess) == "QuotaExceeded"


def _write_feed(workshop: Workshop, node: TestNode) -> None:
    s3 = s3_client(node)
    s3.create_bucket(Bucket="feed")
    workshop.sos(node, "bucket", "changes", "enable", "feed")
    verb = "create" if workshop.since("0.9.0") else "add"
    workshop.sos(node, "webhook", verb, "hook", f"http://{STORED_HOST}:{node.s3_port}/")
    notify(s3, "feed", "hook", Filter={"Key": {"FilterRules": [{"Name": "prefix", "Value": "x"}]}})
    for key in ("first", "second"):
        put(s3, "feed", key, BLOB)
    s3.rename_object(Bucket="feed", Key="renamed", RenameSource="feed/first")
    s3.delete_object(Bucket="feed", Key="second")
    with workshop.recording(node, "feed") as ask:
        assert len(ask("get", "feed", "sos-changes=")["events"]) >= 4


def _write_identities(workshop: Workshop, node: TestNode) -> None:
    with LoopbackIssuer(algorithm="ES256", host=STORED_HOST) as issuer:
        identities = Identities("people", node, issuer)
        identities.check(node)
        if workshop.since("0.7.0"):
            workshop.sos(node, "issuer", "enable-sign-in", issuer.url, "--client-id=console")
            mapping = ("--group=staff", "--policy=SOSAdministrator")
            workshop.sos(node, "issuer", "map", issuer.url, *mapping)
    for section, callers in (("access", identities.keys), ("sessions", identities.sessions)):
        with workshop.recording(node, section) as ask:
            for name, credentials in callers.items():
                caller = _add_caller(workshop, f"{name} of {section}", credentials)
                for key in OBJECTS:
                    ask(caller, "s3", "get_object", {"Bucket": "people", "Key": key})
    with workshop.recording(node, "identities") as ask:
        ask("sos", "issuer", "show", issuer.url)
        ask("root", "iam", "get_group", {"GroupName": "people"})
        ask("root", "iam", "list_access_keys", {"UserName": "people"})
        ask("root", "iam", "get_user_policy", {"UserName": "people", "PolicyName": "own"})
        for role in ("people", "people-web"):
            ask("root", "iam", "get_role", {"RoleName": role})
        for row in ask("root", "iam", "list_policies", {"Scope": "Local"})["Policies"]:
            ask("root", "iam", "list_policy_versions", {"PolicyArn": row["Arn"]})


def _add_caller(workshop: Workshop, name: str, credentials: dict[str, str]) -> str:
    fields = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    workshop.credentials[name] = [credentials[field] for field in fields if field in credentials]
    return name


def _write_history(workshop: Workshop, node: TestNode) -> None:
    """A snapshot and a fork hold the first state of the bucket ``past``."""
    s3 = s3_client(node)
    s3.create_bucket(Bucket="past")
    call(node, "PUT", "past", "keep-s=86400&sos-history=")
    for seed in ("first", "second", "third"):
        for key, size in (("small", 100), ("large", BLOB), (LONG_KEY, BLOB), (seed, 0)):
            put(s3, "past", key, size, seed, Tagging=f"seed={seed}", Metadata={"seed": seed})
        if seed == "first":
            alias = take_snapshot(node, "past", "first")
            run_task(node, "past", "sos-fork=&target=past-fork")
            s3.delete_object(Bucket="past", Key="first")
    with workshop.recording(node, "history") as ask:
        ask("get", "past", "from=first&sos-diff=")
        for row in ask("root", "s3", "list_objects_v2", {"Bucket": alias})["Contents"]:
            assert "Body" in ask("root", "s3", "get_object", {"Bucket": alias, "Key": row["Key"]})


def _write_administrators(workshop: Workshop, node: TestNode) -> None:
    workshop.sos(node, "user", "create", "boss", "--no-key")
    workshop.sos(node, "user", "attach", "boss", "SOSAdministrator")
    key = aws_client(node, "iam").create_access_key(UserName="boss")["AccessKey"]
    ended = aws_client(node, "sts", key).get_session_token()["Credentials"]
    workshop.sos(node, "session", "delete", "boss", "--yes")
    with workshop.recording(node, "access") as ask:
        assert "User" in ask(
            _add_caller(workshop, "boss", key), "iam", "get_user", {"UserName": "people"}
        )
        assert (
            ask(_add_caller(workshop, "ended", ended), "s3", "list_buckets", {}) == "InvalidToken"
        )


def _write_website(workshop: Workshop, node: TestNode) -> None:
    """The bucket ``site`` has the snapshots ``private``, ``v1`` and ``v2``, and serves ``v2``."""
    s3 = s3_client(node)
    s3.create_bucket(Bucket="site")
    s3.delete_public_access_block(Bucket="site")
    reads = allow("s3:GetObject", "arn:aws:s3:::site/*", Principal="*")
    s3.put_bucket_policy(Bucket="site", Policy=policy(reads))
    s3.put_object(Bucket="site", Key="404.html", Body=b"missing")
    if workshop.since("0.8.0"):
        workshop.sos(node, "bucket", "drop-leading-slash", "enable", "site")
        s3.put_object(Bucket="site", Key="/moved", WebsiteRedirectLocation="/index.html")
        pair = workshop.sos(node, "user", "create", "ci", "--bucket=site", "--access=deploy")
        workshop.credentials["deployer"] = [pair["access_key"], pair["secret_key"]]
        with workshop.recording(node, "access") as ask:
            ask("deployer", "s3", "delete_bucket_policy", {"Bucket": "site"})
            assert "Body" in ask("root", "s3", "get_object", {"Bucket": "site", "Key": "/404.html"})
    for name in ("private", "v1", "v2"):
        s3.put_object(Bucket="site", Key="index.html", Body=name.encode())
        take_snapshot(node, "site", name)
        if name != "private":
            workshop.sos(node, "bucket", "website", "site", "--error=404.html", "--snapshot", name)
    s3.put_object(Bucket="site", Key="index.html", Body=b"draft")
