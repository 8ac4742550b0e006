"""The sign-in page, and the frame around every page."""

from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.console.keys import sign_in
from tests.support.console.objects_page import browse, click


def test_sign_in_leads_to_the_requested_page_and_stores_no_secret(open_console, bucket):
    page = open_console(None)
    visit(page, f"/buckets/{bucket}/objects")
    sign_in(page, "wrong")
    expect(page.get_by_role("alert")).to_be_visible()
    sign_in(page, ROOT_SECRET_KEY)
    expect(page.get_by_text("This bucket is empty")).to_be_visible()
    assert page.evaluate("[localStorage.length, sessionStorage.length, document.cookie]") == [
        0,
        0,
        "",
    ]

    click(page, "Sign out")
    expect(page.get_by_label("Secret key")).to_be_empty()
    page.reload()
    expect(page.get_by_label("Secret key")).to_be_visible()


def test_revoked_key_returns_to_the_sign_in_page(open_console, admin, bucket):
    key = admin("POST", "/keys", {"access": "read"})
    page = open_console((key["access_key"], key["secret_key"]))
    browse(page, bucket)
    expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(
        ["Buckets", "Connect"]
    )
    admin("POST", "/keys/revoke", {"access_key": key["access_key"]})
    click(page, "Refresh")
    expect(page.get_by_text("Your login has ended")).to_be_visible()


def test_insecure_connection_gets_advice_instead_of_the_form(open_console):
    page = open_console(None)
    answer = {"error": "Not signed in.", "can_sign_in": False}
    page.route("**/api/session", lambda route: route.fulfill(status=401, json=answer))
    visit(page, "/buckets")
    expect(page.get_by_text("Signing in needs HTTPS or loopback")).to_be_visible()
    expect(page.get_by_label("Secret key")).to_have_count(0)


def test_theme_follows_the_system_until_it_is_switched(open_console):
    dark, light = "rgb(13, 18, 21)", "rgb(246, 248, 249)"
    page = open_console(None, color_scheme="dark")
    visit(page, "/buckets")
    expect(page.locator("body")).to_have_css("background-color", dark)
    click(page, "Switch theme")
    page.reload()
    expect(page.locator("body")).to_have_css("background-color", light)
