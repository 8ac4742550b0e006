"""Events from one real node to real Kafka, NATS and RabbitMQ, and what goes wrong in a setup."""

import itertools
import json
import signal
import socket
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.brokers.broker import USER
from tests.support.brokers.kafka import Kafka
from tests.support.brokers.nats import Nats
from tests.support.brokers.rabbitmq import RabbitMq
from tests.support.brokers.targets import (
    BROKERS,
    create_target,
    object_of,
    target_url,
    wait_for_events,
)
from tests.support.cluster.master_keys import give_keys
from tests.support.cluster.nodes import MASTER_KEY, Cluster, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.operator import post, refusal, run, run_json, s3_client
from tests.support.cluster.webhooks import DEADLINE_S, Received, Receiver, notify, wait_for_status
from tests.support.s3.tls import make_signed_certificate

# A fork server would ignore SSL_CERT_FILE and PYTHONPATH.
pytestmark = [pytest.mark.new_interpreters, pytest.mark.timeout(600)]

PASSWORD = "hidden-p@ss/w:rd?%"
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return make_signed_certificate(tmp_path_factory.mktemp("authority"), "localhost")


@pytest.fixture(scope="module")
def node(tmp_path_factory, certificates):
    directory = tmp_path_factory.mktemp("queues")
    environment = {"SSL_CERT_FILE": str(certificates[0])}
    with Cluster(directory, count=1, environment=environment) as cluster:
        give_keys(cluster.nodes[0], MASTER_KEY)
        # MinIO mode lets several webhooks select the same event.
        cluster.nodes[0].flags += ["--s3-compat", "minio", "--log-level", "debug"]
        cluster.start()
        yield cluster.nodes[0]
        assert_no_secret(cluster.nodes[0], directory)


def metrics_of(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics") as response:
        return response.read().decode()


def failed_attempts(node, name):
    labels = ("sos_webhook_requests", f'webhook="{name}"', 'result="failed"')
    lines = (line for line in metrics_of(node).splitlines() if all(map(line.count, labels)))
    return sum(float(line.split()[-1]) for line in lines)


def assert_no_secret(node, directory):
    shown = metrics_of(node)
    shown += run(node, "webhook", "list").stdout + run(node, "doctor").stdout
    shown += json.dumps([run_json(node, "webhook", "list"), node.status()])
    files = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    assert b"webhook.add" in files[node.log_path]  # The audit records are in the log.
    assert "hidden-" not in shown
    assert [path for path, content in files.items() if b"hidden-" in content] == []
    for noise in ("Traceback", '"source"'):  # A library's log line has a source.
        assert noise not in node.log_path.read_text()


@pytest.fixture(scope="module")
def s3(node):
    with closing(s3_client(node)) as client:
        yield client


@pytest.fixture
def name(node, s3):
    """The name of a new bucket, and of its webhook and topic."""
    name = f"queue-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name)
    yield name
    notify(s3, name)
    run(node, "webhook", "delete", name)  # This ends the delivery of the events that still wait.


def secure_broker(kind, tmp_path_factory, certificates):
    broker = kind(tmp_path_factory.mktemp("broker"), password=PASSWORD, has_tls=True)
    broker.authority, broker.certificate, broker.key = certificates
    return broker


@pytest.fixture(scope="module")
def kafka(tmp_path_factory, certificates):
    with secure_broker(Kafka, tmp_path_factory, certificates) as broker:
        yield broker


@pytest.fixture(scope="module")
def nats(tmp_path_factory, certificates):
    with secure_broker(Nats, tmp_path_factory, certificates) as broker:
        yield broker


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory, certificates):
    with secure_broker(RabbitMq, tmp_path_factory, certificates) as broker:
        yield broker


@pytest.fixture(params=BROKERS)
def broker(request):
    """Each kind of broker, with a password and TLS."""
    return request.getfixturevalue(request.param)


def register(node, name, url):
    return run_json(node, "webhook", "create", name, "-", "--replace", stdin=f"{url}\n")


def failure_of(node, url):
    """Send a test event to ``url``, and return why that failed."""
    register(node, "probe", url)
    return post(node, "/webhooks/test", name="probe").body["failure"]


