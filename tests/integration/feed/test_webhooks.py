"""`sos webhook` and notification configurations on a real node, apart from delivery."""

import base64
import itertools
import json
import urllib.request
from types import SimpleNamespace

import pytest

from tests.support.cluster.master_keys import give_keys
from tests.support.cluster.membership import address_of
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import error_code, refusal, run, run_json, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos_json
from tests.support.cluster.webhooks import Receiver, wait_for_status
from tests.support.faults.recording_relay import RecordingRelay

# Nothing listens at this URL.
URL = "http://user:hidden-password@127.0.0.1:9/hidden-path?token=hidden-token"
SECRET = "whsec_" + base64.b64encode(b"hidden" * 5).decode()
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("webhooks"), count=1) as cluster:
        give_keys(cluster.nodes[0], MASTER_KEY)
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture
def name(node):
    """The name of a new bucket and of a new webhook."""
    name = f"hook-{next(NUMBERS)}"
    s3_client(node).create_bucket(Bucket=name)
    run_json(node, "webhook", "create", name, URL)
    return name


def arn(name):
    return f"arn:sos:sqs::{name}:webhook"


def queue(name):
    rule = {"Id": "new", "QueueArn": arn(name), "Events": ["s3:ObjectCreated:*"]}
    return {"QueueConfigurations": [rule]}


def configure(s3, bucket, configuration):
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=configuration)


def configuration_of(s3, bucket):
    found = s3.get_bucket_notification_configuration(Bucket=bucket)
    del found["ResponseMetadata"]
    return found


def listed(node):
    return {row["name"]: row for row in run_json(node, "webhook", "list")}


def test_add_shows_the_secret_once_and_nothing_else_shows_it_or_the_url(node, tmp_path):
    added = run_json(node, "webhook", "create", "shown", "-", stdin=f"{URL}\n")
    assert added["arn"] == arn("shown")
    assert len(base64.b64decode(added["secret"].removeprefix("whsec_"))) == 32
    (tmp_path / "secret").write_text(f"{SECRET}\n")
    given = run(node, "webhook", "create", "given", URL, "--secret-file", str(tmp_path / "secret"))
    assert given.stdout == f"{arn('given')}\n"

    assert listed(node)["shown"]["origin"] == "http://127.0.0.1:9"
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics") as response:
        metrics = response.read()
    texts = [run(node, "webhook", "list").stdout, json.dumps([listed(node), node.status()])]
    files = [path.read_bytes() for path in (*node.data.rglob("*"), node.log_path) if path.is_file()]
    for content in (metrics, *map(str.encode, texts), *files):
        for hidden in ("hidden-", SECRET, added["secret"]):
            assert hidden.encode() not in content


def test_an_eavesdropper_sees_neither_the_url_nor_the_secret(node, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    with RecordingRelay(node.admin_port) as relay:
        relayed = SimpleNamespace(host="127.0.0.1", admin_port=relay.port)
        words = ("webhook", "create", "relayed", URL, "--secret-file", str(tmp_path / "secret"))
        run_json(relayed, *words)
        traffic = b"".join(relay.take(overlap_bytes=1)).decode("latin-1")
    assert "relayed" in traffic
    assert "hidden" not in traffic
    assert SECRET not in traffic
    assert listed(node)["relayed"]["origin"] == "http://127.0.0.1:9"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("a:b", URL), "a webhook's name"),
        (("n" * 65, URL), "a webhook's name"),
        (("bad", "ftp://hidden/"), "must start with http"),
        (("bad", "http:///hidden"), "valid host"),
        (("bad", "http://[::1/hidden"), "valid host"),
        (("bad", "http://127.0.0.1:hidden/"), "valid host"),
        (("bad", "http://127.0.0.1/hidden\r\nx"), "encode it"),
        (("bad", "http://127.0.0.1/hidden\udcff"), "encode it"),
        (("bad", "http://127.0.0.1/" + "hidden" * 400), "longer than"),
        (("bad", URL, "--secret-file", "-"), "a signing secret is"),
    ],
)
def test_invalid_webhook_is_refused_without_quoting_its_url(node, words, message):
    refused = refusal(node, "webhook", "create", *words, stdin="hidden")
    assert message in refused
    assert "hidden" not in refused
    assert "bad" not in listed(node)


def test_url_on_standard_input_is_decoded_and_trimmed(node):
    saved = "\r\n  https://[::1]:9/a \r\n\r\n".encode("utf-8-sig")
    run_json(node, "webhook", "create", "saved", "-", stdin=saved)
    assert listed(node)["saved"]["origin"] == "https://[::1]:9"


@pytest.mark.parametrize(
    ("stdin", "message"),
    [
        (f"{URL}\n{URL}\n", "expected one line with the URL"),
        (f"{URL}\n&hidden=wrapped\n", "expected one line with the URL"),
        ("\n", "expected one line with the URL"),
        (f"{URL} {URL}", "encode it"),
        (f"{URL}{' ' * 5000}hidden", "expected one line with the URL"),
        (URL.encode("utf-16"), "save the file as UTF-8"),
    ],
    ids=["two", "wrapped", "empty", "words", "long", "utf-16"],
)
def test_standard_input_that_is_not_one_url_is_refused(node, stdin, message):
    refused = refusal(node, "webhook", "create", "not-one", "-", "--replace", stdin=stdin)
    assert message in refused
    assert "hidden" not in refused
    assert "not-one" not in listed(node)


