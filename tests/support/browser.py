"""Drives the system's Chromium with Playwright, and records what the console must never do."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page, Request, sync_playwright

from sos.admin.client import request_json
from sos.net.address import Address

TIMEOUT_MS: Final = 30_000  # Several test runs may share two cores.
DESKTOP: Final = {"width": 1280, "height": 800}
PHONE: Final = {"width": 375, "height": 740}

_FLAGS: Final = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--disable-gpu",
    "--no-first-run",
    # A request to another host is recorded, but never leaves the machine.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, "
    "EXCLUDE *.localhost",
)
_REPORT_VIOLATIONS: Final = """
addEventListener("securitypolicyviolation", (event) =>
    reportViolation(`${event.violatedDirective}: ${event.blockedURI} in ${event.sourceFile}`));
"""


def find_chromium() -> str | None:
    """Return the program that SOS_TEST_CHROMIUM names, or else the Chromium on PATH."""
    names = [os.environ.get("SOS_TEST_CHROMIUM") or "chromium", "chromium-browser"]
    return next(filter(None, map(shutil.which, names)), None)


@contextmanager
def launch_chromium(program: str) -> Iterator[Browser]:
    """Run a headless Chromium. ``asyncio.run`` does not work in this thread in the meantime."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=_FLAGS)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def launch_with_window(headless: Browser, program: str) -> Iterator[Browser]:
    """Run a second Chromium, whose window is on an X server of its own. This needs Xvfb."""
    command = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "1400x1000x24"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            number = server.stdout.readline().strip()
            assert number, "Xvfb did not start"
            with headless.browser_type.launch(
                executable_path=program,
                args=[*_FLAGS, "--ozone-platform=x11"],
                headless=False,
                env={**os.environ, "DISPLAY": f":{number}"},
            ) as browser:
                yield browser
        finally:
            server.terminate()


class Visitor:
    """One user of the console at ``origin``, with cookies and storage of their own.

    ``problems`` collects violations of the Content-Security-Policy, uncaught exceptions, and
    requests to other hosts. ``options`` are those of Playwright's ``new_context``.
    """

    def __init__(self, browser: Browser, origin: str, **options: Any) -> None:
        self.origin = origin
        self.problems: list[str] = []
        defaults = {"viewport": DESKTOP, "locale": "en-US", "reduced_motion": "reduce"}
        self.context = browser.new_context(base_url=origin, **{**defaults, **options})
        self.context.set_default_timeout(TIMEOUT_MS)
        self.context.expose_function("reportViolation", self._note_violation)
        self.context.add_init_script(_REPORT_VIOLATIONS)
        self.context.on("weberror", lambda event: self.problems.append(f"uncaught: {event.error}"))
        self.context.on("request", self._check_host)
        self.page: Page = self.context.new_page()

    def _note_violation(self, text: str) -> None:
        # For invalid XML, Chromium's DOMParser builds a styled error element, which is never shown.
        if not (text.startswith("style-src-attr") and text.endswith("/settings/formats.js")):
            self.problems.append(f"CSP violation: {text}")

    def _check_host(self, request: Request) -> None:
        url = urlsplit(request.url)
        is_remote = url.scheme in ("http", "https", "ws", "wss")
        if is_remote and url.hostname != urlsplit(self.origin).hostname:
            self.problems.append(f"request to another host: {request.url}")

    def sign_in(self, access_key: str, secret_key: str) -> None:
        """Obtain the session cookie without loading the sign-in page."""
        response = self.context.request.post(
            "/console/api/session",
            data={"access_key": access_key, "secret_key": secret_key},
            headers={"Origin": self.origin},
        )
        assert response.ok, f"sign-in failed with {response.status}: {response.text()}"


def visit(page: Page, route: str) -> None:
    """Open a route of the console, such as ``/buckets``."""
    page.goto(f"/console/#{route}")


def call_admin(port: int, root_secret_key: str, method: str, path: str, body: Any = None) -> Any:
    """Call an admin route as root while a browser runs."""
    address = Address(host="127.0.0.1", port=port)
    options = {"body": body, "root_secret_key": root_secret_key}
    # The client runs an event loop, and Playwright occupies this thread's.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(request_json, address, method, path, **options).result()


def overflows_sideways(page: Page) -> bool:
    """Whether the page is wider than the window."""
    return page.evaluate("document.documentElement.scrollWidth > window.innerWidth")
