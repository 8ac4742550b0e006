"""The translation of MinIO's variables for Kafka, NATS and AMQP."""

import pytest

from sos.catalog.schema.feed.webhooks import webhook_of_arn
from sos.net.queue_urls import parse_queue_url
from tests.support.s3 import minio_configuration

_no_inherited_settings = minio_configuration.no_inherited_settings
configure = minio_configuration.configure

SECRET = "hunter2 @/:#%é"
BASES = {
    "KAFKA": {"BROKERS": "a, b:1", "TOPIC": "t"},
    "NATS": {"ADDRESS": "a", "SUBJECT": "s", "JETSTREAM": "on"},
    "AMQP": {"URL": "amqps://u:hunter2@a/v", "EXCHANGE": "e"},
}
SASL = {"SASL": "on", "SASL_USERNAME": "u", "SASL_PASSWORD": "hunter2"}


def variables(kind, keys, suffix="_App"):
    keys = {"ENABLE": "on", **BASES[kind], **keys}
    return {f"NOTIFY_{kind}_{key}{suffix}": text for key, text in keys.items()}


@pytest.mark.parametrize(
    ("kind", "keys", "url"),
    [
        ("KAFKA", {"SASL": "off", "SASL_MECHANISM": "plain"}, "kafka://a:9092,b:1/t"),
        ("KAFKA", {"QUEUE_LIMIT": "0", "COMMENT": "x", "TOPIC": '"0"'}, "kafka://a:9092,b:1/0"),
        (
            "KAFKA",
            SASL | {"TLS": "on", "SASL_MECHANISM": "SHA256"},
            "kafka+tls://u:hunter2@a:9093,b:1/t?sasl=scram-sha-256",
        ),
        ("NATS", {"TLS": "on", "TOKEN": "a:b"}, "nats+tls://a%3Ab@a:4222/s?jetstream=true"),
        (
            "AMQP",
            {"DELIVERY_MODE": "0", "MANDATORY": "on"},
            "amqps://u:hunter2@a:5671/v?exchange=e",
        ),
        (
            "AMQP",
            {"EXCHANGE_TYPE": "topic", "ROUTING_KEY": "a.# &"},
            "amqps://u:hunter2@a:5671/v?exchange=e&routing_key=a.%23%20%26"
            "&exchange_type=topic&durable=false",
        ),
    ],
)
def test_variables_become_a_url(configure, kind, keys, url):
    config = configure(**variables(kind, keys))
    (webhook,) = config.provisioning.webhooks
    assert (webhook.name, webhook.url) == (f"App.{kind.lower()}", url)
    assert "hunter2" not in webhook.origin
    assert config.warnings == ()


def test_password_may_have_any_visible_character(configure):
    config = configure(**variables("NATS", {"USERNAME": SECRET, "PASSWORD": SECRET}))
    login = parse_queue_url(config.provisioning.webhooks[0].url).login
    assert (login.user, login.password) == (SECRET, SECRET)


def test_targets_of_each_kind_may_share_an_id(configure):
    given = {"NOTIFY_WEBHOOK_ENABLE": "on", "NOTIFY_WEBHOOK_ENDPOINT": "http://a"}
    for kind in BASES:
        given |= variables(kind, {}, suffix="")
    names = [webhook.name for webhook in configure(**given).provisioning.webhooks]
    kinds = ("webhook", "kafka", "nats", "amqp")
    assert names == [webhook_of_arn(f"arn:minio:sqs:eu-1:_:{kind}") for kind in kinds]
    assert len(set(names)) == len(kinds)
    assert webhook_of_arn(f"arn:minio:sqs::{'a' * 60}:kafka") is None


