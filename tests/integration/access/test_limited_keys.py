"""Limited access keys, accounts and public buckets, created online and used on every node."""

import http.client
import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster.access_keys import ROOT, client, create_key, key_command
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_process as sos
from tests.support.s3.boto3_calls import denied


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        running.start()
        root = client(running, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
        for bucket in ("one", "two"):
            root.create_bucket(Bucket=bucket)
            for key in ("in/a", "in/b", "out/a"):
                root.put_object(Bucket=bucket, Key=key, Body=key.encode())
        yield running


def test_key_is_limited_to_its_bucket_and_prefix(cluster: Cluster) -> None:
    """The key works on other nodes at once, and only for its bucket and prefix."""
    keys = create_key(cluster, "--bucket", "one", "--prefix", "in/")
    s3 = client(cluster, 1, *keys)

    assert s3.get_object(Bucket="one", Key="in/a")["Body"].read() == b"in/a"
    s3.put_object(Bucket="one", Key="in/new", Body=b"x")
    assert [one["Name"] for one in s3.list_buckets()["Buckets"]] == ["one"]
    listed = s3.list_objects_v2(Bucket="one", Prefix="in/")["Contents"]
    assert [one["Key"] for one in listed] == ["in/a", "in/b", "in/new"]
    for call, arguments in (
        (s3.get_object, {"Bucket": "one", "Key": "out/a"}),
        (s3.get_object, {"Bucket": "two", "Key": "in/a"}),
        (s3.get_object, {"Bucket": "one", "Key": "out/absent"}),
        (s3.list_objects_v2, {"Bucket": "one"}),
        (s3.put_object, {"Bucket": "one", "Key": "out/x", "Body": b""}),
        (s3.copy_object, {"Bucket": "one", "Key": "in/c", "CopySource": "two/in/a"}),
        (s3.copy_object, {"Bucket": "one", "Key": "in/c", "CopySource": "one/out/a"}),
        (s3.create_multipart_upload, {"Bucket": "two", "Key": "in/a"}),
        (s3.delete_bucket, {"Bucket": "one"}),
        (s3.create_bucket, {"Bucket": "three"}),
    ):
        assert denied(call, **arguments) == "AccessDenied"
    response = s3.delete_objects(
        Bucket="one", Delete={"Objects": [{"Key": "in/new"}, {"Key": "out/a"}]}
    )
    assert [one["Key"] for one in response["Deleted"]] == ["in/new"]
    assert [(one["Key"], one["Code"]) for one in response["Errors"]] == [("out/a", "AccessDenied")]
    root = client(cluster, 2, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
    assert root.get_object(Bucket="one", Key="out/a")["Body"].read() == b"out/a"
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "one", "Key": "out/a"})
    assert "X-Amz-Credential" in url


def test_read_only_key_cannot_write(cluster: Cluster) -> None:
    """The key can read and list everything, and can change nothing."""
    s3 = client(cluster, 2, *create_key(cluster, "--read-only", "--name", "reports"))

    assert s3.get_object(Bucket="two", Key="out/a")["Body"].read() == b"out/a"
    assert s3.list_objects_v2(Bucket="two")["KeyCount"] == 3
    for call, arguments in (
        (s3.put_object, {"Bucket": "two", "Key": "k", "Body": b""}),
        (s3.delete_object, {"Bucket": "two", "Key": "in/a"}),
        (s3.delete_objects, {"Bucket": "two", "Delete": {"Objects": [{"Key": "in/a"}]}}),
        (s3.put_object_tagging, {"Bucket": "two", "Key": "in/a", "Tagging": {"TagSet": []}}),
        (s3.create_multipart_upload, {"Bucket": "two", "Key": "k"}),
        (
            s3.put_bucket_versioning,
            {"Bucket": "two", "VersioningConfiguration": {"Status": "Enabled"}},
        ),
    ):
        assert denied(call, **arguments) == "AccessDenied"
    (row,) = [row for row in key_command(cluster, 1, "list") if row["name"] == "reports"]
    assert (row["read_only"], row["buckets"], row["prefixes"]) == (True, [], [])


