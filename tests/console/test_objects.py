"""Browsing, previewing, sharing, restoring and deleting objects in the console."""

import json
import re
import urllib.request

from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.console.objects_page import (
    browse,
    click,
    confirm,
    keep_versions,
    names,
    open_object,
    put,
    read,
    stored_keys,
)

MARKUP = "<img src=x onerror=alert(1)>"
# Maps each key to the name that the console shows.
ODD_NAMES = {
    **{name: name for name in ("..", ".", "a+b c", "100%25", "#?&=", "größe 日本", MARKUP)},
    "bell\x07\r\n": "bell␇␍␊",
}


def test_odd_keys_are_listed_downloaded_and_deleted(page, s3, bucket):
    folder = "../a//+%/"
    put(s3, bucket, "kept", *(folder + name for name in ODD_NAMES))
    browse(page, bucket)
    for level in ("../", "a/", "/", "+%/"):
        click(page, level, "link")
    expect(names(page)).to_have_count(len(ODD_NAMES))
    assert sorted(names(page).all_text_contents()) == sorted(ODD_NAMES.values())
    for name, shown in ODD_NAMES.items():
        with page.expect_download() as download:
            click(page, f"Download {shown}", "link")
        assert download.value.path().read_bytes() == (folder + name).encode()

    page.get_by_label("Select all").check()
    click(page, "Delete selected")
    confirm(page, "Delete")
    expect(page.get_by_text("This folder is empty")).to_be_visible()
    assert stored_keys(s3, bucket) == ["kept"]


def test_previews_show_content_and_run_none_of_it(page, s3, bucket):
    script = "<script>top.document.title = 'ran'</script>"
    drawing = f'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7">{script}</svg>'
    dot = page.screenshot(clip={"x": 0, "y": 0, "width": 1, "height": 1})
    s3.put_object(Bucket=bucket, Key="dot.png", Body=dot)
    s3.put_object(Bucket=bucket, Key="drawing", Body=drawing, ContentType="image/svg+xml")
    s3.put_object(Bucket=bucket, Key="page.html", Body=script, ContentType="text/html")
    s3.put_object(Bucket=bucket, Key="fake.pdf", Body=script)
    s3.put_object(Bucket=bucket, Key="binary", Body=bytes(100))
    s3.put_object(Bucket=bucket, Key="long.log", Body="line\n" * 60_000)
    browse(page, bucket)
    for name, width in (("dot.png", 1), ("drawing", 7)):
        expect(open_object(page, name).locator("img")).to_have_js_property("naturalWidth", width)
        page.keyboard.press("Escape")
    for name, text in (
        ("page.html", script),
        ("fake.pdf", "No preview"),
        ("binary", "No preview"),
        ("long.log", "Showing the first 256 KiB"),
    ):
        expect(open_object(page, name).get_by_role("tabpanel")).to_contain_text(text)
        page.keyboard.press("Escape")
    expect(page).to_have_title(f"{bucket} · SOS")


def test_metadata_is_text_and_tags_can_be_edited(page, s3, bucket):
    metadata = {"note": MARKUP, "city": "=?UTF-8?B?WsO8cmljaA==?="}
    s3.put_object(
        Bucket=bucket, Key="a", Metadata=metadata, CacheControl="max-age=7", Tagging="team=red"
    )
    browse(page, bucket)
    panel = open_object(page, "a", "Metadata")
    for text in (MARKUP, "Zürich", "max-age=7", "red"):
        expect(panel.get_by_text(text, exact=True)).to_be_visible()
    expect(panel.get_by_text("Content disposition")).to_have_count(0)

    click(panel, "Edit tags")
    click(page, "Add tag")
    page.get_by_label("Tag name").last.fill("team")
    confirm(page, "Save")
    expect(page.get_by_role("dialog", name="Edit tags").get_by_role("alert")).to_be_visible()
    page.get_by_label("Tag name").last.fill("größe")
    confirm(page, "Save")
    expect(panel.get_by_text("größe")).to_be_visible()
    tags = s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"]
    assert {tag["Key"]: tag["Value"] for tag in tags} == {"team": "red", "größe": ""}


def test_shared_link_works_without_a_login(page, s3, bucket):
    put(s3, bucket, "a+b #1")
    browse(page, bucket)
    click(page, "Share a+b #1")
    page.get_by_label("Expires in").select_option(label="1 day")
    link = page.get_by_label("Link", exact=True)
    expect(link).to_have_value(re.compile("X-Amz-Expires=86400"))
    with urllib.request.urlopen(link.input_value()) as response:
        assert response.read() == b"a+b #1"


def test_old_version_of_a_deleted_object_is_restored(page, s3, bucket):
    key = "a+b ?%ü"
    keep_versions(s3, bucket)
    for body in (b"first", b"second"):
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    s3.delete_object(Bucket=bucket, Key=key)
    put(s3, bucket, key + "2")
    browse(page, bucket)
    page.get_by_label("Show deleted").check()
    open_object(page, key)
    versions = page.get_by_role("table", name="Versions").locator("tbody tr")
    expect(versions).to_have_count(3)
    click(versions.last, "Restore")
    confirm(page, "Restore")
    expect(page.get_by_text("Deleted", exact=True)).to_have_count(0)
    assert read(s3, bucket, key) == b"first"

    expect(versions).to_have_count(4)
    click(versions.first, "Delete version")
    confirm(page, "Delete")
    expect(versions).to_have_count(3)
    assert stored_keys(s3, bucket) == [key + "2"]


