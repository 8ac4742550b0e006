"""A target refuses invalid messages from its source, reports them, and keeps its copy."""

import hashlib
import threading
from contextlib import suppress
from copy import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest

from sos.catalog.schema.model import BucketSetting, StoredHeaders, Versioning
from sos.service.ingest.messages import NewVersion, Setting, encode
from sos.service.mirror.messages import CONTENT_TYPE, Buckets, Entry, Page, Round
from tests.support.cluster.mirrors import listing
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import post, s3_client


def entry(key, data=b"x", **changes):
    etag, origin = hashlib.md5(b"x").hexdigest(), key.encode().ljust(16)[:16]
    version = NewVersion(
        key=key, origin=origin, follows=None, modified_ms=1, is_null=True, size_bytes=1, etag=etag
    )
    return Entry(key=key, version=replace(version, **changes), data=data)


def page(*entries, cursor=None):
    return encode(Page(entries=entries, cursor=cursor))


FIRST = Round(
    lineage="l",
    snapshot=5,
    time_ms=1,
    changes=None,
    versioning=Versioning.NEVER,
    settings=(),
)
BAD_POLICY = Setting(setting=BucketSetting.POLICY, document=b"{", is_stored=True)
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
    "policy": ({"settings": (BAD_POLICY,)}, page(), "invalid round"),
    "future": ({"time_ms": 2**62}, page(), "invalid round"),
    "rewound": ({"snapshot": 4}, page(), "restored to the past"),
    "replaced": ({"lineage": "other"}, page(), "replaced"),
}


class Source(BaseHTTPRequestHandler):
    def answer(self):
        url = urlsplit(self.path)
        bucket, query = url.path[1:], parse_qs(url.query)
        if not bucket:
            body = encode(Buckets(cluster="c", names=(*CASES, "Not a/name")))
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
