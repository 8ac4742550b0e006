"""A target refuses invalid messages from its source, reports them, and keeps its copy."""

import hashlib
import threading
from contextlib import suppress
from copy import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from urllib.parse import parse_qs, urlsplit

import pytest

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting, StoredHeaders, Versioning
from sos.service.ingest.messages import NewVersion, encode
from sos.service.mirror.messages import (
    CONTENT_TYPE,
    Buckets,
    Description,
    Entry,
    FailoverFacts,
    Page,
    Round,
)
from tests.support.cluster.mirrors import listing
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import post, s3_client
from tests.support.samples.mirrors import FEW_ACTIONS


def entry(key, data=b"x", **changes):
    etag, origin = hashlib.md5(b"x").hexdigest(), key.encode().ljust(16)[:16]
    version = NewVersion(
        key=key, origin=origin, follows=None, modified_ms=1, is_null=True, size_bytes=1, etag=etag
    )
    return Entry(key=key, version=replace(version, **changes), data=data)


def page(*entries, cursor=None):
    return encode(Page(entries=entries, cursor=cursor))


def description(**fields):
    facts = {"failover": encode(FailoverFacts())}
    protection = BucketProtection(bucket="bucket", **facts | fields)
    return Description(protection=protection.pack(), users=None, omitted=())


FIRST = Round(
    lineage="l",
    snapshot=5,
    time_ms=1,
    changes=None,
    versioning=Versioning.NEVER,
    settings=(),
    revision="r",
    description=description(),
)
BAD_POLICY = description(settings=((BucketSetting.POLICY.value, b"{"),))
LISTINGS = count(1)
OLDER = "the source runs a release before 0.9.0: upgrade all of its nodes"
BAD_HEADERS = StoredHeaders(content_type="a\r\nb: c")
# For each bucket: the changes to its second round, that round's page, and the expected error.
CASES = {
    "garbage": ({}, b"\xc1", "invalid message"),
    "unordered": ({}, page(entry("b"), entry("a")), "invalid page"),
    "endless": ({}, page(cursor="a"), "invalid page"),
    "long-key": ({}, page(entry("k" * 1025)), "invalid page"),
    "public": ({}, page(entry("a", acl="public-read")), "invalid record"),
    "header": ({}, page(entry("\x1b", headers=BAD_HEADERS)), 'cannot copy "\\x1b"'),
    "wrong-body": ({}, page(entry("a", b"y")), "ETag"),
    "long-body": ({}, page(entry("a", None)), "too long"),
    "policy": ({"description": BAD_POLICY}, page(), "invalid round"),
    "future": ({"time_ms": 2**62}, page(), "invalid round"),
    "rewound": ({"snapshot": 4}, page(), "restored to the past"),
    "replaced": ({"lineage": "other"}, page(), "replaced"),
    "release-6": ({"revision": "", "description": None}, page(), OLDER),
    "release-7": ({"description": description(failover=b"")}, page(), OLDER),
    "release-8": (
        {"description": description(failover=encode(FailoverFacts(rights=FEW_ACTIONS)))},
        page(),
        OLDER,
    ),
}


class Source(BaseHTTPRequestHandler):
    def answer(self):
        url = urlsplit(self.path)
        bucket, query = url.path[1:], parse_qs(url.query)
        is_older = "OLDER" in self.headers["Authorization"]
        if not bucket:
            body = encode(Buckets(cluster="c", names=(*CASES, "labels", "Not a/name"), skipped=()))
        elif "x-describe" in query and not is_older:
            body = encode(replace(FIRST, snapshot=0))
        elif bucket == "labels":
            body = self.answer_for_labels(query)
        elif self.command == "POST":
            changes = {"snapshot": 6} | CASES[bucket][0] if "base" in query else {}
            body = encode(replace(FIRST, **changes))
        else:
            body = page(entry("kept")) if query["snapshot"] == ["5"] else CASES[bucket][1]
        with suppress(OSError):
            self.send_response_only(200)
            self.send_header("Content-Type", CONTENT_TYPE)
            self.end_headers()
            self.wfile.write(body)

    def answer_for_labels(self, query):
        """The first round lacks the labels. The snapshot stays, but its second listing differs."""
        if self.command == "POST":
            omitted = () if "base" in query else ("kms_labels",)
            return encode(replace(FIRST, description=replace(description(), omitted=omitted)))
        return page(entry(f"listing-{next(LISTINGS)}"))

    do_GET = do_POST = answer


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), Source) as source,
        Cluster(tmp_path_factory.mktemp("target"), count=1) as cluster,
    ):
        threading.Thread(target=source.serve_forever, daemon=True).start()
        cluster.start()
        url = f"http://127.0.0.1:{source.server_port}"
        post(
            cluster.nodes[0], "/mirrors", bucket="*", url=url, access_key="KEY", secret_key="s" * 20
        )
        yield cluster
        source.shutdown()


@pytest.mark.parametrize("bucket", CASES)
def test_an_invalid_round_changes_nothing(target, bucket):
    (node,) = target.nodes

    def is_reported():
        errors = {row["bucket"]: row["error"] for row in (node.status() or {}).get("mirrors", [])}
        return CASES[bucket][2] in (errors.get(bucket) or "")

    target.wait(is_reported, "the status shows the error", deadline_s=60)
    assert list(listing(s3_client(node), bucket)) == ["kept"]
    assert "Traceback" not in node.log_path.read_text()


def test_a_source_that_takes_a_snapshot_for_a_description_is_refused_as_older(target):
    key = {"access_key": "OLDER", "secret_key": "s" * 20}
    response = post(target.nodes[0], "/mirrors/set", bucket="garbage", **key)
    assert response.status == 409
    assert response.message.startswith(OLDER)


def test_a_stored_state_without_kms_labels_is_compared_again_in_full(target):
    s3 = s3_client(target.nodes[0])
    target.wait(
        lambda: list(listing(s3, "labels")) == ["listing-2"], "all keys are compared", deadline_s=60
    )