def test_rotation_keeps_the_limits(cluster: Cluster) -> None:
    """Rotation adds a key with the same limits. --revoke disables the old key on every node."""
    old = create_key(cluster, "--read-only", "--bucket", "one")
    first = key_command(cluster, 1, "rotate", old[0])
    second = key_command(cluster, 2, "rotate", "--revoke", old[0])

    for document in (first, second):
        s3 = client(cluster, 0, document["access_key"], document["secret_key"])
        assert s3.get_object(Bucket="one", Key="in/a")["Body"].read() == b"in/a"
        assert denied(s3.put_object, Bucket="one", Key="k", Body=b"") == "AccessDenied"
        assert denied(s3.list_objects_v2, Bucket="two") == "AccessDenied"
    for node in range(3):
        revoked = client(cluster, node, *old)
        assert denied(revoked.get_object, Bucket="one", Key="in/a") == "InvalidAccessKeyId"
        assert denied(revoked.put_object, Bucket="one", Key="in/a", Body=b"") in (
            "InvalidAccessKeyId",
            "AccessDenied",
        )


# --- accounts and public buckets ------------------------------------------------------------------
def account_key(cluster: Cluster, name: str, node: int = 0) -> tuple[dict[str, str], Any]:
    """Create an account through ``node``. Returns it and a client that uses the next node."""
    admin = f"127.0.0.1:{cluster.nodes[node].admin_port}"
    done = sos(["account", "create", name, "--admin", admin, "--json"], **ROOT)
    assert done.returncode == 0, done.stderr
    account: dict[str, str] = json.loads(done.stdout)
    return account, client(cluster, (node + 1) % 3, *create_key(cluster, "--account", name))


def allow(bucket: str, **more: Any) -> str:
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:GetObject", "s3:PutObject"],
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


