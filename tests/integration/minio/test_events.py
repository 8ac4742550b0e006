"""Rules with an arn:minio: ARN, bearer tokens and listeners, with the real mc and a real MinIO."""

import itertools
import json
import os
import subprocess
import urllib.request
from contextlib import closing

import pytest

from tests.support.cluster.feed_consumers import ALL_EVENTS, Call
from tests.support.cluster.master_keys import NEW_KEY, give_keys
from tests.support.cluster.membership import address_of
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import refusal, run, run_json, s3_client
from tests.support.cluster.restores import back_up, sos_json
from tests.support.cluster.webhooks import DEADLINE_S, Receiver, notify, wait_for_status
from tests.support.s3.minio import MC, serve_minio
from tests.support.s3.minio_events import comparable

NUMBERS = itertools.count()
TOKEN = "hidden-token"

pytestmark = pytest.mark.skipif(not MC.exists(), reason="run python3 scripts/clients.py --install")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("events"), count=1) as cluster:
        (node,) = cluster.nodes
        give_keys(node, MASTER_KEY)
        node.flags += ["--s3-compat", "minio"]
        cluster.start()
        yield node


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def name(node, s3, receiver):
    """The name of a new bucket and of a new webhook."""
    name = f"hook-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name)
    run_json(node, "webhook", "create", name, receiver.url)
    return name


@pytest.fixture
def token_flags(tmp_path):
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    return "--auth-token-file", str(tmp_path / "token")


@pytest.fixture
def mc_variables(node, tmp_path):
    host = f"http://{ROOT_ACCESS_KEY}:{ROOT_SECRET_KEY}@127.0.0.1:{node.s3_port}"
    return {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "MC_HOST_sos": host}


