"""Browsing a bucket's past, and returning to it."""

import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.losses import lose_objects
from tests.support.console.objects_page import click, confirm, contents, names, open_object, put
from tests.support.console_client import ConsoleClient
from tests.support.samples.policies import S3, deny, document

MARKUP = "desk/<img src=x> +&.txt"
BEFORE = {key: key for key in (MARKUP, "desk/plan.txt", "top.txt")}
AFTER = {"desk/new.txt": "desk/new.txt", "desk/plan.txt": "spoiled"}


@pytest.fixture
def spoiled(node, s3, bucket):
    """A bucket with the objects ``AFTER``, whose snapshot "good" has ``BEFORE``."""
    put(s3, bucket, *BEFORE)
    client = ConsoleClient(node).sign_in()
    assert client.s3("PUT", bucket, query="sos-snapshots&name=good").status == 200
    for key in BEFORE:
        s3.delete_object(Bucket=bucket, Key=key)
    for key, text in AFTER.items():
        s3.put_object(Bucket=bucket, Key=key, Body=text.encode())
    return bucket


def shows(scope, text):
    expect(scope.get_by_text(text).first).to_be_visible()


def test_the_past_can_be_read_and_restored_but_not_changed(page, s3, spoiled):
    visit(page, f"/buckets/{spoiled}/snapshots")
    expect(page.get_by_role("group", name="Retained")).to_contain_text(f"{len(''.join(BEFORE))} B")
    click(page, "good", "link")
    expect(names(page)).to_have_text(["desk/", "top.txt"])
    with page.expect_download() as download:
        click(page, "Download folder")
    with zipfile.ZipFile(download.value.path()) as archive:
        assert archive.read("desk/plan.txt") == b"desk/plan.txt"

    click(page, "desk/", "link")
    panel = open_object(page, "plan.txt")
    expect(panel.get_by_role("tabpanel")).to_contain_text("desk/plan.txt")
    click(panel, "Metadata", "tab")
    shows(panel, "This object has no tags.")
    for write in ("Upload", "Delete", "Rename", "Move", "Edit"):
        expect(page.get_by_role("button", name=write)).to_have_count(0)
    click(panel, "Restore")
    shows(page, "This cannot be undone.")
    confirm(page, "Restore")
    expect(panel).to_have_count(0)
    assert contents(s3, spoiled) == AFTER | {"desk/plan.txt": "desk/plan.txt"}

    click(page, "Restore folder")
    confirm(page, "Restore")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert contents(s3, spoiled) == {key: key for key in (*AFTER, MARKUP)}


def test_rollback_of_a_folder_shows_its_changes_first_and_can_be_undone(page, s3, spoiled):
    visit(page, f"/buckets/{spoiled}/objects?snapshot=good&prefix=desk/")
    click(page, "Roll back folder")
    shows(page, "1 will be restored, 1 will be replaced, 1 will be deleted")
    for key, tone, text in ((MARKUP, "ok", "restored"), ("desk/new.txt", "danger", "deleted")):
        row = page.get_by_role("dialog").get_by_role("row", name=key)
        expect(row.locator(f".badge.{tone}")).to_have_text(f"will be {text}")
    shows(page, MARKUP)
    page.get_by_label("Filter changes").press("Enter")
    assert contents(s3, spoiled) == AFTER
    confirm(page, "Roll back")
    shows(page, "restored 2 objects and deleted 1 object")
    assert contents(s3, spoiled) == {key: key for key in (MARKUP, "desk/plan.txt")}

    click(page, "Undo")
    confirm(page, "Roll back")
    expect(page.get_by_role("button", name="Roll back to")).to_have_count(3)
    expect(page.get_by_role("button", name="Undo", exact=True)).to_be_visible()
    assert contents(s3, spoiled) == AFTER


@pytest.mark.long
def test_a_rollback_names_the_objects_whose_data_is_lost(page, node, s3, bucket):
    s3.put_object(Bucket=bucket, Key=MARKUP, Body=b"o" * 20_000)
    client = ConsoleClient(node).sign_in()
    assert client.s3("PUT", bucket, query="sos-snapshots&name=good").status == 200
    put(s3, bucket, MARKUP)
    with ThreadPoolExecutor(1) as thread:  # Playwright occupies this thread's event loop.
        thread.submit(lose_objects, node, bucket, MARKUP, snapshot="good").result()
    visit(page, f"/buckets/{bucket}/objects?snapshot=good&prefix=desk/")
    click(page, "Roll back folder")
    shows(page, "0 will be replaced, 0 will be deleted, 1 will be kept")
    shows(page, "lost in the snapshot")
    confirm(page, "Roll back")
    shows(page, f"{MARKUP} (the current object was kept)")
    assert contents(s3, bucket) == {MARKUP: MARKUP}


def test_a_refused_rollback_says_why(page, s3, admin, spoiled):
    admin("POST", "/buckets/quota", {"name": spoiled, "objects": 2})
    visit(page, f"/buckets/{spoiled}/snapshots")
    click(page, "Roll back to good")
    confirm(page, "Roll back")
    expect(page.get_by_role("alert")).to_contain_text("quota")
    assert contents(s3, spoiled) == AFTER


@pytest.mark.long
def test_fork_that_escapes_a_deny_needs_a_confirmation(page, s3, spoiled):
    network = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
    denial = deny("s3:GetObject", f"{S3}{spoiled}/*", Principal="*", Condition=network)
    s3.put_bucket_policy(Bucket=spoiled, Policy=document(denial).decode())
    visit(page, f"/buckets/{spoiled}/snapshots")
    click(page, "Fork bucket")
    accept = page.get_by_label("--allow-denied-readers")
    expect(accept).to_be_hidden()
    page.get_by_label("New bucket").fill(f"{spoiled}-fork")

    confirm(page, "Fork")

    expect(page.get_by_role("alert")).to_contain_text("No fork was made")
    accept.check()
    confirm(page, "Fork")
    shows(page, "is ready")


