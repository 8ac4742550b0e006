"""MinIO's variables for Kafka, NATS and AMQP, with real brokers, the real mc and a real MinIO."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.support.brokers.broker import PASSWORD, USER
from tests.support.brokers.kafka import Kafka
from tests.support.brokers.nats import Nats
from tests.support.brokers.rabbitmq import RabbitMq
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.s3.conversion import Server, fill_small, sos, stopped_volume
from tests.support.s3.minio import MC, run_script, serve_minio
from tests.support.s3.minio_events import comparable

pytestmark = [
    pytest.mark.skipif(not MC.exists(), reason="run python3 scripts/clients.py --install"),
    pytest.mark.timeout(600),
]

KINDS = ("kafka", "nats", "amqp")
KEY = "in/a b+é.jpg"
DEADLINE_S = 60


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    directory = tmp_path_factory.mktemp("brokers")
    with ExitStack() as stack:
        kafka = Kafka(directory / "kafka", password=PASSWORD, creates_topics=True)
        yield SimpleNamespace(
            kafka=stack.enter_context(kafka),
            nats=stack.enter_context(Nats(directory / "nats", password=PASSWORD)),
            amqp=stack.enter_context(RabbitMq(directory / "amqp", password=PASSWORD)),
        )


def targets(brokers, name):
    """Return the keys of three targets that send to the topic, subject and exchange ``name``."""
    return {
        "kafka": {
            "brokers": brokers.kafka.address,
            "topic": name,
            "sasl": "on",
            "sasl_username": USER,
            "sasl_password": PASSWORD,
            "sasl_mechanism": "sha512",
        },
        "nats": {
            "address": brokers.nats.address,
            "subject": name,
            "username": USER,
            "password": PASSWORD,
            "jetstream": "on",
        },
        "amqp": {
            "url": f"amqp://{USER}:{PASSWORD}@{brokers.amqp.address}",
            "exchange": name,
            "exchange_type": "direct",
            "routing_key": "uploads",
            "durable": "on",
            "delivery_mode": "2",
        },
    }


def as_variables(keys_by_kind, suffix="_PRIMARY"):
    return {
        f"MINIO_NOTIFY_{kind}_{key}".upper() + suffix: text
        for kind, keys in keys_by_kind.items()
        for key, text in {"enable": "on", **keys}.items()
    }


def mc(store, home, *commands):
    alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
    run_script("\n".join(commands), home, {"MC_HOST_store": alias})


def add_rules(store, home, target_id="PRIMARY"):
    for kind in KINDS:
        arn = f"arn:minio:sqs::{target_id}:{kind}"
        add = f"mc event add store/photos {arn} --event put,delete --ignore-existing"
        mc(store, home, add, add, f"test $(mc event ls store/photos | grep -c {arn}) = 1")


def create_receivers(brokers, name):
    brokers.nats.create_stream(name, name)
    brokers.amqp.create_exchange(name)
    brokers.amqp.create_queue(name, exchange=name, routing_key="uploads")


def wait_for_messages(brokers, name, count):
    until(lambda: name in brokers.kafka.topics(), "the topic", DEADLINE_S)
    for kind in KINDS:
        broker = getattr(brokers, kind)
        until(lambda broker=broker: len(broker.messages(name)) >= count, kind, DEADLINE_S)
    return {kind: getattr(brokers, kind).messages(name) for kind in KINDS}


def as_consumers_see(message, name):
    """Return a message without the signature and the id that only SOS adds."""
    return {
        "body": json.loads(message.body, object_hook=comparable),
        "key": "the subject" if message.key == name else message.key,
        "headers": {
            header: text
            for header, text in message.headers.items()
            if not header.lower().startswith(("webhook-", "nats-msg-id"))
        },
        "properties": message.properties | {"message_id": None},
    }


def observe(store, brokers, name, home):
    """Return the messages for an upload and a deletion. The topic and the exchange are absent."""
    s3 = store.client()
    s3.create_bucket(Bucket="photos")
    brokers.nats.create_stream(name, name)
    mc(store, home, "mc event add store/photos arn:minio:sqs::PRIMARY:amqp --prefix first")
    s3.put_object(Bucket="photos", Key="first")
    until(lambda: brokers.amqp.has_exchange(name), "the store creates the exchange", DEADLINE_S)

    brokers.amqp.create_exchange(name, kind="direct", is_durable=True)  # Fails if it differs.
    mc(store, home, "mc event rm store/photos --force")
    brokers.amqp.create_queue(name, exchange=name, routing_key="uploads")

    add_rules(store, home)
    s3.put_object(Bucket="photos", Key=KEY, Body=b"x", ContentType="a/b", Metadata={"id": "7"})
    wait_for_messages(brokers, name, 1)  # MinIO does not keep the order of events.
    s3.delete_object(Bucket="photos", Key=KEY)
    return {
        kind: [as_consumers_see(message, name) for message in messages]
        for kind, messages in wait_for_messages(brokers, name, 2).items()
    }


def test_messages_equal_those_of_minio(brokers, tmp_path):
    with serve_minio(tmp_path / "minio", as_variables(targets(brokers, "minio"))) as minio:
        expected = observe(minio, brokers, "minio", tmp_path)
    assert [message["key"] for message in expected["kafka"]] == [f"photos/{KEY}"] * 2

    server = Server(tmp_path, [tmp_path / "data"])
    with server.serving(**as_variables(targets(brokers, "sos"))):
        assert observe(server.store, brokers, "sos", tmp_path) == expected
    assert "MINIO_NOTIFY" not in server.log
    assert "feature level" not in server.log
    assert PASSWORD not in server.log


def test_conversion_carries_the_rules_of_variables_and_of_stored_targets(brokers, tmp_path):
    stored = targets(brokers, "converted")
    variables = as_variables({"kafka": stored.pop("kafka")}, "_App")
    stored["nats"]["queue_dir"] = tmp_path / "queue"
    create_receivers(brokers, "converted")

    def configure(store):
        fill_small(store)
        for kind, keys in stored.items():
            pairs = " ".join(f"{key}={text}" for key, text in keys.items())
            mc(store, tmp_path, f"mc admin config set store notify_{kind}:App {pairs}")

    stopped_volume(tmp_path, configure)
    written = stopped_volume(
        tmp_path, lambda store: add_rules(store, tmp_path, "App"), settings=variables
    )
    server = Server(tmp_path, written.drives)
    assert "set MINIO_NOTIFY_KAFKA_ENABLE_App=on, MINIO_NOTIFY_KAFKA_BROKERS" in server.refusal()
    ignored = "MINIO_NOTIFY_NATS_QUEUE_DIR_App is ignored"
    plan = server.run("plan", **variables)
    assert plan.returncode == 0, plan.stdout
    assert ignored in plan.stdout
    assert PASSWORD not in plan.stdout + plan.stderr

    for count, key in enumerate(("converted", "restarted"), 1):
        with server.serving(**variables) as s3:
            assert "[lost" not in server.log.replace(f"[lost setting] {ignored}", "")
            assert ignored in server.log
            assert PASSWORD not in server.log
            s3.put_object(Bucket="photos", Key=key)
            for messages in wait_for_messages(brokers, "converted", count).values():
                assert json.loads(messages[-1].body)["Key"] == f"photos/{key}"
                assert b"photos/converted" in messages[0].body


def test_dead_broker_stops_no_start_and_gets_its_events_later(tmp_path):
    nats = Nats(tmp_path / "nats", token=PASSWORD)
    with nats:
        nats.create_stream("late", "late")
    nowhere = f"127.0.0.1:{free_ports(1)[0]}"
    keys = {
        "kafka": {"brokers": nowhere, "topic": "late"},
        "nats": {"address": nats.address, "subject": "late", "token": PASSWORD, "jetstream": "on"},
        "amqp": {"url": f"amqp://{nowhere}", "exchange": "late"},
    }
    server = Server(tmp_path, [tmp_path / f"drive{number}" for number in range(3)])
    with server.serving(**as_variables(keys, "")) as s3:
        s3.create_bucket(Bucket="photos")
        add_rules(server.store, tmp_path, "_")
        s3.put_object(Bucket="photos", Key="cat")

    # A mistake in the variables keeps the target, and a start without them removes it.
    keys["nats"]["jetstream"] = "maybe"
    del keys["amqp"]
    with server.serving(**as_variables(keys, "")), nats:
        until(lambda: nats.messages("late"), "the event", DEADLINE_S)
        assert "The webhook _.nats is neither created nor changed" in server.log
        assert "removed the webhook _.amqp" in server.log


def test_amqp_event_without_a_queue_is_skipped_unless_it_is_mandatory(brokers, tmp_path):
    url = f"amqp://{USER}:{PASSWORD}@{brokers.amqp.address}"
    variables = {}
    for name, keys in (("lenient", {}), ("strict", {"mandatory": "on"})):
        brokers.amqp.create_exchange(name, kind="headers")
        uploads = {"minio-event": "s3:ObjectCreated:Put"}
        brokers.amqp.create_queue(name, exchange=name, arguments=uploads)
        variables |= as_variables({"amqp": {"url": url, "exchange": name, **keys}}, f"_{name}")
    server = Server(tmp_path, [tmp_path / "data"])

    def keys_in(name):
        return [json.loads(message.body)["Key"] for message in brokers.amqp.messages(name)]

    def rows():
        admin = ("--admin", f"127.0.0.1:{server.admin_port}", "--data", tmp_path / "data")
        listing = json.loads(sos("webhook", "list", "--json", *admin).stdout)
        return [(row["skipped"], "no queue" in (row["last_error"] or "")) for row in listing]

    with server.serving(**variables) as s3:
        s3.create_bucket(Bucket="photos")
        arns = ("arn:minio:sqs::lenient:amqp", "arn:minio:sqs::strict:amqp")
        mc(
            server.store,
            tmp_path,
            "arns=$(mc admin info --json store | grep -o 'arn:minio:[^\"]*')",
            f"test \"$(echo $arns)\" = '{' '.join(arns)}'",
            "for arn in $arns; do mc event add store/photos $arn --event put,delete; done",
        )
        assert all(arn in server.log for arn in arns)
        s3.put_object(Bucket="photos", Key="first")
        s3.delete_object(Bucket="photos", Key="first")
        s3.put_object(Bucket="photos", Key="second")

        until(lambda: "photos/second" in keys_in("lenient"), "the later upload", DEADLINE_S)
        until(lambda: rows() == [(1, False), (0, True)], "a skip and a failure", DEADLINE_S)
        assert keys_in("strict") == ["photos/first"]
