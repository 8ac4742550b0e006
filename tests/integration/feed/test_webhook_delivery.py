"""Webhook delivery on three real nodes, to receivers on loopback."""

import base64
import re
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, make_bucket, metric, put_ok, until
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.webhooks import (
    DEADLINE_S,
    ENDLESS,
    SILENT,
    Receiver,
    notify,
    wait_for_status,
)
from tests.support.s3.tls import make_certificate, make_signed_certificate

# A fork server has already imported aiohttp, which reads SSL_CERT_FILE at its import.
pytestmark = pytest.mark.new_interpreters


@pytest.fixture(scope="module")
def proxy():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """The authority that the nodes trust, and a certificate and key that it has signed."""
    return make_signed_certificate(tmp_path_factory.mktemp("authority"), "localhost")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, proxy, certificates):
    environment = {"SSL_CERT_FILE": str(certificates[0]), "http_proxy": proxy.url, "no_proxy": ""}
    flags = ["--s3-compat", "minio"]  # This lets several webhooks select the same event.
    directory = tmp_path_factory.mktemp("delivery")
    with Cluster(directory, environment=environment, flags=flags) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        yield cluster


@pytest.fixture
def follower(cluster):
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader)


@pytest.fixture
def s3(follower):
    with closing(s3_client(follower)) as client:
        yield client


@pytest.fixture
def subscribe(follower, s3):
    """Creates a bucket that notifies new webhooks, given as NAME=URL. Returns their secrets."""
    buckets = {}

    def create(bucket, rule=None, **urls):
        added = [run_json(follower, "webhook", "create", name, url) for name, url in urls.items()]
        s3.create_bucket(Bucket=bucket)
        notify(s3, bucket, *urls, **(rule or {}))
        buckets[bucket] = urls
        return [each["secret"] for each in added]

    yield create
    for bucket, names in buckets.items():  # The receiver's port may be used again.
        notify(s3, bucket)
        for name in names:
            run_json(follower, "webhook", "delete", name)


def put(s3, bucket, *keys):
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"body")


def findings(node, webhook):
    return [each for each in run_json(node, "doctor") if webhook in each["what"]]


def check_from_the_manual():
    page = (Path(__file__).parents[3] / "docs/guides/notifications.md").read_text()
    names = {}
    exec(re.search(r"Check the signature.*?```python\n(.*?)```", page, re.DOTALL)[1], names)
    return names["is_authentic"]


def is_caught_up(row):
    return row["last_error"] is None and row["lag_s"] == 0


