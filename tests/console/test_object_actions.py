"""Finding objects in a long folder, and the actions that must never lose data."""

import io
import json
import re
import urllib.request
import wave
import zipfile
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.console.objects_page import (
    browse,
    click,
    confirm,
    contents,
    keep_versions,
    names,
    open_object,
    put,
    shorten_listings,
    stored_keys,
)
from tests.support.console_client import ConsoleClient

LONG = [f"event-{number:04}" for number in range(1010)]  # two pages of a listing


@pytest.fixture(scope="module")
def long_bucket(node, s3):
    """A bucket with versioning, whose last object is the largest."""
    s3.create_bucket(Bucket="long")
    keep_versions(s3, "long")
    client = ConsoleClient(node).sign_in()
    for batch in (LONG[:1000], LONG[1000:]):
        body = json.dumps(
            {"operations": [{"op": "put", "key": f"logs/{name}", "data": ""} for name in batch]}
        )
        assert client.s3("POST", "long", query="sos-transaction", body=body).status == 200
    put(s3, "long", "logs/event-1009")
    return "long"


def shows(page, text):
    expect(page.get_by_text(text).first).to_be_visible()


def start_transfer(page, verb, name, *, folder, bucket=None):
    page.get_by_label(f"Select {name}", exact=True).check()
    click(page, f"{verb} selected")
    page.get_by_label("To folder").fill(folder)
    if bucket:
        page.get_by_label("To bucket").fill(bucket)
    confirm(page, "Continue")


def version_keys(s3, bucket):
    return [each["Key"] for each in s3.list_object_versions(Bucket=bucket).get("Versions", [])]


def test_rows_load_on_scrolling_and_scans_can_be_stopped(page, long_bucket):
    shorten_listings(page, 200)  # The browser starts with five pages.
    browse(page, long_bucket, "logs/")
    shows(page, "Loaded the first 1,000 items")
    assert names(page).count() < 100
    expect(page.locator("tbody [tabindex='0']")).to_have_count(5)
    names(page).first.press("End")
    shows(page, "1,010 objects of 15 B")
    page.keyboard.press("End")
    expect(page.get_by_role("link", name=LONG[-1], exact=True)).to_be_focused()

    page.unroute_all()
    page.route(re.compile("continuation-token"), lambda _: None, times=1)
    with page.expect_request(re.compile("continuation-token")):
        visit(page, "/buckets/long/objects?prefix=logs/&filter=009")
    click(page, "Stop")
    shows(page, "Found 11 in the first 1,000 items")
    click(page, "Load all")
    shows(page, "Found 12 in 1,010 items")
    click(page, "Size")
    page.reload()
    expect(names(page).first).to_have_text(LONG[-1])
    page.get_by_label("Name contains").fill("T-0999")
    expect(names(page)).to_have_text(["event-0999"])
    page.get_by_label("Starts with").fill("event-1")
    shows(page, "No matches")


def test_long_folder_is_counted_deleted_and_restored(page, s3, long_bucket):
    # A third version makes one object's history span two pages.
    s3.put_object(Bucket=long_bucket, Key="logs/event-0000")
    visit(page, "/buckets/long/objects?deleted=1")
    click(page, "Delete logs/")
    shows(page, "1,010 objects, 15 B")
    confirm(page, "Delete")
    click(page, "Restore logs/")
    confirm(page, "Restore")
    click(page, "Count logs/")
    expect(page.get_by_role("dialog")).to_contain_text("Objects1,010Size15 B")


def test_selection_is_zipped_and_an_incomplete_zip_fails(page, s3, bucket):
    put(s3, bucket, "a/../b", "c", "d")
    browse(page, bucket)
    page.get_by_label("Select a/").click()
    page.get_by_label("Select d").click(modifiers=["Shift"])
    with page.expect_download() as download:
        click(page, "Download selected")
    assert download.value.suggested_filename == f"{bucket}.zip"
    with zipfile.ZipFile(download.value.path()) as archive:
        assert sorted(archive.namelist()) == ["a/__/b", "c", "d"]

    s3.delete_object(Bucket=bucket, Key="d")
    with page.expect_download() as download:
        click(page, "Download selected")
    expect(page.get_by_role("dialog", name="The zip is incomplete")).to_contain_text("d could not")
    assert download.value.failure()


