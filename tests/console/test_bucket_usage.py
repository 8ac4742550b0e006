"""A bucket's Usage tab and the overview's lists of buckets, on a node that ran on earlier days."""

import re

import pytest
from playwright.sync_api import expect

from sos.cluster.usage.layout import DAY_S
from tests.support.browser import overflows_sideways, visit
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.usage import start_and_await_save
from tests.support.console_client import ConsoleClient

KIB = 1024
LONG_NAME = "w" * 63
# What was stored how many days ago. The node was down on the other days.
UPLOADS_KIB = {
    90: {"archive": 900, "logs": 100, LONG_NAME: 1},
    11: {"logs": 100},
    10: {"logs": 100},
    0: {"logs": 200},
}


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    directory = tmp_path_factory.mktemp("bucket-usage")
    clock = directory / "clock"
    with Cluster(directory, count=1, environment={"SOS_TEST_CLOCK_FILE": str(clock)}) as cluster:
        [node] = cluster.nodes
        for age_days, uploads in UPLOADS_KIB.items():
            clock.write_text(str(-age_days * DAY_S))
            start_and_await_save(cluster)
            root = ConsoleClient(node).sign_in()
            for bucket, size_kib in uploads.items():
                root.s3("PUT", bucket)
                assert (
                    root.s3("PUT", bucket, str(age_days), body=bytes(size_kib * KIB)).status == 200
                )
            if age_days:
                cluster.stop_node(node)
                start_and_await_save(cluster)  # A start records the sizes at once.
                cluster.stop_node(node)
        yield node


def card(page, title):
    return page.get_by_role("region", name=title, exact=True)


def part(page, title):
    return page.get_by_role("group", name=title, exact=True)


def tabs(page):
    return page.get_by_role("navigation", name="Bucket").get_by_role("link")


def test_overview_ranks_buckets_and_links_to_their_growth(page):
    visit(page, "/overview?range=year")
    largest, growing = card(page, "Largest buckets"), card(page, "Fastest-growing buckets")
    expect(largest.get_by_role("listitem").first).to_have_text("archive1 object900 KiB")
    expect(growing.get_by_role("listitem").first).to_have_text("archivenow 900 KiB+900 KiB")
    page.get_by_role("button", name="Day").click()
    expect(growing.get_by_role("listitem").first).to_have_text(re.compile(r"logssince .*\+200 KiB"))
    expect(growing).not_to_contain_text("archive")

    growing.get_by_role("link", name="logs").click()
    expect(card(page, "Size")).to_contain_text("500 KiB now, +300 KiB since")
    expect(card(page, "Objects")).to_contain_text("4 now, +2 since")
    size = page.get_by_role("slider", name="Size over time")
    size.press("ArrowLeft")
    expect(size).to_have_attribute("aria-valuetext", re.compile(r"\(UTC\): No records"))
    for _ in range(9):
        size.press("ArrowLeft")
    expect(size).to_have_attribute("aria-valuetext", re.compile(r"\(UTC\): Size 300 KiB"))
    page.get_by_role("button", name="Year").click()
    page.reload()
    expect(card(page, "Size")).to_contain_text("500 KiB now, +400 KiB since")


def test_space_is_split_into_parts_with_a_way_to_free_each(page, s3, bucket):
    root = {"Bucket": bucket}
    s3.put_object(**root, Key="gone", Body=bytes(7 * KIB))
    visit(page, f"/buckets/{bucket}/snapshots")
    page.get_by_role("button", name="Create snapshot").click()
    page.get_by_role("dialog").get_by_label("Name").fill("kept")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="kept")).to_be_visible()
    s3.delete_object(**root, Key="gone")
    s3.put_bucket_versioning(**root, VersioningConfiguration={"Status": "Enabled"})
    for size_kib in (1, 2):
        s3.put_object(**root, Key="a", Body=bytes(size_kib * KIB))
    upload = s3.create_multipart_upload(**root, Key="b")["UploadId"]
    s3.upload_part(**root, Key="b", UploadId=upload, PartNumber=1, Body=bytes(5 * KIB))

    tabs(page).get_by_text("Usage").click()
    expect(part(page, "Objects and versions")).to_contain_text("3 KiB1 object, 1 old version")
    expect(part(page, "History")).to_contain_text("up to 7 KiB")
    expect(part(page, "Unfinished uploads")).to_contain_text("5 KiB1 upload")
    expect(page.get_by_text("No earlier day is recorded yet.")).to_be_visible()
    expect(card(page, "Size").locator(".dot")).to_be_visible()
    for link, target in (
        ("Browse objects", page.get_by_role("link", name="a", exact=True)),
        ("Expire versions", card(page, "Lifecycle")),
        ("Manage history", page.get_by_role("link", name="kept")),
        ("Expire uploads", card(page, "Lifecycle")),
    ):
        page.get_by_role("link", name=link).click()
        expect(target).to_be_in_viewport()
        page.go_back()


def test_key_for_one_folder_sees_no_figures_and_no_error(open_console, admin):
    key = admin("POST", "/keys", {"access": "read", "buckets": ["logs"], "prefixes": ["own/"]})
    page = open_console((key["access_key"], key["secret_key"]))
    visit(page, "/buckets/logs/objects")
    expect(tabs(page)).to_have_text(["Objects", "Snapshots", "Settings"])
    visit(page, "/buckets/logs/usage")
    expect(page.get_by_text("need the right to list all of it")).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)
    expect(page.get_by_role("main")).not_to_contain_text("KiB")
    expect(page.get_by_role("link", name="Overview")).to_have_count(0)


def test_reader_of_one_bucket_sees_its_growth_but_no_totals(open_console, admin):
    steps = {"CreateUser": {}, "PutUserAccess": {"Access": "read", "Buckets": ["logs"]}}
    steps["IssueAccessKey"] = {}
    user = {"UserName": "reader"}
    actions = [{"action": name, "arguments": user | more} for name, more in steps.items()]
    key = admin("POST", "/iam", {"actions": actions})["results"][-1]["AccessKey"]
    page = open_console((key["AccessKeyId"], key["SecretAccessKey"]))
    visit(page, "/buckets/logs/usage")
    expect(card(page, "Size")).to_contain_text("500 KiB now")
    expect(page.get_by_role("link", name="Overview")).to_have_count(0)
    visit(page, "/overview")
    expect(page.get_by_role("alert")).to_contain_text("You have no access")
    expect(page.get_by_role("slider")).to_have_count(0)


def test_unknown_bucket_says_so(page):
    visit(page, "/buckets/not-there/usage")
    expect(page.get_by_role("heading", name="No such bucket")).to_be_visible()


def test_pages_fit_a_small_phone(open_console):
    page = open_console(viewport={"width": 320, "height": 700}, color_scheme="dark")
    visit(page, "/overview")
    link = card(page, "Largest buckets").get_by_role("link", name=LONG_NAME)
    expect(link).to_be_visible()
    assert not overflows_sideways(page)
    link.click()
    expect(part(page, "Unfinished uploads")).to_be_visible()
    assert not overflows_sideways(page)
    expect(tabs(page).last).to_be_in_viewport(ratio=1)
