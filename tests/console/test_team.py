"""A named administrator and a user of one bucket work without the root key."""

import uuid
from contextlib import closing

import boto3
import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.identity import allow, policy
from tests.support.console.forms import ALL_BUCKETS, MARKUP, card, fill_in, press, submit
from tests.support.console.keys import take_shown_pair, write_outcome


def create_user(page, name, level, *options, **fields):
    visit(page, "/users")
    press(page, "Create user")
    page.get_by_role("radio", name=level).check()
    for label in options:
        page.get_by_label(label).check()
    for label, value in {"Name": name, **fields}.items():
        fill_in(page, label, value)
    press(page, "Create")
    return take_shown_pair(page)


def sections(page):
    return page.get_by_role("navigation", name="Main").get_by_role("link")


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


@pytest.fixture
def administrator(page, open_console):
    """The page of an administrator whom root has created in the console."""
    return open_console(create_user(page, f"ops-{uuid.uuid4().hex[:6]}", "Administrator"))


def test_administrator_manages_a_bucket_and_opens_every_page(administrator, s3):
    page = administrator
    visit(page, "/buckets")
    expect(sections(page)).to_have_text(
        ["Overview", "Buckets", "Connect", "My keys", "Users", "Keys", "Webhooks", "Mirrors"]
    )
    submit(page, "Create bucket", "Create", {"Name": "team"})
    page.get_by_role("link", name="Settings of team").click()
    expect(card(page, "History")).to_contain_text("undone for 7 days")
    s3.put_object(Bucket="team", Key="a", Body=b"a")
    submit(page, "Edit quota", "Save", {"Object limit": "5"})
    expect(page.get_by_text("1 of 5 objects")).to_be_visible()
    press(page, "Delete bucket")
    page.get_by_label("Also delete everything").check()
    page.get_by_label("Type the bucket's name").fill("team")
    press(page, "Delete")
    expect(page.get_by_text("Deleted the bucket team.")).to_be_visible()
    assert "team" not in [each["Name"] for each in s3.list_buckets()["Buckets"]]
    for name in ("mirrors", "webhooks"):
        visit(page, f"/{name}")
        expect(page.get_by_text(f"No {name} yet")).to_be_visible()
    visit(page, "/cluster")
    press(page, "Start scrub")
    expect(page.get_by_text("is now verifying its replicas")).to_be_visible()


def test_navigation_follows_a_single_action(page, open_console, admin):
    visit(page, "/users")
    press(page, "Create user")
    page.get_by_label("Name", exact=True).fill("second-site")
    page.get_by_label("Create an access key").uncheck()
    press(page, "Create")
    page.get_by_role("link", name="second-site").click()
    document = policy(allow("sos:AdminMirrors"))
    submit(page, "Add inline policy", "Create", {"Name": "mirrors", "Document": document})
    expect(card(page, "Inline policies")).to_contain_text("sos:AdminMirrors")
    step = {"action": "CreateAccessKey", "arguments": {"UserName": "second-site"}}
    key = admin("POST", "/iam", {"actions": [step]})["results"][0]["AccessKey"]
    page = open_console((key["AccessKeyId"], key["SecretAccessKey"]))
    visit(page, "/keys")
    expect(sections(page)).to_have_text(["Overview", "Buckets", "Connect", "My keys", "Mirrors"])
    expect(page.get_by_text("This needs sos:AdminIdentities")).to_be_visible()


def test_settings_leave_out_what_a_user_cannot_use(page, open_console, bucket):
    page = open_console(create_user(page, "fiona", "Read and write", Buckets=bucket))
    visit(page, f"/buckets/{bucket}/settings")
    expect(card(page, "Usage and quota")).to_be_visible()
    expect(page.get_by_text("Loading…")).to_have_count(0)
    expect(page.get_by_text("You may not")).to_have_count(0)
    for title in ("Bucket policy", "Events", "Delete this bucket"):
        expect(page.get_by_role("heading", name=title)).to_have_count(0)


def test_snapshot_names_its_creator(page, administrator, bucket):
    visit(administrator, f"/buckets/{bucket}/snapshots")
    submit(administrator, "Create snapshot", "Create", {"Name": "monday"})
    expect(row(administrator, "monday")).to_contain_text("You")
    visit(page, f"/buckets/{bucket}/snapshots")
    expect(row(page, "monday")).to_contain_text("ops-")


def test_user_sees_one_bucket_and_manages_own_keys(administrator, open_console, node, s3, bucket):
    s3.create_bucket(Bucket="private")
    keys = create_user(
        administrator, "erin", "Read and write", "Manages their own keys", Buckets=bucket
    )
    expect(row(administrator, "erin")).to_contain_text(f"write, delete, read snapshots in {bucket}")
    page = open_console(keys)
    visit(page, "/buckets")
    expect(sections(page)).to_have_text(["Buckets", "Connect", "My keys"])
    expect(page.locator(".bucket-link")).to_have_text([bucket])

    page.get_by_role("link", name="My keys").click()
    expect(row(page, keys[0])).to_contain_text("This login")
    submit(page, "Create key", "Create", {"Name": MARKUP, **ALL_BUCKETS})
    own = take_shown_pair(page)
    expect(row(page, own[0]).locator("b")).to_have_text(MARKUP)
    assert write_outcome(node, own, bucket) == "ok"
    assert write_outcome(node, own, "private") == "AccessDenied"
    submit(page, f"Disable {own[0]}", "Disable")
    expect(row(page, own[0])).to_contain_text("Disabled")
    assert write_outcome(node, own, bucket) != "ok"
    page.set_viewport_size(PHONE)
    assert not overflows_sideways(page)
    submit(page, f"Delete {own[0]}", "Delete")
    expect(page.locator("tbody tr")).to_have_count(1)