def put(s3, bucket, *keys):
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"body")


def last_error(node, name):
    return wait_for_status(node, name, lambda row: row["last_error"])["last_error"]


def test_events_arrive_signed_with_a_password_and_tls(node, s3, name, broker):
    added = register(node, name, create_target(broker, name))
    assert (added["origin"], added["warning"]) == (target_url(broker, name, password=""), None)
    assert post(node, "/webhooks/test", name=name).body["failure"] is None
    notify(s3, name, name)
    put(s3, name, "a b/é", "other", "a b/é")
    s3.delete_object(Bucket=name, Key="a b/é")
    put(s3, name, "last")

    events = wait_for_events(broker, name, ["last"])
    assert len(broker.messages(name)) == 6
    of_object = [event for event in events if object_of(event)["key"] == "a b/é"]
    names = [json.loads(event.body)["Records"][0]["eventName"] for event in of_object]
    assert names == ["ObjectCreated:Put", "ObjectCreated:Put", "ObjectRemoved:Delete"]
    first = of_object[0]
    headers = {
        header: text.decode() if isinstance(text, bytes) else text
        for header, text in first.headers.items()
    }
    assert Received("", headers, first.body, 200).is_signed_with(added["secret"])
    if isinstance(broker, Kafka):
        assert {event.key for event in of_object} == {f"{name}/a b/é"}
    if isinstance(broker, RabbitMq):
        assert first.properties["delivery_mode"] == 2
        assert first.properties["content_type"] == "application/json"


def test_many_buckets_share_one_webhook(node, s3, name, broker):
    buckets = [f"{name}-{number}" for number in range(20)]
    register(node, name, "nats://127.0.0.1:9/unused")  # The events wait, and then all go at once.
    for bucket in buckets:
        s3.create_bucket(Bucket=bucket)
        notify(s3, bucket, name)
        put(s3, bucket, f"{bucket}/a", f"{bucket}/b")
    register(node, name, create_target(broker, name))
    keys = [f"{bucket}/{key}" for bucket in buckets for key in "ab"]
    assert len(wait_for_events(broker, name, keys)) == len(keys)
    for bucket in buckets:
        notify(s3, bucket)


@pytest.mark.parametrize("kind", BROKERS)
def test_password_works_without_tls(node, tmp_path, kind):
    with BROKERS[kind](tmp_path, password=PASSWORD) as broker:
        assert failure_of(node, create_target(broker, "plain")) is None
        assert len(broker.messages("plain")) == 1
        # A URL with TLS never falls back to a connection without it.
        assert failure_of(node, target_url(broker, "plain", has_tls=True)) in (
            "the NATS server offers no TLS",
            "the TLS connection failed",
            "the connection closed without a response",
        )


def test_events_wait_for_the_right_password_and_for_the_topic(node, s3, name, broker):
    register(node, name, target_url(broker, name, password="hidden-wrong"))
    notify(s3, name, name)
    put(s3, name, "a", "b")
    assert "the broker rejected the login" in last_error(node, name)
    assert "the broker rejected the login" in run(node, "webhook", "list").stdout

    register(node, name, target_url(broker, name))
    missing = {
        Kafka: "the Kafka topic does not exist",
        Nats: "no JetStream stream has the subject",
        RabbitMq: "the exchange does not exist",
    }[type(broker)]
    wait_for_status(node, name, lambda row: missing in row["last_error"])

    create_target(broker, name)
    assert len(wait_for_events(broker, name, "ab")) == 2
    wait_for_status(node, name, lambda row: row["last_error"] is None)


def test_url_without_the_login_or_without_tls_is_explained(node, name, broker):
    create_target(broker, name)
    assert "login" in failure_of(node, target_url(broker, name, password=""))
    failure = failure_of(node, target_url(broker, name, has_tls=False))
    # A NATS server announces that it needs TLS, and the client then uses it.
    if isinstance(broker, Nats):
        assert failure is None
    else:
        assert "needs TLS" in failure


