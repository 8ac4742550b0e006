"""The cluster page, on a single node and through failures in `sos demo`."""

import json
import re
import urllib.request

import boto3
import pytest
from playwright.sync_api import expect

from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook
from tests.support.browser import call_admin, visit
from tests.support.demo import running_demo
from tests.support.samples.drive_status import DOWN, REBUILDING, drive_status

NAMES = ("n1", "n2", "n3")
MARKUP = "<img src=x onerror=alert(1)>"
RESTART_MS = 120_000  # The demo restarts each process of a node in a new interpreter.


@pytest.fixture(scope="module")
def demo(browser):
    with running_demo() as running:
        yield running


def card(page, title):
    return page.get_by_role("region", name=title, exact=True)


def figure(page, label):
    return page.get_by_role("group", name=label, exact=True)


def watch_from_a_follower(open_console, demo):
    """Return a follower's cluster page, and the names of that follower and the leader."""
    with urllib.request.urlopen(f"http://127.0.0.1:{demo.admin_port}/status") as response:
        leader = json.load(response)["leader"].partition("@")[0]
    own = next(name for name in NAMES if name != leader)
    page = open_console(demo.keys, admin_port=demo.admin_port_of(own))
    visit(page, "/cluster")
    expect(figure(page, "Health")).to_contain_text("Healthy")
    return page, own, leader


def test_single_node_shows_its_traffic_and_runs_a_scrub(page, node, s3, bucket):
    visit(page, "/cluster")
    expect(card(page, "Node n1")).to_contain_text("free")
    expect(page.get_by_role("button", name="Kill")).to_have_count(0)
    s3.put_object(Bucket=bucket, Key="a", Body=bytes(1 << 20))
    expect(figure(page, "Data stored")).to_contain_text("1 MiB")
    expect(page.get_by_role("button", name="Hour")).to_have_attribute("aria-pressed", "true")
    expect(card(page, "Traffic")).to_contain_text("1 MiB received")
    for title in ("Free space", "Traffic", "Requests", "Latency"):
        expect(card(page, title).locator(".dot, .line").first).to_be_attached()
    page.get_by_role("button", name="Year").click()
    for title in ("Free space", "Traffic", "Requests", "Latency"):
        expect(card(page, title).locator("svg")).to_contain_text("No records")
        expect(card(page, title).locator(".dot").first).to_be_visible()
    expect(page.get_by_text("full in")).to_have_count(0)
    with page.expect_response("**/api/admin") as started:
        page.get_by_role("button", name="Start scrub").click()
    assert started.value.json()["request"]
    expect(card(page, "Scrub")).to_contain_text("Finished")


def test_single_node_shows_nothing_about_peers(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"small enough for the catalog")
    visit(page, "/overview")
    expect(figure(page, "Health")).to_contain_text("A single node")
    expect(card(page, "Status")).to_contain_text("a failed disk can lose data")
    expect(card(page, "Node n1")).to_contain_text(re.compile("Catalog .*, journal .*, reserves"))
    words = re.compile("leader|between nodes|blob|replica|peer|in sync", re.IGNORECASE)
    expect(page.get_by_role("main")).not_to_contain_text(words, use_inner_text=True)


def test_healthy_drives_show_nothing_about_peers(page):
    changed = {"status": drive_status({}, {}, health="healthy"), "findings": []}
    page.route("**/api/cluster", lambda route: route.fulfill(json=route.fetch().json() | changed))
    visit(page, "/overview")
    expect(figure(page, "Under-replicated")).to_contain_text("None")
    words = re.compile("leader|between nodes|blob|peer", re.IGNORECASE)
    expect(page.get_by_role("main")).not_to_contain_text(words, use_inner_text=True)


@pytest.mark.parametrize("width", [320, 390])
def test_whole_menu_is_visible_on_a_phone(open_console, width):
    page = open_console(viewport={"width": width, "height": 740})
    visit(page, "/overview")
    links = page.get_by_role("navigation", name="Main").get_by_role("link")
    expect(links).to_have_count(7)
    for link in links.all():
        expect(link).to_be_in_viewport(ratio=1)
        assert link.evaluate("link => link.scrollWidth <= link.clientWidth")


def test_resync_progress_and_findings_show_as_text(page):
    def with_resync(route):
        overview = route.fetch().json()
        resync = {"bytes_done": 1 << 20, "bytes_total": 4 << 20, "bytes_s": 1}
        overview["status"]["members"][0] |= {"resync": resync, "eta_s": 180, "version": MARKUP}
        route.fulfill(json=overview | {"findings": [finding]})

    finding = {"severity": "at risk", "text": MARKUP, "advice": f"`{MARKUP}`", "runbook": "a"}
    page.route("**/api/cluster", with_resync)
    visit(page, "/cluster")
    expect(card(page, "Node n1")).to_contain_text("Resync: 1 MiB of 4 MiB3 min left")
    expect(card(page, "Status")).to_contain_text(f"At risk {MARKUP}What to do: {MARKUP}")
    expect(page.locator("main img")).to_have_count(0)


