"""``?sos-changes`` and ListenBucketNotification, on the leader and on followers."""

import itertools
import json
import re
import resource
import urllib.request
from contextlib import ExitStack, closing

import pytest

from tests.support.cluster.access_keys import ROOT as ROOT_ENVIRONMENT
from tests.support.cluster.access_keys import client, create_key
from tests.support.cluster.feed_consumers import ALL_EVENTS, Call
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import ROOT
from tests.support.cluster.operator import run_process as sos
from tests.support.s3.load_client import Credentials

_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), flags=["--gateways", "1"]) as running:
        running.start()
        yield running


@pytest.fixture(scope="module")
def s3(cluster):
    with closing(client(cluster, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)) as s3:
        yield s3


@pytest.fixture
def follower(cluster):
    leader = cluster.leader()
    return next(node for node in reversed(cluster.nodes) if node is not leader)


@pytest.fixture
def plain_bucket(s3):
    name = f"feed-{next(_NUMBERS)}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def bucket(cluster, plain_bucket):
    set_feed(cluster, "enable", plain_bucket)
    return plain_bucket


def operate(cluster, *words):
    admin = f"127.0.0.1:{cluster.nodes[0].admin_port}"
    done = sos([*words, "--admin", admin], **ROOT_ENVIRONMENT)
    assert done.returncode == 0, done.stderr


def set_feed(cluster, verb, bucket):
    operate(cluster, "bucket", "changes", verb, bucket)


def poll(node, bucket, credentials=ROOT, **parameters):
    return Call(node, bucket, [("sos-changes", ""), *parameters.items()], credentials)


def changes(node, bucket, credentials=ROOT, **parameters):
    return poll(node, bucket, credentials, **parameters).result()


def keys_of(page):
    return [event["key"] for event in page["events"]]


def limited_key(cluster, *arguments):
    access_key, secret_key = create_key(cluster, *arguments)
    return Credentials(access_key=access_key, secret_key=secret_key)


def metric(node, name):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as answer:
        values = re.findall(rf"^{name}.* (\S+)$", answer.read().decode(), re.MULTILINE)
    return sum(map(float, values)) if values else None


def await_waiters(cluster, node, count):
    cluster.wait(lambda: metric(node, "sos_s3_waiting_requests") == count, f"{count} requests wait")


# --- pages ----------------------------------------------------------------------------------------
def test_events_describe_each_change_in_order(s3, follower, bucket):
    etag = s3.put_object(Bucket=bucket, Key='ключ "1"\n', Body=b"abc")["ETag"]
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_object_tagging(Bucket=bucket, Key='ключ "1"\n', Tagging=tags)
    s3.delete_object(Bucket=bucket, Key='ключ "1"\n')

    page = changes(follower, bucket)

    created, tagged, deleted = page["events"]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}Z", created.pop("time"))
    assert keys_of(changes(follower, bucket, after=created.pop("cursor"))) == ['ключ "1"\n'] * 2
    version = {"version_id": None, "etag": etag, "size": 3}
    assert created == version | {
        "type": "created",
        "key": 'ключ "1"\n',
        "delete_marker": False,
        "permanent": False,
        "current": version,
        "transaction": None,
    }
    assert tagged["type"] == "tagged"
    assert (deleted["type"], deleted["permanent"], deleted["current"]) == ("deleted", True, None)
    assert (page["cursor"], page["more"]) == (deleted["cursor"], False)


def test_removing_a_delete_marker_names_the_version_that_returns(s3, follower, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)

    events = changes(follower, bucket)["events"]

    assert [(e["version_id"], e["delete_marker"], e["permanent"]) for e in events] == [
        (version, False, False),
        (marker, True, False),
        (marker, True, True),
    ]
    assert (events[1]["current"], events[2]["current"]["version_id"]) == (None, version)


def test_a_fresh_cursor_continues_on_every_other_node(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="before", Body=b"")
    page = changes(cluster.nodes[0], bucket, after="now")
    assert page["events"] == []
    for number, node in enumerate(cluster.nodes * 3):
        s3.put_object(Bucket=bucket, Key=f"k{number}", Body=b"")
        page = changes(node, bucket, after=page["cursor"])
        assert keys_of(page) == [f"k{number}"]