def fetch(cluster: Cluster, node: int, path: str, data: bytes | None = None) -> tuple[int, bytes]:
    """Send an anonymous GET, or an anonymous PUT if ``data`` is given."""
    port = cluster.nodes[node].s3_port
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("GET" if data is None else "PUT", path, body=data)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def test_accounts_own_buckets(cluster: Cluster) -> None:
    """No other account, not even root, can access a bucket unless a policy allows it."""
    root = client(cluster, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
    team, s3 = account_key(cluster, "team")
    _, other = account_key(cluster, "other", node=1)
    assert account_key(cluster, "team", node=2)[0] == team, "creating an account must be idempotent"

    s3.create_bucket(Bucket="teams")
    s3.put_object(Bucket="teams", Key="k", Body=b"x")
    assert [one["Name"] for one in s3.list_buckets()["Buckets"]] == ["teams"]
    assert s3.list_buckets()["Owner"]["ID"] == team["canonical_id"]
    assert "teams" not in [one["Name"] for one in root.list_buckets()["Buckets"]]
    assert denied(other.create_bucket, Bucket="teams") == "BucketAlreadyExists"
    for outsider in (root, other):
        for call, arguments in (
            (outsider.get_object, {"Bucket": "teams", "Key": "k"}),
            (outsider.list_objects_v2, {"Bucket": "teams"}),
            (outsider.put_object, {"Bucket": "teams", "Key": "k", "Body": b""}),
            (outsider.delete_object, {"Bucket": "teams", "Key": "k"}),
            (outsider.delete_bucket, {"Bucket": "teams"}),
            (outsider.copy_object, {"Bucket": "one", "Key": "c", "CopySource": "teams/k"}),
            (outsider.put_bucket_policy, {"Bucket": "teams", "Policy": allow("teams")}),
        ):
            assert denied(call, **arguments) == "AccessDenied", call
    number = {"AWS": team["number"]}
    root.put_bucket_policy(Bucket="one", Policy=allow("one", Principal=number))
    assert s3.get_object(Bucket="one", Key="in/a")["Body"].read() == b"in/a"
    s3.copy_object(Bucket="teams", Key="copied", CopySource="one/in/a")
    assert denied(other.get_object, Bucket="one", Key="in/a") == "AccessDenied"
    root.delete_bucket_policy(Bucket="one")
    assert denied(s3.copy_object, Bucket="teams", Key="c", CopySource="one/in/a") == "AccessDenied"


def test_grants_between_accounts(cluster: Cluster) -> None:
    """An ACL grants exactly its permissions on every node, and the writer of an object owns it."""
    root = client(cluster, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
    me = root.list_buckets()["Owner"]["ID"]
    friend, s3 = account_key(cluster, "friend")
    _, other = account_key(cluster, "other", node=1)
    root.create_bucket(Bucket="shared", ObjectOwnership="ObjectWriter")
    root.put_object(Bucket="shared", Key="k", Body=b"x")
    grants = [
        {"Grantee": {"Type": "CanonicalUser", "ID": each}, "Permission": permission}
        for each, permission in ((me, "FULL_CONTROL"), (friend["canonical_id"], "READ"))
    ]

    assert denied(s3.get_object, Bucket="shared", Key="k") == "AccessDenied"
    acl = {"Owner": {"ID": me}, "Grants": grants}
    root.put_object_acl(Bucket="shared", Key="k", AccessControlPolicy=acl)
    assert s3.get_object(Bucket="shared", Key="k")["Body"].read() == b"x"
    assert root.get_object_acl(Bucket="shared", Key="k")["Grants"] == grants
    assert denied(s3.get_object_acl, Bucket="shared", Key="k") == "AccessDenied"
    assert denied(other.get_object, Bucket="shared", Key="k") == "AccessDenied"
    assert denied(s3.put_object, Bucket="shared", Key="new", Body=b"") == "AccessDenied"

    root.put_bucket_acl(Bucket="shared", GrantWrite=f"id={friend['canonical_id']}")
    s3.put_object(Bucket="shared", Key="new", Body=b"n", GrantRead=f"id={me}")
    assert root.get_object(Bucket="shared", Key="new")["Body"].read() == b"n"
    assert denied(root.get_object_acl, Bucket="shared", Key="new") == "AccessDenied"
    s3.put_object_acl(Bucket="shared", Key="new", ACL="private")
    owners = {"k": me, "new": friend["canonical_id"]}
    for entries in (
        root.list_objects(Bucket="shared")["Contents"],
        root.list_objects_v2(Bucket="shared", FetchOwner=True)["Contents"],
        root.list_object_versions(Bucket="shared")["Versions"],
    ):
        assert {entry["Key"]: entry["Owner"]["ID"] for entry in entries} == owners
    assert denied(root.get_object, Bucket="shared", Key="new") == "AccessDenied"
    s3.put_object(Bucket="shared", Key="new", Body=b"n", ACL="bucket-owner-full-control")
    assert len(root.get_object_acl(Bucket="shared", Key="new")["Grants"]) == 2
    assert denied(other.put_object, Bucket="shared", Key="new", Body=b"") == "AccessDenied"


def test_revocation_takes_effect_on_every_node_at_once(cluster: Cluster) -> None:
    """P2 for permissions: a revoked grant stops working on every node at once.

    The grant allows no further write, and no read of data that was written after the revocation.
    """
    root = client(cluster, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
    root.create_bucket(Bucket="window")
    root.delete_public_access_block(Bucket="window")
    stop = threading.Event()
    seen: dict[int, set[tuple[int, bytes]]] = {node: set() for node in range(3)}
    errors: list[str] = []

    def read_loop(node: int) -> None:
        while not stop.is_set():
            seen[node].add(fetch(cluster, node, "/window/k"))

    def write_loop(node: int) -> None:
        while not stop.is_set():
            status, _ = fetch(cluster, node, "/window/k", b"by nobody")
            if status not in (200, 403):
                errors.append(f"PUT {status}")

    threads = [threading.Thread(target=read_loop, args=(node,)) for node in range(3)]
    threads.append(threading.Thread(target=write_loop, args=(1,)))
    for thread in threads:
        thread.start()
    try:
        for iteration in range(5):
            s3 = client(cluster, iteration % 3, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
            s3.put_object(Bucket="window", Key="k", Body=b"for all")
            s3.put_bucket_policy(Bucket="window", Policy=allow("window"))
            for node in range(3):
                assert fetch(cluster, node, "/window/k")[0] == 200
            s3.delete_bucket_policy(Bucket="window")
            s3.put_object(Bucket="window", Key="k", Body=b"secret")
            for node in range(3):
                assert fetch(cluster, node, "/window/k")[0] == 403
                assert fetch(cluster, node, "/window/k", b"by nobody")[0] == 403
            assert s3.get_object(Bucket="window", Key="k")["Body"].read() == b"secret"
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    for responses in seen.values():
        assert b"secret" not in {body for _, body in responses}
        assert {status for status, _ in responses} == {200, 403}
    assert errors == []


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["rotate", "NOSUCHKEY"], "no such access key"),
        (["rotate", ROOT_ACCESS_KEY], "no such access key that can be rotated"),
        (["create", "--name", "x" * 65], "a name has at most 64"),
        (["create", "--account", "nobody"], "there is no account nobody"),
    ],
)
def test_refusals_are_one_line(cluster: Cluster, arguments: list[str], expected: str) -> None:
    """Every error is one line that states the cause."""
    admin = f"127.0.0.1:{cluster.nodes[0].admin_port}"
    done = sos(["key", *arguments, "--admin", admin], **ROOT)
    assert done.returncode != 0
    assert expected in done.stderr
    assert done.stderr.count("\n") == 1