def test_own_keys_offer_no_change_without_the_right(page, open_console):
    keys = create_user(page, "gina", "None yet")
    page = open_console(keys)
    visit(page, "/my-keys")
    expect(row(page, keys[0])).to_contain_text("This login")
    expect(page.get_by_role("button", name="Create key")).to_have_count(0)
    expect(row(page, keys[0]).get_by_role("button")).to_have_count(0)
    expect(page.get_by_text("sos user attach gina SOSOwnKeysAccess")).to_be_visible()


def test_administrator_narrows_a_user_and_ends_the_login(administrator, open_console, node, bucket):
    keys = create_user(administrator, "frank", "Read and write", Buckets=bucket, Prefixes="in/")
    page = open_console(keys)
    assert write_outcome(node, keys, bucket, "in/a.txt") == "ok"
    visit(page, "/buckets")
    page.get_by_role("link", name=bucket, exact=True).click()
    expect(page.get_by_role("link", name="a.txt", exact=True)).to_be_visible()

    administrator.get_by_role("link", name="frank").click()
    submit(administrator, "Set bucket access", "Save")
    expect(administrator.get_by_role("alert")).to_have_text("Choose at least one bucket.")
    fill_in(administrator, "Buckets", bucket)
    press(administrator, "Save")
    expect(administrator.get_by_text(f"Read and write under in/ in {bucket}")).to_be_visible()
    press(administrator, "Done")
    expect(card(administrator, "Summary")).to_contain_text(f"list, read in {bucket}")
    assert write_outcome(node, keys, bucket, "in/a.txt") == "AccessDenied"
    submit(administrator, "End sessions", "End sessions")
    expect(administrator.get_by_text("sessions have ended")).to_be_visible()
    press(page, "Refresh")
    expect(page.get_by_text("Your login has ended")).to_be_visible()


def test_default_key_and_its_replacement_cannot_destroy_history(administrator, node, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    page = administrator
    visit(page, "/keys")
    submit(page, "Create key", "Create", {"Name": "web shop", "Buckets": bucket})
    first = take_shown_pair(page)
    expect(row(page, first[0])).to_contain_text(f"write, delete, read snapshots in {bucket}")
    expect(row(page, first[0])).not_to_contain_text("Can destroy history")
    of_administrators = page.get_by_role("row").filter(has=page.get_by_role("link", name="ops-"))
    expect(of_administrators.first).to_contain_text("Can destroy history")
    submit(page, f"Rotate {first[0]}", "Rotate")
    for access_key, secret_key in (first, take_shown_pair(page)):
        session = boto3.Session(access_key, secret_key, region_name="us-east-1")
        with closing(session.client("s3", endpoint_url=node.endpoint)) as client:
            version = client.put_object(Bucket=bucket, Key="a", Body=b"a")["VersionId"]
            client.delete_object(Bucket=bucket, Key="a")
            with pytest.raises(ClientError, match="AccessDenied"):
                client.delete_object(Bucket=bucket, Key="a", VersionId=version)


def test_rotation_keeps_the_policy_of_a_users_key(page, admin, node, bucket):
    create_user(page, "greta", "Read and write", **ALL_BUCKETS)
    narrowed = {"UserName": "greta", "Access": "write", "Buckets": [bucket], "Prefixes": ["in/"]}
    body = {"actions": [{"action": "IssueAccessKey", "arguments": narrowed}]}
    old = admin("POST", "/iam", body)["results"][0]["AccessKey"]["AccessKeyId"]
    visit(page, "/keys")
    submit(page, f"Rotate {old}", "Rotate")
    new = take_shown_pair(page)
    assert write_outcome(node, new, bucket, "in/a") == "ok"
    assert write_outcome(node, new, bucket, "a") == "AccessDenied"


def test_default_key_cannot_create_further_keys(page, open_console):
    visit(page, "/keys")
    submit(page, "Create key", "Create", ALL_BUCKETS)
    application = open_console(take_shown_pair(page))
    visit(application, "/connect")
    submit(application, "Create key", "Create", ALL_BUCKETS)
    expect(application.get_by_role("dialog").get_by_role("alert")).to_contain_text("cannot")


def test_rotating_the_key_of_the_login_cannot_end_it(page, open_console):
    keys = create_user(page, "hana", "Administrator")
    page = open_console(keys)
    visit(page, "/keys")
    press(page, f"Rotate {keys[0]}")
    expect(page.get_by_role("dialog")).to_contain_text("Sign in with the new key")
    expect(page.get_by_label("Revoke the old key now")).to_have_count(0)