def test_limit_and_prefix_select_events(s3, follower, bucket):
    for key in ("a/1", "b/1", "a/2", "a/3"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    first = changes(follower, bucket, prefix="a/", limit=2)
    second = changes(follower, bucket, prefix="a/", limit=2, after=first["cursor"])
    assert (keys_of(first), first["more"]) == (["a/1", "a/2"], True)
    assert (keys_of(second), second["more"]) == (["a/3"], False)


def test_invalid_parameters_are_refused(follower, bucket):
    invalid = {
        "after": ("", "x", "0" * 50),
        "wait": ("", "-1", "nan", "61", "1e1", "9" * 400),
        "limit": ("0", "-1", "x"),
        "delimiter": ("/",),
        "max-keys": ("1",),
    }
    for name, texts in invalid.items():
        for text in texts:
            assert changes(follower, bucket, **{name: text}) == (400, "InvalidArgument"), name
    for pair in (("events", "s3:Nothing"), ("events", "")):
        assert Call(follower, bucket, [pair]).result() == (400, "InvalidArgument")
    assert changes(follower, "no-such-bucket") == (404, "NoSuchBucket")


# --- waiting --------------------------------------------------------------------------------------
def test_waiters_on_every_node_get_the_first_event_under_their_prefix(cluster, s3, bucket):
    calls = [poll(node, bucket, prefix="in/", wait=60) for node in cluster.nodes]
    for node in cluster.nodes:
        await_waiters(cluster, node, 1)
    s3.put_object(Bucket=bucket, Key="out/a", Body=b"")
    s3.put_object(Bucket=bucket, Key="in/a", Body=b"")
    assert [keys_of(call.result()) for call in calls] == [["in/a"]] * 3


def test_a_wait_ends_with_a_cursor_past_the_other_events(cluster, s3, follower, bucket):
    s3.put_object(Bucket=bucket, Key="out/a", Body=b"")
    page = changes(follower, bucket, prefix="in/", wait="0.2")
    assert page == {"events": [], "cursor": changes(follower, bucket)["cursor"], "more": False}


def test_disabling_the_feed_ends_a_wait_and_expires_cursors(cluster, s3, follower, bucket):
    cursor = changes(follower, bucket)["cursor"]
    call = poll(follower, bucket, wait=60)
    await_waiters(cluster, follower, 1)
    set_feed(cluster, "disable", bucket)
    assert call.result() == (404, "ChangeFeedNotEnabled")
    set_feed(cluster, "enable", bucket)
    assert changes(follower, bucket, after=cursor) == (410, "CursorExpired")

    call = poll(follower, bucket, wait=60)
    await_waiters(cluster, follower, 1)
    s3.delete_bucket(Bucket=bucket)
    assert call.result() == (404, "NoSuchBucket")


def test_many_waiters_leave_with_their_clients(cluster, s3, follower, bucket):
    count = min(1000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 8)
    with ExitStack() as stack:
        calls = [
            stack.enter_context(closing(poll(follower, bucket, prefix=f"{number}/", wait=60)))
            for number in range(count)
        ]
        await_waiters(cluster, follower, count)
        s3.put_object(Bucket=bucket, Key="7/a", Body=b"")
        assert keys_of(calls[7].result()) == ["7/a"]
        await_waiters(cluster, follower, count - 1)
    await_waiters(cluster, follower, 0)


def test_waiters_past_the_limit_are_refused_and_other_requests_go_on(cluster, follower, bucket):
    (gateway,) = (pid for name, pid in follower.children().items() if "gateway" in name)
    before = resource.prlimit(gateway, resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        resource.prlimit(gateway, resource.RLIMIT_NOFILE, (400, before[1]))
        stack.callback(resource.prlimit, gateway, resource.RLIMIT_NOFILE, before)
        for _ in range(100):
            stack.enter_context(closing(poll(follower, bucket, wait=60)))
        await_waiters(cluster, follower, 100)
        assert changes(follower, bucket, wait=60) == (503, "SlowDown")
        assert Call(follower, bucket, ALL_EVENTS).result() == (503, "SlowDown")
        assert changes(follower, bucket)["events"] == []
    await_waiters(cluster, follower, 0)


# --- permissions ----------------------------------------------------------------------------------
def test_a_key_with_a_prefix_reads_only_that_prefix(cluster, s3, follower, bucket):
    key = limited_key(cluster, "--bucket", bucket, "--prefix", "in/")
    for name in ("in/a", "out/a"):
        s3.put_object(Bucket=bucket, Key=name, Body=b"")
    assert keys_of(changes(follower, bucket, key, prefix="in/")) == ["in/a"]
    assert changes(follower, bucket, key) == (403, "AccessDenied")
    assert changes(follower, bucket, key, prefix="out/") == (403, "AccessDenied")
    assert Call(follower, bucket, ALL_EVENTS, key).result() == (403, "AccessDenied")


def test_a_policy_on_the_prefix_applies_also_to_a_waiting_request(cluster, s3, follower, bucket):
    def allow_only(prefix):
        statement = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:ListBucket",
            "Resource": f"arn:aws:s3:::{bucket}",
            "Condition": {"StringNotLike": {"s3:prefix": f"{prefix}*"}},
        }
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))

    allow_only("in/")
    assert changes(follower, bucket) == (403, "AccessDenied")
    call = poll(follower, bucket, prefix="in/", wait=60)
    await_waiters(cluster, follower, 1)
    allow_only("other/")
    s3.put_object(Bucket=bucket, Key="in/secret", Body=b"")
    assert call.result() == (403, "AccessDenied")


