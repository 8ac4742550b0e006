"""The pages of users, groups, roles and policies."""

import pytest
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.identity import allow, policy
from tests.support.console.forms import MARKUP, card, press, submit
from tests.support.console.keys import new_key, take_shown_pair, write_outcome


@pytest.fixture
def run(admin):
    def run_action(action, **arguments):
        body = {"actions": [{"action": action, "arguments": arguments}]}
        return admin("POST", "/iam", body)["results"][0]

    return run_action


def test_user_is_created_restricted_explained_disabled_and_deleted(page, node, bucket):
    visit(page, "/users")
    submit(page, "Create user", "Create", {"Name": "alice", "Policy": "read-write"})
    keys = take_shown_pair(page)
    assert write_outcome(node, keys, bucket) == "ok"
    assert keys[1] not in page.content()

    page.get_by_role("link", name="alice").click()
    deny = policy(allow("s3:*", f"arn:aws:s3:::{bucket}/{MARKUP}", Effect="Deny", Sid="Hidden"))
    submit(page, "Add inline policy", "Create", {"Name": "hide", "Document": deny})
    expect(card(page, "Inline policies")).to_contain_text(MARKUP)
    assert write_outcome(node, keys, bucket, MARKUP) == "AccessDenied"
    page.get_by_label("Bucket or object").fill(f"{bucket}/{MARKUP}")
    press(page, "Explain")
    expect(card(page, "Explain access")).to_contain_text("Denied: statement 'Hidden'")
    expect(page.locator("main img")).to_have_count(0)

    submit(page, "Disable", "Disable")
    expect(card(page, "Summary")).to_contain_text("Disabled")
    assert write_outcome(node, keys, bucket) != "ok"
    submit(page, "Delete user", "Delete")
    expect(page.get_by_role("heading", name="Users", exact=True)).to_be_visible()
    visit(page, "/users?name=alice")
    expect(page.get_by_role("alert")).to_contain_text("NoSuchEntity")


def test_group_policy_is_attached_and_edited_without_losing_a_newer_one(page, node, run, bucket):
    run("CreateUser", UserName="bob")
    run("CreateGroup", GroupName="a+b=c")
    key = run("IssueAccessKey", UserName="bob")["AccessKey"]
    keys = key["AccessKeyId"], key["SecretAccessKey"]
    visit(page, "/policies")
    submit(page, "Create policy", "Create", {"Name": "shared"})
    page.get_by_role("link", name="Groups").click()
    page.get_by_role("link", name="a+b=c").click()
    submit(page, "Add member", "Add", {"User": "bob"})
    expect(card(page, "Members")).to_contain_text("bob")
    submit(page, "Attach policy", "Add", {"Policy": "shared"})
    page.get_by_role("link", name="shared").click()
    expect(card(page, "Attached to")).to_contain_text("a+b=c")

    submit(page, "Edit", "Save", {"Document": "{"})
    expect(page.get_by_role("alert")).to_contain_text("MalformedPolicyDocument")
    run("PutPolicy", PolicyName="shared", PolicyDocument=policy(allow("s3:GetObject")))
    page.get_by_label("Document").fill(policy(allow("s3:PutObject")))
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("has changed")
    assert write_outcome(node, keys, bucket) == "AccessDenied"
    press(page, "Save")
    expect(card(page, "Policy")).to_contain_text("s3:PutObject")
    assert write_outcome(node, keys, bucket) == "ok"

    page.get_by_role("link", name="a+b=c").click()
    submit(page, "Remove bob", "Remove")
    expect(card(page, "Members")).to_contain_text("None.")
    assert write_outcome(node, keys, bucket) == "AccessDenied"


def test_other_account_is_paged_and_searched_and_gets_its_own_role(page, admin, run):
    number = admin("POST", "/accounts", {"name": "large"})["number"]
    users = [{"action": "CreateUser", "arguments": {"UserName": f"u{n:03}"}} for n in range(110)]
    for actions in (users[:100], users[100:]):
        admin("POST", "/iam", {"account": "large", "actions": actions})
    visit(page, "/users")
    page.get_by_label("Account").select_option("large")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(100)
    press(page, "Show more")
    expect(rows).to_have_count(110)
    page.get_by_label("Name starts with").fill("u10")
    expect(rows).to_have_count(10)

    page.get_by_role("link", name="Roles").click()
    arn = f"arn:aws:iam::{number}:user/u007"
    trust = policy({"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"})
    submit(page, "Create role", "Create", {"Name": "deploy", "Trust policy": trust})
    page.get_by_role("link", name="deploy").click()
    expect(card(page, "Trust policy")).to_contain_text(arn)
    assert run("ListRoles")["Roles"] == []


def test_other_keys_are_told_which_action_the_page_needs(open_console, admin):
    page = open_console(new_key(admin))
    visit(page, "/users")
    expect(page.get_by_text("This needs sos:AdminIdentities")).to_be_visible()