def test_broker_with_an_untrusted_certificate_gets_nothing(node, tmp_path):
    with Receiver(tls=make_signed_certificate(tmp_path, "localhost")[1:]) as server:
        address = f"{USER}:hidden-word@127.0.0.1:{server.server_port}"
        for url in (f"kafka+tls://{address}/t", f"amqps://{address}?exchange=e"):
            assert "the TLS certificate is not trusted" in failure_of(node, url)
    with Nats(tmp_path / "nats", has_tls=True) as broker:
        assert "the TLS certificate is not trusted" in failure_of(node, target_url(broker, "s"))


@pytest.mark.parametrize("mechanism", ["scram-sha-256", "scram-sha-512"])
def test_kafka_takes_scram(node, name, kafka, mechanism):
    assert failure_of(node, f"{create_target(kafka, name)}?sasl={mechanism}") is None
    wrong = target_url(kafka, name, password="hidden-wrong")
    assert "rejected the login" in failure_of(node, f"{wrong}?sasl={mechanism}")


def test_kafka_needs_only_one_of_its_brokers(node, name, kafka):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        others = f"127.0.0.1:{silent.getsockname()[1]},127.0.0.1:{free_ports(1)[0]}"
        assert failure_of(node, create_target(kafka, name).replace("@", f"@{others},")) is None


def test_rabbitmq_exchange_is_created_and_an_unroutable_event_waits(node, s3, name, rabbitmq):
    url = f"{target_url(rabbitmq, name)}&exchange_type=fanout&delivery_mode=1"
    assert "restart of the broker loses" in register(node, name, url)["warning"]
    notify(s3, name, name)
    put(s3, name, "a")
    assert "no queue receives the routing key" in last_error(node, name)

    rabbitmq.create_exchange(name, kind="fanout", is_durable=True)  # Other options would fail.
    rabbitmq.create_queue(name, exchange=name)
    (event,) = wait_for_events(rabbitmq, name, "a")
    assert event.properties["delivery_mode"] == 1


def test_rabbitmq_options(node, name, rabbitmq):
    server = target_url(rabbitmq, name).partition("?")[0]
    rabbitmq.create_queue(name)
    assert failure_of(node, f"{server}/%2F?routing_key={name}") is None
    assert len(rabbitmq.messages(name)) == 1
    assert "virtual host does not exist" in failure_of(node, f"{server}/no?routing_key={name}")
    assert "exchange_type" in failure_of(node, f"{server}?exchange={name}&exchange_type=x-none")
    failure_of(node, f"{server}?exchange={name}&exchange_type=topic&durable=false")
    assert rabbitmq.has_exchange(name)
    rabbitmq.create_exchange(name, kind="topic", is_durable=False)


def test_rabbitmq_alarm_is_named_and_blocks_only_one_connection(node, s3, name, rabbitmq):
    register(node, name, create_target(rabbitmq, name))
    notify(s3, name, name)
    rabbitmq.set_memory_alarm(is_on=True)
    try:
        put(s3, name, "a", "b")
        assert "memory or disk alarm" in last_error(node, name)
        until(lambda: failed_attempts(node, name) >= 3, "three attempts", DEADLINE_S)
        assert rabbitmq.blocked_connections() == 1
    finally:
        rabbitmq.set_memory_alarm(is_on=False)
    events = wait_for_events(rabbitmq, name, "ab")
    assert [object_of(event)["key"] for event in events] == ["a", "a", "b"]


def test_nats_stream_keeps_the_events_of_two_webhooks_apart(node, s3, name, nats):
    nats.create_stream(name, f"{name}.*")
    for suffix in "ab":
        register(node, f"{name}-{suffix}", target_url(nats, f"{name}.{suffix}"))
    notify(s3, name, f"{name}-a", f"{name}-b", Id="")
    put(s3, name, "a")
    until(lambda: len(nats.messages(name)) == 2, "the stream has both events", DEADLINE_S)


def test_nats_without_jetstream_is_reported_as_unconfirmed(node, s3, name, tmp_path):
    with (
        Nats(tmp_path, has_jetstream=False, token="hidden-token") as broker,
        broker.subscribe(name) as messages,
    ):
        url = f"nats://hidden-token@{broker.address}/{name}"
        assert "gives no confirmation" in run(node, "webhook", "create", name, url).stderr
        assert f"{name}: NATS without JetStream" in run(node, "webhook", "list").stdout
        notify(s3, name, name)
        put(s3, name, "a", "b")
        until(lambda: len(messages()) == 2, "the subscriber has both events", DEADLINE_S)
        assert [object_of(message)["key"] for message in messages()] == ["a", "b"]
        assert "rejected the login" in failure_of(node, url.replace("-token", "-wrong"))
        # A subscriber is no stream.
        assert "no JetStream stream confirmed" in failure_of(node, f"{url}?jetstream=true")


