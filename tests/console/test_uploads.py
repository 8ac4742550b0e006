"""Uploads from the browser: they finish, or they leave nothing behind."""

import random
import re

import pytest
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.objects import until
from tests.support.console.objects_page import browse, click, confirm, names, put, read, stored_keys

SECOND_PART = re.compile("partNumber%3D2")


@pytest.fixture(scope="module")
def large_file(tmp_path_factory):
    """A file of two parts."""
    path = tmp_path_factory.mktemp("upload") / "large.bin"
    path.write_bytes(random.Random(1).randbytes(8 * 2**20 + 1000))
    return path


def choose(page, label, path):
    with page.expect_file_chooser() as chooser:
        click(page, label)
    chooser.value.set_files(path)


def start_stalled_upload(page, bucket, path):
    """Upload a file, but hold back its second part. Return the held routes."""
    held = []
    page.route(SECOND_PART, lambda route: held.append(route))
    browse(page, bucket)
    with page.expect_response(re.compile("partNumber%3D1")):
        choose(page, "Upload files", path)
    expect(panel(page)).to_contain_text("8 MiB of 8 MiB")
    return held


def panel(page):
    return page.get_by_role("region", name="Uploads")


def unfinished(s3, bucket):
    return s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])


def test_chosen_folder_keeps_its_structure(page, s3, bucket, tmp_path):
    (tmp_path / "site/css").mkdir(parents=True)
    (tmp_path / "site/css/a+b #ü.css").write_text("p {}")
    (tmp_path / "site/empty").touch()
    browse(page, bucket, "www/")
    choose(page, "Upload folder", tmp_path / "site")
    expect(panel(page)).to_contain_text("2 files uploaded")
    expect(names(page)).to_have_text(["site/"])
    assert stored_keys(s3, bucket) == ["www/site/css/a+b #ü.css", "www/site/empty"]
    assert s3.head_object(Bucket=bucket, Key="www/site/css/a+b #ü.css")["ContentType"] == "text/css"


def test_dropped_files_and_folders_are_uploaded(page, s3, bucket, tmp_path):
    (tmp_path / "many/none").mkdir(parents=True)
    # The browser reads a directory in batches of 100 entries.
    files = [f"many/{number:03}" for number in range(101)] + ["single"]
    for name in files:
        (tmp_path / name).write_text(name)
    browse(page, bucket)
    devtools = page.context.new_cdp_session(page)
    paths = [str(tmp_path / "many"), str(tmp_path / "single")]
    drag = {"x": 600, "y": 400, "data": {"items": [], "files": paths, "dragOperationsMask": 1}}
    for step in ("dragEnter", "dragOver"):
        devtools.send("Input.dispatchDragEvent", {"type": step, **drag})
    expect(page.get_by_text(f"Drop to upload to {bucket}/")).to_be_visible()
    devtools.send("Input.dispatchDragEvent", {"type": "drop", **drag})
    expect(panel(page)).to_contain_text("103 files uploaded")
    assert stored_keys(s3, bucket) == sorted([*files, "many/none/"])


def test_failed_part_is_sent_again(page, s3, bucket, large_file):
    page.route(SECOND_PART, lambda route: route.abort(), times=1)
    browse(page, bucket)
    with page.expect_event("requestfailed"):
        choose(page, "Upload files", large_file)
    expect(panel(page)).to_contain_text("1 file uploaded")
    assert read(s3, bucket, "large.bin") == large_file.read_bytes()
    assert s3.head_object(Bucket=bucket, Key="large.bin")["ETag"].endswith('-2"')


def test_upload_continues_on_another_page(page, s3, bucket, large_file):
    held = start_stalled_upload(page, bucket, large_file)
    visit(page, f"/buckets/{bucket}/objects?prefix=elsewhere/")
    expect(page.get_by_role("link", name="elsewhere")).to_be_visible()
    held[0].continue_()
    expect(panel(page)).to_contain_text("1 file uploaded")
    assert read(s3, bucket, "large.bin") == large_file.read_bytes()


def test_cancelling_removes_the_parts(page, s3, bucket, large_file):
    start_stalled_upload(page, bucket, large_file)
    assert len(unfinished(s3, bucket)) == 1
    click(page, "Cancel large.bin")
    expect(panel(page)).to_contain_text("1 file cancelled")
    assert (unfinished(s3, bucket), stored_keys(s3, bucket)) == ([], [])


def test_refused_upload_removes_the_parts_and_can_be_retried(page, s3, bucket, large_file):
    held = start_stalled_upload(page, bucket, large_file)
    held[0].fulfill(status=403, body="<Error><Message>Over the quota.</Message></Error>")
    expect(panel(page)).to_contain_text("Over the quota.")
    assert (unfinished(s3, bucket), stored_keys(s3, bucket)) == ([], [])

    page.unroute(SECOND_PART)
    click(page, "Retry failed")
    expect(names(page)).to_have_text(["large.bin"])


def test_closing_the_tab_warns_and_removes_the_parts(page, s3, bucket, large_file):
    start_stalled_upload(page, bucket, large_file)
    with page.expect_event("dialog") as warning:
        page.close(run_before_unload=True)
    assert warning.value.type == "beforeunload"
    with page.expect_event("close"):
        warning.value.accept()
    until(lambda: not unfinished(s3, bucket), "the upload is aborted", 30)
    assert stored_keys(s3, bucket) == []


def test_signing_out_asks_and_removes_the_parts(page, s3, bucket, large_file):
    start_stalled_upload(page, bucket, large_file)
    click(page, "Sign out")
    confirm(page, "Cancel uploads and sign out")
    expect(page.get_by_label("Secret key")).to_be_visible()
    assert (unfinished(s3, bucket), stored_keys(s3, bucket)) == ([], [])


def test_upload_asks_before_it_replaces_an_object(page, s3, bucket, tmp_path):
    put(s3, bucket, "a")
    paths = [tmp_path / "a", tmp_path / "b"]
    for path in paths:
        path.write_text("new")
    browse(page, bucket)
    choose(page, "Upload files", paths)
    confirm(page, "Continue")
    expect(panel(page)).to_contain_text("1 file uploaded")
    assert (read(s3, bucket, "a"), read(s3, bucket, "b")) == (b"a", b"new")

    choose(page, "Upload files", paths)
    page.get_by_label("Replace the existing objects").check()
    expect(page.get_by_text("This cannot be undone.")).to_be_visible()
    confirm(page, "Continue")
    expect(panel(page)).to_contain_text("2 files uploaded")
    assert read(s3, bucket, "a") == b"new"
    click(page, "All buckets", "link")
    expect(panel(page)).to_be_hidden()


def test_object_written_during_an_upload_is_replaced_only_on_request(page, s3, bucket, large_file):
    held = start_stalled_upload(page, bucket, large_file)
    put(s3, bucket, "large.bin")
    held[0].continue_()
    expect(panel(page)).to_contain_text("An object with this name exists")
    assert read(s3, bucket, "large.bin") == b"large.bin"

    page.unroute(SECOND_PART)
    click(page, "Replace")
    expect(panel(page)).to_contain_text("1 file uploaded")
    assert read(s3, bucket, "large.bin") == large_file.read_bytes()
    assert "CacheControl" not in s3.head_object(Bucket=bucket, Key="large.bin")
