"""``sos.client`` and the examples of its guide, against a real node."""

import inspect
import json
import pickle
import re
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, EndpointConnectionError

import sos.client
from sos import testing
from sos.client import (
    ChangeFeedNotEnabled,
    Client,
    ConditionFailed,
    Copy,
    CursorExpired,
    Delete,
    IfAbsent,
    IfMatch,
    Move,
    OperationRefused,
    Put,
    Version,
)
from tests.support.cluster.feed_consumers import feed_bucket, interrupt_feed, program
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import error_code, run_json, s3_client
from tests.support.s3.tls import make_signed_certificate

PAGES = ("docs/guides/transactions.md", "docs/guides/notifications.md")
GUIDE = "".join((REPOSITORY / page).read_text() for page in PAGES)
EXAMPLES = re.findall(r"(?ms)^```python\n(.*?)^```$", GUIDE)
CONDITION_EXAMPLE, TABLE_EXAMPLE, RENAME_EXAMPLE, _, INDEX_EXAMPLE = EXAMPLES
VERSIONED = {"VersioningConfiguration": {"Status": "Enabled"}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, mode_flags):
    flags = ["--s3-domain=s3.test", *mode_flags]
    with Cluster(tmp_path_factory.mktemp("client"), count=1, flags=flags) as cluster:
        cluster.start()
        feed_bucket(cluster.nodes[0], "lake")
        yield cluster


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


@pytest.fixture
def client(s3):
    return Client(s3)


@pytest.fixture
def bucket(node):
    return feed_bucket(node)


def client_with(endpoint, *, verify=None, **config):
    return Client(
        boto3.client(
            "s3",
            endpoint_url=endpoint,
            aws_access_key_id=ROOT_ACCESS_KEY,
            aws_secret_access_key=ROOT_SECRET_KEY,
            region_name="us-east-1",
            verify=verify,
            config=Config(retries={"max_attempts": 0}, **config),
        )
    )


def contents(s3, bucket, prefix=""):
    listed = s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])
    return {e["Key"]: s3.get_object(Bucket=bucket, Key=e["Key"])["Body"].read() for e in listed}


def keys(events):
    return [event.key for event in events]


def test_transaction_applies_every_kind_of_operation(s3, client, bucket):
    a, _, _ = client.transaction(bucket, [Put("a", b"\xff"), Put("b", "ö"), Put("c", b"")])
    results = client.transaction(
        bucket,
        [
            Put("größe +%", "{}", content_type="application/json", metadata={"by": "me"}),
            Copy("a2", source="a"),
            Move("b2", source="b"),
            Delete("c"),
        ],
        conditions=[IfMatch("a", a.etag), IfAbsent("lock")],
    )

    assert [result.op for result in results] == ["put", "copy", "move", "delete"]
    expected = {"a": b"\xff", "a2": b"\xff", "b2": "ö".encode(), "größe +%": b"{}"}
    assert contents(s3, bucket) == expected
    head = s3.head_object(Bucket=bucket, Key="größe +%")
    assert (head["ContentType"], head["Metadata"]) == ("application/json", {"by": "me"})
    assert (results[0].etag, results[0].version_id) == (head["ETag"], None)


def test_refusals_name_their_cause_and_change_nothing(s3, client, bucket):
    client.transaction(bucket, [Put("a", "1")])
    conditions = [IfAbsent("a"), IfAbsent("b"), IfMatch("a", '"other"')]

    with pytest.raises(ConditionFailed, match="Transaction operation") as failed:
        client.transaction(bucket, [Delete("a")], conditions=conditions)
    with pytest.raises(OperationRefused) as refused:
        client.transaction(bucket, [Delete("a"), Move("b", source="missing")])
    with pytest.raises(s3.exceptions.NoSuchBucket):
        client.transaction("no-such-bucket", [Delete("a")])
    with pytest.raises(TypeError, match="not dict"):
        client.transaction(bucket, [{"op": "delete", "key": "a"}])

    assert pickle.loads(pickle.dumps(failed.value)).indexes == (0, 2)
    assert isinstance(failed.value, ClientError)
    assert refused.value.index == 1
    assert contents(s3, bucket) == {"a": b"1"}