@pytest.mark.parametrize("suffix", ["", "-other"])
def test_move_replaces_only_what_the_user_has_seen(page, s3, bucket, suffix):
    target = bucket + suffix
    if suffix:
        s3.create_bucket(Bucket=target)
    put(s3, bucket, "a/+ ü\n", "a/seen", "a/changed", "a/late")
    put(s3, target, "b/a/seen", "b/a/changed")
    browse(page, bucket)
    start_transfer(page, "Move", "a/", folder="b", bucket=target)
    page.get_by_label("Replace the existing").check()
    for key in ("b/a/changed", "b/a/late"):
        s3.put_object(Bucket=target, Key=key, Body=b"theirs")

    def lose_response(route):
        route.fetch()
        route.abort()

    write = f"bucket={target}&key=b%2Fa%2Fseen" if suffix else "sos-transaction"
    page.route(re.compile(write), lose_response, times=1)
    confirm(page, "Move")
    shows(page, "Moved 2 of 4 objects")
    assert contents(s3, bucket) | contents(s3, target) == {
        "a/changed": "a/changed",
        "a/late": "a/late",
        "b/a/+ ü\n": "a/+ ü\n",
        "b/a/seen": "a/seen",
        "b/a/changed": "theirs",
        "b/a/late": "theirs",
    }


def test_move_keeps_a_source_that_is_written_after_its_copy(page, s3, bucket):
    target = f"{bucket}-other"
    s3.create_bucket(Bucket=target)
    put(s3, bucket, "a")

    def write_first(route):
        s3.put_object(Bucket=bucket, Key="a", Body=b"newer")
        route.continue_()

    browse(page, bucket)
    page.route(re.compile("query=delete"), write_first)
    start_transfer(page, "Move", "a", folder="", bucket=target)
    confirm(page, "Move")
    shows(page, "Copied, but not deleted")
    assert (contents(s3, bucket), contents(s3, target)) == ({"a": "newer"}, {"a": "a"})


def test_copy_skips_existing_names_and_refuses_to_overlap(page, s3, bucket):
    put(s3, bucket, "a/a/x", "a/a/a/x", "b/a/x")
    before = contents(s3, bucket)
    browse(page, bucket, "a/")
    for folder, refusal in (("a/a", "into itself"), ("", "both a source and a destination")):
        start_transfer(page, "Copy", "a/", folder=folder)
        shows(page, refusal)
        confirm(page, "Cancel")
    start_transfer(page, "Copy", "a/", folder="b/")
    confirm(page, "Copy")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert contents(s3, bucket) == before | {"b/a/a/x": "a/a/a/x"}


def test_delete_keeps_what_was_written_after_the_count(page, s3, bucket):
    put(s3, bucket, "a/1", "a/2")
    browse(page, bucket)
    click(page, "Delete a/")
    shows(page, "2 objects, 6 B")
    for key in ("a/2", "a/3"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"new")
    confirm(page, "Delete")
    shows(page, "Deleted 1 of 2 objects")
    assert stored_keys(s3, bucket) == ["a/2", "a/3"]


def test_purge_keeps_live_restored_and_locked_objects(page, s3):
    bucket = "purged"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    put(s3, bucket, "gone", "gone", "live", "live", "locked", "restored")
    s3.put_object_legal_hold(Bucket=bucket, Key="locked", LegalHold={"Status": "ON"})
    markers = [s3.delete_object(Bucket=bucket, Key=key) for key in ("gone", "locked", "restored")]
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    expect(names(page)).to_have_text(["gone", "live", "locked", "restored"])
    page.get_by_label("Name contains").fill("gone")
    expect(page.get_by_role("button", name="Purge deleted")).to_be_disabled()
    page.get_by_label("Name contains").clear()
    click(page, "Purge deleted")
    shows(page, "4 versions for good")
    s3.delete_object(Bucket=bucket, Key="restored", VersionId=markers[-1]["VersionId"])
    confirm(page, "Purge")
    shows(page, "Purged 1 of 3 objects")
    assert version_keys(s3, bucket) == ["live", "live", "locked", "restored"]
    assert stored_keys(s3, bucket) == ["live", "restored"]


