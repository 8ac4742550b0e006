"""The Undo button. The boto3 client makes the later writes that an undo must leave alone."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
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

ODD = "d/<b> +&%ü\x07"
either_holder = pytest.mark.parametrize("holder", ["history", "versions"])


@pytest.fixture(scope="module")
def client(node):
    return ConsoleClient(node).sign_in()


@pytest.fixture
def keep(client, s3):
    def turn_on(bucket, holder="history", keep_s=3600):
        if holder == "versions":
            keep_versions(s3, bucket)
        else:
            assert client.s3("PUT", bucket, query=f"sos-history&keep-s={keep_s}").status == 204

    return turn_on


def shows(page, text):
    expect(page.get_by_text(text).first).to_be_visible()


def undo_button(page):
    return page.get_by_role("button", name="Undo", exact=True)


def delete(page, name):
    click(page, f"Delete {name}")
    confirm(page, "Delete")
    shows(page, re.compile(r"Deleted [\d,]+ object"))


def transfer(page, verb, name, bucket, folder):
    page.get_by_label(f"Select {name}", exact=True).check()
    click(page, f"{verb} selected")
    page.get_by_label("To bucket").fill(bucket)
    page.get_by_label("To folder").fill(folder)
    confirm(page, "Continue")
    page.get_by_label("Replace the existing objects").check()
    confirm(page, verb)


def upload(page, **files):
    chosen = [{"name": name, "mimeType": "a/b", "buffer": data} for name, data in files.items()]
    page.locator("input[type=file]:not([webkitdirectory])").set_input_files(chosen)


def put_many(client, bucket, keys):
    body = json.dumps({"operations": [{"op": "put", "key": key, "data": ""} for key in keys]})
    assert client.s3("POST", bucket, query="sos-transaction", body=body).status == 200


def user_with(admin, name, **access):
    steps = {"CreateUser": {}, "PutUserAccess": access, "IssueAccessKey": {}}
    actions = [{"action": k, "arguments": {"UserName": name} | v} for k, v in steps.items()]
    key = admin("POST", "/iam", {"actions": actions})["results"][-1]["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


@either_holder
def test_undo_of_a_deletion_leaves_every_later_write(page, s3, bucket, keep, holder):
    keep(bucket, holder)
    put(s3, bucket, ODD, "d/earlier", "d/same bytes", "d/written and deleted", "d/slipped")
    s3.delete_object(Bucket=bucket, Key="d/earlier")
    page.clock.set_system_time("2001-01-01")
    browse(page, bucket)
    click(page, "Delete d/")
    shows(page, "will be deleted")
    slipped = {"ContentType": "a/b", "Metadata": {"by": "job"}, "Tagging": "a=b"}
    s3.put_object(Bucket=bucket, Key="d/slipped", Body=b"d/slipped", **slipped)
    confirm(page, "Delete")
    shows(page, "Deleted 4 objects.")
    s3.put_object(Bucket=bucket, Key="d/same bytes", Body=b"d/same bytes", Metadata={"by": "job"})
    put(s3, bucket, "d/written and deleted")
    s3.delete_object(Bucket=bucket, Key="d/written and deleted")

    undo_button(page).click()
    report = page.get_by_role("dialog", name="Undo skipped 2 objects")
    shows(report, "Restored 2 of 4 objects.")
    expect(report.get_by_text("It has changed since")).to_have_count(2)
    expect(undo_button(page)).to_have_count(0)
    assert sorted(contents(s3, bucket)) == [ODD, "d/same bytes", "d/slipped"]
    assert s3.head_object(Bucket=bucket, Key="d/same bytes")["Metadata"] == {"by": "job"}
    back = s3.head_object(Bucket=bucket, Key="d/slipped")
    assert (back["ContentType"], back["Metadata"]) == ("a/b", {"by": "job"})
    assert s3.get_object_tagging(Bucket=bucket, Key="d/slipped")["TagSet"][0]["Value"] == "b"


@either_holder
def test_undo_of_uploads_restores_only_what_they_replaced(page, s3, bucket, keep, holder):
    keep(bucket, holder)
    put(s3, bucket, "small", "parts", "again")
    browse(page, bucket)
    upload(page, small=b"new", parts=bytes(9 * 2**20), again=b"new", fresh=b"fresh")
    page.get_by_label("Replace the existing objects").check()
    confirm(page, "Continue")
    shows(page, "Replaced 3 objects.")
    s3.put_object(Bucket=bucket, Key="again", Body=b"new", Metadata={"by": "job"})
    undo_button(page).click()
    shows(page, "Restored 2 of 3 objects.")
    expected = {"small": "small", "parts": "parts", "again": "new", "fresh": "fresh"}
    assert contents(s3, bucket) == expected


@pytest.mark.parametrize(
    ("holder", "crosses"), [("history", False), ("versions", False), ("history", True)]
)
def test_undo_of_a_move_keeps_both_ends_safe(page, s3, bucket, keep, holder, crosses):
    other = f"{bucket}-2" if crosses else bucket
    keep(bucket, holder)
    if crosses:
        s3.create_bucket(Bucket=other)
        keep(other, "versions")
    put(s3, bucket, "d/plain", "d/over", "d/new source", "d/new target")
    put(s3, other, "to/d/over")
    browse(page, bucket)
    transfer(page, "Move", "d/", other, "to/")
    shows(page, "Moved 4 objects.")
    s3.put_object(Bucket=bucket, Key="d/new source", Body=b"theirs")
    s3.put_object(Bucket=other, Key="to/d/new target", Body=b"d/new target", ContentType="a/b")
    undo_button(page).click()
    shows(page, "Restored 3 of 4 objects.")
    expect(page.get_by_role("row", name="to/d/new target")).to_contain_text("The source is back.")
    assert contents(s3, bucket) | contents(s3, other) == {
        **{key: key for key in ("d/plain", "d/over", "d/new target", "to/d/over")},
        "d/new source": "theirs",
        "to/d/new source": "d/new source",
        "to/d/new target": "d/new target",
    }


def test_undo_of_a_copy_restores_what_it_replaced(page, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "d/a", "d/b", "to/d/a")
    browse(page, bucket)
    transfer(page, "Copy", "d/", bucket, "to/")
    shows(page, "Copied 2 objects. Undo restores 1 earlier object.")
    undo_button(page).click()
    shows(page, "Restored 1 object.")
    assert contents(s3, bucket) == {"d/a": "d/a", "d/b": "d/b", "to/d/a": "to/d/a", "to/d/b": "d/b"}


def test_a_rename_is_undone_by_keyboard_from_another_page(page, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "a")
    browse(page, bucket)
    click(open_object(page, "a"), "Rename")
    page.get_by_label("New key").fill("b")
    confirm(page, "Rename")
    expect(names(page)).to_have_text(["b"])
    click(page.get_by_role("navigation").first, "Buckets", "link")
    expect(page.get_by_role("heading", name="Buckets", level=1)).to_be_visible()
    page.keyboard.press("Control+z")
    shows(page, "Restored 1 object.")
    assert contents(s3, bucket) == {"a": "a"}


@pytest.mark.parametrize("status", ["Off", "Suspended"])
def test_there_is_no_button_if_nothing_is_kept(page, s3, bucket, status):
    if status == "Suspended":
        keep_versions(s3, bucket, status)
    put(s3, bucket, "a")
    browse(page, bucket)
    delete(page, "a")
    expect(undo_button(page)).to_have_count(0)


def test_there_is_no_button_without_the_right_to_read_history(
    open_console, admin, s3, bucket, keep
):
    keep(bucket)
    put(s3, bucket, "a")
    key = admin("POST", "/keys", {"access": "write"})
    page = open_console((key["access_key"], key["secret_key"]))
    browse(page, bucket)
    delete(page, "a")
    expect(undo_button(page)).to_have_count(0)


def test_undo_says_that_the_history_is_gone(page, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "a")
    browse(page, bucket)
    delete(page, "a")
    keep(bucket, keep_s=0)
    undo_button(page).click()
    shows(page, "Restored 0 of 1 object.")
    shows(page, "has expired or was removed")


def test_a_cancelled_deletion_is_undone_once_and_with_progress(page, client, s3, bucket, keep):
    keep(bucket)
    put_many(client, bucket, [f"d/{number}" for number in range(600)])
    browse(page, bucket)
    held = []
    page.route(re.compile("sos-transaction"), lambda route: held.append(route))
    click(page, "Delete d/")
    with page.expect_request(re.compile("sos-transaction")):
        confirm(page, "Delete")
    confirm(page, "Cancel")
    held[0].continue_()
    shows(page, "Stopped. Deleted 250 of 600 objects.")
    with page.expect_request(re.compile("sos-transaction")):
        undo_button(page).dblclick()
    expect(page.get_by_role("progressbar", name="Undo")).to_be_visible()
    held[1].continue_()
    shows(page, "Restored 250 objects.")
    assert len(held) == 2
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 600


def test_a_stopped_undo_offers_the_rest(page, client, s3, bucket, keep):
    keep(bucket)
    put_many(client, bucket, [f"d/{number}" for number in range(260)])
    browse(page, bucket)
    delete(page, "d/")
    held = []
    page.route(re.compile("sos-transaction"), lambda route: held.append(route), times=1)
    with page.expect_request(re.compile("sos-transaction")):
        undo_button(page).click()
    click(page, "Stop")
    held[0].continue_()
    shows(page, "Restored 250 of 260 objects. Undo tries again for 10.")
    undo_button(page).click()
    shows(page, "Restored 10 objects.")
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 260


def test_an_upload_that_replaces_after_a_conflict_can_be_undone(page, s3, bucket, keep):
    keep(bucket, "versions")
    browse(page, bucket)

    def write_first(route):
        s3.put_object(Bucket=bucket, Key="a", Body=b"theirs")
        route.continue_()

    page.route(re.compile("key=a$"), write_first, times=1)
    upload(page, a=b"mine")
    click(page, "Replace")
    undo_button(page).click()
    shows(page, "Restored 1 object.")
    assert contents(s3, bucket) == {"a": "theirs"}


def test_undo_can_be_repeated_after_a_full_quota(page, admin, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "a")
    admin("POST", "/buckets/quota", {"name": bucket, "objects": 1})
    browse(page, bucket)
    delete(page, "a")
    put(s3, bucket, "b")
    undo_button(page).click()
    shows(page.get_by_role("dialog"), re.compile("quota", re.IGNORECASE))
    page.keyboard.press("Escape")
    s3.delete_object(Bucket=bucket, Key="b")
    undo_button(page).click()
    shows(page, "Restored 1 object.")
    expect(names(page)).to_have_text(["a"])


def test_the_message_waits_for_the_user_and_ends_with_the_login(page, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "a", "b")
    page.clock.install()
    browse(page, bucket)
    delete(page, "a")
    for attend in (undo_button(page).hover, undo_button(page).focus):
        page.mouse.move(0, 0)
        attend()
        page.clock.run_for(60_000)
        expect(undo_button(page)).to_be_visible()
    undo_button(page).blur()
    page.clock.run_for(31_000)
    expect(undo_button(page)).to_have_count(0)
    delete(page, "b")
    expect(undo_button(page)).to_be_visible()
    click(page, "Sign out")
    expect(page.get_by_label("Secret key")).to_be_visible()
    assert undo_button(page).count() == 0


def test_snapshots_tab_leads_a_folder_writer_to_its_files(open_console, admin, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "mine/gone")
    s3.delete_object(Bucket=bucket, Key="mine/gone")
    keys = user_with(admin, bucket, Access="write", Buckets=[bucket], Prefixes=["mine/"])
    page = open_console(keys, viewport=PHONE, color_scheme="dark")
    visit(page, f"/buckets/{bucket}/snapshots")
    shows(page, "You may not list these snapshots")
    expect(page.get_by_role("main")).not_to_contain_text("Access Denied")
    expect(page.get_by_role("button", name="Fork bucket")).to_be_disabled()
    assert not overflows_sideways(page)
    click(page, "Show deleted objects", "link")
    page.get_by_label("Prefix", exact=True).fill("mine/")
    click(page, "Open prefix")
    expect(names(page)).to_have_text(["gone"])


def test_snapshots_tab_promises_a_reader_no_restore(open_console, admin, bucket):
    page = open_console(user_with(admin, bucket, Access="read", Buckets=[bucket]))
    visit(page, f"/buckets/{bucket}/snapshots")
    shows(page, "Ask an administrator")
    expect(page.get_by_role("link", name="Show deleted objects")).to_have_count(0)


def test_a_user_limited_to_a_folder_undoes_and_restores(open_console, admin, s3, bucket, keep):
    keep(bucket)
    put(s3, bucket, "mine/a", "mine/b")
    s3.delete_object(Bucket=bucket, Key="mine/b")
    keys = user_with(admin, bucket, Access="write", Buckets=[bucket], Prefixes=["mine/"])
    page = open_console(keys, viewport=PHONE, has_touch=True)
    visit(page, f"/buckets/{bucket}/objects?prefix=mine/&deleted=1")
    expect(names(page)).to_have_text(["a", "b"])
    page.get_by_label("Select a", exact=True).check()
    click(page, "Delete selected")
    shows(page, "history keeps the current content for 1 hour")
    confirm(page, "Delete")
    expect(undo_button(page)).to_be_in_viewport(ratio=1)
    assert not overflows_sideways(page)
    undo_button(page).tap()
    shows(page, "Restored 1 object.")
    click(page, "Restore folder")
    confirm(page, "Restore")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert [read(s3, bucket, key) for key in ("mine/a", "mine/b")] == [b"mine/a", b"mine/b"]


def test_undo_says_which_objects_have_lost_their_acl(open_console, admin, s3, bucket, keep):
    keep(bucket)
    rules = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)
    s3.delete_public_access_block(Bucket=bucket)
    put(s3, bucket, "d/private")
    s3.put_object(Bucket=bucket, Key="d/public", ACL="public-read")
    page = open_console(user_with(admin, bucket, Access="write", Buckets=[bucket]))
    browse(page, bucket)
    delete(page, "d/")
    undo_button(page).click()
    report = page.get_by_role("dialog", name="Undo could not restore the ACL of 1 object")
    shows(report, "Restored 2 of 2 objects.")
    expect(report.get_by_role("row", name="d/public")).to_contain_text("you may not set")


def test_uploads_are_listed_while_others_still_run(page, bucket):
    browse(page, bucket)
    shows(page, "This bucket is empty")
    held = {}

    def hold(route):
        held[re.search("key=(f.)", route.request.url)[1]] = route

    page.route(re.compile(r"key=f\d"), hold)
    upload(page, f1=b"1", f2=b"2")
    shows(page.locator(".results"), "Uploading…")
    held["f1"].continue_()
    expect(names(page)).to_have_text(["f1"])
    page.get_by_label("Select f1").check()
    held["f2"].continue_()
    expect(names(page)).to_have_text(["f1", "f2"])
    expect(page.get_by_label("Select f1")).to_be_checked()


def test_many_uploads_share_listings_and_keep_the_scroll_position(page, client, bucket):
    put_many(client, bucket, [f"m{number:03}" for number in range(200)])
    browse(page, bucket)
    page.evaluate("scrollTo(0, 3000)")
    page.get_by_label("Select m070").check()
    top = page.evaluate("scrollY")
    listings = []
    page.on("request", lambda request: "delimiter" in request.url and listings.append(request))
    upload(page, **{f"z{number}": b"" for number in range(40)})
    shows(page, "240 objects")
    expect(page.get_by_label("Select m070")).to_be_checked()
    assert page.evaluate("scrollY") == top
    assert len(listings) < 40
