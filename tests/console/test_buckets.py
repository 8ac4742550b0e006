"""The bucket list and a bucket's settings."""

import json
import re
import urllib.error
import urllib.request

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit

MARKUP = "<img src=x onerror=alert(1)>"


def names(s3):
    return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def card(page, title):
    return page.get_by_role("region", name=title, exact=True)


def raw_editor(page, title):
    if title != "Bucket policy":
        card(page, title).get_by_text("Edit as XML").click()
    return card(page, title).get_by_role("textbox")


def press(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def new_key(admin, **limits):
    pair = admin("POST", "/keys", limits)
    return pair["access_key"], pair["secret_key"]


def anonymous_status(node, path):
    try:
        with urllib.request.urlopen(f"{node.endpoint}/{path}") as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_first_bucket_is_created_by_keyboard_after_a_refused_name(open_console, admin):
    admin("POST", "/accounts", {"name": "empty"})
    page = open_console(new_key(admin, account="empty"))
    visit(page, "/buckets")
    page.get_by_role("button", name="Create your first bucket").press("Enter")
    page.keyboard.type(MARKUP)
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("bucket")
    expect(page.get_by_label("Name")).to_have_value(MARKUP)
    page.keyboard.press("Control+a")
    page.keyboard.type("first")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="first", exact=True)).to_be_visible()
    assert admin("GET", "/buckets/info", {"name": "first"})["account"] == "empty"


def test_root_creates_and_publishes_a_bucket_in_another_account(page, admin):
    admin("POST", "/accounts", {"name": "sales"})
    visit(page, "/buckets")
    press(page, "Create bucket")
    page.get_by_label("Name", exact=True).fill("leads")
    page.get_by_label("Account", exact=True).select_option("sales")
    press(page, "Create")
    expect(page.get_by_role("link", name="leads", exact=True)).to_be_visible()
    assert admin("GET", "/buckets/info", {"name": "leads"})["account"] == "sales"
    page.get_by_role("link", name="Settings of leads").click()
    press(page, "Make public")
    press(page.get_by_role("dialog"), "Make public")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(card(page, "Public access")).to_contain_text("everyone can read all objects")


def test_list_shows_usage_against_the_quota_and_filters(page, s3, admin, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=bytes(3072))
    admin("POST", "/buckets/quota", {"name": bucket, "bytes": 4096})
    visit(page, "/buckets")
    row = page.get_by_role("row").filter(has_text=bucket)
    expect(row).to_contain_text("3 KiB of 4 KiB")
    expect(row.get_by_role("progressbar")).to_have_js_property("position", 0.75)
    page.get_by_label("Filter buckets").fill(MARKUP)
    expect(page.get_by_text(f"No buckets contain “{MARKUP}”.")).to_be_visible()


def test_list_recovers_from_a_failed_request(page, bucket):
    page.route("**/api/buckets", lambda route: route.abort(), times=1)
    visit(page, "/buckets")
    expect(page.get_by_role("alert")).to_contain_text("did not answer")
    press(page, "Try again")
    expect(page.get_by_role("link", name=bucket, exact=True)).to_be_visible()