@pytest.mark.parametrize(
    "words",
    [
        ("webhook", "create", "lines", URL, "--auth-token-file", "-"),
        ("key", "create", "--access-key", "LINES", "--secret-key-file", "-"),
    ],
)
def test_secret_of_several_lines_is_refused(node, words):
    assert "expected one line" in refusal(node, *words, stdin="hidden-first\nhidden-second\n")


def test_existing_name_needs_replace(node, name):
    assert "--replace" in refusal(node, "webhook", "create", name, "https://[::1]:9/")
    run_json(node, "webhook", "create", name, "https://[::1]:9/", "--replace")
    assert listed(node)[name]["origin"] == "https://[::1]:9"


def test_configuration_is_returned_as_set_and_an_empty_one_removes_it(node, name):
    s3 = s3_client(node)
    assert configuration_of(s3, name) == {}
    filters = [{"Name": "prefix", "Value": "a <&>/"}, {"Name": "suffix", "Value": ".jpg"}]
    configuration = queue(name) | {
        "TopicConfigurations": [
            {"Id": "gone", "TopicArn": arn(name), "Events": ["s3:ObjectRemoved:Delete"]}
        ],
        "LambdaFunctionConfigurations": [
            {
                "Id": "other",
                "LambdaFunctionArn": arn(name),
                "Events": ["s3:ObjectTagging:*", "s3:LifecycleExpiration:*"],
                "Filter": {"Key": {"FilterRules": filters}},
            }
        ],
    }
    configure(s3, name, configuration)
    assert configuration_of(s3, name) == configuration

    for refused, code in (
        (queue("unregistered"), "InvalidArgument"),
        ({"EventBridgeConfiguration": {}}, "NotImplemented"),
    ):
        assert error_code(configure, s3=s3, bucket=name, configuration=refused) == code
    assert configuration_of(s3, name) == configuration

    configure(s3, name, {})
    assert configuration_of(s3, name) == {}
    assert listed(node)[name]["buckets"] == []
    for each in ({}, queue(name)):
        assert error_code(configure, s3=s3, bucket="absent", configuration=each) == "NoSuchBucket"


def test_other_account_needs_the_policy_actions(node, name):
    account = run_json(node, "account", "create", "team")
    key = run_json(node, "key", "create", "--account", "team")
    owner, other = s3_client(node), s3_client(node, key["access_key"], key["secret_key"])
    for each in ({}, queue(name), queue("unregistered")):
        assert error_code(configure, s3=other, bucket=name, configuration=each) == "AccessDenied"
    assert error_code(configuration_of, s3=other, bucket=name) == "AccessDenied"

    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": account["number"]},
        "Action": ["s3:PutBucketNotification", "s3:GetBucketNotification"],
        "Resource": f"arn:aws:s3:::{name}",
    }
    owner.put_bucket_policy(Bucket=name, Policy=json.dumps({"Statement": [statement]}))
    configure(other, name, queue(name))
    assert configuration_of(other, name) == queue(name)


def test_webhook_in_use_is_removed_only_by_force(node, name):
    s3 = s3_client(node)
    configure(s3, name, queue(name))
    assert listed(node)[name]["buckets"] == [name]
    assert f"is used by {name}" in refusal(node, "webhook", "delete", name)

    assert run_json(node, "webhook", "delete", name, "--force")["buckets"] == [name]
    assert name not in listed(node)
    assert configuration_of(s3, name) == queue(name)
    assert "there is no webhook" in refusal(node, "webhook", "delete", name)

    run_json(node, "webhook", "create", name, URL)
    s3.delete_bucket(Bucket=name)
    assert run_json(node, "webhook", "delete", name)["buckets"] == []


def test_restores_call_no_webhook_of_the_original(node, name, tmp_path):
    s3 = s3_client(node)
    configure(s3, name, queue(name))
    run_json(node, "webhook", "create", "topic", "kafka://user:hidden-password@127.0.0.1:9/topic")
    s3.create_bucket(Bucket="deleted")
    configure(s3, "deleted", queue("topic"))
    s3.put_object(Bucket="deleted", Key="waiting")
    s3.delete_object(Bucket="deleted", Key="waiting")
    s3.delete_bucket(Bucket="deleted")
    back_up(node, tmp_path / "backup")
    files = [path for path in (tmp_path / "backup").rglob("*") if path.is_file()]
    assert not any(b"hidden-" in path.read_bytes() for path in files)

    words = ("--bucket", name, "--into", "copy", *admin_of(node))
    notes = sos_json("restore", tmp_path / "backup", *words)["notes"]
    assert any("notification configuration was not restored" in note for note in notes)
    assert configuration_of(s3, "copy") == {}

    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", count=1) as cluster:
        (new,) = cluster.nodes
        restored = sos_json("restore", tmp_path / "backup", "--data", new.data, "--name", new.name)
        assert any(f"sos webhook create {name} URL" in line for line in restored["warnings"])
        give_keys(new, MASTER_KEY)
        new.origin = ("--listen", address_of(new))
        cluster.start()
        assert listed(new) == {}
        assert configuration_of(s3_client(new), name) == queue(name)
        wait_for_status(new, "topic", lambda row: "not registered" in (row["last_error"] or ""))
        with Receiver() as receiver:
            run_json(new, "webhook", "create", "topic", receiver.url)
            receiver.wait_for("waiting")