def test_repeated_token_returns_the_first_result(client, bucket):
    def create(**options):
        return client.transaction(bucket, [Put("a", "1")], conditions=[IfAbsent("a")], **options)

    assert create(token="mine") == create(token="mine")
    with pytest.raises(ConditionFailed):
        create()


def test_transaction_whose_response_is_lost_applies_once():
    with testing.Cluster(nodes=1) as cluster:
        s3 = cluster.client()
        s3.create_bucket(Bucket="data")
        s3.put_bucket_versioning(Bucket="data", **VERSIONED)
        cluster.drop_next_response(0)

        [result] = Client(s3).transaction("data", [Put("a", "1")], conditions=[IfAbsent("a")])

        versions = s3.list_object_versions(Bucket="data")["Versions"]
        assert [version["VersionId"] for version in versions] == [result.version_id]


def test_wrapped_client_keeps_its_own_operations(s3, client, bucket):
    Client(s3).transaction(bucket, [Put("a", "1")])
    assert error_code(s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"
    with pytest.raises(TypeError, match=r"boto3\.client"):
        Client("http://127.0.0.1")


def test_virtual_host_addressing_is_used(node, bucket, monkeypatch):
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    # The node acts as the proxy, so the name needs no DNS entry.
    style = {"addressing_style": "virtual"}
    client = client_with("http://s3.test", s3=style, proxies={"http": node.endpoint})

    client.transaction(bucket, [Put("a", "1")])

    assert keys(client.changes(bucket)) == ["a"]


def test_tls_settings_are_used(tmp_path):
    ca, certificate, key = make_signed_certificate(tmp_path, "s3.test")
    flags = [f"--s3-tls-cert={certificate}", f"--s3-tls-key={key}"]
    with Cluster(tmp_path / "cluster", count=1, flags=flags) as cluster:
        cluster.start()
        bucket = feed_bucket(cluster.nodes[0])
        client = client_with(f"https://127.0.0.1:{cluster.nodes[0].s3_port}", verify=str(ca))

        client.transaction(bucket, [Put("a", "1")])

        assert keys(client.changes(bucket)) == ["a"]


def test_events_describe_a_versioned_bucket(s3, client, bucket):
    s3.put_bucket_versioning(Bucket=bucket, **VERSIONED)
    put = s3.put_object(Bucket=bucket, Key="a", Body=b"123")
    [move] = client.transaction(bucket, [Move("b", source="a")])
    s3.delete_object(Bucket=bucket, Key="a", VersionId=move.source_version_id)

    created, *moved, undeleted = client.changes(bucket)

    assert (created.type, created.size, created.transaction) == ("created", 3, None)
    assert abs(datetime.now(UTC) - created.time) < timedelta(minutes=10)
    assert {(e.type, e.key, e.delete_marker) for e in moved} == {
        ("created", "b", False),
        ("deleted", "a", True),
    }
    assert moved[0].transaction == moved[1].transaction is not None
    assert (undeleted.delete_marker, undeleted.permanent) == (True, True)
    assert undeleted.current == Version(version_id=put["VersionId"], etag=put["ETag"], size=3)


def test_cursor_continues_after_the_last_returned_event(client, bucket):
    client.transaction(bucket, [Put("a", ""), Put("b", "")])
    first = client.changes(bucket)
    assert first.cursor is None
    assert next(first).key == "a"
    assert keys(client.changes(bucket, after=first.cursor)) == ["b"]

    now = client.changes(bucket, after="now")
    client.transaction(bucket, [Put("c", "")])

    assert keys(client.changes(bucket, after=now.cursor)) == ["c"]
    assert keys(now.poll()) == ["c"]
    assert now.poll() == []


def test_iterator_crosses_pages_without_a_matching_event(client, bucket):
    for _ in range(3):
        client.transaction(bucket, [Put(f"other/{number}", "") for number in range(1000)])
    client.transaction(bucket, [Put("a +&%/é", "")])

    assert keys(client.changes(bucket, prefix="a +&%/")) == ["a +&%/é"]
    assert len(keys(client.changes(bucket))) == 3001


def test_feed_errors_have_their_own_types(node, s3, client, bucket):
    changes = client.changes(bucket, after="now", follow=True)
    interrupt_feed(node, s3, bucket, "unrecorded")

    with pytest.raises(CursorExpired):
        next(changes)
    with pytest.raises(ClientError, match="Changes operation"):
        client.changes(bucket, after="nonsense")
    run_json(node, "bucket", "changes", "disable", bucket)
    with pytest.raises(ChangeFeedNotEnabled):
        client.changes(bucket)


def test_wait_ends_before_the_read_timeout(node, bucket):
    client = client_with(node.endpoint, read_timeout=5)
    assert client.changes(bucket, follow=True, reconnect_s=0).poll() == []


def test_follower_survives_a_restart(cluster, node, client, bucket):
    client.transaction(bucket, [Put("before", "")])
    patient = client.changes(bucket, follow=True, reconnect_s=90)
    impatient = client.changes(bucket, follow=True, reconnect_s=0)
    assert next(patient).key == next(impatient).key == "before"

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(next, patient)
        node.kill()
        with pytest.raises(EndpointConnectionError):
            next(impatient)
        cluster.start_node(node)
        cluster.wait_ready()
        client.transaction(bucket, [Put("after", "")])

        assert waiting.result().key == next(impatient).key == "after"


def test_import_loads_nothing_of_the_server():
    code = "import sys, sos.client; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], cwd=REPOSITORY, text=True)

    assert set(re.findall(r"(?<!\S)sos\.\w+", loaded)) == {"sos.client"}


def test_condition_and_rename_examples(node, s3):
    s3.create_bucket(Bucket="my-bucket")
    code = (CONDITION_EXAMPLE + RENAME_EXAMPLE).replace("http://127.0.0.1:9000", node.endpoint)
    with program(node, sys.executable, "-c", code) as writer:
        assert writer.communicate(timeout=90) == ("", "")

    assert contents(s3, "my-bucket", "") == {"final": b"2"}


def test_table_example_keeps_the_files_of_concurrent_writers(node, s3):
    command = (sys.executable, "-c", TABLE_EXAMPLE)
    with program(node, *command) as first, program(node, *command) as second:
        outputs = sorted(writer.communicate(timeout=90) for writer in (first, second))

    assert outputs == [("2 files in the table\n", ""), ("4 files in the table\n", "")]
    table = contents(s3, "lake", "sales/")
    assert sorted(json.loads(table.pop("sales/manifest.json"))) == sorted(table)
    assert contents(s3, "lake", "staging/") == {}


def test_index_example_lists_follows_and_rebuilds(cluster, node, s3, client, tmp_path):
    def wait_for_index(process):
        def is_in_step():
            assert process.poll() is None, process.stderr.read()
            database = closing(sqlite3.connect(tmp_path / "index.db"))
            with database as db, suppress(sqlite3.OperationalError):
                return sorted(db.execute("SELECT key, text FROM notes")) == expected
            return False

        expected = [(key, body.decode()) for key, body in contents(s3, "lake", "notes/").items()]
        cluster.wait(is_in_step, "the index equals the bucket", deadline_s=60)

    command = (sys.executable, "-c", INDEX_EXAMPLE)
    client.transaction("lake", [Put("notes/a", "an invoice"), Put("notes/b", "b"), Put("x", "x")])
    with program(node, *command, cwd=tmp_path) as indexer:
        wait_for_index(indexer)
        client.transaction("lake", [Move("notes/c", source="notes/a"), Put("notes/b", "new")])
        wait_for_index(indexer)

    interrupt_feed(node, s3, "lake", "notes/unrecorded")
    with program(node, *command, cwd=tmp_path) as indexer:
        wait_for_index(indexer)
        client.transaction("lake", [Delete("notes/b")])
        wait_for_index(indexer)

    [search] = re.findall(r'sqlite3 index.db "(.+)"', GUIDE)
    with closing(sqlite3.connect(tmp_path / "index.db")) as db:
        assert db.execute(search).fetchall() == [("notes/c",)]


@pytest.mark.parametrize("package", [sos.client, testing])
def test_annotations_of_public_methods_can_be_evaluated(package):
    """Documentation tools and run-time type checkers read signatures."""
    for name in package.__all__:
        if isinstance(public := getattr(package, name), type):
            for _, method in inspect.getmembers(public, inspect.isfunction):
                inspect.signature(method)
