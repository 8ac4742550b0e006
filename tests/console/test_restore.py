"""Getting objects back, whether a version, a snapshot or the history holds them."""

import json
import re
from datetime import timedelta

import pytest
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.objects import until
from tests.support.console.objects_page import (
    browse,
    click,
    confirm,
    contents,
    keep_versions,
    names,
    open_object,
    put,
    read,
)
from tests.support.console_client import ConsoleClient

ODD = "desk/deep/<b> +&%ü"
FILES = {key: key for key in (ODD, "desk/plan", "top")}
HOLDERS = {"snapshot": "sos-snapshots&name=good", "history": "sos-history&keep-s=604800"}


@pytest.fixture
def keep(node, s3, bucket):
    """Turns on "versions" or "history", or takes a "snapshot"."""

    def turn_on(holder):
        if holder == "versions":
            keep_versions(s3, bucket)
        else:
            assert (
                ConsoleClient(node).sign_in().s3("PUT", bucket, query=HOLDERS[holder]).status < 300
            )

    return turn_on


def shows(scope, text):
    expect(scope.get_by_text(text).first).to_be_visible()


def finish(page, label):
    confirm(page, label)
    expect(page.get_by_role("dialog")).to_have_count(0)


@pytest.mark.parametrize(
    ("holder", "promise", "end"),
    [
        ("versions", "stays as a version until", "Kept until its version is deleted"),
        ("snapshot", "the snapshot good keeps", "Kept while the snapshot good exists"),
        ("history", "keeps the current content for 7 days", r"Kept until \w+ \d+, 2"),
    ],
    ids=["versions", "snapshot", "history"],
)
def test_the_same_steps_undo_an_accident(page, s3, bucket, keep, holder, promise, end):
    put(s3, bucket, *FILES)
    keep(holder)
    s3.put_object(Bucket=bucket, Key="top", Body=b"spoiled")
    browse(page, bucket)
    click(page, "Delete desk/")
    shows(page, promise)
    expect(page.get_by_role("dialog")).not_to_contain_text("cannot be undone")
    finish(page, "Delete")
    page.get_by_label("Show deleted").check()
    expect(page.get_by_role("row", name="desk/")).to_contain_text("Deleted")
    expect(page.get_by_role("row", name="top")).to_contain_text(re.compile(f"Overwritten{end}"))

    click(page, "Restore folder")
    shows(page, re.compile("2 objects, .* will be restored"))
    finish(page, "Restore")
    assert contents(s3, bucket) == FILES | {"top": "spoiled"}
    click(page, "Restore top")
    shows(page, "This cannot be undone." if holder == "snapshot" else promise)
    finish(page, "Restore")
    assert contents(s3, bucket) == FILES


def test_each_state_in_the_history_can_be_restored_over_what_was_shown(page, s3, bucket, keep):
    keep("history")
    for body in (b"first", b"second", b"third"):
        s3.put_object(Bucket=bucket, Key="a", Body=body)
    browse(page, bucket)
    rows = open_object(page, "a", "Versions").locator("tbody tr")
    expect(rows).to_have_count(3)
    click(rows.last, "Restore")
    shows(page, "will be restored")
    s3.put_object(Bucket=bucket, Key="a", Body=b"theirs")
    confirm(page, "Restore")
    shows(page, "changed in the meantime")
    assert read(s3, bucket, "a") == b"theirs"
    page.keyboard.press("Escape")
    expect(rows).to_have_count(4)
    click(rows.last, "Restore")
    confirm(page, "Restore")
    shows(page, "Restored 1 object.")
    assert read(s3, bucket, "a") == b"first"


def test_listings_of_several_pages_are_merged(page, node, bucket, keep):
    client = ConsoleClient(node).sign_in()

    def apply(op, numbers, **more):
        body = json.dumps({"operations": [{"op": op, "key": f"{n:04}", **more} for n in numbers]})
        assert client.s3("POST", bucket, query="sos-transaction", body=body).status == 200

    keep("history")
    apply("put", range(700), data="")
    apply("put", range(700, 1400), data="")
    apply("delete", range(700, 1400, 2))
    visit(page, f"/buckets/{bucket}/objects?deleted=1&sort=-name")
    shows(page, "1,050 objects of 0 B, 350 deleted")


def test_delete_says_what_is_lost_and_what_it_cannot_know(
    page, open_console, admin, s3, bucket, keep
):
    put(s3, bucket, "d/old")
    browse(page, bucket)
    click(page, "Delete d/")
    shows(page, "This cannot be undone.")
    finish(page, "Cancel")
    keep("snapshot")
    put(s3, bucket, "d/new")
    click(page, "Delete d/")
    shows(page, "1 of 2 objects. For the rest, this cannot be undone.")

    key = admin("POST", "/keys", {"access": "write"})
    writer = open_console((key["access_key"], key["secret_key"]))
    visit(writer, f"/buckets/{bucket}/objects?deleted=1")
    shows(writer, "You may not list the snapshots and history here")
    click(writer, "Delete d/")
    shows(writer, "This may be permanent: you may not see whether")


def test_a_lifecycle_rule_limits_how_long_a_version_is_kept(open_console, s3, bucket, keep):
    keep("versions")
    rule = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 3}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    put(s3, bucket, "a")
    page = open_console(timezone_id="UTC", locale="en-US")
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    click(page, "Delete a")
    shows(page, "can expire after 3 days")
    finish(page, "Delete")
    (marker,) = s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]
    end = marker["LastModified"] + timedelta(days=3)
    shows(page, f"Kept at least until {end:%b} {end.day}, {end.year}")