def test_a_revoked_key_sees_no_later_event(cluster, s3, follower, bucket):
    key = limited_key(cluster, "--read-only")
    call = poll(follower, bucket, key, wait=60)
    with closing(Call(follower, bucket, ALL_EVENTS, key)) as listener:
        records = listener.records()
        await_waiters(cluster, follower, 2)
        operate(cluster, "key", "delete", key.access_key)
        s3.put_object(Bucket=bucket, Key="secret", Body=b"")
        assert call.result() == (403, "InvalidAccessKeyId")
        assert list(records) == []


# --- listeners ------------------------------------------------------------------------------------
def test_a_listener_turns_recording_on_and_gets_its_events(s3, follower, plain_bucket):
    bucket = plain_bucket
    assert changes(follower, bucket) == (404, "ChangeFeedNotEnabled")
    filters = [("events", "s3:ObjectCreated:*"), ("prefix", "in/"), ("suffix", ".jpg")]
    with closing(Call(follower, bucket, filters)) as listener:
        records = listener.records()
        for key in ("in/a.txt", "out/a.jpg", "in/a b.jpg"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"abc")
        s3.delete_object(Bucket=bucket, Key="in/a b.jpg")
        s3.copy_object(Bucket=bucket, Key="in/c.jpg", CopySource=f"{bucket}/out/a.jpg")
        seen = [(r["eventName"], r["s3"]["object"]["key"]) for r in itertools.islice(records, 2)]
    assert seen == [("s3:ObjectCreated:Put", "in/a b.jpg"), ("s3:ObjectCreated:Copy", "in/c.jpg")]


def test_an_idle_listener_gets_keep_alive_lines(follower, plain_bucket):
    with closing(Call(follower, plain_bucket, [*ALL_EVENTS, ("ping", 1)])) as listener:
        listener.response.begin()
        assert list(itertools.islice(listener.response, 2)) == [b'{"Records":[]}\n'] * 2


# --- restarts -------------------------------------------------------------------------------------
def test_a_shutdown_answers_its_waiters_and_others_survive_the_failover(cluster, follower, bucket):
    leader = cluster.leader()
    ending, surviving = poll(leader, bucket, wait=60), poll(follower, bucket, wait=60)
    with closing(Call(leader, bucket, ALL_EVENTS)) as listener:
        records = listener.records()
        await_waiters(cluster, leader, 2)
        await_waiters(cluster, follower, 1)
        assert cluster.stop_node(leader) == 0
        assert (keys_of(ending.result()), list(records)) == ([], [])
    cluster.start_node(leader)
    cluster.wait_ready()
    with closing(client(cluster, 0, ROOT_ACCESS_KEY, ROOT_SECRET_KEY)) as s3:
        s3.put_object(Bucket=bucket, Key="after", Body=b"")
    assert keys_of(surviving.result()) == ["after"]
