"""What a signed-in user can do through the console's HTTP API, on a real node."""

import gzip
import http.client
import io
import json
import os
import urllib.request
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from email.header import decode_header, make_header
from urllib.parse import quote

import pytest

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.console_client import ConsoleClient, s3_path

MIB = 1024 * 1024
PNG = b"\x89PNG\r\n\x1a\n" + bytes(64)
SCRIPT = b"<html><script>alert(1)</script></html>"
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("console"), count=1) as running:
        running.start()
        yield running
        assert ".bug" not in running.nodes[0].log_path.read_text()


@pytest.fixture(scope="module")
def root(cluster):
    client = ConsoleClient(cluster.nodes[0]).sign_in()
    assert client.s3("PUT", "files").status == 200
    return client


def sign_in_with_new_key(root, **limits):
    return ConsoleClient(root.node).sign_in(**root.new_key(**limits))


def start_upload(client, key):
    (upload_id,) = client.s3("POST", "files", key, "uploads").texts("UploadId")
    part = client.s3("PUT", "files", key, f"partNumber=1&uploadId={upload_id}", body=bytes(MIB))
    assert part.status == 200
    return upload_id, part.headers["ETag"]


def open_uploads(root):
    return root.s3("GET", "files", query="uploads").texts("UploadId")


def test_session_describes_the_login(root):
    session = root.api("GET", "session").json
    assert session["access_key"] == ROOT_ACCESS_KEY
    assert (session["is_root"], session["is_demo"], session["node"]) == (True, False, "n1")


@pytest.mark.parametrize("key", ["..", ".", "a/../b", "a//b", "/a", "ü +%2F?#&=.txt", "dir/"])
def test_key_arrives_unchanged(root, key):
    assert root.s3("PUT", "files", key, body=key.encode()).status == 200
    assert root.s3("GET", "files", key).body == key.encode()
    listing = root.s3("GET", "files", query=f"list-type=2&prefix={quote(key, safe='')}")
    assert key.replace("&", "&amp;") in listing.texts("Key")


@pytest.mark.parametrize("size", [0, 100, 9 * MIB])
def test_object_round_trip(root, size):
    data = os.urandom(size)
    assert root.s3("PUT", "files", "data.bin", body=data).status == 200
    assert root.s3("HEAD", "files", "data.bin").headers["Content-Length"] == str(size)
    assert root.s3("GET", "files", "data.bin").body == data
    if size:
        part = root.s3("GET", "files", "data.bin", headers={"Range": "bytes=3-9"})
        assert (part.status, part.body) == (206, data[3:10])


def test_stored_headers_reach_the_page_without_taking_effect(root):
    body = gzip.compress(b"text")
    headers = {
        "Content-Encoding": "gzip",
        "Content-Disposition": "inline",
        "Cache-Control": "max-age=999",
        "x-amz-meta-city": "=?UTF-8?B?S8O2bG4=?=",
    }
    assert root.s3("PUT", "files", "a/ö.gz", body=body, headers=headers).status == 200
    reply = root.s3("GET", "files", "a/ö.gz")
    assert reply.body == body
    assert "Content-Encoding" not in reply.headers
    assert reply.headers["Cache-Control"] == "no-store"
    assert reply.headers["Content-Disposition"] == "attachment; filename*=UTF-8''%C3%B6.gz"
    assert reply.headers["x-sos-stored-content-encoding"] == "gzip"
    assert str(make_header(decode_header(reply.headers["x-amz-meta-city"]))) == "Köln"


def test_batch_delete_needs_no_checksum_from_the_page(root):
    root.s3("PUT", "files", "doomed", body=b"x")
    body = b"<Delete><Object><Key>doomed</Key></Object></Delete>"
    assert root.s3("POST", "files", query="delete", body=body).texts("Key") == ["doomed"]
    assert root.s3("HEAD", "files", "doomed").status == 404


@pytest.mark.parametrize("content_type", ["text/html", "image/svg+xml", "application/xhtml+xml"])
def test_stored_markup_is_always_a_sandboxed_attachment(root, content_type):
    root.s3("PUT", "files", "page", body=SCRIPT, headers={"Content-Type": content_type})
    override = "response-content-disposition=inline&response-content-type=text%2Fhtml"
    replies = [root.s3("GET", "files", "page", query) for query in ("", override)]
    preview = root.api("GET", "preview?bucket=files&key=page")
    assert preview.status == (200 if content_type == "image/svg+xml" else 415)
    for reply in [*replies, preview] if preview.status == 200 else replies:
        (disposition,) = reply.headers.get_all("Content-Disposition")
        assert disposition.startswith("attachment")
        assert reply.headers["Content-Security-Policy"].startswith("sandbox;")
        assert reply.headers["X-Content-Type-Options"] == "nosniff"


