"""Finds the console's cards, and fills in its forms and dialogs."""

from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.console.objects_page import click

MARKUP = "<img src=x onerror=alert(1)>"
MARKUP_WITH_AMPERSAND = "<img src=x onerror=alert(1)>&"
ALL_BUCKETS = {"All buckets": True}


def press(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def submit(page, opener, verb, fields=None):
    """Open a dialog, fill it in, and press its button."""
    press(page, opener)
    dialog = page.get_by_role("dialog")
    for label, value in (fields or {}).items():
        fill_in(dialog, label, value)
    press(dialog, verb)


def fill_in(scope, label, value):
    """Fill in a field. True chooses the radio button of that name."""
    if value is True:
        scope.get_by_role("radio", name=label).check()
        return
    if label == "Prefixes":
        scope.get_by_role("radio", name="Only some folders").check()
    scope.get_by_label(label, exact=True).fill(value)


def card(page, title):
    return page.get_by_role("region", name=title, exact=True)


def open_card(page, bucket, title):
    visit(page, f"/buckets/{bucket}/settings")
    return page.get_by_role("region", name=title, exact=True)


def submit_open_dialog(page, fields=(), *, button="Save", refusal=None):
    """Fill in the open dialog. A bool sets a checkbox, and a list selects an option."""
    dialog = page.get_by_role("dialog")
    for label, value in dict(fields).items():
        control = dialog.get_by_label(label, exact=True)
        setters = {bool: control.set_checked, list: control.select_option, str: control.fill}
        setters[type(value)](value)
    click(dialog, button)
    if refusal:
        expect(dialog.get_by_role("alert")).to_contain_text(refusal)
    else:
        expect(dialog).to_have_count(0)
