"""Stepping through previews, and CSV as a table."""

import re

from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.console.forms import MARKUP, submit
from tests.support.console.objects_page import (
    browse,
    click,
    names,
    open_object,
    put,
    shorten_listings,
)

PRICES = [["name", "price"], ["Müller €", "1,5"]]
# Maps each key to its content and the expected cells.
TABLES = {
    "bom.csv": ('\ufeffname,price\r\nMüller €,"1,5"\r\n'.encode(), PRICES),
    "excel.csv": ("name;price\r\nMüller €;1,5\r\n\r\n".encode("cp1252"), PRICES),
    "declared.csv": ("sep=|\nname|price\nMüller €|1,5".encode(), PRICES),
    "little.tsv": ("\ufeffname\tprice\r\nMüller €\t1,5".encode("utf-16-le"), PRICES),
    "big.CSV": ("\ufeffname\tprice\rMüller €\t1,5\r".encode("utf-16-be"), PRICES),
    "decimals.csv": (b"1,5;2,5\n3,5;4,5\n", [["1,5", "2,5"], ["3,5", "4,5"]]),
    "notes.csv": (
        b"a;b\n" + b'1,5;"x\ny, z"\n' * 30,
        [["a", "b"], *[["1,5", "x\ny, z"]] * 30],
    ),
    "lists.csv": (b'1,"x;y"\n2,"y;z"\n', [["1", "x;y"], ["2", "y;z"]]),
    "quotes.csv": (
        b'a,b\n"x\r\ny;z","say ""hi"""\n5" disk,"so" what\n"",\n007,=1+1',
        [["a", "b"], ["x\ny;z", 'say "hi"'], ['5" disk', '"so" what'], ["", ""], ["007", "=1+1"]],
    ),
    "spaced.csv": (
        b'a, "b"\n1, "x, ""y""\nz"\n2, "open\n3, "so" what',
        [["a", "b"], ["1", 'x, "y"\nz'], ["2", ' "open'], ["3", ' "so" what']],
    ),
    "column.csv": (b"price\n1,5\n-2\n1.200,25\n", [["price"], ["1,5"], ["-2"], ["1.200,25"]]),
    "pairs.csv": (b"1,5\n2,25\n", [["1", "5"], ["2", "25"]]),
    "titled.csv": (b"Title\nx,y\n1,5\n", [["Title", ""], ["x", "y"], ["1", "5"]]),
    "ragged.csv": (
        f"Title\na,b\n{MARKUP},2,3\n".encode(),
        [["Title", "", ""], ["a", "b", ""], [MARKUP, "2", "3"]],
    ),
}


def cells(page):
    rows = page.get_by_role("region", name="Table").locator("tr")
    expect(rows.first).to_be_visible()
    return rows.evaluate_all("rows => rows.map(row => [...row.cells].map(c => c.textContent))")


def expect_preview(page, key, position):
    panel = page.get_by_role("dialog", name=key.rpartition("/")[2], exact=True)
    expect(panel.locator("pre")).to_have_text(key)
    expect(panel.locator(".stepper")).to_have_text(position)


def test_previews_follow_the_order_shown(page, s3, bucket):
    put(s3, bucket, "img1", "img2", "img10", "sub/img3", "z")
    browse(page, bucket)
    open_object(page, "img1")
    expect(page.get_by_role("button", name="Previous object")).to_be_disabled()
    page.keyboard.press("ArrowRight")
    expect_preview(page, "img2", "2 of 4")
    click(page, "Next object")
    expect_preview(page, "img10", "3 of 4")
    page.reload()
    expect_preview(page, "img10", "3 of 4")
    click(page, "Metadata", "tab")
    click(page, "Previous object")
    expect(page.get_by_role("dialog", name="img2").get_by_role("tab", selected=True)).to_have_text(
        "Metadata"
    )
    page.keyboard.press("Escape")
    expect(page.get_by_role("link", name="img2", exact=True)).to_be_focused()

    visit(page, f"/buckets/{bucket}/snapshots")
    submit(page, "Create snapshot", "Create", {"Name": "before"})
    expect(page.get_by_role("link", name="before")).to_be_visible()
    s3.put_object(Bucket=bucket, Key="img10", Body=b"changed")
    visit(page, f"/buckets/{bucket}/objects?snapshot=before&filter=img&sort=-name")
    names(page).first.click()
    expect_preview(page, "sub/img3", "1 of 4")
    page.keyboard.press("ArrowRight")
    expect_preview(page, "img10", "2 of 4")


def test_next_loads_further_rows(page, s3, bucket):
    put(s3, bucket, *"abcdef")
    shorten_listings(page, 1)
    listings = []

    def fail_the_sixth(route):
        listings.append(route)
        route.abort() if len(listings) == 6 else route.fallback()

    page.route(re.compile("list-type"), fail_the_sixth)
    browse(page, bucket)
    expect(page.get_by_text("The list is incomplete")).to_be_visible()
    open_object(page, "e")
    expect_preview(page, "e", "5 of 5+")
    page.keyboard.press("ArrowRight")
    expect_preview(page, "f", "6 of 6")
    expect(page.get_by_role("button", name="Next object")).to_be_disabled()


def test_slow_preview_does_not_replace_a_later_one(page, s3, bucket):
    put(s3, bucket, "a", "b", "c")
    held = []
    slow = re.compile(r"key=b(&|$)")
    page.route(slow, lambda route: held.append(route))
    browse(page, bucket)
    open_object(page, "a")
    with page.expect_request(slow):
        page.keyboard.press("ArrowRight")
    page.keyboard.press("ArrowRight")
    expect_preview(page, "c", "3 of 3")
    with page.expect_response(slow):
        held[0].fallback()
    click(page, "Links", "tab")
    click(page, "Preview", "tab")
    expect_preview(page, "c", "3 of 3")


def test_csv_is_a_table_however_it_was_saved(page, s3, bucket):
    for key, (body, _) in TABLES.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    browse(page, bucket)
    for key, (_, expected) in TABLES.items():
        open_object(page, key)
        assert cells(page) == expected, key
        page.keyboard.press("Escape")

    panel = open_object(page, "excel.csv")
    expect(panel).to_contain_text("shown as Windows-1252")
    panel.get_by_label("Separator").select_option(",")
    assert cells(page) == [["name;price", ""], ["Müller €;1", "5"]]
    panel.get_by_label("Show as text").check()
    expect(panel.locator("pre")).to_have_text("name;price Müller €;1,5")


def test_csv_states_its_limits_and_shows_no_cut_row(open_console, s3, bucket):
    bodies = {
        "long.csv": ("n,m\n" * 600, "Showing the first 500 rows."),
        "wide.csv": ("n," * 149 + "n", "Showing the first 100 of 150 columns."),
        "open.csv": ('a,b\n1,"2\n3,4', "A quote is never closed"),
        "line.csv": ("n," * 200_000, "Showing the first 256 KiB"),
        "huge.csv": (f"{'n' * 100_000},end\n" * 4, "Showing the first 1 row."),
    }
    for key, (body, _) in bodies.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    page = open_console(viewport=PHONE)
    browse(page, bucket)
    for key, (_, text) in bodies.items():
        page.keyboard.press("Escape")
        expect(open_object(page, key)).to_contain_text(text)
        assert not overflows_sideways(page)
    assert [row[1] for row in cells(page)] == ["end", "end"]
