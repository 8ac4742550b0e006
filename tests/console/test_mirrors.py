"""The page of mirrors, and the pages of a mirror's bucket."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.mirrors import put_read_policy, two_sites
from tests.support.console.objects_page import click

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
    expect(page.get_by_text("Read-only mirror", exact=True)).to_be_visible()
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


def test_console_shows_differences_skipped_buckets_and_remote_mirrors(open_console, tmp_path):
    with two_sites(tmp_path) as sites, ThreadPoolExecutor(1) as thread:
        for bucket in ("photos", "guarded"):
            sites.source_s3.create_bucket(Bucket=bucket)
        put_read_policy(sites.source_s3, "guarded", "Deny", "quarantine/*")
        thread.submit(sites.add, "--all").result()
        assert thread.submit(sites.mirror, "wait", "--all").result().exit_code == 0
        put_read_policy(sites.target_s3, "photos", "Allow", "*")

        page = open_console(admin_port=sites.target.nodes[0].admin_port)
        visit(page, "/cluster")
        expect(page.get_by_text("--all skips guarded")).to_be_visible()
        visit(page, "/mirrors")
        expect(page.get_by_label("Differences from the source")).to_contain_text("More open photos")
        expect(page.get_by_label("Buckets without a mirror")).to_contain_text("guarded: a Deny")
        page.set_viewport_size(PHONE)
        assert not overflows_sideways(page)
        page.close()

        page = open_console(admin_port=sites.source.nodes[0].admin_port)
        page.set_viewport_size(PHONE)
        visit(page, "/mirrors")
        remote = page.get_by_label("Mirrored by other clusters")
        expect(remote).to_contain_text("Mirrored photos: up to date", timeout=DEADLINE_MS)
        expect(page.get_by_text("No mirrors yet")).to_be_hidden()
        expect(remote).to_contain_text("last recorded contact")
        assert not overflows_sideways(page)
        visit(page, "/buckets")
        expect(page.get_by_role("row").filter(has_text="photos")).to_contain_text("Mirrored")
        click(page, "Delete photos")
        expect(page.get_by_role("dialog")).to_contain_text("This bucket is mirrored")
        expect(page.get_by_role("dialog")).to_contain_text("last recorded contact")
        assert not overflows_sideways(page)
        page.close()
