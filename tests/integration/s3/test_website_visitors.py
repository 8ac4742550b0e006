"""What a visitor gets from the website port."""

import json
import secrets
import time
import uuid
from contextlib import closing
from email.utils import formatdate
from http.client import HTTPConnection

import pytest

from tests.support.cluster import shell
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.operator import error_code, s3_client
from tests.support.s3.raw_client import Credentials, RawClient

ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)


class Site:
    def __init__(self, node, port, name=""):
        self.node, self.port, self.s3 = node, port, s3_client(node)
        self.name = name or f"site-{uuid.uuid4().hex[:8]}"
        self.s3.create_bucket(Bucket=self.name)
        self.s3.delete_public_access_block(Bucket=self.name)
        for key in ("index.html", "news/index.html", "404.html"):
            self.put(key, key)
        self.configure(ErrorDocument={"Key": "404.html"})
        self.allow("*")

    def put(self, key, body, **more):
        self.s3.put_object(Bucket=self.name, Key=key, Body=body, **more)

    def configure(self, **more):
        site = {"IndexDocument": {"Suffix": "index.html"}, **more}
        self.s3.put_bucket_website(Bucket=self.name, WebsiteConfiguration=site)

    def allow(self, keys):
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        allow["Resource"] = f"arn:aws:s3:::{self.name}/{keys}"
        policy = {"Version": "2012-10-17", "Statement": [allow]}
        self.s3.put_bucket_policy(Bucket=self.name, Policy=json.dumps(policy))

    def sos(self, command, arguments):
        done = shell.run(
            f"{command} {self.name} {arguments} --admin 127.0.0.1:{self.node.admin_port}",
            default_port=0,
            SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY,
            AWS_ACCESS_KEY_ID=ROOT_ACCESS_KEY,
            AWS_SECRET_ACCESS_KEY=ROOT_SECRET_KEY,
        )
        assert done.code == 0, done

    def get(self, path="/", method="GET", **given):
        """Return the status and the body, and keep the response's headers."""
        headers = {name.replace("_", "-"): text for name, text in given.items()}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request(method, path, headers={"host": f"{self.name}.localhost"} | headers)
            reply = connection.getresponse()
            self.headers = reply.headers
            self.reason = reply.reason
            return reply.status, reply.read().decode()

    def redirect(self, path):
        status, _ = self.get(path)
        assert self.headers["Cache-Control"] == "no-cache"
        return status, self.headers["Location"]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("visitors"), count=1) as cluster:
        (node,) = cluster.nodes
        (port,) = free_ports(1, beside=[node.node_port, node.s3_port, node.admin_port])
        node.flags += ["--website", f"127.0.0.1:{port}", "--website-domain", "localhost"]
        node.flags += ["--trusted-proxies", "127.0.0.1"]  # For SSE-C without certificates.
        node.environment = {"SOS_MASTER_KEY": secrets.token_hex(32)}
        cluster.start()
        yield node, port


@pytest.fixture
def site(server):
    return Site(*server)


def test_each_document_needs_permission(site):
    """P42: also index, error and fallback documents."""
    assert site.get() == (200, "index.html")
    assert site.redirect("/news") == (302, "/news/")
    assert site.redirect("/news?q=a%20b") == (302, "/news/?q=a%20b")
    assert site.get("/no", range="bytes=0-1", if_none_match="*") == (404, "404.html")
    assert site.get("/" + "x" * 1020) == (404, "404.html")
    site.sos("bucket website", "--fallback index.html")
    assert site.get("/a/route") == (200, "index.html")
    site.allow("news/*")
    status, page = site.get("/news/<b>")
    assert status == 404
    assert "news/&lt;b&gt;" in page
    site.s3.delete_bucket_policy(Bucket=site.name)
    for path in ("/", "/news", "/no"):
        assert "AccessDenied" in site.get(path)[1]


