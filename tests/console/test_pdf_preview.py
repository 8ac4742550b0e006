"""The preview of a PDF, which the browser's own viewer draws."""

import os
import shutil
import time

import pytest
from playwright.sync_api import Error, expect

from tests.support.browser import PHONE, TIMEOUT_MS, Visitor, find_chromium, launch_with_window
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.console.objects_page import browse, click, open_object

MAGENTA_PAGE = "<body style='background: #f0f'>Report"
MAGENTA_SHARE = """async (bytes) => {
  const image = await createImageBitmap(new Blob([new Uint8Array(bytes)]));
  const canvas = new OffscreenCanvas(image.width, image.height).getContext("2d");
  canvas.drawImage(image, 0, 0);
  const pixels = new Uint32Array(canvas.getImageData(0, 0, image.width, image.height).data.buffer);
  return pixels.filter((pixel) => pixel === 0xffff00ff).length / pixels.length;
}"""
SCRIPT = "<script>localStorage.setItem('ran', 'yes')</script>"


@pytest.fixture(scope="module")
def pdf(browser):
    with browser.new_context() as context:
        page = context.new_page()
        page.set_content(MAGENTA_PAGE)
        return page.pdf(print_background=True)


@pytest.fixture
def window(browser, node):
    """The page of root in a browser with a window."""
    if not shutil.which("Xvfb"):
        if os.environ.get("SOS_BROWSER_REQUIRE") == "1":
            pytest.fail("Xvfb is not installed, and SOS_BROWSER_REQUIRE=1 forbids skipping")
        pytest.skip("Xvfb is not installed")
    with launch_with_window(browser, find_chromium()) as headed:
        visitor = Visitor(headed, f"http://127.0.0.1:{node.admin_port}")
        visitor.sign_in(ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
        yield visitor.page
        assert visitor.problems == []


def magenta_share(page):
    try:
        screenshot = page.screenshot()
    except Error as error:
        if "Unable to capture screenshot" in error.message:  # A new tab has no frame yet.
            return 0
        raise
    return page.evaluate(MAGENTA_SHARE, list(screenshot))


def expect_drawn_page(page):
    """Wait until the PDF's colour covers a tenth of the window."""
    deadline = time.monotonic() + TIMEOUT_MS / 1000
    while magenta_share(page) < 0.1:
        assert time.monotonic() < deadline, "the PDF was not drawn"


def test_pdf_is_drawn_in_a_window(window, s3, bucket, pdf):
    s3.put_object(Bucket=bucket, Key="report.pdf", Body=pdf, ContentType="text/html")
    s3.put_object(Bucket=bucket, Key="scan", Body=pdf, ContentType="application/pdf")
    browse(window, bucket)
    open_object(window, "report.pdf")
    expect_drawn_page(window)
    window.keyboard.press("ArrowRight")
    expect(window.get_by_title("Preview of scan")).to_be_visible()
    expect_drawn_page(window)
    with window.context.expect_page() as opened:
        click(window, "Open the PDF in a new tab", "link")
    expect_drawn_page(opened.value)


def test_browser_without_a_viewer_offers_the_download(open_console, s3, bucket, pdf):
    s3.put_object(Bucket=bucket, Key="report.pdf", Body=pdf)
    page = open_console(viewport=PHONE)
    page.add_init_script("Object.defineProperty(navigator, 'pdfViewerEnabled', {value: false})")
    browse(page, bucket)
    panel = open_object(page, "report.pdf")
    with page.expect_download() as download:
        click(panel, "Download PDF", "link")
    assert download.value.path().read_bytes() == pdf
    expect(panel.locator("iframe")).to_have_count(0)


def test_markup_that_poses_as_a_pdf_does_not_run(page, s3, bucket):
    drawing = f'<svg xmlns="http://www.w3.org/2000/svg">{SCRIPT}</svg>'
    # Maps each key to its content, its stored type, and the type that the preview route sends.
    objects = {
        "typed": (SCRIPT, "application/pdf", "application/json"),
        "named.pdf": (SCRIPT, "text/html", "application/json"),
        "both.pdf": (f"%PDF-1.4 {SCRIPT}", "text/html", "application/pdf"),
        "drawing.pdf": (drawing, "image/svg+xml", "image/svg+xml"),
    }
    for key, (body, stored_type, sent_type) in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType=stored_type)
        browse(page, bucket)
        page.reload()
        expect(open_object(page, key).get_by_role("tabpanel")).not_to_contain_text("Loading")
        url = f"/console/api/preview?bucket={bucket}&key={key}"
        with page.expect_response(f"**{url}") as response:
            if sent_type == "image/svg+xml":
                with pytest.raises(Error, match="Download is starting"):
                    page.goto(url)
            else:
                page.goto(url)
        assert response.value.headers["content-type"] == sent_type
    browse(page, bucket)
    assert page.evaluate("localStorage.getItem('ran')") is None
