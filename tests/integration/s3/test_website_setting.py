"""Put, Get and DeleteBucketWebsite over HTTP: validation, the pin and its permissions."""

import pytest

from tests.support.cluster.identity import allow
from tests.support.s3 import snapshots

endpoint, ids, past = snapshots.endpoint, snapshots.ids, snapshots.past

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
FALLBACK = "<FallbackDocument><Key>app.html</Key></FallbackDocument>"
ELSEWHERE = "<RedirectAllRequestsTo><HostName>a.test:81</HostName></RedirectAllRequestsTo>"
PIN = "<Snapshot>s</Snapshot>"
HTTPS = "<Protocol>https</Protocol>"
ON_ERROR = "<Condition><HttpErrorCodeReturnedEquals>{}</HttpErrorCodeReturnedEquals></Condition>"
DELETE_SNAPSHOT = "DELETE /BUCKET?sos-snapshots&name=s"


def rules(redirect, condition="", count=1):
    rule = f"<RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule>"
    return f"{INDEX}<RoutingRules>{rule * count}</RoutingRules>"


def put(past, content, client=None):
    body = f"<WebsiteConfiguration>{content}</WebsiteConfiguration>".encode()
    return (client or past.owner).request(
        "PUT", f"/{past.name}", query=[("website", "")], body=body
    )


def shown(past):
    body = past.ask("GET /BUCKET?website").body.decode()
    return body.partition('/">')[2].removesuffix("</WebsiteConfiguration>")


def test_configuration_reads_back_as_it_was_put(past):
    for content in (
        INDEX + "<ErrorDocument><Key>a &amp; é/404.html</Key></ErrorDocument>",
        ELSEWHERE,
        rules("<ReplaceKeyPrefixWith></ReplaceKeyPrefixWith>", ON_ERROR.format(404), count=50),
        rules("<HttpRedirectCode>301</HttpRedirectCode>" + HTTPS),
    ):
        assert put(past, content).status == 200
        assert shown(past) == content
    for _ in range(2):
        assert past.ask("DELETE /BUCKET?website").status == 204
        assert past.ask("GET /BUCKET?website").code == "NoSuchWebsiteConfiguration"


def test_invalid_configuration_changes_nothing(past):
    put(past, INDEX + PIN)
    for content, code in {
        "": "InvalidArgument",
        "<IndexDocument/>": "MalformedXML",
        INDEX.replace("index.html", ""): "InvalidArgument",
        INDEX.replace("index", "a/b"): "InvalidArgument",
        INDEX.replace("index", "a" * 1024): "InvalidArgument",
        INDEX + ELSEWHERE: "InvalidArgument",
        INDEX + "<Snapshot>No Name</Snapshot>": "InvalidArgument",
        INDEX + "<Snapshot>other</Snapshot>": "NoSuchSnapshot",
        ELSEWHERE.replace("a.test", "https://a.test"): "InvalidRequest",
        ELSEWHERE.replace("a.test", "a\nb"): "InvalidRequest",
        rules(""): "InvalidRequest",
        rules(HTTPS, count=51): "InvalidRequest",
        rules(HTTPS, "<Condition/>"): "InvalidRequest",
        rules(HTTPS, ON_ERROR.format(200)): "InvalidRequest",
        rules("<Protocol>ftp</Protocol>"): "InvalidRequest",
        rules("<HttpRedirectCode>300</HttpRedirectCode>"): "InvalidRequest",
        rules("<ReplaceKeyWith/><ReplaceKeyPrefixWith/>"): "InvalidRequest",
    }.items():
        assert put(past, content).code == code, content
    assert shown(past) == INDEX + PIN


def test_plain_put_keeps_the_pin_and_its_snapshot(past):
    for content, expected in (
        (INDEX + FALLBACK + PIN, INDEX + FALLBACK + PIN),
        (INDEX, INDEX + FALLBACK + PIN),
        (INDEX + "<FallbackDocument/>", INDEX + PIN),
        (ELSEWHERE, ELSEWHERE + PIN),
    ):
        assert put(past, content).status == 200
        assert shown(past) == expected
        assert past.ask(DELETE_SNAPSHOT).code == "SnapshotInUse"
    put(past, INDEX + "<Snapshot/>")
    assert shown(past) == INDEX
    assert past.ask(DELETE_SNAPSHOT).status == 204


def test_site_that_is_off_does_not_take_a_namesake(past):
    off = INDEX + PIN + "<SnapshotMissing>true</SnapshotMissing>"
    for content in (off, INDEX):
        assert put(past, content).status == 200
        assert shown(past) == off
    assert past.ask(DELETE_SNAPSHOT).status == 204


@pytest.mark.parametrize("partial", ["sos:ReadSnapshot", "s3:PutBucketPolicy"])
def test_changing_the_pin_needs_both_rights(past, ids, partial):
    editor = ids.user(allow(["s3:*BucketWebsite", partial]))
    deployer = ids.user(allow(["s3:*BucketWebsite", "sos:ReadSnapshot", "s3:PutBucketPolicy"]))
    assert put(past, INDEX + PIN, editor).status == 403
    assert put(past, INDEX + PIN, deployer).status == 200
    assert put(past, INDEX, editor).status == 200
    assert put(past, INDEX + "<Snapshot/>", editor).status == 403
    assert past.ask("DELETE /BUCKET?website", editor).status == 403
    assert shown(past) == INDEX + PIN
    assert past.ask("DELETE /BUCKET?website", deployer).status == 204
    assert put(past, INDEX, editor).status == 200
    assert past.ask("DELETE /BUCKET?website", ids.user(allow(["s3:Put*"]))).status == 403
    assert past.ask("DELETE /BUCKET?website", editor).status == 204


def test_only_its_full_name_grants_a_deployment(past, ids):
    def deploy(*statements):
        return past.ask("POST /BUCKET?sos-deploy&snapshot=s", ids.user(*statements)).code

    named = allow("sos:DeployWebsite")
    assert deploy(named) == "InvalidRequest"  # The bucket has no public website.
    assert deploy(allow(["*", "s3:*", "sos:*", "sos:De*"])) == "AccessDenied"
    for action in ("s3:*", "s3:PutBucketWebsite"):
        assert deploy(named, allow(action) | {"Effect": "Deny"}) == "AccessDenied"