@pytest.fixture
def mc_event(mc_variables, name):
    """Runs `mc event VERB` for the test's bucket and webhook, and returns its output."""

    def call(verb, *flags, code=0):
        command = [MC, "event", verb, f"sos/{name}", arn(name), *flags]
        done = subprocess.run(
            command, env=mc_variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    return call


def arn(name):
    return f"arn:minio:sqs::{name}:webhook"


def listed(node, name):
    return next(row for row in run_json(node, "webhook", "list") if row["name"] == name)


def metrics_of(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics") as response:
        return response.read().decode()


def test_mc_adds_its_default_events_twice_and_removes_them(node, s3, name, receiver, mc_event):
    for _ in range(2):
        mc_event("add", "--ignore-existing")
    assert "overlapping prefixes" in mc_event("add", code=1)
    assert mc_event("list").count(arn(name)) == 1
    s3.put_object(Bucket=name, Key="a")
    receiver.wait_for("a")
    note = f"{name} name events that never fire: s3:ObjectAccessed:*. SOS has no read events."
    assert note in run(node, "webhook", "list").stdout

    mc_event("remove")
    assert listed(node, name)["buckets"] == []


def test_overlapping_rules_with_wildcards_send_each_event_once(s3, name, receiver, mc_event):
    mc_event("add", "--prefix", "in-")
    mc_event("add", "--suffix", "*.json")
    for key in ("in-a.json", "a.txt", "a.json", "in-last"):
        s3.put_object(Bucket=name, Key=key)
    receiver.wait_for("in-last")
    assert receiver.accepted_keys() == ["in-a.json", "a.json", "in-last"]


def test_rejected_events_are_skipped_and_counted(node, s3, name, receiver, mc_event):
    mc_event("add")
    receiver.answer = lambda body: int(json.loads(body)["Key"][-3:])
    keys = ["400", "413", "415", "422", "200"]
    for key in keys:
        s3.put_object(Bucket=name, Key=key)
    receiver.wait_for("200")

    assert [each.key for each in receiver.requests] == keys
    row = listed(node, name)
    assert (row["skipped"], row["last_error"]) == (4, None)
    line = f'sos_webhook_skipped_events{{process="core",webhook="{name}"}} 4.0'
    until(lambda: line in metrics_of(node), "the metric counts the skips", DEADLINE_S)


@pytest.mark.parametrize(("dialect", "status"), [("minio", 401), ("minio", 500), ("sos", 400)])
def test_other_failures_are_retried(node, s3, name, receiver, dialect, status):
    notify(s3, name, name, QueueArn=f"arn:{dialect}:sqs::{name}:webhook")
    receiver.answer = lambda _: 200 if receiver.requests else status
    s3.put_object(Bucket=name, Key="a")
    receiver.wait_for("a")
    assert listed(node, name)["skipped"] == 0


@pytest.mark.parametrize("city", ["Köln", "=?UTF-8?B?S8O2bG4=?="], ids=["plain", "encoded"])
def test_an_event_has_metadata_as_it_was_sent(
    name, receiver, mc_event, mc_variables, city, tmp_path
):
    mc_event("add", "--event", "put")
    (tmp_path / "a").write_text("text")
    command = [MC, "cp", "--attr", f"city={city}", tmp_path / "a", f"sos/{name}/a"]
    subprocess.run(command, env=mc_variables, capture_output=True, check=True)
    until(receiver.accepted_keys, "the event arrives", DEADLINE_S)
    assert receiver.requests[-1].record["s3"]["object"]["userMetadata"]["X-Amz-Meta-City"] == city


def test_a_late_event_has_the_metadata_of_its_own_write(s3, name, receiver, mc_event):
    mc_event("add", "--event", "put")
    receiver.answer = 503
    for text in "12":
        s3.put_object(Bucket=name, Key="a", ContentType=f"video/{text}", Metadata={"id": text})
    s3.delete_object(Bucket=name, Key="a")
    receiver.answer = 200
    until(lambda: len(receiver.accepted_keys()) == 2, "both events arrive", DEADLINE_S)

    objects = [each.record["s3"]["object"] for each in receiver.requests[-2:]]
    found = [(each["contentType"], each["userMetadata"]["X-Amz-Meta-Id"]) for each in objects]
    assert found == [("video/1", "1"), ("video/2", "2")]


def requests_for_each_kind_of_change(s3, receiver):
    at = {"Bucket": "compared", "Key": "in/a b+é~*.jpg"}
    s3.create_bucket(Bucket="compared")
    notify(s3, "compared", "_", QueueArn=arn("_"))
    headers = {"ContentType": "image/jpeg", "CacheControl": "no-cache", "ContentLanguage": "de"}
    s3.put_object(**at, **headers, Body=b"x", Metadata={"my-id_x1y": "7"})
    s3.copy_object(Bucket="compared", Key="copy", CopySource=at)
    s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(**at)
    s3.delete_object(**at)
    s3.put_bucket_versioning(Bucket="compared", VersioningConfiguration={"Status": "Enabled"})
    at["Key"] = "versioned"
    s3.put_object(**at, Body=b"y")
    upload = {**at, "UploadId": s3.create_multipart_upload(**at, **headers)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"z")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_object(**at)
    until(lambda: len(receiver.requests) >= 8, "all events arrive", DEADLINE_S)
    return {
        (each.key, each.record["eventName"]): (
            each.headers["authorization"],
            json.loads(each.body, object_hook=comparable),
        )
        for each in receiver.requests
    }


def test_requests_equal_those_of_minio(node, s3, receiver, token_flags, tmp_path):
    with Receiver() as other:
        target = {"ENABLE": "on", "ENDPOINT": other.url, "AUTH_TOKEN": TOKEN}
        settings = {f"MINIO_NOTIFY_WEBHOOK_{name}": text for name, text in target.items()}
        with serve_minio(tmp_path / "minio", settings) as minio:
            expected = requests_for_each_kind_of_change(minio.client(), other)
    run_json(node, "webhook", "create", "_", receiver.url, *token_flags)
    assert requests_for_each_kind_of_change(s3, receiver) == expected


def test_token_stays_secret_and_survives_a_key_rotation(
    node, s3, name, receiver, token_flags, tmp_path
):
    replace = ("webhook", "create", name, receiver.url, "--replace")
    secret = run_json(node, *replace)["secret"]
    for _ in range(2):
        assert run_json(node, *replace, "--keep-secret", *token_flags)["secret"] is None
    give_keys(node, MASTER_KEY, NEW_KEY)
    assert "can be removed" in run(node, "master-key", "rotate").stdout
    notify(s3, name, name)
    s3.put_object(Bucket=name, Key="a")
    receiver.wait_for("a")
    assert receiver.requests[0].headers["authorization"] == f"Bearer {TOKEN}"
    assert receiver.requests[0].is_signed_with(secret)

    assert listed(node, name)["has_auth_token"]
    assert TOKEN not in json.dumps([listed(node, name), node.status(), metrics_of(node)])
    back_up(node, tmp_path / "backup")
    for path in (*node.data.rglob("*"), *(tmp_path / "backup").rglob("*"), node.log_path):
        assert not path.is_file() or TOKEN.encode() not in path.read_bytes()


@pytest.mark.parametrize(
    ("token", "user", "message"),
    [
        ("", "", "one line with the token"),
        ("hidden\nx: y", "", "one line with the token"),
        (TOKEN, "a:b@", "either a token"),
    ],
)
def test_invalid_token_is_refused(node, receiver, token_flags, tmp_path, token, user, message):
    (tmp_path / "token").write_text(token)
    url = receiver.url.replace("//", f"//{user}")
    refused = refusal(node, "webhook", "create", "bad", url, *token_flags)
    assert message in refused
    assert "hidden" not in refused


def test_a_restore_keeps_rules_skips_and_waiting_events(
    node, s3, name, receiver, token_flags, tmp_path
):
    notify(s3, name, name, QueueArn=arn(name))
    receiver.answer = lambda _: 503 if receiver.requests else 400
    for key in ("skipped", "waits"):
        s3.put_object(Bucket=name, Key=key, ContentType="a/b")
    wait_for_status(node, name, lambda row: row["skipped"])
    back_up(node, tmp_path / "backup")
    run_json(node, "webhook", "delete", name, "--force")

    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", count=1) as cluster, Receiver() as other:
        (new,) = cluster.nodes
        sos_json("restore", tmp_path / "backup", "--data", new.data, "--name", new.name)
        give_keys(new, MASTER_KEY, NEW_KEY)
        new.origin = ("--listen", address_of(new))
        cluster.start()
        run_json(new, "webhook", "create", name, other.url, *token_flags)
        other.wait_for("waits")
        assert other.requests[0].record["s3"]["object"]["contentType"] == "a/b"
        assert listed(new, name)["skipped"] == 1


def test_mc_watch_takes_wildcards(s3, name, mc_variables, tmp_path):
    output = tmp_path / "output"
    command = [MC, "watch", "--json", f"sos/{name}", "--prefix", "in/*/", "--suffix", "*.json"]

    def is_reported():
        for key in ("in/other.json", "in/1/other.txt", "in/1/a.json"):
            s3.put_object(Bucket=name, Key=key)
        return output.read_text().count("in/1/a.json") > 1

    with output.open("w") as file, subprocess.Popen(command, env=mc_variables, stdout=file) as mc:
        try:
            until(is_reported, "mc reports the upload", DEADLINE_S)
        finally:
            mc.kill()
    assert "other" not in output.read_text()


def test_a_listener_needs_permission_for_the_text_before_a_wildcard(node, s3, name):
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:ListBucket",
        "Resource": f"arn:aws:s3:::{name}",
        "Condition": {"StringNotLike": {"s3:prefix": "home/*/*"}},
    }
    s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Statement": [statement]}))
    for prefix, status in (("home/ann/*", 200), ("home/*/", 403), ("home/ann/" + "*" * 17, 400)):
        with closing(Call(node, name, [*ALL_EVENTS, ("prefix", prefix)])) as listener:
            listener.response.begin()
            assert listener.response.status == status


def test_forced_removal_of_a_bucket_sends_every_deletion(
    s3, name, receiver, mc_event, mc_variables
):
    keys = {str(number) for number in range(20)}
    for key in keys:
        s3.put_object(Bucket=name, Key=key)
    mc_event("add", "--event", "delete")
    subprocess.run([MC, "rb", "--force", f"sos/{name}"], env=mc_variables, check=True)
    until(lambda: set(receiver.accepted_keys()) == keys, "every deletion", DEADLINE_S)
