"""The summary of a bucket's settings, who has access, and the origin of keys."""

from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.console.forms import MARKUP, press
from tests.support.console.keys import new_key


def test_overview_shows_settings_and_access(page, admin, bucket):
    key, _ = new_key(admin, name=MARKUP, access="read", buckets=[bucket])
    visit(page, f"/buckets/{bucket}/settings")
    press(page, "Show summary")
    expect(page.get_by_role("dialog")).to_contain_text("BucketOwnerEnforced")
    press(page, "Close")
    press(page, "Show who")
    row = page.get_by_role("row").filter(has_text=key)
    expect(row).to_contain_text(MARKUP)
    expect(row).to_contain_text("list, read")
    press(page, "Close")
    visit(page, "/keys")
    expect(row).to_contain_text("by root")
