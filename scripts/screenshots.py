"""Takes the README's pictures of the console, from a demo cluster with sample objects.

    python3 scripts/screenshots.py                 renews the README's pictures
    python3 scripts/screenshots.py --review DIR    every page, in light, dark and phone width

The script needs the system's Chromium, which `scripts/check.py console` installs on Debian.
"""

import argparse
import math
import random
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from _environment import ROOT, fail, run_inside, say

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

    from tests.support.demo import Demo

KIB, MIB = 1 << 10, 1 << 20
OBJECTS = {
    "product-assets": {
        "brand/logo.svg": 14 * KIB,
        "fonts/text-regular.woff2": 96 * KIB,
        "photos/storefront.jpg": 2900 * KIB,
        "videos/tour.mp4": 9 * MIB,
        "catalog-spring.pdf": 4400 * KIB,
        "hero-banner.png": 1350 * KIB,
        "manifest.json": 3 * KIB,
        "press-kit.zip": 12 * MIB,
        "price-list.csv": 218 * KIB,
    },
    "database-backups": {f"orders/day-{day:02}.dump": (5 * MIB + day * KIB) for day in range(1, 8)},
    "service-logs": {f"api/{number:04}.log.gz": 3 * KIB + number for number in range(120)},
    "training-data": {f"shards/{number:03}.parquet": 700 * KIB for number in range(12)},
}
KEYS = (
    {"name": "nightly-backup", "access": "write", "buckets": ["database-backups"]},
    {"name": "website", "access": "read", "buckets": ["product-assets"], "prefixes": ["photos/"]},
    {"name": "contractor", "access": "read", "buckets": ["training-data"], "expires_s": 30 * 86400},
)
ROUTES = {
    "overview": "/overview",
    "buckets": "/buckets",
    "objects": "/buckets/product-assets/objects",
    "usage": "/buckets/product-assets/usage",
    "settings": "/buckets/product-assets/settings",
    "users": "/users",
    "user": "/users?name=alice",
    "policies": "/policies",
    "keys": "/keys",
    "connect": "/connect",
}
CARD_GAP_PX = 14
TRAFFIC_S = 330  # The charts show only what the demo has really served, in steps of a minute.


def _call_admin(demo: Demo, path: str, body: dict[str, Any]) -> None:
    from sos.admin.client import request_json
    from sos.net.address import Address

    address = Address(host="127.0.0.1", port=demo.admin_port)
    request_json(address, "POST", path, body=body, root_secret_key=demo.keys[1])


def _fill(demo: Demo) -> Any:  # noqa: ANN401 - boto3 has no types
    """Create the buckets, objects and keys, and return an S3 client."""
    import boto3

    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{demo.s3_port}",
        aws_access_key_id=demo.keys[0],
        aws_secret_access_key=demo.keys[1],
        region_name="us-east-1",
    )
    for bucket, sizes in OBJECTS.items():
        s3.create_bucket(Bucket=bucket)
        for key, size in sizes.items():
            s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    s3.put_bucket_versioning(Bucket="product-assets", VersioningConfiguration={"Status": "Enabled"})
    _call_admin(demo, "/buckets/public", {"name": "product-assets", "prefix": "photos/"})
    _call_admin(demo, "/buckets/quota", {"name": "product-assets", "bytes": 100 * MIB})
    _call_admin(demo, "/buckets/quota", {"name": "database-backups", "bytes": 40 * MIB})
    for key in KEYS:
        _call_admin(demo, "/keys", key)
    for action in ("CreateUser", "IssueAccessKey"):
        step = {"action": action, "arguments": {"UserName": "alice"}}
        _call_admin(demo, "/iam", {"actions": [step]})
    _call_admin(demo, "/scrub", {})
    return s3


@contextmanager
def _traffic(s3: Any) -> Iterator[None]:  # noqa: ANN401
    """Read objects at a rate that rises and falls, so that the charts have something to show."""
    stop = threading.Event()

    def read() -> None:
        while not stop.wait(0.03 + 0.015 * math.sin(time.monotonic() / 40)):
            key = random.choice(list(OBJECTS["service-logs"]))
            s3.get_object(Bucket="service-logs", Key=key)["Body"].read()

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield
    finally:
        stop.set()
        reader.join()


@contextmanager
def _signed_in(browser: Browser, demo: Demo, **options: object) -> Iterator[Page]:
    from tests.support.browser import Visitor

    visitor = Visitor(browser, f"http://127.0.0.1:{demo.admin_port}", **options)
    visitor.sign_in(*demo.keys)
    yield visitor.page
    visitor.context.close()
    if visitor.problems:
        fail("\n".join(visitor.problems))


def _open(page: Page, name: str) -> None:
    page.goto("about:blank")
    page.goto(f"/console/#{ROUTES[name]}")
    page.locator("h1").wait_for()
    while page.locator(".loading").count():
        page.wait_for_timeout(100)


def _save(page: Page, path: Path, *, full_page: bool = False) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    page.screenshot(path=path, full_page=full_page)
    say(f"wrote {path}")


def _readme_pictures(browser: Browser, demo: Demo) -> None:
    images = ROOT / "docs" / "images"
    with _signed_in(browser, demo, viewport={"width": 1280, "height": 720}) as page:
        _open(page, "objects")
        _save(page, images / "console-objects.png")
    tall = {"width": 1280, "height": 1540}
    with _signed_in(browser, demo, viewport=tall, color_scheme="dark") as page:
        say(f"serving {TRAFFIC_S} s of traffic for the charts")
        page.wait_for_timeout(TRAFFIC_S * 1000)
        _open(page, "overview")
        # The picture ends in the gap below the charts, so that it cuts through no card.
        last_chart = page.get_by_role("region", name="Latency", exact=True).bounding_box()
        assert last_chart is not None
        height = math.ceil(last_chart["y"] + last_chart["height"]) + CARD_GAP_PX
        page.set_viewport_size({"width": tall["width"], "height": height})
        _save(page, images / "console-cluster.png")


def _review_pictures(browser: Browser, demo: Demo, directory: Path) -> None:
    from tests.support.browser import PHONE

    variants = {"light": {}, "dark": {"color_scheme": "dark"}, "phone": {"viewport": PHONE}}
    for variant, options in variants.items():
        with _signed_in(browser, demo, **options) as page:
            for name in ROUTES:
                _open(page, name)
                _save(page, directory / f"{name}-{variant}.png", full_page=True)
            page.get_by_role("button", name="Create key").click()
            page.get_by_role("dialog").wait_for()
            _save(page, directory / f"new-key-{variant}.png")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--review", metavar="DIR", type=Path, help="write every page to DIR")
    arguments = parser.parse_args()
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.browser import find_chromium, launch_chromium
    from tests.support.demo import running_demo

    program = find_chromium()
    if program is None:
        fail("Chromium is not installed; install it, or name it in SOS_TEST_CHROMIUM")
    say("starting a demo cluster and filling it")
    with running_demo() as demo, _traffic(_fill(demo)), launch_chromium(program) as browser:
        if arguments.review:
            _review_pictures(browser, demo, arguments.review)
        else:
            _readme_pictures(browser, demo)


if __name__ == "__main__":
    main()
