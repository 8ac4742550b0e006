"""`sos bucket changes` against real nodes, and the feed after trimming, restores and recovery."""

import json

import pytest

from tests.support.cluster.membership import address_of
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import catalog_view, metric, request
from tests.support.cluster.operator import post, refusal, run, run_json, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("feeds"), count=1) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


def changes(node, *words):
    return run_json(node, "bucket", "changes", *words)


def with_feed(node, bucket, keep="1h"):
    run_json(node, "bucket", "create", bucket)
    changes(node, "enable", bucket, "--keep", keep)
    return s3_client(node)


def poll(node, bucket, after=None):
    query = "sos-changes=" if after is None else f"after={after}&sos-changes="
    return request(node, "GET", f"/{bucket}", query=query)


def read(node, bucket):
    page = json.loads(poll(node, bucket).body)
    return [(event["type"], event["key"]) for event in page["events"]], page["cursor"]


def test_enable_status_and_disable(node):
    s3 = s3_client(node)
    s3.create_bucket(Bucket="shown")
    assert changes(node, "disable", "shown")["keep_s"] is None
    assert changes(node, "enable", "shown")["keep_s"] == 7 * 86400
    changes(node, "enable", "shown", "--keep", "36h")
    assert changes(node, "enable", "shown")["keep_s"] == 36 * 3600
    assert "no events" in run(node, "bucket", "changes", "show", "shown").stdout

    s3.put_object(Bucket="shown", Key="a")
    s3.put_object_tagging(Bucket="shown", Key="a", Tagging={"TagSet": [{"Key": "t", "Value": ""}]})
    s3.delete_object_tagging(Bucket="shown", Key="a")
    s3.delete_objects(Bucket="shown", Delete={"Objects": [{"Key": "a"}]})

    assert [kind for kind, _ in read(node, "shown")[0]] == ["created", *["tagged"] * 2, "deleted"]
    feed = changes(node, "show", "shown")
    assert feed["is_enabled"]
    assert "2000" < feed["oldest_event"] <= feed["newest_event"]
    assert {"name": "shown", **run_json(node, "bucket", "show", "shown")["changes"]} == feed
    assert "enabled, keeps events for 1d12h" in run(node, "bucket", "show", "shown").stdout
    assert metric(node, 'sos_feed_keep_seconds{bucket="shown"') == 36 * 3600
    assert metric(node, 'sos_feed_newest_event_timestamp_seconds{bucket="shown"') > 1e9
    assert run(node, "bucket", "changes", "disable", "shown").stdout.endswith(": disabled\n")
    assert poll(node, "shown").status == 404


def test_bad_input_is_refused(node):
    for verb in ("enable", "disable", "show"):
        assert "no bucket absent" in refusal(node, "bucket", "changes", verb, "absent")
    for keep in ("0s", "7", "-1d", "101y"):
        assert "duration" in refusal(node, "bucket", "changes", "enable", "abc", "--keep", keep)
    for keep_s in (0, 1 << 40, "7d"):
        assert post(node, "/buckets/changes/enable", name="abc", keep_s=keep_s).status == 400


def test_leader_trims_old_events_and_those_of_a_deleted_bucket(cluster, node):
    s3 = with_feed(node, "brief", "1s")
    _, cursor = read(node, "brief")
    s3.put_object(Bucket="brief", Key="a")
    cluster.wait(lambda: poll(node, "brief", cursor).status == 410, "the cursor expires")

    changes(node, "enable", "brief", "--keep", "1h")
    s3.put_object(Bucket="brief", Key="b")
    with catalog_view(node) as view:
        bucket_id = view.bucket("brief").bucket_id
    run_json(node, "bucket", "delete", "brief", "--force")

    def is_empty():
        with catalog_view(node) as view:
            return not view.event_positions(bucket_id, 1)

    cluster.wait(is_empty, "the events are deleted")


def test_cursors_expire_after_a_restore(node, tmp_path):
    with_feed(node, "kept").put_object(Bucket="kept", Key="a")
    events, cursor = read(node, "kept")
    backup = tmp_path / "backup"
    back_up(node, backup)

    result = sos_json("restore", backup, "--bucket", "kept", "--into", "again", *admin_of(node))
    assert result["omitted"] == []
    assert (changes(node, "show", "again")["keep_s"], read(node, "again")[0]) == (3600, [])

    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", count=1) as restored:
        (new,) = restored.nodes
        sos_json("restore", backup, "--data", new.data)
        new.origin = ("--listen", address_of(new))
        restored.start()
        assert poll(new, "kept", cursor).status == 410
        s3_client(new).put_object(Bucket="kept", Key="b")
        assert read(new, "kept")[0] == [*events, ("created", "b")]
        assert restored.stop_node(new) == 0
        assert sos("verify", new.data).returncode == 0


def test_cursors_expire_after_a_recovery(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        cluster.start()
        survivor, lost = cluster.nodes
        with_feed(survivor, "kept").put_object(Bucket="kept", Key="a")
        _, cursor = read(lost, "kept")
        assert poll(survivor, "kept", cursor).status == 200
        for node in cluster.nodes:
            assert cluster.stop_node(node) == 0

        assert sos("recover", survivor.data, "--only", survivor.name, "--yes").returncode == 0
        cluster.start_node(survivor)
        cluster.wait_ready([survivor])
        s3_client(survivor).put_object(Bucket="kept", Key="b")

        assert poll(survivor, "kept", cursor).status == 410
        assert read(survivor, "kept")[0] == [("created", "a"), ("created", "b")]
