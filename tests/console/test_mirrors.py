"""The page of mirrors, and the pages of a mirror's bucket."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.console.objects_page import click
from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.mirrors import two_sites

DEADLINE_MS = 90_000


@pytest.fixture(scope="module")
def sites(browser, tmp_path_factory):
    with two_sites(tmp_path_factory.mktemp("mirrors")) as sites:
        yield sites


def test_console_follows_a_mirror_and_shows_its_bucket_as_read_only(sites, open_console):
    page = open_console(admin_port=sites.target.nodes[0].admin_port)
    visit(page, "/buckets")
    page.get_by_role("link", name="Mirrors").click()
    expect(page.get_by_text("No mirrors yet")).to_be_visible()
    row = page.get_by_role("row").filter(has_text="photos")

    sites.source_s3.create_bucket(Bucket="photos")
    sites.source_s3.put_object(Bucket="photos", Key="cat.txt", Body=b"cat")
    with ThreadPoolExecutor(1) as thread:  # Playwright occupies this thread's event loop.
        thread.submit(sites.add, "--all").result()
    expect(row).to_contain_text(f"{sites.link.url}FollowingReached", timeout=DEADLINE_MS)

    click(page, "Pause all mirrors")
    expect(row).to_contain_text("Paused")
    sites.link.cut()
    click(page, "Resume photos")
    expect(row).to_contain_text("Retrying", timeout=DEADLINE_MS)

    row.get_by_role("link", name="photos").click()
    expect(page.get_by_role("link", name="cat.txt", exact=True)).to_be_visible()
    expect(page.get_by_role("button", name="Upload files")).to_be_disabled()
    expect(page.get_by_role("button", name="Download folder")).to_be_enabled()
    visit(page, "/buckets")
    expect(row).to_contain_text("Read-only mirror")
    expect(page.get_by_role("button", name="Delete photos")).to_be_disabled()
    visit(page, "/buckets/photos/settings")
    expect(page.get_by_text("This bucket is a read-only mirror.")).to_be_visible()
    expect(page.get_by_role("button", name="Delete bucket")).to_be_disabled()
    visit(page, "/cluster")
    expect(page.get_by_text("At risk mirror of photos")).to_be_visible()

    page.set_viewport_size(PHONE)
    visit(page, "/mirrors")
    expect(row).to_contain_text("Retrying")
    assert not overflows_sideways(page)
