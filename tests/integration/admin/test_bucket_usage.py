"""The growth and the space of buckets on real nodes, and who may see them."""

import itertools
import struct
import time

import pytest

from sos.base.names.admin_actions import Admin
from sos.cluster.usage.layout import DAY_S, FILE_NAME
from tests.support.cluster.admin_requests import send
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.usage import start_and_await_save
from tests.support.console_client import ConsoleClient

NUMBERS = itertools.count()
FIRST_DAY = int(time.time()) // DAY_S
LIST_ALL = allow("s3:ListAllMyBuckets")
LARGE = [f"large-{number:02}" for number in range(12)]


def set_day(directory, day):
    """Set the nodes' clock to noon, and return the variable that names it."""
    path = directory / "clock"
    path.with_suffix(".new").write_text(str((FIRST_DAY + day + 0.5) * DAY_S - time.time()))
    path.with_suffix(".new").replace(path)
    return {"SOS_TEST_CLOCK_FILE": str(path)}


def restart_on_day(cluster, day):
    cluster.stop_node(cluster.nodes[0])
    set_day(cluster.directory, day)
    start_and_await_save(cluster)


def noon_ms(day):
    return pytest.approx((FIRST_DAY + day + 0.5) * DAY_S * 1000, abs=600_000, rel=0)


def fill(client, bucket, size, key="a"):
    client.s3("PUT", bucket)
    assert client.s3("PUT", bucket, key, body=bytes(size)).status == 200


def ranking(client, usage_range="month"):
    reply = client.api("GET", f"buckets/ranking?range={usage_range}")
    assert reply.status == 200, reply.body
    return reply.json


def growth(client, usage_range):
    return [(row["name"], row["growth_bytes"]) for row in ranking(client, usage_range)["growing"]]


def usage(client, name):
    return client.api("GET", f"buckets/usage?name={name}")


def await_saved(cluster, size):
    """Wait until each node's file has a bucket with one object of this size."""
    paths = [node.data / FILE_NAME for node in cluster.nodes]
    entry = struct.pack(">QQ", size, 1)
    cluster.wait(
        lambda: all(path.exists() and entry in path.read_bytes() for path in paths),
        "the counters are saved",
        deadline_s=60,
    )


def test_days_and_growth_across_restarts_and_a_recreated_bucket(tmp_path):
    with Cluster(tmp_path, count=1, environment=set_day(tmp_path, 0)) as cluster:
        start_and_await_save(cluster)
        root = ConsoleClient(cluster.nodes[0]).sign_in()
        for name, size in (("steady", 9000), ("logs", 100), ("reused", 7000), ("shrunk", 500)):
            fill(root, name, size)
        assert not usage(root, "logs").json["has_records"]
        assert growth(root, "hour")[0] == ("steady", 9000)

        restart_on_day(cluster, 2)
        fill(root.sign_in(), "logs", 200, key="b")
        assert usage(root, "logs").json["bytes"] == [100, None, 300]
        restart_on_day(cluster, 3)
        fill(root.sign_in(), "logs", 400, key="c")
        fill(root, "shrunk", 50)
        assert root.s3("DELETE", "reused", "a").status == root.s3("DELETE", "reused").status == 204
        fill(root, "reused", 5)

        days = usage(root, "logs").json
        assert days["start_ms"] == FIRST_DAY * DAY_S * 1000
        assert (days["bytes"], days["objects"]) == ([100, None, 300, 700], [1, None, 2, 3])
        reused = usage(root, "reused").json
        assert (reused["bytes"], reused["has_records"]) == ([5], False)
        assert growth(root, "hour") == [("logs", 400), ("reused", 5)]
        assert growth(root, "year")[:2] == [("steady", 9000), ("logs", 700)]
        hour = ranking(root, "hour")
        assert hour["since_ms"] == (FIRST_DAY + 3) * DAY_S * 1000
        assert hour["growing"][0]["growth_since_ms"] == noon_ms(2)
        largest = [(row["name"], row["growth_bytes"]) for row in hour["largest"]]
        assert largest == [("steady", 0), ("logs", 400), ("shrunk", -450), ("reused", 5)]

        cluster.stop_node(cluster.nodes[0])
        (cluster.nodes[0].data / FILE_NAME).unlink()
        cluster.start()
        assert usage(root.sign_in(), "logs").json["bytes"] == [700]
        assert ranking(root, "hour")["largest"][0]["growth_bytes"] is None