def test_version_above_the_copy_limit_is_restored_in_parts(page, s3, bucket):
    keep_versions(s3, bucket)
    properties = {"ContentType": "a/b", "CacheControl": "max-age=7", "Metadata": {"a": "b"}}
    s3.put_object(Bucket=bucket, Key="big", Body=b"first", Tagging="a=b%20c", **properties)
    s3.put_object(Bucket=bucket, Key="big", Body=b"second")

    def report_6_gib(route):
        listing = route.fetch().text()
        route.fulfill(body=listing.replace("<Size>5<", f"<Size>{6 * 2**30}<"))

    page.route(re.compile("versions%3D"), report_6_gib)
    browse(page, bucket)
    click(open_object(page, "big", "Versions"), "Restore")
    confirm(page, "Restore")
    expect(page.get_by_text("Restored 1 object.")).to_be_visible()
    restored = s3.get_object(Bucket=bucket, Key="big")
    assert restored["Body"].read() == b"first"
    assert restored["ETag"].endswith('-1"')
    assert {name: restored[name] for name in properties} == properties
    tags = s3.get_object_tagging(Bucket=bucket, Key="big")["TagSet"]
    assert tags == [{"Key": "a", "Value": "b c"}]


def test_deleting_a_folder_reports_each_key_that_remains(s3, bucket, admin, open_console):
    put(s3, bucket, "old/", "old/a", "old/deep/b", "old/protected", "older")
    resource = f"arn:aws:s3:::{bucket}/old/protected"
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": resource}
    policy = {"Version": "2012-10-17", "Statement": [deny]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    key = admin("POST", "/keys", {"access": "write"})
    page = open_console((key["access_key"], key["secret_key"]))
    browse(page, bucket)
    click(page, "Delete old/")
    confirm(page, "Cancel")
    assert len(stored_keys(s3, bucket)) == 5

    click(page, "Delete old/")
    confirm(page, "Delete")
    report = page.get_by_role("dialog", name="1 object could not be deleted")
    expect(report.get_by_role("cell", name="old/protected", exact=True)).to_be_visible()
    assert stored_keys(s3, bucket) == ["old/protected", "older"]


def test_key_limited_to_a_prefix_reaches_its_data(s3, bucket, admin, open_console):
    put(s3, bucket, "team/a", "other/b")
    key = admin("POST", "/keys", {"access": "read", "buckets": [bucket], "prefixes": ["team/"]})
    page = open_console((key["access_key"], key["secret_key"]))
    browse(page, bucket)
    for label in ("Upload files", "New folder", "Delete a"):
        expect(page.get_by_role("button", name=label)).to_be_disabled()
    expect(open_object(page, "a").locator("pre")).to_have_text("team/a")


def test_folder_is_created_and_browsed_by_keyboard_at_phone_width(open_console, s3, bucket):
    name = "n" * 200
    put(s3, bucket, name)
    page = open_console(viewport=PHONE)
    browse(page, bucket)
    assert not overflows_sideways(page)
    names(page).press("Enter")
    expect(page.get_by_role("heading", name=name)).to_be_focused()
    page.get_by_role("tab", name="Preview").press("ArrowRight")
    expect(page.get_by_role("tab", name="Metadata", selected=True)).to_be_focused()
    page.keyboard.press("Escape")
    expect(names(page)).to_be_focused()

    page.get_by_role("button", name="New folder").press("Enter")
    page.keyboard.type("new\n")
    expect(page.get_by_text("This folder is empty")).to_be_visible()
    assert stored_keys(s3, bucket) == ["new/", name]


def test_missing_bucket_and_lost_connection_are_explained(page, bucket):
    visit(page, "/buckets/no-such-bucket/objects")
    expect(page.get_by_role("heading", name="No such bucket")).to_be_visible()
    page.route(re.compile("list-type"), lambda route: route.abort(), times=1)
    browse(page, bucket)
    expect(page.get_by_role("alert")).to_contain_text("The node did not answer")
    click(page, "Try again")
    expect(page.get_by_text("This bucket is empty")).to_be_visible()


def test_rename_moves_an_object_and_never_replaces_another(page, s3, bucket):
    old, new = "a+b %25?ö", f"../new/{MARKUP}"
    put(s3, bucket, old, "taken")
    browse(page, bucket)
    click(open_object(page, old), "Rename")
    for key, refusal in ((old, "differs from the current one"), ("taken", "exists already")):
        page.get_by_label("New key").fill(key)
        confirm(page, "Rename")
        expect(page.get_by_role("alert")).to_contain_text(refusal)

    page.get_by_label("New key").fill(new)
    confirm(page, "Rename")
    expect(names(page)).to_have_text(["../", "taken"])
    assert stored_keys(s3, bucket) == [new, "taken"]
    assert (read(s3, bucket, new), read(s3, bucket, "taken")) == (old.encode(), b"taken")


def test_rename_to_a_folder_keeps_the_name(page, s3, bucket):
    put(s3, bucket, "contract")
    for folder, typed, key in (("", "archive/", "archive/contract"), ("archive/", "/", "contract")):
        browse(page, bucket, folder)
        click(open_object(page, "contract"), "Rename")
        page.get_by_label("New key").fill(typed)
        confirm(page, "Rename")
        expect(page.get_by_role("dialog")).to_have_count(0)
        assert stored_keys(s3, bucket) == [key]


def test_folder_marker_with_bytes_has_a_row_and_can_get_a_name(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="archive/", Body=b"signed")
    browse(page, bucket, "archive/")
    click(page, "(no name)", "link")
    click(page, "Rename")
    page.get_by_label("New key").fill("other/")
    confirm(page, "Rename")
    expect(page.get_by_role("alert")).to_contain_text("Add a name")
    page.get_by_label("New key").fill("archive/contract")
    confirm(page, "Rename")
    expect(names(page)).to_have_text(["contract"])
    assert read(s3, bucket, "archive/contract") == b"signed"
