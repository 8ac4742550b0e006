"""The forms of a bucket's settings. boto3 reads what each form has stored."""

from datetime import UTC, datetime

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import DEADLINE_S, Receiver
from tests.support.console.forms import MARKUP_WITH_AMPERSAND as MARKUP
from tests.support.console.forms import open_card
from tests.support.console.forms import submit_open_dialog as submit
from tests.support.console.objects_page import click


def lifecycle(s3, bucket):
    return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]


def put_lifecycle(s3, bucket, *rules):
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def rule(name, **parts):
    return {"ID": name, "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 3}, **parts}


def test_lifecycle_rule_is_added_edited_and_deleted(page, s3, bucket):
    card = open_card(page, bucket, "Lifecycle")
    click(card, "Add rule")
    submit(page, {"Name": "a", "Prefix": MARKUP}, refusal="at least one")
    click(page.get_by_role("dialog"), "Add tag")
    scope = {"Tag name": "kind", "Tag value": "log", "Larger than": "1.5", "Smaller than": "9"}
    expiry = {"Current objects": ["date"], "Date (UTC)": "2099-01-02"}
    old = {"Delete old versions after": "5", "But keep the newest": "2"}
    submit(page, scope | expiry | old)
    sizes = {"ObjectSizeGreaterThan": 1536 * 1024, "ObjectSizeLessThan": 9 << 20}
    added = rule(
        "a",
        Filter={"And": {"Prefix": MARKUP, "Tags": [{"Key": "kind", "Value": "log"}], **sizes}},
        Expiration={"Date": datetime(2099, 1, 2, tzinfo=UTC)},
        NoncurrentVersionExpiration={"NoncurrentDays": 5, "NewerNoncurrentVersions": 2},
    )
    assert lifecycle(s3, bucket) == [added]
    expect(card.get_by_role("listitem")).to_contain_text(f"“{MARKUP}”, tagged kind=log")
    click(card, "Edit a")
    submit(page, {"Current objects": ["days"], "Age in days": "9", "The rule is enabled": False})
    assert lifecycle(s3, bucket) == [added | {"Expiration": {"Days": 9}, "Status": "Disabled"}]
    expect(card.get_by_role("listitem")).to_contain_text("Disabled")
    click(card, "Delete a")
    submit(page, button="Delete")
    with pytest.raises(ClientError, match="NoSuchLifecycleConfiguration"):
        lifecycle(s3, bucket)


def test_form_keeps_rules_that_it_cannot_show_and_those_of_other_clients(page, s3, bucket):
    others = [
        rule("lines", Filter={"Prefix": " a\r\n\tb "}),
        rule("inert", Expiration={"ExpiredObjectDeleteMarker": False}),
        {"ID": "legacy", "Status": "Enabled", "Prefix": "x", "Expiration": {"Days": 1}},
    ]
    put_lifecycle(s3, bucket, rule("mine"), *others)
    card = open_card(page, bucket, "Lifecycle")
    click(card, "Edit lines")
    expect(card).to_contain_text("The form cannot show all of this rule")
    expect(card.get_by_role("textbox")).to_be_focused()

    click(card, "Edit mine")
    put_lifecycle(s3, bucket, rule("new"), rule("mine"), *others)
    submit(page, {"Prefix": "p", "Current objects": ["markers"], "Abort uploads after": "7"})
    mine = rule(
        "mine",
        Filter={"Prefix": "p"},
        Expiration={"ExpiredObjectDeleteMarker": True},
        AbortIncompleteMultipartUpload={"DaysAfterInitiation": 7},
    )
    assert lifecycle(s3, bucket) == [rule("new"), mine, *others]

    expect(card).to_contain_text("Aborts unfinished uploads after 7 days")
    click(card, "Edit mine")
    put_lifecycle(s3, bucket, *others)
    submit(page, refusal="Another client has changed or deleted this rule")
    assert lifecycle(s3, bucket) == others


def test_cors_rules_and_tags_are_added_and_edited(page, s3, bucket):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "old", "Value": ""}]})
    card = open_card(page, bucket, "CORS")
    click(card, "Add rule")
    submit(page, {"Origins": "https://a.example/"}, refusal="is not an origin")
    origins = ["https://a.example", "http://*.b.example:81"]
    submit(page, {"Origins": "\n".join(origins), "PUT": True, "Cache time in seconds": "0"})
    card.get_by_role("button", name="Edit GET").click()
    submit(page, {"Exposed headers": "ETag, Date"})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == [
        {
            "AllowedOrigins": origins,
            "AllowedMethods": ["GET", "HEAD", "PUT"],
            "AllowedHeaders": ["*"],
            "ExposeHeaders": ["ETag", "Date"],
            "MaxAgeSeconds": 0,
        }
    ]

    click(page, "Edit old")
    submit(page, {"Value": "é 1"})
    click(page, "Add tag")
    submit(page, {"Name": "old"}, refusal="same key")
    submit(page, {"Name": "new"})
    tags = s3.get_bucket_tagging(Bucket=bucket)["TagSet"]
    assert tags == [{"Key": "old", "Value": "é 1"}, {"Key": "new", "Value": ""}]


