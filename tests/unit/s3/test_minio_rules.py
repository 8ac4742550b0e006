"""The filters of arn:minio: rules, and the stored forms that they add."""

from copy import replace

import pytest

from sos.base.features import LEVEL_IDENTITIES, LEVEL_TRANSACTIONS
from sos.base.packing import unpack
from sos.catalog.schema.codec import command_level, decode_command, encode_command
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.feed.change_tables import EVENTS
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.feed.minio_rules import matching_minio_rule, passes_filters
from sos.catalog.schema.feed.notifications import matching_rule, pack_notifications
from sos.catalog.schema.model import BucketSetting, StoredHeaders
from sos.s3.documents.notification import parse_notification, render_notification
from sos.s3.errors import InvalidArgument
from tests.support.samples.catalog import NINTH_COMMANDS
from tests.support.samples.notifications import CREATED, event, parse, rule

ARN = "arn:minio:sqs:eu-west-1:hook:webhook"


@pytest.mark.parametrize(
    ("prefix", "suffix", "matched", "other"),
    [
        ("a*/x", "j*n", "a/b/xjson", "a/y.json"),
        ("ab", "bc", "abbc", "abc"),
        ("*", "*.json", ".json", "a.jsonl"),
        ("a+b", "", "a+b", "a b"),
    ],
)
def test_filters_match_as_in_minio(prefix, suffix, matched, other):
    assert passes_filters(matched, prefix=prefix, suffix=suffix)
    assert not passes_filters(other, prefix=prefix, suffix=suffix)


def test_only_the_minio_rule_has_wildcards_and_counts_tagging_as_creation():
    star = [("suffix", "*.json")]
    rules = parse(rule(CREATED, filters=star), rule(CREATED, arn=ARN, filters=star))
    assert parse_notification(render_notification(rules), minio_compat=False) == rules
    for each in (event(key="a.json"), event(Cause.PUT_TAGS, "*.json")):
        assert matching_rule(rules, "hook", each) is None
        assert matching_minio_rule(rules, "hook", each) == rules[1]


@pytest.mark.parametrize(
    "invalid",
    [
        rule("s3:Nothing:*", arn=ARN),
        rule(CREATED, arn="arn:minio:sqs::hook:redis"),
        rule(CREATED, arn=ARN, filters=[("prefix", "*" * 17)]),
        rule("s3:ObjectAccessed:*"),
    ],
    ids=["event", "target", "wildcards", "reads with arn:sos:"],
)
def test_invalid_rule_is_refused(invalid):
    with pytest.raises(InvalidArgument):
        parse(invalid, minio_compat=True)


def configure(text):
    document = pack_notifications(parse(text))
    return PutBucketSetting(
        access_key="ROOTKEY", bucket="bucket", setting=BucketSetting.NOTIFICATION, document=document
    )


def test_only_commands_with_new_fields_need_the_new_level():
    put, delivery = NINTH_COMMANDS["put_webhook"], NINTH_COMMANDS["record_delivery"]
    for old, new in (
        (put, replace(put, record=replace(put.record, name="_"))),
        (put, replace(put, record=replace(put.record, has_auth_token=True))),
        (delivery, replace(delivery, is_skip=True)),
    ):
        assert command_level(encode_command(old)) == LEVEL_TRANSACTIONS
        assert command_level(encode_command(new)) == LEVEL_IDENTITIES
        assert decode_command(encode_command(new)) == new


def test_command_bytes_are_pinned():
    put, delivery = NINTH_COMMANDS["put_webhook"], NINTH_COMMANDS["record_delivery"]
    with_token = replace(put, record=replace(put.record, has_auth_token=True))
    record = ["hook", "http://host", 5, ["id", b"sealed"], True]
    assert unpack(encode_command(with_token)) == [120, 2, record, True]
    fields = unpack(encode_command(delivery))[2:]
    assert unpack(encode_command(replace(delivery, is_skip=True))) == [100, 2, *fields, True]


def test_stored_forms_grow_only_by_the_fields_in_use():
    fields = [1, "key", None, "ab", 3, 5, False, False, None, "", False]
    assert unpack(EVENTS.encode(event())) == [131, 1, *fields]
    typed = event(headers=StoredHeaders(content_type="a/b"))
    assert unpack(EVENTS.encode(typed)) == [131, 2, *fields, "a/b"]
    rules = parse(rule(CREATED, rule_id="a"), rule(CREATED, rule_id="a", arn=ARN))
    fields = ["a", "hook", [CREATED], "", "", 1]
    assert unpack(pack_notifications(rules)) == [fields, [*fields, ARN]]