def test_a_schedule_limits_how_long_its_snapshot_is_kept(open_console, node, s3, bucket):
    put(s3, bucket, "a")
    client = ConsoleClient(node).sign_in()
    client.s3("PUT", bucket, query="sos-schedule&every-s=86400&keep=3")
    until(
        lambda: b"auto-" in client.s3("GET", bucket, query="sos-snapshots").body, "a snapshot", 60
    )
    page = open_console(timezone_id="UTC", locale="en-US")
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    click(page, "Delete a")
    shows(page, re.compile(r"Until .* 12:00.AM, the snapshot auto-"))
    finish(page, "Delete")
    shows(page, re.compile(r"Kept at least until .* 12:00.AM"))


def test_purge_keeps_a_write_that_has_replaced_a_null_marker(page, s3, bucket):
    keep_versions(s3, bucket, "Suspended")
    for key in "ab":
        s3.delete_object(Bucket=bucket, Key=key)
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    click(page, "Purge deleted")
    shows(page, "will be purged")
    put(s3, bucket, "b")
    confirm(page, "Purge")
    shows(page, "Purged 1 of 2 objects")
    assert contents(s3, bucket) == {"b": "b"}


def test_permanent_deletions_say_what_the_history_still_holds(page, s3, bucket, keep):
    for holder in ("versions", "history", "snapshot"):
        keep(holder)
    put(s3, bucket, "a")
    s3.delete_object(Bucket=bucket, Key="a")
    visit(page, f"/buckets/{bucket}/snapshots")
    click(page, "Delete good")
    shows(page, "The history covers its time until")
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    click(open_object(page, "a").locator("tbody tr").last, "Delete version")
    shows(page, "Its content can still be restored. Kept until")
    confirm(page, "Cancel")
    page.keyboard.press("Escape")
    click(page, "Purge a")
    shows(page, "still hold 1 deleted object")
    finish(page, "Purge")
    expect(page.get_by_role("button", name="Purge a")).to_have_count(0)
    click(page, "Restore a")
    finish(page, "Restore")
    assert contents(s3, bucket) == {"a": "a"}


@pytest.mark.parametrize("key", ["in a batch", "alone\x07"])
def test_purge_keeps_an_object_restored_while_its_request_travels(page, s3, bucket, keep, key):
    keep("versions")
    put(s3, bucket, key)
    marker = s3.delete_object(Bucket=bucket, Key=key)["VersionId"]

    def restore_first(route):
        s3.delete_object(Bucket=bucket, Key=key, VersionId=marker)
        route.continue_()

    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    page.route(re.compile("query=(delete|versionId)"), restore_first)
    click(page, "Purge deleted")
    confirm(page, "Purge")
    shows(page, re.compile(r"Purged .*1 object"))
    assert contents(s3, bucket) == {key: key}
    shows(page, "Purged 0 of 1 object")


def test_restore_reports_an_object_that_was_purged_meanwhile(page, s3, bucket, keep):
    keep("versions")
    version = s3.put_object(Bucket=bucket, Key="a")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="a")
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    click(page, "Restore a")
    s3.delete_object(Bucket=bucket, Key="a", VersionId=version)
    confirm(page, "Restore")
    shows(page, "Restored 0 of 1 object")


def test_search_finds_live_and_deleted_objects_in_subfolders(page, s3, bucket, keep):
    keep("versions")
    put(s3, bucket, "a/b/Plan", "a/other", "plans/plan", "plans/x")
    browse(page, bucket)
    page.get_by_label("Name contains").fill("plan")
    expect(names(page)).to_have_text(["plans/", "a/b/Plan", "plans/plan"])
    page.get_by_label("Select all").check()
    click(page, "Delete selected")
    shows(page, "3 objects, 25 B will be deleted")
    finish(page, "Delete")
    shows(page, "No matches")
    page.get_by_label("Show deleted").check()
    for name in ("a/b/Plan", "plans/plan"):
        page.get_by_label(f"Select {name}", exact=True).check()
    click(page, "Purge selected")
    finish(page, "Purge")
    left = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [each["Key"] for each in left] == ["a/other", "plans/x"]


def test_a_phone_shows_progress_then_objects_and_dates(open_console, s3, bucket, keep):
    put(s3, bucket, *FILES)
    keep("snapshot")
    page = open_console(viewport=PHONE)
    page.route("**/pages/objects.js", lambda _: None)
    with page.expect_request("**/pages/objects.js"):
        visit(page, f"/buckets/{bucket}/objects")
    shows(page.get_by_role("main"), "Loading…")
    page.unroute("**/pages/objects.js")
    assert names(page).first.bounding_box()["y"] < 0.6 * PHONE["height"]
    assert not overflows_sideways(page)
    click(page, "Snapshots", "link")
    shows(page.get_by_role("row", name="good"), re.compile(r"\d:\d\d:\d\d"))


def test_writer_of_one_bucket_restores_from_its_history(admin, open_console, s3, bucket, keep):
    user = {"UserName": bucket}
    steps = {"CreateUser": {}, "PutUserAccess": {"Access": "write", "Buckets": [bucket]}}
    steps["IssueAccessKey"] = {}
    actions = [{"action": name, "arguments": user | more} for name, more in steps.items()]
    key = admin("POST", "/iam", {"actions": actions})["results"][-1]["AccessKey"]
    keep("history")
    put(s3, bucket, "top")
    s3.delete_object(Bucket=bucket, Key="top")
    keep("versions")
    put(s3, bucket, "plan")
    s3.delete_object(Bucket=bucket, Key="plan")
    page = open_console((key["AccessKeyId"], key["SecretAccessKey"]))
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    expect(names(page)).to_have_count(2)
    shows(page, "Kept until its version is deleted")
    click(page, "Restore top")
    finish(page, "Restore")
    assert read(s3, bucket, "top") == b"top"