@pytest.mark.parametrize("is_root", [True, False])
def test_event_rule_reaches_its_webhook_beside_a_minio_rule(
    open_console, s3, admin, bucket, is_root
):
    key = admin("POST", "/keys", {"access": "admin"})
    page = open_console() if is_root else open_console((key["access_key"], key["secret_key"]))
    kept = {
        "Id": "",
        "TopicArn": f"arn:minio:sqs::{bucket}:webhook",
        "Events": ["s3:ObjectAccessed:*"],
    }
    with Receiver() as receiver:
        admin("POST", "/webhooks", {"name": bucket, "url": receiver.url})
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration={"TopicConfigurations": [kept]}
        )
        card = open_card(page, bucket, "Events")
        click(card, "Add rule")
        submit(page, {"Webhook": [bucket] if is_root else bucket, "Tags set": True})
        click(card, f"Edit {bucket}")
        submit(page, {"Suffix": ".jpg"})
        for name in ("a.txt", "a.jpg"):
            s3.put_object(Bucket=bucket, Key=name)
        until(lambda: receiver.requests, "an event", DEADLINE_S)
        assert receiver.requests[0].key == "a.jpg"
    stored = s3.get_bucket_notification_configuration(Bucket=bucket)
    assert stored["TopicConfigurations"] == [kept]
    assert stored["QueueConfigurations"][0]["Events"] == [
        "s3:ObjectCreated:*",
        "s3:ObjectTagging:Put",
    ]
    expect(card).to_contain_text("the suffix “.jpg”")
    for name in (bucket, f"{bucket} (MinIO's format)"):
        click(card, f"Delete {name}")
        submit(page, button="Delete")
    expect(card).to_contain_text("This bucket sends no events.")


def test_object_lock_needs_the_name_and_keeps_versioning_on(page, s3, bucket):
    card = open_card(page, bucket, "Object lock")
    click(card, "Enable object lock")
    typed = "Type the bucket's name to confirm"
    retention = {"Default retention": ["Governance"], "Period": "2", "Unit": ["Years"]}
    submit(page, retention | {typed: "other"}, button="Enable", refusal="to confirm")
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    submit(page, {typed: bucket}, button="Enable")
    stored = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert stored["Rule"] == {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 2}}
    expect(page.get_by_role("button", name="Suspend versioning")).to_be_disabled()
    click(card, "Edit default retention")
    submit(page, {"Default retention": ["None"]})
    expect(card).to_contain_text("There is no default retention.")


def test_change_feed_is_enabled_and_disabled(page, admin, bucket):
    card = open_card(page, bucket, "Change feed")
    click(card, "Enable change feed")
    submit(page, {"Keep events for": "36", "Unit": ["hours"]})
    assert admin("GET", "/buckets/changes", {"name": bucket})["keep_s"] == 36 * 3600
    click(card, "Disable change feed")
    submit(page, button="Disable")
    assert not admin("GET", "/buckets/changes", {"name": bucket})["is_enabled"]


def test_new_bucket_keeps_history_unless_that_is_declined(page, admin, bucket):
    def keep_s(name):
        return admin("GET", "/buckets/info", {"name": name})["history_keep_s"]

    visit(page, "/buckets")
    click(page, "Create bucket")
    submit(page, {"Name": bucket}, button="Create", refusal="exists")
    submit(page, {"Name": "undoable"}, button="Create")
    click(page, "Create bucket")
    submit(page, {"Name": "plain", "Data safety": ["None"]}, button="Create")
    assert keep_s("undoable") == 7 * 86400
    assert not keep_s("plain")
    assert not keep_s(bucket)


def test_bar_jumps_to_a_group_of_settings(page, bucket):
    feed = open_card(page, bucket, "Change feed")
    expect(feed).to_be_visible()
    expect(page.get_by_text("Loading…")).to_have_count(0)
    expect(feed).not_to_be_in_viewport()
    click(page, "Events")
    expect(feed).to_be_in_viewport()
    expect(page.get_by_text("are not shown")).to_have_count(0)


def test_protection_applies_only_to_a_new_bucket(page, admin, bucket):
    def protection(name):
        row = admin("GET", "/buckets/info", {"name": name})
        return row["versioning"] == "enabled", row["has_object_lock"]

    visit(page, "/buckets")
    for choice in ("versioning", "lock"):
        click(page, "Create bucket")
        submit(page, {"Name": bucket, "Data safety": [choice]}, button="Create", refusal="exists")
        submit(page, {"Name": choice}, button="Create")
        assert protection(choice) == (True, choice == "lock")
    page.route("**/api/s3?*", lambda route: route.abort(), times=1)
    click(page, "Create bucket")
    submit(
        page, {"Name": bucket, "Data safety": ["versioning"]}, button="Create", refusal="is free"
    )
    assert protection(bucket) == (False, False)
