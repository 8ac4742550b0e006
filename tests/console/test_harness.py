"""The browser harness detects what every other test relies on it to detect."""

from tests.support.browser import Visitor

ORIGIN = "http://127.0.0.1:1"
PAGES = {
    f"{ORIGIN}/": '<script>1</script><script src="/a.js"></script><img src="http://localhost:1/">',
    f"{ORIGIN}/a.js": 'throw new Error("planted")',
}


def test_violations_exceptions_and_foreign_requests_are_recorded(browser):
    """Playwright answers every request itself, so no connection is made."""
    visitor = Visitor(browser, ORIGIN)
    headers = {"Content-Security-Policy": "script-src 'self'", "Content-Type": "text/html"}
    visitor.context.route(
        "**/*", lambda route: route.fulfill(body=PAGES.get(route.request.url, ""), headers=headers)
    )
    visitor.page.goto("/")
    visitor.page.evaluate("reportViolation('last')")  # Reports arrive in order.
    visitor.context.close()
    problems = "\n".join(visitor.problems)
    assert "CSP violation: script-src" in problems
    assert "planted" in problems
    assert "request to another host: http://localhost:1/" in problems