def test_snapshots_are_created_compared_forked_and_deleted(page, s3, spoiled):
    visit(page, f"/buckets/{spoiled}/snapshots")
    click(page, "Create snapshot")
    page.get_by_label("Name", exact=True).fill("good")
    confirm(page, "Create")
    expect(page.get_by_role("alert")).to_contain_text("already")
    page.get_by_label("Name", exact=True).fill("bad")
    confirm(page, "Create")

    click(page, "Changes since bad")
    shows(page, "No object differs.")
    page.get_by_label("Compare with").select_option("good")
    shows(page, "2 added, 1 changed, 1 deleted")
    page.keyboard.press("Escape")

    s3.put_bucket_versioning(Bucket=spoiled, VersioningConfiguration={"Status": "Enabled"})
    click(page, "Fork good")
    page.get_by_label("New bucket").fill(f"{spoiled}-fork")
    confirm(page, "Fork")
    shows(page, "is ready")
    shows(page, "Differences in settings and access")
    assert contents(s3, f"{spoiled}-fork") == BEFORE

    visit(page, f"/buckets/{spoiled}/objects?object=top.txt")
    click(page, "Find in snapshots", "link")
    expect(page.get_by_role("table", name="snapshots").get_by_role("link")).to_have_text(["good"])
    click(page, "Delete good")
    confirm(page, "Delete")
    shows(page, "No snapshots")
    visit(page, f"/buckets/{spoiled}/objects?snapshot=good")
    shows(page, "has no snapshot “good”")


@pytest.mark.long
@pytest.mark.parametrize(
    ("setting", "label", "shown"),
    [
        ("History window", "Keep every state for", "3 days"),
        ("Schedule", "Take a snapshot every", "Every 3 hours"),
    ],
)
def test_window_and_schedule_are_turned_on_and_off(page, bucket, setting, label, shown):
    visit(page, f"/buckets/{bucket}/snapshots")
    for count, text in (("3", shown), ("0", "Off")):
        click(page, setting)
        page.get_by_label(label).fill(count)
        confirm(page, "Save")
        expect(page.get_by_role("group", name=setting)).to_contain_text(text)


@pytest.mark.long
def test_an_earlier_time_is_read_in_the_time_zone_of_the_browser(open_console, s3, bucket):
    page = open_console(timezone_id="Asia/Tokyo")
    visit(page, f"/buckets/{bucket}/snapshots")
    click(page, "History window")
    confirm(page, "Save")
    shows(page, "Reaches back to")
    put(s3, bucket, "lost")
    at_ms = page.evaluate("Date.now() + 1000")
    page.wait_for_function("atMs => Date.now() > atMs + 2000", arg=at_ms)
    s3.delete_object(Bucket=bucket, Key="lost")

    click(page, "Create snapshot")
    page.get_by_label("Name", exact=True).fill("earlier")
    local = page.evaluate("atMs => new Date(atMs).toLocaleString('sv').replace(' ', 'T')", at_ms)
    page.get_by_label("Earlier time").fill(local.removesuffix(":00"))
    confirm(page, "Create")
    click(page, "earlier", "link")
    expect(names(page)).to_have_text(["lost"])


def test_a_key_that_only_writes_objects_cannot_use_snapshots(open_console, admin, spoiled):
    key = admin("POST", "/keys", {"access": "write"})
    page = open_console((key["access_key"], key["secret_key"]))
    visit(page, f"/buckets/{spoiled}/snapshots")
    shows(page, "You may not list these snapshots")
    expect(page.get_by_role("main")).not_to_contain_text("sos:ReadSnapshot")
    for name in ("Create snapshot", "Fork bucket", "Schedule", "History window"):
        expect(page.get_by_role("button", name=name)).to_be_disabled()
    visit(page, "/buckets")
    expect(page.get_by_role("row", name=spoiled)).not_to_contain_text("snapshot")


@pytest.mark.long
def test_deleting_an_empty_bucket_with_a_snapshot_needs_consent(page, s3, spoiled):
    for key in AFTER:
        s3.delete_object(Bucket=spoiled, Key=key)
    visit(page, "/buckets")
    expect(page.get_by_role("row", name=spoiled)).to_contain_text("1 snapshot")
    click(page, f"Delete {spoiled}")
    page.get_by_label("Type the bucket's name").fill(spoiled)
    confirm(page, "Delete")
    expect(page.get_by_role("alert")).to_contain_text("not empty")
    page.get_by_label("Also delete everything").check()
    confirm(page, "Delete")
    shows(page, f"Deleted the bucket {spoiled}.")


def test_a_running_task_can_be_stopped(page, spoiled):
    task = {"id": "7", "kind": "fork", "target": "copy", "prefix": "", "state": "checking"}
    task |= {"restored": 0, "deleted": 0, "total": 0}

    def cancel(route):
        task.update(state="refused", error={"code": "TaskCancelled"})
        route.fulfill(json=task)

    page.route(lambda url: "sos-task" in url, lambda route: route.fulfill(json=task))
    page.route(lambda url: "sos-cancel" in url and "id%3D7" in url, cancel)
    visit(page, f"/buckets/{spoiled}/snapshots?task=7")
    click(page, "Stop")
    confirm(page, "Stop")
    shows(page, "The fork copy was cancelled.")
    expect(page.get_by_role("button", name="Stop")).to_have_count(0)