def test_bucket_that_a_fast_clock_dated_has_its_days_and_does_not_grow(tmp_path):
    with Cluster(tmp_path, count=1, environment=set_day(tmp_path, 400)) as cluster:
        start_and_await_save(cluster)
        root = ConsoleClient(cluster.nodes[0]).sign_in()
        fill(root, "logs", 100)
        restart_on_day(cluster, 0)
        restart_on_day(cluster, 1)
        assert growth(root.sign_in(), "hour") == []
        assert usage(root, "logs").json["bytes"] == [100, 100]


def test_node_that_lost_its_file_shows_what_its_peers_know(tmp_path):
    with Cluster(tmp_path, count=3, environment=set_day(tmp_path, 0)) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        root = ConsoleClient(node).sign_in()
        fill(root, "logs", 1234)
        await_saved(cluster, 1234)
        cluster.stop_node(node)
        (node.data / FILE_NAME).unlink()
        set_day(tmp_path, 1)
        cluster.start_node(node)
        cluster.wait_ready()
        fill(root.sign_in(), "logs", 66, key="b")
        assert usage(root, "logs").json["bytes"] == [1234, 1300]
        assert growth(root, "hour") == [("logs", 66)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("bucket-usage"), count=1) as running:
        running.start()
        yield running
        assert ".bug" not in running.nodes[0].log_path.read_text()


@pytest.fixture(scope="module")
def root(cluster):
    client = ConsoleClient(cluster.nodes[0]).sign_in()
    for position, name in enumerate(LARGE):
        fill(client, name, 90_000 - position)
    fill(client, "small", 10, key="team/a")
    return client


def as_user(root, *statements):
    return ConsoleClient(root.node).sign_in(**root.new_user(f"u{next(NUMBERS)}", *statements))


def listing(bucket, **fields):
    return allow("s3:ListBucket", f"arn:aws:s3:::{bucket}", **fields)


def ranked_names(client):
    found = ranking(client)
    names = [row["name"] for row in found["largest"]]
    assert [row["name"] for row in found["growing"]] == names  # All buckets are new.
    return names


def test_space_agrees_with_the_bucket_list(cluster, root):
    s3 = s3_client(root.node)
    s3.create_bucket(Bucket="mixed")
    s3.put_object(Bucket="mixed", Key="gone", Body=bytes(1000))
    assert root.s3("PUT", "mixed", query="sos-snapshots&name=before").status == 200
    s3.delete_object(Bucket="mixed", Key="gone")
    s3.put_bucket_versioning(Bucket="mixed", VersioningConfiguration={"Status": "Enabled"})
    for size in (200, 30):
        s3.put_object(Bucket="mixed", Key="a", Body=bytes(size))
    upload = s3.create_multipart_upload(Bucket="mixed", Key="b")["UploadId"]
    s3.upload_part(Bucket="mixed", Key="b", UploadId=upload, PartNumber=1, Body=bytes(4))
    assert root.s3("POST", "mixed", query="sos-fork&target=fork&snapshot=before").status < 300
    cluster.wait(lambda: usage(root, "fork").status == 200, "the fork exists")

    expected = {"objects": 1, "versions": 1, "bytes": 230, "uploads": 1, "upload_bytes": 4}
    space = usage(root, "mixed").json["space"]
    assert space == expected | {"history_bytes_max": 1000, "is_counting": False}
    shown = run_json(root.node, "bucket", "show", "mixed")
    assert {field: shown[field] for field in expected} == expected
    assert shown["retained_bytes"] == 1000
    assert usage(root, "fork").json["bytes"] == [1000]

    lister = as_user(root, listing("mixed"))
    assert usage(lister, "mixed").json["space"] == space | {"history_bytes_max": None}
    assert usage(as_user(root, allow(["s3:*", "sos:*"])), "mixed").json["space"] == space


