"""The order of objects and buckets, and the shortcut that starts a search."""

import re

from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.console.objects_page import browse, click, names, put, shorten_listings


def test_names_sort_naturally_across_listing_pages(page, s3, bucket):
    expected = ["v2/", "v2-old/", "v10/", "Äpfel", "img01", "img1", "img2", "Img3", "img10", "z"]
    put(s3, bucket, *expected)
    shorten_listings(page, 3)
    browse(page, bucket)
    expect(names(page)).to_have_text(expected)
    expect(page.get_by_role("button", name="Sort all")).to_be_hidden()
    click(page, "Name")
    expect(names(page)).to_have_text([*expected[2::-1], *expected[:2:-1]])


def test_long_folder_appends_later_pages_and_sorts_all_on_request(page, s3, bucket):
    keys = [f"img{number}" for number in range(1, 15)]
    put(s3, bucket, *keys)
    shorten_listings(page, 2)
    listings = []

    def hold_the_sixth(route):
        listings.append(route)
        if len(listings) != 6:
            route.fallback()

    page.route(re.compile("list-type"), hold_the_sixth)
    with page.expect_request(lambda request: "list-type" in request.url and len(listings) >= 5):
        browse(page, bucket)
    first = [*keys[:5], *keys[9:]]
    expect(names(page)).to_have_text(first)
    expect(page.get_by_text("Loaded the first 10 items")).to_be_visible()
    expect(page.get_by_text("sorted in parts")).to_be_visible()
    listings[5].fallback()
    expect(names(page)).to_have_text([*first, *keys[5:9]])
    click(page, "Refresh")
    expect(page.locator(".scan .spinner")).to_be_hidden()
    expect(names(page)).to_have_text([*first, *keys[5:9]])
    click(page, "Sort all")
    expect(names(page)).to_have_text(keys)
    expect(page.get_by_text("sorted in parts")).to_be_hidden()


def test_buckets_sort_by_each_column_with_hidden_figures_last(page, s3):
    for name, keys in {"s-10": ["a", "b"], "s-1": [], "s-2": ["long"], "s-3": []}.items():
        s3.create_bucket(Bucket=name)
        put(s3, name, *keys)

    def hide_figures(route):
        rows = [row for row in route.fetch().json()["buckets"] if row["name"].startswith("s-")]
        route.fulfill(json={"buckets": [{"name": "s-1"}, *rows[1:]]})

    def expect_order(*numbers):
        expect(page.locator(".bucket-link")).to_have_text([f"s-{number}" for number in numbers])

    page.route(re.compile(r"api/buckets$"), hide_figures)
    visit(page, "/buckets")
    expect_order(1, 2, 3, 10)
    click(page, "Name")
    expect_order(10, 3, 2, 1)
    click(page, "Size")
    expect_order(2, 10, 3, 1)
    page.keyboard.press("Enter")
    expect_order(3, 10, 2, 1)
    page.reload()
    expect(page.locator("th[aria-sort=ascending]")).to_have_text("Size")
    expect_order(3, 10, 2, 1)

    page.set_viewport_size(PHONE)
    click(page, "Objects")
    expect_order(10, 2, 3, 1)
    expect(page.get_by_text("Objects: 2")).to_be_visible()
    click(page, "Created")
    expect_order(3, 2, 10, 1)
    assert not overflows_sideways(page)


def test_slash_starts_a_search_except_in_a_field_or_dialog(page, s3, bucket):
    put(s3, bucket, "a")
    search = page.get_by_role("searchbox").first
    for route, label, key in (
        ("/buckets", "Filter buckets", "/"),
        ("/keys", "Filter keys", "Shift+/"),
        ("/users", "Name starts with", "/"),
        (f"/buckets/{bucket}/objects", "Name contains", "/"),
    ):
        visit(page, route)
        expect(search).to_have_accessible_name(label)
        page.keyboard.press(key)
        expect(search).to_be_focused()
        expect(search).to_have_value("")

    page.get_by_label("Starts with").press("/")
    expect(page.get_by_label("Starts with")).to_have_value("/")
    page.get_by_label("Show deleted").press("Control+/")
    expect(search).not_to_be_focused()
    click(page, "New folder")
    cancel = page.get_by_role("button", name="Cancel")
    cancel.press("/")
    expect(cancel).to_be_focused()
