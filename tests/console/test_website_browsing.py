"""Chromium browses sites that SOS serves."""

import mimetypes
import subprocess
import sys
import time

import pytest
from playwright.sync_api import expect

from tests.support.browser import Visitor
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.cluster.sites import Site, serving_websites


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    with serving_websites(tmp_path_factory.mktemp("website")) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def site(node):
    return Site(node)


@pytest.fixture
def page(browser, site):
    visitor = Visitor(browser, f"http://{site.host}")
    yield visitor.page
    visitor.context.close()
    assert visitor.problems == []


def deploy(site, name, files, **headers):
    for key, body in files.items():
        content_type = mimetypes.guess_type(key)[0] or "application/octet-stream"
        site.upload(key, body, ContentType=content_type, **headers)
    site.snapshot(name)
    site.configure(f"--snapshot {name}")


def build_manual(directory):
    build = (sys.executable, "-m", "mkdocs", "build", "--quiet", "--site-dir", directory)
    subprocess.run(build, cwd=REPOSITORY, check=True)
    paths = (path for path in directory.rglob("*") if path.is_file())
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in paths}


def release(name, script):
    script = script.format(name)
    return {
        "index.html": f'<h1>{name}</h1><p></p><a href="/away.html">Away</a>'
        f'<script src="/{script}"></script>',
        script: f'document.querySelector("p").textContent = "{name}";',
        "away.html": '<a href="/">Home</a>',
    }


@pytest.mark.long
@pytest.mark.timeout(600)
def test_manual_has_working_links_search_and_error_page(site, page, tmp_path):
    deploy(site, "manual", build_manual(tmp_path / "manual"))
    site.configure("--error 404.html")
    responses = []
    page.context.on("response", lambda response: responses.append((response.status, response.url)))
    heading = page.locator("article.md-content__inner h1")

    page.goto("/")
    expect(heading).to_contain_text("SOS")
    paths = page.evaluate(
        "[...document.links].filter(a => a.host === location.host).map(a => a.pathname)"
    )
    assert "/guides/websites/" in paths
    assert {path for path in set(paths) if site.get(path)[0] != 200} == set()
    page.get_by_role("link", name="Quick start").first.click()
    expect(heading).to_contain_text("Quick start")

    page.goto("/guides/snapshots")
    expect(page).to_have_url("/guides/snapshots/")
    expect(heading).to_contain_text("Snapshots")

    search = page.get_by_role("textbox", name="Search")
    search.click()
    expect(page.get_by_text("Type to start searching")).to_be_visible()
    search.fill("static websites")
    search.press("End")  # The theme searches when a key is released.
    page.locator('.md-search-result a[href$="/guides/websites/"]').click()
    expect(heading).to_contain_text("Static websites")
    page.screenshot(path=tmp_path / "manual.png")

    missing = page.goto("/no/such/page/")
    expect(heading).to_contain_text("404")
    page.get_by_role("link", name="Quick start").first.click()
    expect(heading).to_contain_text("Quick start")
    assert [each for each in responses if each[0] >= 400] == [(404, missing.url)]


@pytest.mark.parametrize(
    ("headers", "script"),
    [
        pytest.param({}, "app.js", id="plain"),
        pytest.param({"CacheControl": "max-age=86400"}, "app-{}.js", id="stored-lifetime"),
    ],
)
def test_browser_shows_the_older_release_after_an_undo(site, page, headers, script):
    def follow_links_home():
        page.get_by_role("link", name="Away").click()
        page.get_by_role("link", name="Home").click()

    deploy(site, "good", release("good", script), **headers)
    page.goto("/")
    texts = page.locator("h1, p")
    expect(texts).to_have_text(["good", "good"])
    second = int(time.time())
    until(lambda: int(time.time()) > second, "an upload gets a later Last-Modified", 10)

    deploy(site, "bad", release("bad", script) | {"new.html": "new"}, **headers)
    assert page.goto("/new.html").status == 200
    front_page = page.goto("/")
    expect(texts).to_have_text(["bad", "bad"])
    # Otherwise a browser reuses a page for a tenth of its age (RFC 9111, section 4.2.2), which
    # these new pages are too young to show.
    assert front_page.headers["cache-control"] == "no-cache"

    site.configure("--snapshot good")
    follow_links_home()
    expect(texts).to_have_text(["good", "good"])
    assert page.goto("/new.html").status == 404