@pytest.mark.parametrize(("body", "shown"), [(PNG, "image/png"), (b"%PDF-1", "application/pdf")])
def test_preview_type_follows_the_content(root, body, shown):
    root.s3("PUT", "files", "x.html", body=body, headers={"Content-Type": "text/html"})
    reply = root.api("GET", "preview?bucket=files&key=x.html")
    assert (reply.headers["Content-Type"], reply.body) == (shown, body)
    assert reply.headers["Content-Disposition"].startswith("inline")


@pytest.mark.parametrize("key", ["shared/ü +.txt", "shared/../up"])
def test_shared_link_needs_no_login(root, key):
    root.s3("PUT", "files", key, body=b"shared")
    url = root.api("POST", "presign", {"bucket": "files", "key": key, "expires_s": 60}).json["url"]
    assert url.startswith(f"{root.node.endpoint}/files/")
    assert "/../" not in url
    with DIRECT.open(url) as response:
        assert response.read() == b"shared"


@pytest.mark.parametrize(
    ("method", "route", "document", "status"),
    [
        ("POST", "presign", {"bucket": "files", "key": "missing", "expires_s": 60}, 404),
        ("POST", "presign", {"bucket": "files", "key": "a", "expires_s": 604_801}, 400),
        ("POST", "presign", {"bucket": "files", "key": "\ud800", "expires_s": 1}, 400),
        ("POST", "public", {"bucket": "missing", "is_public": True}, 404),
        ("POST", "admin", {"method": "GET", "path": "/keys\n"}, 400),
        ("POST", "admin", [], 400),
        ("POST", "admin", {"method": "GET", "path": "/keys", "body": {"x": "x" * 70_000}}, 413),
        ("POST", "demo", {"action": "kill", "node": "n1"}, 404),
        ("DELETE", "s3?bucket=files&key=", None, 400),
        ("GET", "s3?key=a", None, 400),
        ("GET", "s3?bucket=files&query=prefix%3D%25ff", None, 400),
        ("GET", "preview?bucket=files", None, 400),
        ("GET", "preview?bucket=files&key=missing", None, 404),
        ("GET", "admin", None, 405),
        ("GET", "unknown", None, 404),
    ],
)
def test_bad_input_gets_a_message(root, method, route, document, status):
    reply = root.api(method, route, document)
    assert reply.status == status
    assert reply.json["error"]


def test_limited_key_can_do_only_what_s3_allows(root):
    for bucket in ("limited", "other"):
        root.s3("PUT", bucket)
        root.s3("PUT", bucket, "in/a", body=b"abc")
    user = sign_in_with_new_key(root, access="read", buckets=["limited"], prefixes=["in/"])
    session = user.api("GET", "session").json
    assert not session["is_root"]
    assert (session["buckets"], session["prefixes"]) == (["limited"], ["in/"])
    assert user.s3("GET", "limited", "in/a").body == b"abc"
    assert user.s3("GET", "other", "in/a").status == 403
    refused = user.s3("PUT", "limited", "in/b", body=bytes(9 * MIB))
    assert (refused.status, refused.texts("Code")) == (403, ["AccessDenied"])
    assert user.admin("GET", "/keys").status == 403
    assert user.api("POST", "public", {"bucket": "limited", "is_public": True}).status == 403
    link = {"bucket": "other", "key": "in/a", "expires_s": 60}
    assert user.api("POST", "presign", link).status == 403
    (row,) = user.api("GET", "buckets").json["buckets"]
    assert (row["name"], "objects" in row) == ("limited", False)
    (row,) = sign_in_with_new_key(root, buckets=["limited"]).api("GET", "buckets").json["buckets"]
    assert (row["objects"], row["bytes"]) == (1, 3)


def test_only_root_lists_the_buckets_of_every_account(root):
    assert root.admin("POST", "/accounts", {"name": "team"}).status == 200
    user = sign_in_with_new_key(root, account="team")
    user.s3("PUT", "of-team")
    assert [row["name"] for row in user.api("GET", "buckets").json["buckets"]] == ["of-team"]
    assert user.api("GET", "buckets?name=files").json["buckets"] == []
    accounts = {row["name"]: row["account"] for row in root.api("GET", "buckets").json["buckets"]}
    assert (accounts["of-team"], accounts["files"]) == ("team", "root")


