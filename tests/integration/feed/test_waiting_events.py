"""Events that wait when their bucket is deleted or its rules change, on one real node."""

import itertools
import time
from contextlib import closing

import pytest
import urllib3

from sos.base.features import LEVEL, LEVEL_TRUSTED_TIME
from sos.client import Client
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import metric, until
from tests.support.cluster.operator import run, run_json, s3_client, succeed
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import back_up, sos
from tests.support.cluster.webhooks import DEADLINE_S, Receiver, notify, wait_for_status
from tests.support.release.upgrades import stop, wait_level

NUMBERS = itertools.count()
PUT, POST, DELETE = "ObjectCreated:Put", "ObjectCreated:Post", "ObjectRemoved:Delete"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("waiting"), count=1) as cluster:
        cluster.start()
        wait_level(cluster.nodes[0], LEVEL)
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def s3(node):
    with closing(s3_client(node)) as client:
        yield client


@pytest.fixture
def receiver():
    with Receiver(503) as receiver:
        yield receiver


@pytest.fixture
def name(node, s3, receiver):
    """The name of a new bucket, and of the failing webhook that it notifies."""
    name = f"waiting-{next(NUMBERS)}"
    run_json(node, "webhook", "create", name, receiver.url)
    s3.create_bucket(Bucket=name)
    notify(s3, name, name)
    return name


def received(receiver, count):
    """Return the name and the key of each accepted event, once there are ``count``."""

    def accepted():
        requests = [each for each in list(receiver.requests) if each.answer == 200]
        unique = {each.headers["webhook-id"]: each for each in requests}.values()
        return [(each.record["eventName"], each.key) for each in unique]

    until(lambda: len(accepted()) >= count, f"{count} events", DEADLINE_S)
    return accepted()


def slowly(_body):
    time.sleep(0.02)
    return 200


def post_form(s3, bucket, key):
    form = s3.generate_presigned_post(bucket, key)
    fields = [*form["fields"].items(), ("file", ("a.txt", b"x"))]
    assert urllib3.request("POST", form["url"], fields=fields, timeout=60).status == 204


def test_deleted_bucket_delivers_after_a_restart_and_not_to_its_successor(
    cluster, node, s3, name, receiver
):
    s3.put_object(Bucket=name, Key="secret")
    succeed(node, "bucket", "delete", name, "--force", "--yes")
    run_json(node, "account", "create", "team")
    key = run_json(node, "key", "create", "--account", "team")
    successor = s3_client(node, key["access_key"], key["secret_key"])
    successor.create_bucket(Bucket=name)
    succeed(node, "bucket", "changes", "enable", name)
    successor.put_object(Bucket=name, Key="before-the-rule")
    with Receiver() as own:
        run_json(node, "webhook", "create", "successor", own.url)
        notify(successor, name, "successor")
        successor.put_object(Bucket=name, Key="own")
        assert received(own, 1) == [(PUT, "own")]
        assert wait_for_status(node, name, lambda row: row["last_error"] and row["lag_s"])

        stop(cluster, node)
        receiver.answer = 200
        cluster.start()
        assert received(receiver, 2) == [(PUT, "secret"), (DELETE, "secret")]
        assert wait_for_status(node, name, lambda row: not row["buckets"])["gaps"] == 0

    assert set(receiver.accepted_keys()) == {"secret"}
    owners = [each.requests[-1].record["s3"]["bucket"]["ownerIdentity"] for each in (receiver, own)]
    assert owners[0] != owners[1]
    feed = Client(successor).changes(name)
    assert [event.key for event in feed.poll()] == ["before-the-rule", "own"]


def test_each_event_follows_the_rules_of_its_time_in_order(s3, name, receiver):
    s3.put_object(Bucket=name, Key="first")
    notify(s3, name, name, Events=["s3:ObjectRemoved:*"])
    s3.put_object(Bucket=name, Key="second")
    s3.delete_object(Bucket=name, Key="first")
    notify(s3, name)
    s3.delete_object(Bucket=name, Key="second")
    s3.delete_bucket(Bucket=name)
    s3.create_bucket(Bucket=name)
    notify(s3, name, name)
    s3.put_object(Bucket=name, Key="third")

    receiver.answer = 200

    assert received(receiver, 3) == [(PUT, "first"), (DELETE, "first"), (PUT, "third")]


