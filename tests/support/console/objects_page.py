"""Steps that the tests of the object browser share."""

import re
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from playwright.sync_api import expect

from tests.support.browser import visit


def browse(page, bucket, prefix=""):
    """Open a folder, and wait for its listing."""
    visit(page, f"/buckets/{bucket}/objects?prefix={quote(prefix, safe='')}")
    expect(page.get_by_role("heading", name=bucket, level=1)).to_be_visible()
    expect(page.locator(".results:not([aria-busy])")).to_be_visible()


def shorten_listings(page, entry_count):
    """Make the node answer each listing with at most this many entries."""

    def shorten(route):
        url = route.request.url.replace("max-keys%3D1000", f"max-keys%3D{entry_count}")
        route.fallback(url=url)

    page.route(re.compile("max-keys%3D1000"), shorten)


def names(page):
    return page.locator(".entry")


def click(scope, name, role="button"):
    scope.get_by_role(role, name=name, exact=True).click()


def open_object(page, name, tab=None):
    """Open an object's panel and return it."""
    click(page, name, "link")
    panel = page.get_by_role("dialog", name=name)
    if tab:
        click(panel, tab, "tab")
    return panel


def confirm(page, label):
    """Submit the topmost dialog."""
    click(page.locator("dialog > footer").last, label)


def stored_keys(s3, bucket):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def contents(s3, bucket):
    return {key: read(s3, bucket, key).decode() for key in stored_keys(s3, bucket)}


def put(s3, bucket, *keys):
    """Store objects whose content is their key."""
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=key.encode()), keys))


def keep_versions(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