def test_public_and_private_preserve_other_statements(root):
    root.s3("PUT", "site")
    root.s3("PUT", "site", "www/a", body=b"a")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
    policy = {"Version": "2012-10-17", "Statement": [{**deny, "Resource": "arn:aws:s3:::site/x"}]}
    assert root.s3("PUT", "site", query="policy", body=json.dumps(policy)).status < 300
    block = root.s3("GET", "site", query="publicAccessBlock").body
    wanted = {"bucket": "site", "is_public": True, "prefix": "www/"}
    assert root.api("POST", "public", wanted).status == 200
    with DIRECT.open(f"{root.node.endpoint}/site/www/a") as response:
        assert response.read() == b"a"
    assert root.api("GET", "buckets?name=site").json["buckets"][0]["is_public"]
    assert root.api("POST", "public", {"bucket": "site", "is_public": False}).status == 200
    assert root.s3("GET", "site", query="policy").json == policy
    assert root.s3("GET", "site", query="publicAccessBlock").body == block


def test_publishing_never_overwrites_a_concurrent_change(root):
    root.s3("PUT", "raced")
    s3 = s3_client(root.node)
    # A policy that names a user is stored in another form than the console reads.
    user = root.iam("CreateUser", UserName="named")["User"]
    deny = {"Effect": "Deny", "Principal": {"AWS": user["Arn"]}, "Action": "s3:PutObject"}
    with ThreadPoolExecutor(1) as pool:
        for number in range(30):
            wanted = {"bucket": "raced", "is_public": number % 3 < 2}
            statement = {**deny, "Resource": f"arn:aws:s3:::raced/{number}"}
            publishing = pool.submit(root.api, "POST", "public", wanted)
            s3.put_bucket_policy(Bucket="raced", Policy=json.dumps({"Statement": [statement]}))
            assert publishing.result().status == 200
            assert statement in root.s3("GET", "raced", query="policy").json["Statement"]


@pytest.mark.parametrize("action", ["PutBucketPolicy", "PutBucketPublicAccessBlock"])
def test_publishing_without_an_s3_permission_changes_nothing(root, action):
    name = action.lower()
    root.s3("PUT", name)
    deny = {"Effect": "Deny", "Action": f"s3:{action}", "Resource": "*"}
    allow = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    user = ConsoleClient(root.node).sign_in(**root.new_user(name, allow, deny))
    block = root.s3("GET", name, query="publicAccessBlock").body

    assert user.api("POST", "public", {"bucket": name, "is_public": True}).status == 403

    assert root.s3("GET", name, query="policy").status == 404
    assert root.s3("GET", name, query="publicAccessBlock").body == block


def test_interrupted_upload_stores_nothing(cluster, root):
    root.s3("PUT", "files", "cut", body=b"old")
    with closing(root.connect()) as connection:
        headers = root.headers | {"Content-Length": str(8 * MIB)}
        connection.request("PUT", s3_path("files", "cut"), bytes(4 * MIB), headers)

    def is_logged():
        lines = root.node.log_path.read_text().splitlines()
        return sum('"key": "cut"' in line for line in lines) == 2

    cluster.wait(is_logged, "the gateway ends the upload", deadline_s=15)
    assert root.s3("GET", "files", "cut").body == b"old"


def test_sign_out_aborts_only_the_unfinished_uploads_of_that_session(cluster, root):
    user = ConsoleClient(root.node).sign_in()
    kept, _ = start_upload(root, "kept")
    abandoned, _ = start_upload(user, "abandoned")
    finished, etag = start_upload(user, "finished")
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    assert user.s3("POST", "files", "finished", f"uploadId={finished}", body=body).status == 200
    assert user.api("DELETE", "session").status == 200
    cluster.wait(lambda: abandoned not in open_uploads(root), "the upload is aborted")
    assert kept in open_uploads(root)
    assert root.s3("HEAD", "files", "finished").status == 200


def test_upload_of_a_revoked_key_is_aborted(cluster, root):
    key = root.new_key()
    user = ConsoleClient(root.node).sign_in(**key)
    upload_id, _ = start_upload(user, "revoked")
    root.admin("POST", "/keys/revoke", {"access_key": key["access_key"]})
    query = f"partNumber=2&uploadId={upload_id}"
    assert user.s3("PUT", "files", "revoked", query, body=bytes(MIB)).status == 401
    cluster.wait(lambda: upload_id not in open_uploads(root), "the upload is aborted")


def test_cluster_page_shows_status_traffic_and_findings(cluster, root):
    def busy_point():
        root.s3("GET", "files", query="list-type=2")
        usage = root.api("GET", "usage").json
        return usage["totals"] if any(usage["requests_per_s"]) else None

    point = cluster.wait(busy_point, "the traffic shows requests")
    assert 0 < point["p50_ms"] <= point["p99_ms"]
    overview = root.api("GET", "cluster").json
    assert [row["name"] for row in overview["status"]["members"]] == ["n1"]
    assert "nodes" in overview["scrub"]
    assert isinstance(root.api("GET", "doctor").json["findings"], list)