def test_restore_keeps_a_write_that_has_replaced_a_null_marker(page, s3, bucket):
    keep_versions(s3, bucket)
    put(s3, bucket, "a", "b")
    keep_versions(s3, bucket, "Suspended")
    for key in "ab":
        s3.delete_object(Bucket=bucket, Key=key)
    visit(page, f"/buckets/{bucket}/objects?deleted=1")
    page.get_by_label("Select all").check()
    click(page, "Restore selected")
    shows(page, "2 objects, 2 B")
    s3.put_object(Bucket=bucket, Key="b", Body=b"newer")
    confirm(page, "Restore")
    shows(page, "Restored 1 of 2 objects")
    assert contents(s3, bucket) == {"a": "a", "b": "newer"}


def test_metadata_edit_keeps_everything_else_and_notices_other_writers(page, s3):
    where = {"Bucket": "edited", "Key": "a/b +ü"}
    s3.create_bucket(
        Bucket="edited", ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter"
    )
    s3.delete_public_access_block(Bucket="edited")
    kept = {
        "ContentLanguage": "de",
        "StorageClass": "STANDARD_IA",
        "ObjectLockLegalHoldStatus": "ON",
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": datetime.now(UTC).replace(microsecond=0) + timedelta(days=1),
    }
    s3.put_object(**where, Body=b"text")
    visit(page, "/buckets/edited/objects?object=a/b%20%2Bü")
    click(page, "Links", "tab")
    shows(page, "The object is not public")
    click(page, "Metadata", "tab")
    click(page, "Edit metadata")
    page.get_by_label("Content type").fill("text/plain")
    s3.put_object(
        **where, **kept, Body=b"text", ACL="public-read", Tagging="a=b", Metadata={"a": "b"}
    )
    confirm(page, "Save")
    shows(page, "has changed since you opened")
    confirm(page, "Cancel")

    click(page, "Edit metadata")
    page.get_by_label("Content type").fill("text/plain")
    click(page, "Add entry")
    page.get_by_label("Entry name").last.fill("City")
    page.get_by_label("Entry value").last.fill("Zürich")
    confirm(page, "Save")
    shows(page, "Zürich")
    saved = s3.get_object(**where)
    assert {name: saved[name] for name in kept} == kept
    assert (saved["ContentType"], saved["TagCount"], saved["Body"].read()) == (
        "text/plain",
        1,
        b"text",
    )
    assert saved["Metadata"] == {"a": "b", "city": "=?UTF-8?B?WsO8cmljaA==?="}
    assert "CacheControl" not in saved
    click(page, "Links", "tab")
    with urllib.request.urlopen(page.get_by_label("Public URL").input_value()) as response:
        assert response.read() == b"text"


def test_audio_and_video_are_played(page, s3, bucket):
    sound = io.BytesIO()
    with wave.open(sound, "wb") as writer:
        writer.setparams((1, 1, 8000, 0, "NONE", ""))
        writer.writeframes(bytes(16000))
    s3.put_object(Bucket=bucket, Key="a.wav", Body=sound.getvalue())
    # The browser detects the format, so a video element plays a sound too.
    s3.put_object(Bucket=bucket, Key="clip", Body=sound.getvalue(), ContentType="video/webm")
    put(s3, bucket, "fake.mp4")
    browse(page, bucket)
    for name, player in (("a.wav", "audio"), ("clip", "video")):
        expect(open_object(page, name).locator(player)).to_have_js_property("duration", 2)
        expect(page).to_have_url(re.compile(f"object={name}"))
        page.keyboard.press("Escape")
    expect(open_object(page, "fake.mp4")).to_contain_text("cannot play this video")