@pytest.mark.parametrize("query", ["", "?jetstream=true"])
def test_forbidden_nats_subject_is_no_delivery(node, tmp_path, query):
    with Nats(tmp_path) as broker:
        broker.create_stream("closed", "closed")
        user = {"user": USER, "password": "hidden-word", "permissions": {"publish": ["open"]}}
        settings = json.loads((tmp_path / "nats.conf").read_text())
        settings["authorization"] = {"users": [user]}
        (tmp_path / "nats.conf").write_text(json.dumps(settings, indent=2))
        broker.send_signal(signal.SIGHUP)
        until(lambda: "Reloaded server" in broker.log.read_text(), "NATS reloads", DEADLINE_S)
        server = f"nats://{USER}:hidden-word@{broker.address}"
        assert failure_of(node, f"{server}/open") is None
        assert "may not publish" in failure_of(node, f"{server}/closed{query}")


def test_kafka_that_advertises_a_wrong_address_is_not_taken_for_a_missing_topic(node, tmp_path):
    broker = Kafka(tmp_path)
    settings = broker._settings()
    wrong = settings["advertised.listeners"].replace(
        broker.address, f"127.0.0.1:{free_ports(1)[0]}"
    )
    broker._settings = lambda: settings | {"advertised.listeners": wrong}
    with broker:
        assert "advertised.listeners" in failure_of(node, create_target(broker, "events"))


@pytest.mark.skipif(sys.platform != "linux", reason="counts in /proc")
def test_attempts_leave_no_thread_or_socket_behind(node, name, broker):
    def counts():
        core = Path(f"/proc/{node.children()['core']}")
        return [len(list((core / kind).iterdir())) for kind in ("task", "fd")]

    urls = [create_target(broker, name), target_url(broker, name, password="hidden-wrong")]
    before = counts()
    for url in urls * 8:
        assert (failure_of(node, url) is None) == (url == urls[0])
    until(
        lambda: all(now < then + 4 for now, then in zip(counts(), before, strict=True)),
        "the connections are released",
        DEADLINE_S,
    )


def test_webhook_moves_between_http_and_a_queue(node, s3, name, nats):
    with Receiver() as receiver:
        register(node, name, receiver.url)
        notify(s3, name, name)
        put(s3, name, "first")
        receiver.wait_for("first")
        register(node, name, create_target(nats, name))
        put(s3, name, "second")
        assert len(wait_for_events(nats, name, ["second"])) == 1
        register(node, name, receiver.url)
        put(s3, name, "third")
        receiver.wait_for("third")
    assert receiver.accepted_keys() == ["first", "third"]


def test_silent_and_absent_brokers_delay_no_other_webhook(node, s3, name):
    with socket.create_server(("127.0.0.1", 0)) as silent, Receiver() as good:
        ports = {"silent": silent.getsockname()[1], "absent": free_ports(1)[0]}
        urls = {
            f"{state}-{scheme}": f"{scheme}://{USER}:hidden-word@127.0.0.1:{port}/{path}"
            for state, port in ports.items()
            for scheme, path in (("kafka", "t"), ("nats", "s"), ("amqp", "?exchange=e"))
        }
        for webhook, url in {**urls, name: good.url}.items():
            register(node, webhook, url)
        notify(s3, name, *urls, name)
        started_s = time.monotonic()
        put(s3, name, "a", "b")
        good.wait_for("b")
        assert time.monotonic() - started_s < 10  # One attempt at a silent broker takes as long.
        for webhook in urls:
            cause = "no response within" if "silent" in webhook else "Connection refused"
            assert cause in last_error(node, webhook)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("kafka://u:hidden-word@127.0.0.1", "needs a topic"),
        ("nats://u:hidden-word@127.0.0.1/a b", "encode it"),
        ("amqp://u:hidden-/word@127.0.0.1?exchange=e", "encode them"),
        ("redis://u:hidden-word@127.0.0.1", "kafka://"),
    ],
)
def test_invalid_queue_url_is_refused_without_quoting_it(node, name, url, message):
    register(node, name, "nats://127.0.0.1:9/unused")
    refused = refusal(node, "webhook", "create", name, url, "--replace")
    assert message in refused
    assert "hidden" not in refused