@pytest.mark.parametrize(
    ("kind", "keys", "warning"),
    [
        ("KAFKA", {"TLS_SKIP_VERIFY": "on"}, "TLS_SKIP_VERIFY_App is ignored: SOS always verifies"),
        ("KAFKA", {"QUEUE_DIR": "/q"}, "QUEUE_DIR_App is ignored: undelivered events wait"),
        ("KAFKA", {"SASL_PASSWORD": "hunter2"}, "MINIO_NOTIFY_KAFKA_SASL_App is not on"),
        ("NATS", {"CERT_AUTHORITY": "ca.pem"}, "SSL_CERT_FILE"),
        ("NATS", {"PING_INTERVAL": "5"}, "PING_INTERVAL_App has no equivalent"),
        ("NATS", {"JETSTREAM": "off"}, "set MINIO_NOTIFY_NATS_JETSTREAM_App=on"),
        ("AMQP", {"AUTO_DELETED": "on"}, "AUTO_DELETED_App is ignored"),
        ("AMQP", {"DURABLE": "on"}, "it needs MINIO_NOTIFY_AMQP_EXCHANGE_TYPE_App"),
        ("AMQP", {"DELIVERY_MODE": "1"}, "a restart of the broker loses"),
        ("AMQP", {"PUBLISHER_CONFIRMS": "off"}, "CONFIRMS_App is ignored: SOS repeats"),
    ],
)
def test_target_works_with_one_warning(configure, kind, keys, warning):
    config = configure(**variables(kind, keys))
    assert len(config.provisioning.webhooks) == 1
    (text,) = config.warnings
    assert warning in text
    assert "hunter2" not in text


@pytest.mark.parametrize(
    ("kind", "keys", "cause"),
    [
        ("KAFKA", {"TOPIC": ""}, "it needs MINIO_NOTIFY_KAFKA_TOPIC_App"),
        ("KAFKA", {"BROKERS": "u:hunter2@a"}, "BROKERS_App: expected HOST:PORT"),
        ("KAFKA", {"BROKERS": ","}, "valid host"),
        ("KAFKA", {"TLS": "hunter2"}, "TLS_App: expected on or off"),
        ("KAFKA", {"SASL": "on"}, "both a user and a password"),
        ("KAFKA", SASL | {"SASL_MECHANISM": "gssapi"}, "expected plain or sha256 or sha512"),
        ("KAFKA", SASL | {"SASL_PASSWORD": "hunter2\udcff"}, "UTF-8"),
        ("KAFKA", {"CLIENT_TLS_CERT": "a.crt"}, "CLIENT_TLS_CERT_App is set, but SOS sends no"),
        ("NATS", {"STREAMING": "on"}, "not NATS Streaming"),
        ("NATS", {"USER_CREDENTIALS": "a.creds"}, "only with a password or a token"),
        ("NATS", {"TOKEN": "hunter2", "PASSWORD": "hunter2"}, "either a token"),
        ("NATS", {"SUBJECT": "a.*"}, "wildcards"),
        ("AMQP", {"URL": "kafka://u:hunter2@a/t"}, "URL_App: expected amqp[s]://"),
        ("AMQP", {"URL": "amqp://u:hunter2@a?certfile=x"}, "without options"),
        ("AMQP", {"DELIVERY_MODE": "3"}, "delivery_mode is 2 or 1"),
    ],
)
def test_unusable_target_is_named_and_left_as_it_is(configure, kind, keys, cause):
    config = configure(**variables(kind, keys))
    assert config.provisioning.webhooks == ()
    assert config.provisioning.kept_webhooks == (f"App.{kind.lower()}",)
    (text,) = config.warnings
    assert cause in text
    assert "hunter2" not in text


@pytest.mark.parametrize("kind", BASES)
def test_target_needs_to_be_enabled(configure, kind):
    disabled = configure(**variables(kind, {"ENABLE": "off"}))
    assert (disabled.provisioning.webhooks, disabled.warnings) == ((), ())
    (warning,) = configure(**variables(kind, {"ENABLE": ""})).warnings
    assert f"is ignored without MINIO_NOTIFY_{kind}_ENABLE_App=on" in warning
