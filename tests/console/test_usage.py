"""The overview's charts, on a node whose file holds a year of past records."""

import math
import re
import time
from copy import replace

import pytest
from playwright.sync_api import expect

from sos.base.reporting.traffic import LATENCY_BUCKET_COUNT, Traffic
from sos.cluster.usage.steps import Space, Step
from tests.support.browser import DESKTOP, overflows_sideways, visit
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.usage import past_records

MINUTE, HOUR, DAY = 60, 3600, 86400
MIB = 1 << 20
CHARTS = ("Free space", "Traffic", "Requests", "Latency")
MARKUP = "<img src=x onerror=alert(1)>"
TODAY = int(time.time()) // DAY * DAY
# The node was down in these days before today, except for the lone one. In others it was idle.
DOWN_DAYS, LONE_DAY, IDLE_DAYS = range(100, 141), 120, range(200, 221)
FAILING_DAY = 60
INCOMPLETE_DAYS = range(300, 311)  # A second member ran then, whose records are gone.


def past_step(start_s, length_s, space):
    age_days = TODAY // DAY - start_s // DAY
    if age_days in DOWN_DAYS and age_days != LONE_DAY:
        return None
    rate = 10 if length_s == DAY else 10 + 6 * math.sin(start_s / DAY * math.tau)
    requests = 0 if age_days in IDLE_DAYS else round(rate * length_s)
    errors = requests // 5 if age_days == FAILING_DAY else 0
    latencies = [0] * LATENCY_BUCKET_COUNT
    latencies[2], latencies[5] = requests - requests // 10, requests // 10
    traffic = Traffic(requests, errors, requests * MIB // 10, requests * MIB // 5, tuple(latencies))
    freed = (TODAY - start_s) * (space.usable_bytes // 150) // DAY
    space = replace(space, usable_bytes=space.usable_bytes + freed)
    return Step(length_s * 1000, traffic, space, length_s if age_days in INCOMPLETE_DAYS else 0)


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("usage"), count=1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        status = cluster.wait(lambda: (s := node.status())["usable_bytes"] and s, "space is known")
        space = Space(*(status[field] for field in Space._fields))
        cluster.stop_node(node)
        with past_records(node.data) as records:
            for first_s, end_s, length_s in (
                (TODAY - 364 * DAY, TODAY - 31 * DAY, DAY),
                (TODAY - 31 * DAY, TODAY - DAY, HOUR),
                (TODAY - DAY, int(time.time()) - 10 * MINUTE, MINUTE),
            ):
                for start_s in range(first_s, end_s, length_s):
                    if step := past_step(start_s, length_s, space):
                        records.add(start_s, step)
        cluster.start()
        yield node


def card(page, title):
    return page.get_by_role("region", name=title, exact=True)


def chart(page, title):
    return page.get_by_role("slider", name=f"{title} over time")


def range_button(page, name):
    return page.get_by_role("group", name="Time range").get_by_role("button", name=name)


def open_overview(page, range_name):
    visit(page, f"/overview?range={range_name}")
    expect(chart(page, "Latency").locator(".line, .dot").first).to_be_attached()


def read_day(page, title, age_days):
    """Select a day of the year with the keyboard, and return what a screen reader says."""
    slider = chart(page, title)
    slider.press("End")
    pages, days = divmod(age_days + (int(time.time()) - TODAY) // DAY, 16)
    for key in ["PageDown"] * pages + ["ArrowLeft"] * days:
        page.keyboard.press(key)
    return slider.get_attribute("aria-valuetext")


def utc_date(age_days):
    day = time.gmtime(TODAY - age_days * DAY)
    return f"{time.strftime('%b', day)} {day.tm_mday}, {day.tm_year} (UTC)"


def test_charts_are_filled_on_opening_and_the_range_survives_a_reload(page):
    visit(page, "/overview")
    expect(range_button(page, "Day")).to_have_attribute("aria-pressed", "true")
    expect(card(page, "Requests")).to_contain_text(re.compile(r"8\d\d,\d+ requests, no server"))
    expect(card(page, "Traffic")).to_contain_text(re.compile("GiB received, .* GiB sent"))
    expect(card(page, "Latency")).to_contain_text(re.compile("Median .* ms, p99 .* ms"))
    range_button(page, "Year").click()
    expect(card(page, "Requests")).to_contain_text("172,800 server errors")
    page.reload()
    expect(range_button(page, "Year")).to_have_attribute("aria-pressed", "true")
    expect(card(page, "Requests")).to_contain_text("172,800 server errors")


def test_unknown_range_shows_the_day(page):
    open_overview(page, "constructor")
    expect(range_button(page, "Day")).to_have_attribute("aria-pressed", "true")


def test_idle_time_is_zero_and_downtime_is_a_gap(page):
    open_overview(page, "year")
    assert read_day(page, "Requests", FAILING_DAY) == (
        f"{utc_date(FAILING_DAY)}: All 10/s, Errors 2/s"
    )
    assert read_day(page, "Requests", 210) == f"{utc_date(210)}: All 0/s, Errors 0/s"
    assert read_day(page, "Latency", 210).endswith("Median no requests, p99 no requests")
    assert read_day(page, "Traffic", LONE_DAY).endswith("Received 1 MiB/s, Sent 2 MiB/s")
    assert read_day(page, "Free space", 110) == f"{utc_date(110)}: No records"
    page.keyboard.press("Escape")
    for title in CHARTS:
        expect(chart(page, title).locator(".gap")).to_have_count(2)
        expect(chart(page, title).locator(".dot.accent")).to_have_count(1)
        before, after = (
            line.bounding_box() for line in chart(page, title).locator(".line.accent").all()
        )
        gaps = [gap.bounding_box() for gap in chart(page, title).locator(".gap").all()]
        slack = 4  # A line's box includes its stroke.
        assert before["x"] + before["width"] <= gaps[0]["x"] + slack
        assert after["x"] >= gaps[1]["x"] + gaps[1]["width"] - slack


def test_times_that_lack_the_records_of_a_node_are_marked(page):
    open_overview(page, "year")
    warning = page.get_by_text("Some records are missing.")
    expect(warning).to_be_visible()
    for title in CHARTS:
        is_affected = title != "Free space"
        expect(chart(page, title).locator(".incomplete")).to_have_count(int(is_affected))
        assert ("(incomplete)" in card(page, title).inner_text()) == is_affected
        assert read_day(page, title, 305).endswith("(incomplete)") == is_affected
    assert read_day(page, "Requests", 299).endswith("Errors 0/s")

    range_button(page, "Month").click()
    expect(warning).to_be_hidden()
    expect(card(page, "Requests")).not_to_contain_text("incomplete")


def test_mouse_and_finger_show_values(page, open_console):
    open_overview(page, "year")
    chart(page, "Traffic").hover(position={"x": 100, "y": 80})
    expect(chart(page, "Traffic").get_by_text("Received1 MiB/s")).to_be_visible()
    page.get_by_role("heading", name="Usage").hover()
    expect(chart(page, "Traffic").get_by_text("Received")).to_be_hidden()

    phone = open_console(viewport={"width": 320, "height": 700}, has_touch=True)
    open_overview(phone, "year")
    for x in (75, 130):
        chart(phone, "Traffic").tap(position={"x": x, "y": 80})
        expect(chart(phone, "Traffic").locator(".readout")).to_be_in_viewport(ratio=1)
    expect(chart(phone, "Traffic").locator(".readout")).to_contain_text("Sent2 MiB/s")


def test_times_are_local(open_console):
    page = open_console(timezone_id="Asia/Kathmandu")
    with page.expect_response("**/api/usage?range=day") as answer:
        open_overview(page, "day")
    chart(page, "Requests").press("Home")
    local = time.gmtime(answer.value.json()["start_s"] + 5 * HOUR + 45 * MINUTE)
    clock = rf" {local.tm_hour % 12 or 12}:{local.tm_min:02}\s{time.strftime('%p', local)}: "
    expect(chart(page, "Requests")).to_have_attribute("aria-valuetext", re.compile(clock))
    expect(chart(page, "Requests").locator("svg")).to_contain_text(re.compile(r"12:00\sPM"))


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [DESKTOP["width"], 320])
def test_labels_fit_in_every_range(open_console, width, scheme):
    page = open_console(viewport={"width": width, "height": 800}, color_scheme=scheme)
    open_overview(page, "hour")
    for name, steps in (("Day", 1440), ("Month", 720), ("Year", 365), ("Hour", 60)):
        range_button(page, name).click()
        expect(chart(page, "Latency")).to_have_attribute("aria-valuemax", str(steps - 1))
        assert not overflows_sideways(page)
        for title in CHARTS:
            assert misplaced_labels(chart(page, title)) == [], (name, title)


def misplaced_labels(slider):
    """Return the labels that overlap another one or leave the card."""
    return slider.evaluate("""frame => {
        const labels = [...frame.querySelectorAll("text")];
        if (labels.length < 4) return ["no time axis"];
        const card = frame.closest(".card").getBoundingClientRect();
        const overlap = (a, b) =>
            a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
        return labels.filter((label) => {
            const box = label.getBoundingClientRect();
            const others = labels.filter((other) => other !== label);
            return box.left < card.left || box.right > card.right
                || others.some((other) => overlap(box, other.getBoundingClientRect()));
        }).map((label) => label.textContent);
    }""")


def test_forecast_is_shown_in_the_words_of_the_status(page, node):
    open_overview(page, "month")
    summary = node.status()["forecast"]["summary"]
    assert summary.startswith("full in about")
    expect(card(page, "Free space")).to_contain_text(summary)
    expect(page.get_by_role("group", name="Data stored")).to_contain_text(summary)


def test_failure_of_the_records_leaves_the_rest_of_the_page(page):
    page.route("**/api/usage?*", lambda route: route.fulfill(status=503, json={"error": MARKUP}))
    visit(page, "/overview")
    expect(page.get_by_text(f"The charts could not be loaded. {MARKUP}")).to_be_visible()
    expect(card(page, "Largest buckets")).to_be_visible()
    expect(card(page, "Node n1")).to_contain_text("free")
    page.unroute("**/api/usage?*")
    page.get_by_role("button", name="Try again").click()
    expect(chart(page, "Requests")).to_be_visible()

    # The day's charts must not pass for the year's.
    page.route("**/api/usage?*", lambda route: route.abort())
    range_button(page, "Year").click()
    expect(page.get_by_text("The charts could not be loaded.")).to_be_visible()
    expect(chart(page, "Requests")).to_be_hidden()
    expect(page.get_by_role("group", name="Health")).to_contain_text("Healthy")