def test_queue_takes_no_bearer_token(node, name, tmp_path):
    (tmp_path / "token").write_text("hidden-token")
    words = ("webhook", "create", name, "nats://127.0.0.1:9/unused")
    assert "no bearer token" in refusal(node, *words, "--auth-token-file", str(tmp_path / "token"))
    register(node, name, words[-1])


HIDES_LIBRARIES = """
import os, sys
from importlib.machinery import PathFinder

class HidingFinder(PathFinder):
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        is_hidden = name in ("aiokafka", "nats", "aio_pika") and os.path.exists(__file__)
        return None if is_hidden else PathFinder.find_spec(name, path, target)

sys.meta_path[sys.meta_path.index(PathFinder)] = HidingFinder
"""


def test_node_without_the_libraries_starts_and_says_what_to_install(tmp_path):
    (tmp_path / "absent").mkdir()
    hiding = tmp_path / "absent" / "sitecustomize.py"
    hiding.write_text(HIDES_LIBRARIES)
    urls = {
        "aiokafka": "kafka://127.0.0.1:9/t",
        "nats-py": "nats://127.0.0.1:9/s",
        "aio-pika": "amqp://127.0.0.1:9?exchange=e",
    }
    options = {"environment": {"PYTHONPATH": str(tmp_path / "absent")}}
    with (
        Cluster(tmp_path, count=1, flags=["--s3-compat", "minio"], **options) as cluster,
        Receiver() as good,
    ):
        cluster.start()
        (node,) = cluster.nodes
        for library, url in urls.items():
            created = run(node, "webhook", "create", library, url)
            assert f"This node started without {library}: install sos-s3[queues]" in created.stderr
            assert ("JetStream" in created.stderr) == (library == "nats-py")
        assert register(node, "good", good.url)["warning"] is None
        with closing(s3_client(node)) as s3:
            s3.create_bucket(Bucket="events")
            notify(s3, "events", *urls, "good")
            put(s3, "events", "before")
            node.kill()
            cluster.start()
            put(s3, "events", "after")
        good.wait_for("after")
        for library in urls:
            message = f"the library {library} is missing: install sos-s3[queues] on every node"
            assert last_error(node, library) == f"{message}, and restart each"
            assert message in post(node, "/webhooks/test", name=library).body["failure"]

        # Doctor reports what the node found at its start, and the sender agrees.
        hiding.unlink()
        assert "the events for aio-pika" in run(node, "doctor").stdout
        assert "is missing" in post(node, "/webhooks/test", name="aio-pika").body["failure"]
        node.kill()
        cluster.start()
        assert "sos-s3[queues]" not in post(node, "/webhooks/test", name="aio-pika").body["failure"]


def test_library_that_blocks_stops_neither_raft_nor_the_gateway(tmp_path):
    (tmp_path / "slow").mkdir()
    (tmp_path / "slow" / "nats.py").write_text(
        "import os, time\nopen(f'{__file__}.{os.getpid()}', 'w').close()\ntime.sleep(600)"
    )
    environment = {"PYTHONPATH": str(tmp_path / "slow")}
    with Cluster(tmp_path, count=1, environment=environment) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        with closing(s3_client(node)) as s3, ThreadPoolExecutor() as pool:
            s3.create_bucket(Bucket="events")
            register(node, "probe", "nats://127.0.0.1:9/s")
            notify(s3, "events", "probe")
            put(s3, "events", "a")
            tested = pool.submit(failure_of, node, "nats://127.0.0.1:9/s")
            until(
                lambda: len(list((tmp_path / "slow").glob("nats.py.*"))) == 2,
                "the core and the gateway import the library",
                DEADLINE_S,
            )
            put(s3, "events", "b")
            assert tested.result() == "no response within 10 s"
        assert cluster.stop_node(node) == 0
