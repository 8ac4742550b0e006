"""The snapshot commands and their counterparts in ``sos.client``, against a real node."""

import re
import secrets
import threading
import time
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import boto3
import pytest
from botocore.exceptions import ClientError

from sos.client import Client, Put, TaskRefused, UnexpectedResponse
from tests.support.cluster import operator
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.shell import output, refusal
from tests.support.cluster.shell import snapshot_names as names
from tests.support.s3.boto3_calls import contents
from tests.support.s3.kms import require_keys

FIRST = {"a b/changed": b"1", "deleted": b"1", "same": b"1"}
SECOND = {"a b/changed": b"22", "added\x1b": b"333", "same": b"1"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("snapshots"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return operator.s3_client(node)


@pytest.fixture(autouse=True)
def _variables(node, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", node.endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ROOT_ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", ROOT_SECRET_KEY)


@pytest.fixture
def empty(s3):
    s3.create_bucket(Bucket=(name := f"b{secrets.token_hex(4)}"))
    return name


@pytest.fixture
def bucket(s3, empty):
    """A bucket that holds SECOND, and FIRST in its snapshot ``first``."""
    Client(s3).transaction(empty, [Put(*pair) for pair in FIRST.items()])
    output(f"snapshot create {empty} first")
    Client(s3).transaction(empty, [Put(*pair) for pair in SECOND.items()])
    s3.delete_object(Bucket=empty, Key="deleted")
    return empty


def test_snapshots_are_listed_found_and_deleted(s3, bucket):
    output(f"snapshot create s3://{bucket}/ second")
    aliases = re.findall("s3://(.*)/", output(f"snapshot list {bucket}"))
    assert [contents(s3, alias) for alias in aliases] == [FIRST, SECOND]
    assert names(f"snapshot find {bucket} deleted") == ["first"]
    assert [each.name for each in Client(s3).snapshots(bucket).list(key="deleted")] == ["first"]

    output(f"snapshot delete {bucket} first")
    assert "no snapshot" in output(f"snapshot find {bucket} deleted")
    Client(s3).snapshots(bucket).delete("second")
    assert names(f"snapshot list {bucket}") == []


def test_diff_is_sorted_and_escapes_keys(bucket):
    assert output(f"snapshot diff {bucket} first").splitlines() == [
        "changed         2 B  a b/changed",
        r"added           3 B  added\x1b",
        "deleted         1 B  deleted",
    ]
    assert output(f"snapshot diff {bucket} first first --json") == []
    assert len(output(f"snapshot diff {bucket} first --prefix a --json")) == 2


def test_rollback_asks_and_prints_a_command_that_undoes_only_its_prefix(s3, bucket):
    command = f"snapshot rollback {bucket} first --prefix 'a b/'"
    assert "nothing was changed" in refusal(command, "n\n")
    assert contents(s3, bucket) == SECOND

    printed = output(command, "y\n")
    assert "0 deleted and 1 changed object(s), and deletes 0" in printed
    assert contents(s3, bucket) == SECOND | {"a b/changed": b"1"}
    assert "nothing to roll back" in output(command)

    s3.put_object(Bucket=bucket, Key="later")
    output(printed.partition("undo: sos ")[2], "y\n")
    assert contents(s3, bucket) == SECOND | {"later": b""}


def test_refused_rollback_is_an_error(node, s3, bucket):
    s3.delete_object(Bucket=bucket, Key="same")
    operator.run_json(node, "bucket", "quota", bucket, "--objects", "2")
    assert "changed nothing: QuotaExceeded" in refusal(f"snapshot rollback {bucket} first --yes")
    with pytest.raises(TaskRefused, match="QuotaExceeded"):
        Client(s3).snapshots(bucket).rollback("first")


def test_large_operations_read_every_page_and_wait_for_the_end(s3, empty):
    snapshots = Client(s3).snapshots(empty)
    snapshots.create("empty")
    for batch in "ab":
        Client(s3).transaction(empty, [Put(f"{batch}{index}", b"") for index in range(600)])
    assert len(output(f"snapshot diff {empty} empty --json")) == 1200
    assert len(set(snapshots.diff("empty"))) == 1200
    assert "with 1,200 object(s)" in output(f"bucket fork {empty} {empty}-fork")

    seen = []
    task = snapshots.rollback("empty", progress=seen.append)
    assert (seen[-1], task.deleted, contents(s3, empty)) == (task, 1200, {})


def test_history_gives_a_snapshot_after_the_accident(s3, bucket):
    snapshots = Client(s3).snapshots(bucket)
    oldest = output(f"bucket history {bucket} --keep 1h").partition("back to ")[2].strip()
    later_s = datetime.fromisoformat(oldest).timestamp() + 1
    until(lambda: time.time() > later_s, "the next second starts", 30)
    s3.delete_object(Bucket=bucket, Key="same")

    row = output(f"snapshot create {bucket} rescue --at '{oldest}' --json")
    assert contents(s3, row["alias"]) == SECOND
    assert contents(s3, snapshots.create("same", at=snapshots.status().since).alias) == SECOND
    assert snapshots.create("aged", at=timedelta(seconds=1)).time < datetime.now(UTC)
    assert "history may hold" in output(f"snapshot find {bucket} absent")
    with pytest.raises(TypeError, match="time zone"):
        snapshots.create("naive", at=datetime.fromisoformat("2027-01-05"))
    assert output(f"bucket history {bucket} --disable --json") == {"history": None}


def test_schedule_is_set_shown_and_ended(s3, empty):
    snapshots = Client(s3).snapshots(empty)
    snapshots.set_schedule(every_s=5400, keep=2)
    assert "every 1h30m, keeps 2" in output(f"snapshot schedule {empty}")
    output(f"snapshot schedule {empty} --every 1d --keep 7")
    assert snapshots.status().schedule_keep == 7
    output(f"snapshot schedule {empty} --disable")
    assert snapshots.status().schedule_every_s is None


def test_only_force_deletes_a_bucket_with_snapshots_and_its_fork_stays(node, s3, bucket):
    output(f"bucket fork {bucket} {bucket}-fork --snapshot first")
    Client(s3).snapshots(bucket).set_history(keep_s=3600)
    for key in SECOND:
        s3.delete_object(Bucket=bucket, Key=key)
    assert "1 snapshot(s)" in operator.refusal(node, "bucket", "delete", bucket)

    output(f"snapshot schedule {bucket} --every 1h --keep 2")
    operator.run_json(node, "bucket", "delete", bucket, "--force")
    assert "NoSuchBucket" in refusal(f"snapshot list {bucket}")
    assert contents(s3, f"{bucket}-fork") == FIRST


def test_force_keeps_the_snapshots_of_a_bucket_with_a_locked_version(node, s3):
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="locked", Key="a", ObjectLockLegalHoldStatus="ON")
    output("snapshot create locked kept")
    assert "nothing was deleted" in operator.refusal(node, "bucket", "delete", "locked", "--force")
    assert names("snapshot list locked") == ["kept"]


def test_mistakes_are_explained_and_change_nothing(node, s3, bucket):
    for line, reason in {
        "snapshot create B first": "SnapshotAlreadyExists",
        "snapshot create B 'My Name'": "InvalidArgument",
        "snapshot create B x --at 10m": "`sos bucket history",
        "snapshot create B x --at yesterday": "expected an age",
        "snapshot create B \udcff": "UTF-8",
        "snapshot list B--first-s3alias": "the bucket's own name",
        f"snapshot list B --endpoint http://127.0.0.1:{node.admin_port}": "use the S3 port",
        "snapshot rollback first B": "the first argument is the bucket",
        "snapshot diff B absent --prefix 'docs/*'": "write a folder as docs/",
        "snapshot delete B absent": "`sos snapshot list",
        "snapshot rollback B absent --yes": "`sos snapshot list",
        "snapshot rollback B first --prefix '' --yes": "empty",
        "snapshot rollback B first --json": "--yes",
        "snapshot schedule B --every 1h": "--keep",
        "bucket history B --keep 1d --disable": "contradicts",
        "bucket fork B new --snapshot ''": "empty",
        "bucket fork B B": "BucketAlready",
    }.items():
        assert reason in refusal(line.replace("B", bucket)), line
    assert (contents(s3, bucket), names(f"snapshot list {bucket}")) == (SECOND, ["first"])


def test_refused_rollback_names_the_object_the_statement_and_the_key_in_use(
    node, s3, bucket, monkeypatch
):
    require_keys(s3, bucket, "sos")
    with pytest.raises(ClientError, match="statement 1 of the bucket policy"):
        Client(s3).snapshots(bucket).rollback("first")
    for name in ("AWS_ENDPOINT_URL_S3", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", ROOT_SECRET_KEY)
    text = refusal(f"snapshot rollback {bucket} first --yes --prefix del --data {node.data}")
    assert '"deleted", but statement 1 of the bucket policy denies it' in text
    assert "AWS_ACCESS_KEY_ID" not in text
    assert contents(s3, bucket) == SECOND


def test_store_that_ignores_the_query_gets_no_request_that_would_delete_the_bucket():
    methods = []

    class Store(BaseHTTPRequestHandler):
        def do_GET(self):
            methods.append(self.command)
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n<ListBucketResult/>")

        def do_DELETE(self):
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Store) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            assert "has no snapshots" in refusal(f"snapshot delete data first --endpoint {url}")
            other = operator.s3_client(SimpleNamespace(s3_port=server.server_port))
            with pytest.raises(UnexpectedResponse):
                Client(other).snapshots("data").delete("first")
        finally:
            server.shutdown()
    assert methods == ["GET", "GET"]


def test_python_example_of_the_guide(s3, monkeypatch, capsys):
    guide = (REPOSITORY / "docs/guides/snapshots.md").read_text()
    s3.create_bucket(Bucket="www")
    s3.put_object(Bucket="www", Key="index.html", Body=b"one")
    monkeypatch.setattr(boto3, "client", lambda _: s3)
    exec(re.search(r"(?s)```python\n(.*?)```", guide)[1], {})
    assert capsys.readouterr().out == "b'one'\n[('deleted', 'index.html')]\n"
    assert contents(s3, "www") == {"index.html": b"one"}