def test_deleting_a_full_bucket_needs_its_name_and_consent(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    visit(page, "/buckets")
    press(page, f"Delete {bucket}")
    dialog = page.get_by_role("dialog")
    for typed, refusal in (("other", "to confirm"), (bucket, "not empty")):
        dialog.get_by_role("textbox").fill(typed)
        press(dialog, "Delete")
        expect(dialog.get_by_role("alert")).to_contain_text(refusal)
        assert bucket in names(s3)
    dialog.get_by_role("checkbox").check()
    press(dialog, "Delete")
    expect(page.get_by_text(f"Deleted the bucket {bucket}.")).to_be_visible()
    assert bucket not in names(s3)


def test_quota_is_set_enforced_and_cleared(page, s3, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    press(page, "Edit quota")
    page.get_by_label("Size limit").fill("lots")
    press(page.get_by_role("dialog"), "Save")
    expect(page.get_by_role("alert")).to_contain_text("must be a number")
    page.get_by_label("Size limit").fill("1.5")
    page.get_by_label("Unit").select_option(label="KiB")
    press(page.get_by_role("dialog"), "Save")
    expect(card(page, "Usage and quota")).to_contain_text("0 B of 1.5 KiB")
    with pytest.raises(ClientError, match="QuotaExceeded"):
        s3.put_object(Bucket=bucket, Key="a", Body=bytes(1537))
    press(page, "Edit quota")
    page.get_by_label("Size limit").fill("")
    press(page.get_by_role("dialog"), "Save")
    expect(card(page, "Usage and quota")).to_contain_text("no quota")
    s3.put_object(Bucket=bucket, Key="a", Body=bytes(1537))


def test_versioning_is_enabled_and_suspended(page, s3, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    for action, status in (("Enable", "Enabled"), ("Suspend", "Suspended")):
        press(page, f"{action} versioning")
        expect(card(page, "Versioning")).to_contain_text(status)
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == status


def test_public_prefix_is_readable_until_the_bucket_is_private(page, node, s3, bucket):
    for key in ("open/a", "closed/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"a")
    visit(page, f"/buckets/{bucket}/settings")
    press(page, "Make public")
    page.get_by_label("Prefix").fill("open/")
    press(page.get_by_role("dialog"), "Make public")
    policy = card(page, "Bucket policy").get_by_role("textbox")
    expect(policy).to_have_value(re.compile(rf"{bucket}/open/\*"))
    assert anonymous_status(node, f"{bucket}/open/a") == 200
    assert anonymous_status(node, f"{bucket}/closed/a") == 403
    press(page, "Make private")
    expect(policy).to_have_value("")
    assert anonymous_status(node, f"{bucket}/open/a") == 403


@pytest.mark.parametrize(
    ("title", "code", "getter"),
    [
        ("Bucket policy", "MalformedPolicy", "get_bucket_policy"),
        ("CORS", "MalformedXML", "get_bucket_cors"),
        ("Lifecycle", "MalformedXML", "get_bucket_lifecycle_configuration"),
    ],
)
def test_editor_keeps_refused_text_and_saves_every_example(page, s3, bucket, title, code, getter):
    s3.delete_public_access_block(Bucket=bucket)
    visit(page, f"/buckets/{bucket}/settings")
    editor = card(page, title)
    text = raw_editor(page, title)
    text.fill(MARKUP)
    press(editor, "Save")
    expect(editor.get_by_role("alert")).to_contain_text(code)
    editor.get_by_role("group", name="Examples").get_by_role("button").first.click()
    expect(editor.get_by_role("alert")).to_contain_text("Correct or clear")
    expect(text).to_have_value(MARKUP)
    press(editor, "Discard changes")
    examples = editor.get_by_role("group", name="Examples").get_by_role("button").all()
    assert len(examples) > 1
    for example in examples:
        example.click()
        expect(editor).to_contain_text("Unsaved changes")
        expect(editor.locator("[aria-busy]")).to_have_count(0)
        press(editor, "Save")
        expect(editor.get_by_text("Active", exact=True)).to_be_visible()
        example.click()
        expect(editor).not_to_contain_text("Unsaved changes")
    got = getattr(s3, getter)(Bucket=bucket)
    rules = got.get("Rules") or got.get("CORSRules") or json.loads(got["Policy"])["Statement"]
    assert len(rules) == len(examples)
    press(editor, "Remove")
    press(page.get_by_role("dialog"), "Remove")
    expect(editor).to_contain_text("Not set")
    with pytest.raises(ClientError, match="NoSuch"):
        getattr(s3, getter)(Bucket=bucket)


def test_markup_in_a_stored_rule_survives_editing(page, s3, bucket):
    prefix = f" {MARKUP}&\n"
    rule = {"ID": "a", "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 3}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    visit(page, f"/buckets/{bucket}/settings")
    text = raw_editor(page, "Lifecycle")
    text.fill(text.input_value().replace("<Days>3<", "<Days>4<"))
    press(card(page, "Lifecycle"), "Save")
    expect(page.get_by_text("Saved the lifecycle configuration.")).to_be_visible()
    stored = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert stored == [{**rule, "Expiration": {"Days": 4}}]


def test_public_example_lifts_the_block_only_with_consent(page, node, s3, bucket):
    def blocked():
        flags = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
        return {name for name, is_set in flags.items() if is_set}

    s3.put_object(Bucket=bucket, Key="public/a", Body=b"a")
    visit(page, f"/buckets/{bucket}/settings")
    press(page, "Public downloads below public/")
    press(page, "Save")
    press(page, "Cancel")
    expect(page.locator("[aria-busy]")).to_have_count(0)
    assert len(blocked()) == 4
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.route(re.compile("query=policy"), lambda route: route.abort(), times=1)
    press(page, "Allow and save")
    expect(page.get_by_role("alert")).to_contain_text("did not answer")
    assert len(blocked()) == 4
    press(page, "Allow and save")
    expect(card(page, "Public access")).to_contain_text("Public grants")
    assert anonymous_status(node, f"{bucket}/public/a") == 200
    assert blocked() == {"BlockPublicAcls", "IgnorePublicAcls"}


def test_encryption_is_not_offered_without_a_master_key(page, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    expect(card(page, "Default encryption")).to_contain_text("needs a master key")
    expect(page.get_by_role("button", name="Encrypt new objects")).to_be_disabled()


def test_publishing_keeps_an_unsaved_policy(page, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    draft = json.dumps({"Statement": []})
    text = card(page, "Bucket policy").get_by_role("textbox")
    text.fill(draft)
    press(page, "Make public")
    press(page.get_by_role("dialog"), "Make public")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(text).to_have_value(draft)
    press(card(page, "Bucket policy"), "Save")
    expect(page.get_by_role("dialog")).to_contain_text("changed while you were editing")


def test_example_keeps_a_stored_rule_with_the_same_id(page, s3, bucket):
    rule = {"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": "a"}, "Expiration": {"Days": 3}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    visit(page, f"/buckets/{bucket}/settings")
    raw_editor(page, "Lifecycle")
    press(page, "Delete logs/ after 30 days")
    press(card(page, "Lifecycle"), "Save")
    expect(page.get_by_text("Saved the lifecycle configuration.")).to_be_visible()
    kept, added = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert (kept, added["ID"]) == (rule, "logs-2")


def test_leaving_with_unsaved_edits_asks(page, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    text = raw_editor(page, "CORS")
    text.fill("draft")
    objects = page.get_by_role("link", name="Objects", exact=True)
    question = page.get_by_role("dialog", name="Leave without saving?")
    for leave in (objects.click, page.go_back, page.get_by_role("button", name="Sign out").click):
        leave()
        press(question, "Cancel")
        expect(page).to_have_url(re.compile("/settings$"))
        expect(text).to_have_value("draft")
    objects.click()
    press(question, "Discard and leave")
    expect(page.get_by_text("This bucket is empty")).to_be_visible()


def test_read_only_key_cannot_change_settings(open_console, s3, admin, bucket):
    page = open_console(new_key(admin, access="read"))
    visit(page, f"/buckets/{bucket}/settings")
    expect(page.get_by_text("Only an administrator can change a quota.")).to_be_visible()
    expect(page.get_by_text("Loading…")).to_have_count(0)
    expect(page.get_by_role("region").get_by_role("button", disabled=False)).to_have_count(0)
    page.get_by_role("button", name="Enable versioning").press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("read")
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)


def test_key_with_a_prefix_opens_its_folder_by_name(open_console, s3, admin, bucket):
    s3.put_object(Bucket=bucket, Key="in/report.txt", Body=b"a")
    page = open_console(new_key(admin, buckets=[bucket], prefixes=["in/"]))
    visit(page, "/buckets")
    press(page, "Open bucket")
    page.get_by_label("Name", exact=True).fill(bucket)
    page.get_by_label("Prefix").fill("in/")
    press(page, "Open")
    expect(page.get_by_text("report.txt")).to_be_visible()


def test_settings_of_an_unknown_bucket_say_so(page):
    visit(page, "/buckets/not-there/settings")
    expect(page.get_by_role("heading", name="No such bucket")).to_be_visible()


def test_pages_fit_a_phone_with_the_longest_names(open_console, s3, admin):
    name = "w" * 63
    s3.create_bucket(Bucket=name)
    new_key(admin, name=name, buckets=[name], prefixes=["w" * 500])
    page = open_console(viewport=PHONE)
    landmarks = {
        "/buckets": page.get_by_role("button", name=f"Delete {name}"),
        f"/buckets/{name}/settings": card(page, "Bucket policy").get_by_role("textbox"),
        "/keys": page.get_by_role("button", name="Revoke").first,
        "/cluster": page.get_by_role("button", name="Start scrub"),
    }
    for route, landmark in landmarks.items():
        visit(page, route)
        expect(landmark).to_be_visible()
        box = landmark.bounding_box()
        assert box["x"] + box["width"] <= PHONE["width"], route
        assert not overflows_sideways(page), route


def test_settings_say_that_lifecycle_rules_are_paused(page, admin, bucket):
    admin("POST", "/lifecycle/pause", {"bucket": bucket})
    visit(page, f"/buckets/{bucket}/settings")
    expect(page.get_by_text("Lifecycle rules are paused in this bucket.")).to_be_visible()
    expect(page.get_by_text(f"sos lifecycle resume {bucket}")).to_be_visible()


def test_settings_claim_no_paused_rules_in_a_restored_bucket_without_any(page, admin, bucket):
    admin("POST", "/lifecycle/pause", {"bucket": bucket, "reason": "restore"})
    visit(page, f"/buckets/{bucket}/settings")
    expect(page.get_by_text("Lifecycle rules that you add delete nothing until")).to_be_visible()
    expect(page.get_by_text("Lifecycle rules are paused")).to_have_count(0)