@pytest.mark.parametrize(
    ("runbooks", "headline", "health"),
    [
        ([Runbook.CHECKS_PENDING], "Some checks have not finished yet.", "Checking"),
        ([Runbook.CLOCK_JUMPED], "1 problem needs your attention.", "Needs attention"),
        ([Runbook.CHECKS_PENDING, Runbook.CLOCK_JUMPED], "2 problems need", "Needs attention"),
        ([], "Everything works.", "Healthy"),
    ],
)
def test_health_agrees_with_the_findings(page, runbooks, headline, health):
    def with_findings(route):
        overview = route.fetch().json()
        overview["status"]["health"] = "healthy"
        route.fulfill(json=overview | {"findings": findings})

    finding = {"severity": "at risk", "text": "a", "advice": "b"}
    findings = [finding | {"runbook": runbook.location} for runbook in runbooks]
    page.route("**/api/cluster", with_findings)
    visit(page, "/overview")
    expect(figure(page, "Health")).to_be_visible()
    assert health in figure(page, "Health").inner_text()
    expect(card(page, "Status")).to_contain_text(headline)


def test_drives_replace_the_nodes(page):
    absent = {"state": "absent", "reason": "does not exist"}
    status = drive_status({"d2": absent, "d4": {"path": MARKUP}}, {"d2": DOWN, "d3": REBUILDING})
    findings = [one.as_json() | {"text": one.what, "advice": one.do} for one in diagnose(status)]
    status["drives"][0]["name"] = "n1"  # The member that serves the page.
    status["drives"][0]["is_unchecked"] = True
    changed = {"status": status, "findings": findings}
    page.route("**/api/cluster", lambda route: route.fulfill(json=route.fetch().json() | changed))
    visit(page, "/cluster")
    expect(card(page, "Scrub")).to_contain_text("/mnt/disk0")
    expect(card(page, "Drive /mnt/disk0")).to_contain_text("5 GiB free")
    expect(card(page, "Drive /mnt/disk0")).to_contain_text("Not checked")
    expect(card(page, "Drive /mnt/disk2")).not_to_contain_text("Not checked")
    expect(card(page, "Drive /mnt/disk1")).to_contain_text(re.compile("Absent.*sdb.*not exist"))
    expect(card(page, "Drive /mnt/disk2")).to_contain_text("25% done")
    expect(figure(page, "Health")).to_contain_text("2 of 4 drives OK")
    expect(card(page, "Node d1")).to_have_count(0)
    expect(page.locator("main img")).to_have_count(0)


def test_node_shows_a_disk_that_is_not_checked(page):
    def answer(route):
        cluster = route.fetch().json()
        cluster["status"]["members"][0]["storage"]["disks"][0]["is_unchecked"] = True
        route.fulfill(json=cluster)

    page.route("**/api/cluster", answer)
    visit(page, "/cluster")
    expect(card(page, "Node n1")).to_contain_text(re.compile("B free.*Not checked"))


def test_repair_and_a_failed_disk_show_as_text(page):
    def with_repair(route):
        overview = route.fetch().json()
        status = overview["status"]
        progress = {"phase": "repair", "blobs_done": 1, "blobs_total": 4, "bytes_s": 1024}
        status["replication"]["progress"] = progress | {"eta_s": 180, "last_error": MARKUP}
        status["replication"] |= {"erasure": "2+1", "encoded_blobs": 1, "blobs_to_encode": 2}
        status["replication"] |= {"encoded_bytes": 2048, "fragment_bytes": 3072}
        space = {"total_bytes": 100, "used_bytes": 95, "free_bytes": 5}
        status["members"][0]["storage"]["disks"] += [
            {"path": MARKUP, "state": "failed", "error": f"cause {MARKUP}"},
            {"path": "/mnt/a", "state": "active", **space},
        ]
        route.fulfill(json=overview)

    page.route("**/api/cluster", with_repair)
    visit(page, "/cluster")
    expect(card(page, "Capacity and replication")).to_contain_text(
        f"Repair: 1 of 4 blobs1 KiB/s, 3 min left{MARKUP}"
    )
    expect(card(page, "Capacity and replication")).to_contain_text(
        "2 KiB in 3 KiB of fragments, 2 blobs to encode"
    )
    expect(card(page, "Node n1")).to_contain_text(f"{MARKUP}failedcause {MARKUP}")
    expect(card(page, "Node n1")).to_contain_text("/mnt/a: nearly full")
    expect(card(page, "Capacity and replication")).to_contain_text("one disk can lose data")
    expect(figure(page, "Redundancy")).to_contain_text("NoneOne node's failure can")
    expect(page.locator("main img")).to_have_count(0)