def test_key_checks_are_not_logged_and_users_cannot_hide_requests(cluster, root):
    key = root.new_key()
    user = ConsoleClient(root.node).sign_in(**key)
    user.api("GET", "cluster")
    user.s3("HEAD", "files", headers={"x-sos-uncounted": "1"})

    def operations():
        lines = root.node.log_path.read_text().splitlines()
        done = [line for line in lines if "s3.request.done" in line and key["access_key"] in line]
        return [json.loads(line)["operation"] for line in done]

    assert cluster.wait(operations, "the request is logged") == ["HeadBucket"]


def test_upload_that_a_restart_interrupts_is_aborted(tmp_path):
    with Cluster(tmp_path, count=1) as single:
        single.start()
        (node,) = single.nodes
        before = ConsoleClient(node).sign_in()
        before.s3("PUT", "files")
        start_upload(before, "interrupted")
        assert single.stop_node(node) == 0
        single.start()
        assert before.api("GET", "session").status == 401
        after = ConsoleClient(node).sign_in()
        single.wait(lambda: not open_uploads(after), "the upload is aborted")
        single.wait(lambda: not (node.data / "console-uploads").exists(), "the list is removed")


def test_root_sees_the_diagnosis_without_a_majority(tmp_path):
    with Cluster(tmp_path, count=2) as pair:
        pair.start()
        pair.nodes[1].kill()
        client = ConsoleClient(pair.nodes[0]).sign_in()

        def broken():
            findings = client.api("GET", "doctor").json["findings"]
            return [finding for finding in findings if finding["severity"] == "broken"]

        assert all(finding["advice"] for finding in pair.wait(broken, "the doctor reports it"))
        assert client.api("GET", "session").json["is_root"]
        assert client.api("GET", "cluster").status == 200


def test_console_needs_neither_the_root_keys_file_nor_the_root_key(tmp_path):
    with Cluster(tmp_path, count=1) as single:
        single.start()
        (node,) = single.nodes
        (node.data / "root-keys").unlink()
        root = ConsoleClient(node).sign_in()
        assert root.api("GET", "session").json["is_root"]
        root.admin("POST", "/accounts", {"name": "team"})
        root.admin("POST", "/buckets", {"name": "files", "account": "team"})
        key = root.new_key(account="team", buckets=["files"])
        user = ConsoleClient(node).sign_in(**key)
        start_upload(user, "revoked")
        assert user.api("GET", "session").json["buckets"] == ["files"]
        assert user.api("GET", "buckets").json["buckets"][0]["uploads"] == 1
        log = node.log_path.read_text()
        assert "key.list" not in log
        assert "bucket.list" not in log
        root.admin("POST", "/keys/revoke", {"access_key": key["access_key"]})
        assert user.api("GET", "session").status == 401
        single.wait(
            lambda: not root.api("GET", "buckets").json["buckets"][0]["uploads"],
            "the upload is aborted",
        )


def test_zip_belongs_to_one_login_and_is_sent_once(root):
    for key, body in {"zip/": b"", "zip/a+b ü": b"1", "zip/d/": b"", "zipper": b"2"}.items():
        root.s3("PUT", "files", key, body=body)
    selection = {"bucket": "files", "folder": "zip/", "prefixes": [""]}
    route = "zip?id=" + root.api("POST", "zip", selection).json["id"]
    assert sign_in_with_new_key(root).api("GET", route).status == 404
    with zipfile.ZipFile(io.BytesIO(root.api("GET", route).body)) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == {
            "a+b ü": b"1",
            "d/": b"",
        }
    assert root.api("GET", route).status == 410


def test_zip_with_a_denied_object_has_no_end(root):
    for key in ("mine/a", "theirs"):
        root.s3("PUT", "files", key, body=b"1")
    user = sign_in_with_new_key(root, access="read", buckets=["files"], prefixes=["mine/"])
    selection = {"bucket": "files", "keys": ["mine/a", "theirs"]}
    query = "?id=" + user.api("POST", "zip", selection).json["id"]
    with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
        user.api("GET", "zip" + query)
    progress = user.api("GET", "zip/progress" + query).json
    assert (progress["state"], progress["objects"]) == ("failed", 1)
    assert progress["error"].startswith("theirs could not be read")


def test_zip_downloads_are_validated_limited_and_cancelled(root):
    user = sign_in_with_new_key(root)
    for keys in ([], [""], [1]):
        assert user.api("POST", "zip", {"bucket": "files", "keys": keys}).status == 400
    selection = {"bucket": "files", "keys": ["a"]}
    replies = [user.api("POST", "zip", selection) for _ in range(4)]
    assert [reply.status for reply in replies] == [200, 200, 200, 429]
    user.api("DELETE", "zip?id=" + replies[0].json["id"])
    assert user.api("POST", "zip", selection).status == 200
