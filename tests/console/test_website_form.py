"""The form of a bucket's website."""

from playwright.sync_api import expect

from tests.support.console.forms import MARKUP_WITH_AMPERSAND as MARKUP
from tests.support.console.forms import open_card
from tests.support.console.forms import submit_open_dialog as submit
from tests.support.console.objects_page import click
from tests.support.console_client import ConsoleClient


def test_website_is_created_pinned_redirected_and_removed(page, node, s3, bucket):
    card = open_card(page, bucket, "Website")
    click(card, "Configure")
    submit(page, {"Index document": "a/b"}, refusal="Suffix")
    submit(page, {"Index document": "home.html", "Error page": MARKUP, "Fallback page": "app"})
    for reason in ("Not public", "--website HOST:PORT", f"sos bucket public {bucket}", MARKUP):
        expect(card).to_contain_text(reason)
    assert s3.get_bucket_website(Bucket=bucket)["ErrorDocument"] == {"Key": MARKUP}

    click(card, "Configure")
    expect(page.get_by_label("Fallback page")).to_have_value("app")
    rules = [{"Condition": {"KeyPrefixEquals": "a/"}, "Redirect": {"ReplaceKeyPrefixWith": ""}}]
    site = {"IndexDocument": {"Suffix": "other.html"}, "RoutingRules": rules}
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=site)
    submit(page, refusal="Another client")
    submit(page, button="Cancel")

    ConsoleClient(node).sign_in().s3("PUT", bucket, query="sos-snapshots&name=v1")
    for choice, text in (("v1", "Pinned to the snapshot v1"), ("Live objects", "Serves the live")):
        click(card, "Configure")
        submit(page, {"Content": [choice]})
        expect(card).to_contain_text(text)
    assert s3.get_bucket_website(Bucket=bucket).items() >= site.items()

    click(card, "Configure")
    submit(page, {"Mode": ["redirect"], "Redirect to": "https://example.com/"})
    redirect = s3.get_bucket_website(Bucket=bucket)["RedirectAllRequestsTo"]
    assert redirect == {"HostName": "example.com", "Protocol": "https"}
    click(card, "Configure")
    submit(page, {"Mode": ["off"]})
    expect(card).to_contain_text("This bucket has no website")


def test_form_keeps_the_pin_and_checks_a_switch(page, node, s3, bucket):
    client = ConsoleClient(node).sign_in()
    client.s3("PUT", bucket, query="sos-snapshots&name=empty")
    s3.put_object(Bucket=bucket, Key="index.html")
    client.s3("PUT", bucket, query="sos-snapshots&name=v1")
    status = {"is_public": True, "url": None, "problems": []}  # This node has no website port.
    page.route(lambda url: "x-status" in url, lambda route: route.fulfill(json=status))
    card = open_card(page, bucket, "Website")
    pinned = "Pinned to the snapshot v1"
    steps = (({"Content": ["v1"]}, pinned), ({"Mode": ["off"]}, "has no website"), ({}, pinned))
    for fields, text in steps:
        click(card, "Configure")
        submit(page, fields)
        expect(card).to_contain_text(text)
    click(card, "Configure")
    submit(page, {"Content": ["empty"]}, refusal="take a new snapshot")
    submit(page, {"Content": ["v1"], "Index document": "absent", "Fallback page": "/index.html"})
    site = {"IndexDocument": {"Suffix": "a"}, "RoutingRules": [{"Redirect": {"HostName": "b"}}]}
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=site)
    click(card, "Configure")
    submit(page, {"Content": ["empty"]})
    expect(card).to_contain_text("Pinned to the snapshot empty")