def test_encrypted_pages(site):
    def as_https(request, **_):
        request.headers.update({"X-Forwarded-Proto": "https", "X-Forwarded-For": "127.0.0.1"})

    for body in ("small", "abc" * 500_000):
        site.put("page", body, ServerSideEncryption="AES256")
        assert site.get("/page") == (200, body)
    site.s3.meta.events.register("before-send.s3.PutObject", as_https)
    customer_key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    site.put("page", "secret", **customer_key)
    assert site.get("/page") == (403, "404.html")
    site.put("404.html", "secret", **customer_key)
    assert site.get("/no")[0] == 404


def test_kms_object_is_not_public(site):
    site.put("index.html", "secret", ServerSideEncryption="aws:kms")
    assert site.get("/") == (403, "404.html")
    with RawClient("127.0.0.1", site.node.s3_port, ROOT) as client:
        status = client.request("GET", f"/{site.name}", query=[("website", ""), ("x-status", "")])
    report = json.loads(status.body)
    assert (report["is_public"], report["problems"][0]["code"]) == (False, "kms_key")


def test_ranges_conditions_and_cors(site):
    site.put("big", "abc" * 500_000, CacheControl="max-age=60")
    assert site.get("/big", range="bytes=1-3") == (206, "bca")
    assert site.get("/big", "HEAD") == (200, "")
    assert site.headers["Content-Length"] == "1500000"
    assert site.get("/big", if_none_match=site.headers["ETag"])[0] == 304
    assert site.get("/big", if_modified_since=site.headers["Last-Modified"])[0] == 304
    assert site.headers.get_all("Cache-Control") == ["max-age=60"]
    rules = [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]
    site.s3.put_bucket_cors(Bucket=site.name, CORSConfiguration={"CORSRules": rules})
    for method in ("GET", "OPTIONS"):
        site.get("/", method, origin="http://a.test", access_control_request_method="GET")
        assert site.headers["Access-Control-Allow-Origin"] == "*"


def test_s3_requests_have_no_effect(site):
    for query in ("list-type=2", "versionId=1", "policy", "X-Amz-Signature=1", "a=%"):
        reply = site.get(f"/?{query}", authorization="AWS a:b", x_amz_expected_bucket_owner="1")
        assert reply == (200, "index.html")
    assert site.get("/index.html", "DELETE")[0] == 405
    assert site.get("/_sos/ready") == (404, "404.html")


def test_host_names_the_bucket(server):
    site = Site(*server, "www.a.test")
    assert site.get(host="WWW.a.test.:80")[0] == 200
    for host in ("www.a.test:1@b.test", "", "x" * 250, "[::1]"):
        assert site.get(host=host)[0] == 404
    assert Site(*server, "localhost").get(host="localhost")[0] == 404


def test_console_refuses_the_host_of_a_site(site):
    site.port = site.node.admin_port
    assert site.get("/console/", host="localhost")[0] == 200
    status, text = site.get("/console/api/session")
    assert status == 403
    assert "--website-domain" in text