def test_ranking_is_built_after_filtering(root):
    assert ranked_names(root) == LARGE[:10]
    for client in (
        as_user(root, listing("small")),
        as_user(root, LIST_ALL, listing("small")),
        ConsoleClient(root.node).sign_in(**root.new_key(buckets=["small"])),
    ):
        assert ranked_names(client) == ["small"]
        assert usage(client, "small").json["bytes"] == [10]
        assert usage(client, LARGE[0]).status == 403


@pytest.mark.parametrize(
    "statements",
    [
        [LIST_ALL],
        [allow("admin:ServerInfo")],
        [allow(Admin.CLUSTER)],
        [LIST_ALL, listing("*", Condition={"StringLike": {"s3:prefix": "team/*"}})],
        [LIST_ALL, listing("*", Condition={"StringEquals": {"s3:delimiter": "/"}})],
        [allow("s3:*"), listing("*", Effect="Deny")],
        [allow(list(Admin)), listing("*", Effect="Deny")],
    ],
    ids=["names", "status", "cluster", "prefix", "top-folder", "deny", "administrator-deny"],
)
def test_user_who_may_not_list_a_whole_bucket_learns_nothing(root, statements):
    client = as_user(root, *statements)
    assert ranked_names(client) == []
    assert usage(client, "small").status == 403


def test_key_limited_to_a_prefix_learns_nothing(root):
    client = ConsoleClient(root.node).sign_in(**root.new_key(buckets=["small"], prefixes=["team/"]))
    assert ranked_names(client) == []
    assert usage(client, "small").status == 403


def test_grant_by_wildcard_reveals_no_name(root):
    assert ranked_names(as_user(root, listing("*"))) == []


def test_other_account_sees_only_its_own_buckets(root):
    run_json(root.node, "account", "create", "tenant")
    key = run_json(root.node, "key", "create", "--account", "tenant")
    tenant = ConsoleClient(root.node).sign_in(
        access_key=key["access_key"], secret_key=key["secret_key"]
    )
    assert ranked_names(tenant) == []
    fill(tenant, "theirs", 3)
    assert ranked_names(tenant) == ["theirs"]
    assert usage(tenant, "small").status == 403
    assert usage(as_user(root, allow("s3:*")), "theirs").status == 403
    assert usage(root, "theirs").json["bytes"] == [3]


def test_deny_in_a_bucket_policy_hides_that_bucket_from_users_and_administrators(root):
    s3 = s3_client(root.node)
    s3.put_bucket_policy(
        Bucket=LARGE[0], Policy=policy(listing(LARGE[0], Effect="Deny", Principal="*"))
    )
    try:
        key = root.new_user("administrator", allow(Admin.BUCKETS))
        for client in (ConsoleClient(root.node).sign_in(**key), as_user(root, allow("s3:*"))):
            assert ranked_names(client) == LARGE[1:11]
            assert usage(client, LARGE[0]).status == 403
        assert send(root, key, "GET", "/buckets/usage", {"name": LARGE[0]}).status == 403
        assert send(root, key, "GET", "/buckets/usage", {"name": "small"}).body["bytes"] == [10]
        largest = send(root, key, "GET", "/buckets/ranking").body["largest"]
        assert [row["name"] for row in largest] == LARGE[1:11]
    finally:
        s3.delete_bucket_policy(Bucket=LARGE[0])


@pytest.mark.parametrize("path", ["/buckets/ranking", "/buckets/usage"])
def test_admin_routes_need_the_administrator_action(root, path):
    key = root.new_user(f"u{next(NUMBERS)}", allow(["s3:*", "admin:ServerInfo"]))
    assert send(root, key, "GET", path).status == 403


def test_bad_questions_are_refused(root):
    for client in (root, as_user(root, allow("s3:*"))):
        assert client.api("GET", "buckets/ranking?range=week").status == 400
        assert usage(client, "").status == usage(client, "x" * 600).status == 400
        assert usage(client, "missing").status == usage(client, "%C3%BC%00").status == 404
    assert ConsoleClient(root.node).api("GET", "buckets/ranking").status == 401
