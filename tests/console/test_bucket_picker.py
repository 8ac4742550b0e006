"""Choosing the buckets of a user, group, role or key."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.identity import allow, policy
from tests.support.console.forms import ALL_BUCKETS, MARKUP, card, fill_in, press, submit
from tests.support.console.keys import take_shown_pair, write_outcome
from tests.support.console_client import ConsoleClient

BUCKET_LIST = re.compile(r"api/buckets$")


def start_user(page, name):
    visit(page, "/users")
    press(page, "Create user")
    fill_in(page, "Name", name)
    fill_in(page, "Read and write", True)
    return page.get_by_role("dialog")


def matches(page):
    return page.get_by_role("group", name="Matches").locator("label")


def chips(page):
    return page.get_by_role("list", name="Selected").get_by_role("listitem")


def expect_refusal(dialog, text):
    press(dialog, "Create")
    expect(dialog.get_by_role("alert")).to_contain_text(text)


def test_all_buckets_and_all_objects_are_never_implied(page, node, s3):
    page.route(BUCKET_LIST, lambda route: route.fulfill(json={"buckets": []}))
    dialog = start_user(page, "everywhere")
    expect(dialog).to_contain_text("There are no buckets yet")
    expect_refusal(dialog, "Choose at least one bucket.")
    fill_in(dialog, "Buckets", MARKUP)
    expect_refusal(dialog, "No bucket can have the name <img.")
    fill_in(dialog, "All buckets", True)
    fill_in(dialog, "Prefixes", "\n")
    expect_refusal(dialog, "Name at least one prefix")
    fill_in(dialog, "All objects", True)
    press(dialog, "Create")
    keys = take_shown_pair(page)
    s3.create_bucket(Bucket="later")
    assert write_outcome(node, keys, "later") == "ok"


def test_keyboard_picks_among_1000_buckets_on_a_phone(open_console, node, s3):
    page = open_console(viewport=PHONE)
    listed = [{"name": name} for name in sorted(f"team-{number}" for number in range(1000))]
    page.route(BUCKET_LIST, lambda route: route.fulfill(json={"buckets": listed}))
    dialog = start_user(page, "picky")
    expect(dialog).to_contain_text("Showing 100 of 1,000")
    expect(matches(page).nth(2)).to_have_text("team-2")
    search = dialog.get_by_label("Buckets", exact=True)
    search.press_sequentially("team-7\nfuture, team-8\neam-99")
    expect(chips(page)).to_have_text(["future", "team-7", "team-8"])
    expect(dialog.get_by_role("status")).to_have_text("The bucket future does not exist yet.")
    expect_refusal(dialog, "Choose a bucket that matches eam-99")
    search.press("ArrowDown")
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Space")
    dialog.get_by_role("button", name="Remove team-8").press("Enter")
    expect(chips(page)).to_have_text(["future", "team-7", "team-990"])
    assert not overflows_sideways(page)
    press(dialog, "Create")
    keys = take_shown_pair(page)

    expected = dict.fromkeys(("future", "team-7", "team-990"), "ok")
    expected |= dict.fromkeys(("eam-99", "team-8", "team-99"), "AccessDenied")
    for name in expected:
        s3.create_bucket(Bucket=name)
    assert {name: write_outcome(node, keys, name) for name in expected} == expected


def test_name_left_in_the_search_does_not_join_the_selection(page, node, s3):
    for name in ("prod", "prod-logs"):
        s3.create_bucket(Bucket=name)
    dialog = start_user(page, "logger")
    dialog.get_by_role("checkbox", name="prod-logs").check()
    fill_in(dialog, "Buckets", "prod")
    expect(chips(page)).to_have_text(["prod-logs"])
    expect_refusal(dialog, "Tick prod, or clear the search.")
    fill_in(dialog, "Buckets", "")
    press(dialog, "Create")
    keys = take_shown_pair(page)
    assert write_outcome(node, keys, "prod-logs") == "ok"
    assert write_outcome(node, keys, "prod") == "AccessDenied"


def test_buckets_of_several_accounts_name_their_owners(page):
    listed = [{"name": "ours", "account": "root"}, {"name": "theirs", "account": "acme"}]
    page.route(BUCKET_LIST, lambda route: route.fulfill(json={"buckets": listed}))
    start_user(page, "owned")
    expect(matches(page)).to_have_text(["ours (account root)", "theirs (account acme)"])


def test_administrator_who_may_not_list_buckets_types_a_name(open_console, node, bucket):
    pair = ConsoleClient(node).sign_in().new_user("personnel", allow("sos:AdminIdentities"))
    page = open_console(pair.values())
    dialog = start_user(page, "typed")
    expect(dialog).to_contain_text("You may not list all buckets")
    expect(matches(page)).to_have_count(0)
    fill_in(dialog, "Buckets", bucket)
    expect(matches(page)).to_have_text([bucket])
    press(dialog, "Create")
    assert write_outcome(node, take_shown_pair(page), bucket) == "ok"


@pytest.mark.parametrize("kind", ["group", "role"])
def test_group_and_role_get_picked_buckets_or_all(page, bucket, kind):
    visit(page, f"/{kind}s")
    press(page, f"Create {kind}")
    dialog = page.get_by_role("dialog")
    fill_in(dialog, "Name", bucket)
    fill_in(dialog, "Read only", True)
    if kind == "role":
        trust = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
        fill_in(dialog, "Trust policy", policy(trust))
    expect_refusal(dialog, "Choose at least one bucket.")
    dialog.get_by_role("checkbox", name=bucket).check()
    press(dialog, "Create")
    page.get_by_role("link", name=bucket).click()
    expect(card(page, "Summary")).to_contain_text(f"list, read in {bucket}")
    submit(page, "Set bucket access", "Save", ALL_BUCKETS)
    expect(card(page, "Summary")).to_contain_text("list, read in all buckets")