def test_demo_has_its_kill_buttons_and_its_health_on_the_first_screen(open_console, demo):
    page, _, _ = watch_from_a_follower(open_console, demo)
    for name in NAMES:
        expect(page.get_by_role("button", name=f"Kill {name}")).to_be_in_viewport(ratio=1)
    expect(figure(page, "Health")).to_be_in_viewport(ratio=1)


def test_failover_is_started_and_watched_in_the_demo(open_console, demo):
    page, _, leader = watch_from_a_follower(open_console, demo)
    page.get_by_role("button", name=f"Kill {leader}").press("Enter")
    expect(card(page, f"Node {leader}")).to_contain_text("Down")
    expect(figure(page, "Leader")).to_contain_text(re.compile(rf"(?!{leader})n\d"))
    expect(figure(page, "Health")).to_contain_text("Degraded")
    expect(card(page, "Status")).to_contain_text(leader)
    expect(page.get_by_text(f"{leader} is unreachable. Traffic, requests and")).to_be_visible()
    expect(page.get_by_role("button", name=f"Restart {leader}")).to_be_focused()
    expect(page.get_by_role("region").first).to_contain_text(re.compile("needs? your attention"))
    page.get_by_role("button", name="Show steps: member is unreachable").first.click()
    expect(page.get_by_role("dialog")).to_contain_text("does not answer, start the node")
    page.keyboard.press("Escape")
    page.get_by_role("button", name=f"Restart {leader}").press("Enter")
    expect(figure(page, "Health")).to_contain_text("Healthy", timeout=RESTART_MS)


def test_lost_majority_is_explained_and_restored(open_console, demo):
    page, own, _ = watch_from_a_follower(open_console, demo)
    others = [name for name in NAMES if name != own]
    for name in others:
        page.get_by_role("button", name=f"Kill {name}").click()
    expect(figure(page, "Health")).to_contain_text("Unavailable")
    expect(page.get_by_text("The cluster has no majority.")).to_be_visible()
    page.reload()
    expect(card(page, "Status")).to_contain_text("Broken")
    for name in others:
        page.get_by_role("button", name=f"Restart {name}").click()
    expect(figure(page, "Health")).to_contain_text("Healthy", timeout=RESTART_MS)


@pytest.mark.long
def test_page_whose_node_is_killed_points_to_the_other_consoles(open_console, demo):
    page, own, leader = watch_from_a_follower(open_console, demo)
    page.get_by_role("button", name=f"Kill {own}").click()
    page.get_by_role("dialog").get_by_role("button", name="Kill").click()
    outage = page.get_by_role("alert").filter(has_text="which serves this page, does not answer")
    expect(outage).to_be_visible()
    expect(figure(page, "Health")).to_contain_text("Unknown")

    other = open_console(demo.keys, admin_port=demo.admin_port_of(leader))
    other.goto(outage.get_by_role("link", name=f"Console of {leader}").get_attribute("href"))
    other.get_by_role("button", name=f"Restart {own}").click()
    expect(figure(other, "Health")).to_contain_text("Healthy", timeout=RESTART_MS)
    expect(page.get_by_role("button", name="Sign in")).to_be_visible()  # Logins are in memory.


def test_every_runbook_is_in_the_console(page):
    runbooks = page.request.get("/console/runbooks.json").json()
    assert all(runbooks[runbook.value]["steps"] for runbook in Runbook)


def test_last_backup_is_shown(page, admin):
    visit(page, "/cluster")
    expect(figure(page, "Last backup")).to_contain_text("Never")
    hold = admin("POST", "/backup/begin", {})["hold"]
    expect(figure(page, "Last backup")).to_contain_text("1 backup running")
    admin("POST", "/backup/end", {"hold": hold, "index": 5, "size_bytes": 2048})
    expect(figure(page, "Last backup")).to_contain_text("Just now2 KiB")


def test_capacity_follows_the_number_of_replicas(open_console, demo):
    page, own, leader = watch_from_a_follower(open_console, demo)
    expect(card(page, f"Node {leader}")).to_contain_text("Leader")
    expect(figure(page, "Traffic between nodes")).to_contain_text("Encrypted")
    expect(figure(page, "Replicas")).to_contain_text("All nodes")
    expect(figure(page, "Raw capacity")).to_contain_text(re.compile(r"iB.*B in use"))
    expect(figure(page, "Redundancy")).to_contain_text("1 nodecan fail")
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{demo.s3_port}",
        aws_access_key_id=demo.keys[0],
        aws_secret_access_key=demo.keys[1],
        region_name="us-east-1",
    )
    s3.create_bucket(Bucket="placed")
    s3.put_object(Bucket="placed", Key="a", Body=bytes(1 << 20))
    body = {"replicas": 2, "confirm": True}
    call_admin(demo.admin_port, demo.keys[1], "POST", "/cluster/replicas", body)
    expect(figure(page, "Replicas")).to_contain_text("Replicas2")
    expect(figure(page, "Under-replicated")).to_contain_text("None")
    expect(card(page, f"Node {own}")).to_contain_text("its share")