def test_expired_events_of_a_deleted_bucket_stay_a_gap(node, s3, name):
    s3.put_object(Bucket=name, Key="lost")
    succeed(node, "bucket", "changes", "enable", name, "--keep", "2s", "--yes")
    s3.delete_object(Bucket=name, Key="lost")
    s3.delete_bucket(Bucket=name)

    row = wait_for_status(node, name, lambda row: row["gaps"] and not row["buckets"])

    assert (row["last_error"], row["lag_s"]) == (None, 0)
    (listed,) = (row for row in run_json(node, "webhook", "list") if row["name"] == name)
    assert listed["gaps"] == row["gaps"]
    assert f"webhook {name} missed events" in run(node, "doctor").stdout
    assert metric(
        node, f'sos_webhook_last_gap_timestamp_seconds{{process="core",webhook="{name}"}}'
    )


def test_removing_a_webhook_that_no_rule_names_ends_its_wait_with_a_gap(node, s3, name):
    s3.put_object(Bucket=name, Key="lost")
    notify(s3, name)
    run_json(node, "webhook", "delete", name)

    wait_for_status(node, name, lambda row: row["gaps"] == 1 and not row["buckets"])

    (finding,) = (row for row in run_json(node, "doctor") if name in row["what"])
    assert "missed events" in finding["what"]


def test_restore_names_the_webhook_of_a_deleted_bucket(node, s3, name, tmp_path):
    s3.put_object(Bucket=name, Key="waiting")
    succeed(node, "bucket", "delete", name, "--force", "--yes")
    back_up(node, tmp_path / "backup")

    done = sos("restore", tmp_path / "backup", "--data", tmp_path / "restored", "--name", "n1")

    assert f"`sos webhook create {name} URL`" in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("selected", "expected"),
    [
        (POST, [(POST, "form"), (DELETE, "form")]),
        (PUT, [(PUT, "put"), (DELETE, "form")]),
        ("ObjectCreated:*", [(PUT, "put"), (POST, "form"), (DELETE, "form")]),
    ],
)
def test_form_upload_is_selected_and_named_as_post(s3, name, receiver, selected, expected):
    receiver.answer = 200
    notify(s3, name, name, Events=[f"s3:{selected}", f"s3:{DELETE}"])
    s3.put_object(Bucket=name, Key="put")
    post_form(s3, name, "form")
    s3.delete_object(Bucket=name, Key="form")
    assert received(receiver, len(expected)) == expected


@pytest.mark.timeout(600)
def test_store_of_0_9_0_loses_no_event_before_or_after_its_level_rises(tmp_path):
    with Cluster(tmp_path / "site", count=1) as cluster, Receiver(slowly) as receiver:
        (node,) = cluster.nodes
        node.data.parent.mkdir(exist_ok=True)
        node.program = checkout(RELEASE_0_9_0, tmp_path)
        cluster.start()
        wait_level(node, LEVEL_TRUSTED_TIME)
        s3 = s3_client(node)
        run_json(node, "webhook", "create", "hook", receiver.url)
        for bucket in ("forms", "by-s3", "by-cli", "no-rule"):
            s3.create_bucket(Bucket=bucket)
            notify(s3, bucket, "hook", Events=[f"s3:{PUT}", f"s3:{DELETE}"])
        stop(cluster, node)
        node.program = REPOSITORY
        cluster.start()

        keys = [str(number) for number in range(20)]
        deletion = {"Objects": [{"Key": key} for key in keys]}
        for bucket in ("by-s3", "by-cli", "no-rule"):
            for key in keys:
                s3.put_object(Bucket=bucket, Key=key)
        s3.delete_objects(Bucket="by-s3", Delete=deletion)
        s3.delete_bucket(Bucket="by-s3")
        succeed(node, "bucket", "delete", "by-cli", "--force", "--yes")
        s3.delete_objects(Bucket="no-rule", Delete=deletion)
        notify(s3, "no-rule")
        notify(s3, "no-rule", "hook", Events=[f"s3:{PUT}"])
        post_form(s3, "forms", "before")
        assert received(receiver, 121)[120:] == [(PUT, "before")]
        wait_level(node, LEVEL_TRUSTED_TIME)

        succeed(node, "cluster", "raise-level", "--yes")
        wait_level(node, LEVEL)
        post_form(s3, "forms", "after")
        # Tools add a rule by writing back all the others.
        stored = s3.get_bucket_notification_configuration(Bucket="forms")["QueueConfigurations"]
        added = stored[0] | {"Id": "tags", "Events": ["s3:ObjectTagging:*"]}
        s3.put_bucket_notification_configuration(
            Bucket="forms", NotificationConfiguration={"QueueConfigurations": [*stored, added]}
        )
        post_form(s3, "forms", "written-back")
        assert received(receiver, 123)[121:] == [(PUT, "after"), (PUT, "written-back")]
