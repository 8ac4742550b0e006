"""The console on an admin port with HTTPS and ``--admin-auth all``."""

from playwright.sync_api import expect

from tests.support.browser import Visitor, visit
from tests.support.cluster.admin_https import https_node
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.console.keys import sign_in


def test_sign_in_sets_a_secure_cookie_and_shows_the_cluster(browser, tmp_path):
    with https_node(tmp_path) as served:
        visitor = Visitor(browser, served.url, ignore_https_errors=True)
        with visitor.context:
            page = visitor.page
            visit(page, "/cluster")
            with page.expect_response("**/console/api/cluster") as overview:
                sign_in(page, ROOT_SECRET_KEY)
            assert overview.value.json()["status"]["ready"]
            expect(page.get_by_text("n1").first).to_be_visible()
            assert [cookie["secure"] for cookie in visitor.context.cookies()] == [True]
        assert visitor.problems == []


def test_script_on_the_same_host_cannot_plant_a_session(browser, tmp_path):
    """A website or a stored page could otherwise make a visitor upload into another account."""
    with https_node(tmp_path) as served:
        visitor = Visitor(browser, served.url, ignore_https_errors=True)
        with visitor.context as context:
            page = visitor.page
            visit(page, "/cluster")
            with page.expect_response("**/console/api/cluster"):
                sign_in(page, ROOT_SECRET_KEY)
            [session] = context.cookies()
            status = "fetch('/console/api/session').then(reply => reply.status)"
            assert page.evaluate(status) == 200

            for prefix in ("", "=", "other=x ", "other=x,", "\u00a0"):
                context.clear_cookies()
                cookie = f"{prefix}{session['name']}={session['value']}; Path=/; Secure"
                page.evaluate("cookie => { document.cookie = cookie }", cookie)
                assert page.evaluate(status) == 401, prefix
