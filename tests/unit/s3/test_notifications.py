"""Notification configurations are validated as in AWS, and events become AWS's records."""

import pytest

from sos.catalog.schema.feed.changes import Cause, EventPosition, FeedEntry
from sos.catalog.schema.feed.notifications import (
    event_name,
    matching_rule,
    pack_notifications,
    unpack_notifications,
)
from sos.s3.documents.event_records import event_record
from sos.s3.documents.notification import parse_notification, render_notification
from sos.s3.errors import S3Error
from sos.s3.protocol.version_ids import version_id
from tests.support.samples.notifications import CREATED, SOURCE, event, parse, rule


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ([rule()], "needs a <Event>"),
        ([rule("s3:ObjectAccessed:*")], "--event put,delete"),
        ([rule("s3:*")], "not supported"),
        ([rule(CREATED), rule("s3:ObjectCreated:Post")], "ambiguously"),
        ([rule(CREATED, arn="arn:aws:sqs:us-east-1:123456789012:queue")], "not a registered"),
        ([rule(CREATED, rule_id="x" * 256)], "at most 255"),
        ([rule(CREATED, filters=[("infix", "a")])], "either prefix or suffix"),
        ([rule(CREATED, filters=[("prefix", "a"), ("Prefix", "b")])], "more than one prefix"),
        ([rule(CREATED, filters=[("suffix", "é" * 513)])], "cannot exceed"),
        ([rule(CREATED, rule_id="a"), rule("s3:ObjectRemoved:*", rule_id="a")], "must be unique"),
        ([rule(CREATED), rule("s3:ObjectCreated:Put", filters=[("prefix", "a")])], "ambiguously"),
        ([rule(CREATED, filters=[("prefix", f"{n}/")]) for n in range(101)], "at most 100"),
    ],
)
def test_invalid_configuration_is_refused(rules, message):
    with pytest.raises(S3Error) as raised:
        parse(*rules)
    assert raised.value.status == 400
    assert message in raised.value.message


def test_generated_ids_differ_and_the_configuration_round_trips():
    rules = parse(
        rule(CREATED, filters=[("Suffix", ".jpg")]),
        rule("s3:ObjectCreated:Put", "s3:ObjectCreated:Post", filters=[("suffix", ".png")]),
    )
    assert len({each.rule_id for each in rules} - {""}) == 2
    assert unpack_notifications(pack_notifications(rules)) == rules
    assert parse_notification(render_notification(rules), minio_compat=False) == rules


def test_minio_mode_sends_one_event_to_several_webhooks():
    rules = rule(CREATED), rule(CREATED, arn="arn:sos:sqs::other:webhook")
    assert len(parse(*rules, minio_compat=True)) == 2
    with pytest.raises(S3Error):
        parse(*rules)


def test_rule_matches_by_webhook_type_and_plain_or_encoded_filter():
    rules = parse(rule(CREATED, filters=[("prefix", "day%3D1/"), ("suffix", ".csv")]))
    for key in ("day=1/a.csv", "day%3D1/a.csv"):
        assert matching_rule(rules, "hook", event(key=key)) == rules[0]
    for key in ("day=2/a.csv", "day=1/a.txt"):
        assert matching_rule(rules, "hook", event(key=key)) is None
    assert matching_rule(rules, "other", event(key="day=1/a.csv")) is None
    assert matching_rule(rules, "hook", event(Cause.DELETE, "day=1/a.csv")) is None


def test_every_cause_has_a_name_and_only_a_new_marker_counts_as_created():
    assert all(event_name(event(cause)) for cause in Cause)
    assert event_name(event(Cause.DELETE, is_marker=True)) == "ObjectRemoved:DeleteMarkerCreated"
    removed = event(Cause.EXPIRE, is_marker=True, is_permanent=True)
    assert event_name(removed) == "LifecycleExpiration:Delete"


def test_record_has_the_fields_of_aws():
    put = FeedEntry(EventPosition(255, 9), event(key="a b/é+.jpg", version=7, access_key="KEY"))
    record = event_record(put, SOURCE, "rule")
    assert record["eventName"] == "ObjectCreated:Put"
    assert (record["awsRegion"], record["eventTime"]) == ("eu-west-1", "1970-01-01T00:00:00.005Z")
    assert record["userIdentity"] == {"principalId": "KEY"}
    assert record["s3"] == {
        "s3SchemaVersion": "1.0",
        "configurationId": "rule",
        "bucket": {
            "name": "photos",
            "ownerIdentity": {"principalId": "root-id"},
            "arn": "arn:aws:s3:::photos",
        },
        "object": {
            "key": "a+b/%C3%A9%2B.jpg",
            "size": 3,
            "eTag": "ab",
            "versionId": version_id(bytes(32), 7),
            "sequencer": "00000000000000FF00000009",
        },
    }
    delete = FeedEntry(EventPosition(256, 0), event(Cause.DELETE, is_permanent=True))
    assert event_record(delete, SOURCE, "rule")["s3"]["object"].keys() == {"key", "sequencer"}


def test_minio_mode_translates_minios_name_for_a_change_of_tags():
    data = (
        b"<NotificationConfiguration><QueueConfiguration><Queue>arn:sos:sqs::a:webhook</Queue>"
        b"<Event>s3:ObjectCreated:PutTagging</Event></QueueConfiguration></NotificationConfiguration>"
    )
    (parsed,) = parse_notification(data, minio_compat=True)
    assert parsed.event_types == ("s3:ObjectTagging:Put",)
