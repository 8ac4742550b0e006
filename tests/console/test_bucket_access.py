"""The card "Bucket access" of users and groups."""

import pytest
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.identity import allow, policy
from tests.support.console.forms import MARKUP, card, press, submit
from tests.support.console.keys import write_outcome
from tests.support.console_client import ConsoleClient


@pytest.mark.parametrize(
    ("kind", "level"), [("user", "Read and write"), ("group", "Deploy a website")]
)
def test_access_is_added_and_its_removal_names_what_remains(page, node, bucket, kind, level):
    root = ConsoleClient(node).sign_in()
    pair = root.new_user(bucket)
    root.iam("CreateGroup", GroupName=bucket)
    root.iam("AttachGroupPolicy", GroupName=bucket, PolicyArn="read-only")
    root.iam("AddUserToGroup", GroupName=bucket, UserName=bucket)
    keys = pair["access_key"], pair["secret_key"]
    visit(page, f"/{kind}s?name={bucket}")
    grants = card(page, "Bucket access")
    dialog = page.get_by_role("dialog")
    submit(page, "Add access", "Add", {"Buckets": "first", "Prefixes": MARKUP})
    expect(grants).to_contain_text(f"Read only under {MARKUP}")
    expect(page.locator(".toast.warning", has_text="'first' does not exist yet")).to_be_visible()
    press(page, "Add access")
    page.get_by_role("radio", name=level).check()
    dialog.get_by_label("Buckets", exact=True).fill(bucket)
    press(dialog, "Add")
    expect(grants).to_contain_text(level)
    assert write_outcome(node, keys, bucket, "a") == "ok"

    page.set_viewport_size(PHONE)
    assert not overflows_sideways(page)
    submit(page, f"Remove access to {bucket}", "Remove")
    expect(dialog).to_contain_text(f"{level} in {bucket}")
    expect(dialog).to_contain_text("read-only")
    expect(page.locator(".toast.warning", has_text=f"{kind} {bucket} can still")).to_be_visible()
    press(dialog, "Done")
    expect(grants).not_to_contain_text(bucket)
    expect(grants).to_contain_text("first")
    assert write_outcome(node, keys, bucket, "a") == "AccessDenied"


def test_hand_edited_policy_is_replaced_only_after_a_warning(page, node, bucket):
    root = ConsoleClient(node).sign_in()
    root.iam("CreateGroup", GroupName=bucket)
    document = policy(allow("s3:GetObjectAcl"))
    root.iam(
        "PutGroupPolicy", GroupName=bucket, PolicyName="bucket-access", PolicyDocument=document
    )
    visit(page, f"/groups?name={bucket}")
    expect(card(page, "Bucket access")).to_contain_text("edited by hand")
    expect(page.get_by_role("button", name="Add access")).to_have_count(0)
    submit(page, "Set bucket access", "Save", {"Buckets": " "})
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Choose at least one bucket.")
    expect(dialog).to_contain_text("Saving replaces it")
    dialog.get_by_label("Buckets", exact=True).fill(bucket)
    press(dialog, "Save")
    expect(dialog).to_contain_text("s3:GetObjectAcl")