def test_only_the_owner_chooses_a_redirects_host(site):
    strip = {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": ""}}
    away = {"HostName": "a.test", "ReplaceKeyPrefixWith": "#!/", "HttpRedirectCode": "307"}
    missing = {"Condition": {"HttpErrorCodeReturnedEquals": "404"}, "Redirect": away}
    site.configure(RoutingRules=[strip, missing])
    site.put("/b.test/index.html", "")
    assert site.redirect("//b.test") == (302, "/%2Fb.test/")
    assert site.redirect("/old//b.test") == (301, "/%2Fb.test")
    assert site.redirect("/old/\\b.test%0d%0a") == (301, "/%5Cb.test%0D%0A")
    assert site.redirect("/no") == (307, "http://a.test/#!/no")
    site.sos("bucket website", "--redirect-all https://a.test")
    assert site.redirect("/@b.test?q=1") == (301, "https://a.test/@b.test?q=1")


@pytest.mark.parametrize(
    ("redirect", "location"),
    [
        ({"ReplaceKeyWith": "/"}, "/?q=1"),
        ({"ReplaceKeyPrefixWith": "/d"}, "/d/page?q=1"),
        ({"ReplaceKeyPrefixWith": ""}, "/page?q=1"),
        ({"ReplaceKeyWith": "/d", "HostName": "a.test"}, "http://a.test/d?q=1"),
        ({"ReplaceKeyWith": "d/#top"}, "/d/?q=1#top"),
        ({"ReplaceKeyPrefixWith": "#!"}, "/#!/page?q=1"),
    ],
)
def test_rule_with_a_slash_or_a_fragment(site, redirect, location):
    site.configure(RoutingRules=[{"Condition": {"KeyPrefixEquals": "v1"}, "Redirect": redirect}])
    assert site.redirect("/v1/page?q=1") == (301, location)
    assert site.reason == "Moved Permanently"


def test_documents_typed_with_a_leading_slash(site):
    site.configure(ErrorDocument={"Key": "/404.html"})
    assert site.get("/no") == (404, "404.html")
    site.put("/404.html", "exact")
    assert site.get("/no") == (404, "exact")
    site.sos("bucket website", "--index /index.html --fallback /news/index.html")
    assert site.get() == (200, "index.html")
    assert site.get("/no") == (200, "news/index.html")


def test_object_redirects_a_visitor_who_may_read_it(site):
    site.put("old/index.html", "", WebsiteRedirectLocation="/ä b%20#c", IfNoneMatch="*")
    site.put("404.html", "lost", WebsiteRedirectLocation="/no")
    assert site.redirect("/old/") == (301, "/%C3%A4%20b%20#c")
    assert site.get("/no") == (404, "lost")
    site.allow("news/*")
    assert site.get("/old/")[0] == 403
    assert "%C3" not in str(site.headers)
    for location in ("page", "ftp://a.test", "/" + "x" * 2048):
        code = error_code(site.put, key="bad", body="", WebsiteRedirectLocation=location)
        assert code == "InvalidRedirectLocation"


def test_rename_keeps_a_redirect_and_a_copy_names_its_own(site):
    site.put("a", "body", WebsiteRedirectLocation="/one", StorageClass="STANDARD_IA")
    site.s3.rename_object(Bucket=site.name, Key="b", RenameSource=f"{site.name}/a")
    assert site.redirect("/b") == (301, "/one")
    (listed,) = site.s3.list_objects_v2(Bucket=site.name, Prefix="b")["Contents"]
    assert listed["StorageClass"] == "STANDARD_IA"
    copy = {"Bucket": site.name, "CopySource": f"{site.name}/b"}
    site.s3.copy_object(**copy, Key="c")
    assert site.get("/c") == (200, "body")
    for mode in ("COPY", "REPLACE"):
        site.s3.copy_object(
            **copy, Key="b", MetadataDirective=mode, WebsiteRedirectLocation=f"/{mode}"
        )
        assert site.redirect("/b") == (301, f"/{mode}")


def test_no_cached_copy_survives_an_undo(site):
    """P42: visitors see only the pinned snapshot."""
    site.sos("snapshot create", "v1")
    site.put("index.html", "index.html", ContentType="text/html", CacheControl="max-age=600")
    site.put("new", "new")
    site.sos("snapshot create", "v2")
    site.get()
    date = site.headers["Last-Modified"]
    site.sos("bucket website", "--snapshot v2")
    site.get()
    assert site.get(if_none_match=site.headers["ETag"])[0] == 304
    assert site.headers["Cache-Control"] == "no-cache"
    site.sos("bucket website", "--snapshot v1")
    assert site.get(if_none_match=site.headers["ETag"])[0] == 200
    assert site.get(if_modified_since=formatdate(time.time(), usegmt=True))[0] == 200
    assert site.get(if_range=date, range="bytes=1-")[0] == 200
    assert site.get("/new")[0] == 404
    assert site.get(host=f"{site.name}--v2-s3alias")[0] == 404
    site.allow("news/*")
    assert site.get()[0] == 403