def test_selected_events_arrive_signed_and_in_order_without_the_proxy(s3, subscribe, proxy):
    only_logs = {"Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".log"}]}}}
    keys = [f"{number}.log" for number in (3, 1, 2)]
    with Receiver() as receiver:
        url = f"http://ann:pw@127.0.0.1:{receiver.server_port}/in?token=a%2Fb"
        (secret,) = subscribe("signed", only_logs, signed=url)
        put(s3, "signed", "other.txt", *keys)
        s3.delete_object(Bucket="signed", Key="1.log")
        put(s3, "signed", "last.log")
        receiver.wait_for("last.log")

    requests = list({each.headers["webhook-id"]: each for each in receiver.requests}.values())
    assert [each.key for each in requests] == [*keys, "1.log", "last.log"]
    assert requests[3].record["eventName"] == "ObjectRemoved:Delete"
    assert all(each.is_signed_with(secret) for each in requests)
    first = requests[0]
    assert (first.path, first.headers["content-type"]) == ("/in?token=a%2Fb", "application/json")
    assert first.headers["authorization"] == "Basic " + base64.b64encode(b"ann:pw").decode()
    is_authentic = check_from_the_manual()
    assert is_authentic(secret, first.headers, first.body)
    assert not is_authentic(secret, first.headers, requests[1].body)
    assert proxy.requests == []


def test_failed_event_is_retried_and_every_node_reports_it(cluster, follower, s3, subscribe):
    with Receiver(503) as receiver:
        subscribe("retried", retried=f"{receiver.url}/private-token")
        put(s3, "retried", "a", "b")
        for node in cluster.nodes:
            row = wait_for_status(node, "retried", lambda row: row["last_error"] and row["lag_s"])
            assert row["last_error"] == "HTTP 503"
            assert metric(node, 'sos_webhook_failing{process="core",webhook="retried"}') == 1
            assert metric(node, 'sos_webhook_lag_seconds{process="core",webhook="retried"}') >= 1
        (finding,) = findings(follower, "webhook retried")
        assert "HTTP 503" in finding["what"]
        assert finding["runbook"].endswith("#webhook-is-behind")
        assert "HTTP 503" in run(follower, "webhook", "list").stdout
        assert len({each.headers["webhook-id"] for each in receiver.requests}) == 1

        receiver.answer = 200
        receiver.wait_for("b")

    assert list(dict.fromkeys(receiver.accepted_keys())) == ["a", "b"]
    wait_for_status(follower, "retried", is_caught_up)
    assert findings(follower, "webhook retried") == []
    assert sum(metric(node, "sos_webhook_requests_total") for node in cluster.nodes) >= 3
    assert all("private-token" not in node.log_path.read_text() for node in cluster.nodes)


def test_bad_receivers_do_not_hold_up_a_good_one(follower, s3, subscribe, certificates, tmp_path):
    with (
        Receiver(tls=certificates[1:]) as good,
        Receiver(SILENT) as silent,
        Receiver(ENDLESS) as endless,
        Receiver(307) as moved,
        Receiver() as elsewhere,
        Receiver(tls=make_certificate(tmp_path)) as untrusted,
    ):
        moved.location = elsewhere.url
        receivers = {"silent": silent, "endless": endless, "moved": moved, "untrusted": untrusted}
        urls = {name: receiver.url for name, receiver in receivers.items()}
        subscribe("mixed", good=good.url, **urls)
        put(s3, "mixed", "a", "b")
        good.wait_for("b")
        endless.wait_for("b")
        expected = {"moved": "redirects", "untrusted": "not trusted: self", "silent": "no response"}
        for name, words in expected.items():
            wait_for_status(follower, name, lambda row, w=words: w in (row["last_error"] or ""))

    assert elsewhere.requests == untrusted.requests == []
    assert {each.key for each in silent.requests} == {"a"}


def test_events_wait_for_a_removed_webhook_and_go_to_its_new_url(follower, s3, subscribe):
    with Receiver() as old, Receiver() as new:
        subscribe("orphaned", orphaned=old.url)
        assert run(follower, "webhook", "delete", "orphaned", "--force").exit_code == 0
        put(s3, "orphaned", "a")
        wait_for_status(follower, "orphaned", lambda row: row["last_error"])
        assert "not registered" in findings(follower, "webhook orphaned")[0]["what"]

        secret = run_json(follower, "webhook", "create", "orphaned", new.url)["secret"]
        new.wait_for("a")

    assert new.requests[0].is_signed_with(secret)
    assert old.requests == []


def test_webhook_behind_the_retention_resumes_and_reports_the_gap(cluster, follower, s3, subscribe):
    def keep(duration):
        done = run(follower, "bucket", "changes", "enable", "trimmed", "--keep", duration)
        assert done.exit_code == 0, done.stderr

    with Receiver(500) as receiver:
        subscribe("trimmed", trimmed=receiver.url)
        keep("1s")
        put(s3, "trimmed", "lost")
        row = wait_for_status(follower, "trimmed", lambda row: row["gaps"])
        keep("1d")
        receiver.answer = 200
        put(s3, "trimmed", "kept")
        receiver.wait_for("kept")

    assert set(receiver.accepted_keys()) == {"kept"}
    assert wait_for_status(follower, "trimmed", is_caught_up)["gaps"] == 1
    series = 'sos_webhook_last_gap_timestamp_seconds{process="core",webhook="trimmed"}'
    assert metric(follower, series) == pytest.approx(row["last_gap_ms"] / 1000, abs=1)
    assert findings(follower, "webhook trimmed")[0]["runbook"].endswith("#webhook-missed-events")
    assert any('"webhook.gap"' in node.log_path.read_text() for node in cluster.nodes)


def test_deposed_leader_stops_and_the_new_one_delivers(cluster, follower, s3, subscribe):
    old = cluster.leader()

    def times_stopped():
        return old.log_path.read_text().count('"core.delivery.stopped"')

    with Receiver(500) as receiver:
        subscribe("deposed", deposed=receiver.url)
        put(s3, "deposed", "a")
        wait_for_status(follower, "deposed", lambda row: row["last_error"])
        before, leader = times_stopped(), follower.status()["leader"]
        with cluster.paused(old):
            cluster.wait(lambda: follower.status()["leader"] not in (None, leader), "a new leader")
        until(lambda: times_stopped() > before, "the old leader stops delivering", DEADLINE_S)
        receiver.answer = 200
        receiver.wait_for("a")
    cluster.wait_in_sync()


def test_new_leader_continues_at_the_committed_position(cluster, follower, s3):
    make_bucket(follower)
    with Receiver() as receiver, Receiver(500) as of_deleted:
        run_json(follower, "webhook", "create", "failover", receiver.url)
        notify(s3, BUCKET, "failover")
        put_ok(follower, "done", b"")
        receiver.wait_for("done")
        receiver.answer = 500
        put_ok(follower, "pending", b"")
        run_json(follower, "webhook", "create", "deleted", of_deleted.url)
        s3.create_bucket(Bucket="deleted")
        notify(s3, "deleted", "deleted")
        put(s3, "deleted", "gone")
        s3.delete_object(Bucket="deleted", Key="gone")
        s3.delete_bucket(Bucket="deleted")
        # The error is committed together with the position before the failing event.
        wait_for_status(follower, "failover", lambda row: row["last_error"])
        cluster.leader().kill()
        seen = len(receiver.requests)
        put_ok(follower, "later", b"")
        until(lambda: len(receiver.requests) > seen, "the new leader sends", DEADLINE_S)
        receiver.answer = of_deleted.answer = 200
        receiver.wait_for("later")
        until(lambda: len(of_deleted.accepted_keys()) >= 2, "both events", DEADLINE_S)
        notify(s3, BUCKET)

    assert list(dict.fromkeys(receiver.accepted_keys())) == ["done", "pending", "later"]
    assert "done" not in [each.key for each in receiver.requests[seen:]]
    pending = [each for each in receiver.requests if each.key == "pending"]
    assert len({(each.headers["webhook-id"], each.body) for each in pending}) == 1
