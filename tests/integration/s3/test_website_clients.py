"""The AWS CLI, boto3 and OpenTofu configure a website, and a visitor sees the result."""

import json
import shutil
from pathlib import Path

import pytest

from tests.support.cluster.operator import error_code
from tests.support.cluster.sites import Site, serving_websites
from tests.support.s3.aws_tools import aws_cli, opentofu

INDEX = {"IndexDocument": {"Suffix": "index.html"}}
DOCUMENTS = {**INDEX, "ErrorDocument": {"Key": "404.html"}}
NO_WEBSITE = "NoSuchWebsiteConfiguration"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with serving_websites(tmp_path_factory.mktemp("website")) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def site(node):
    site = Site(node)
    for key, body in {"index.html": "home", "news/index.html": "news", "404.html": "lost"}.items():
        site.upload(key, body)
    return site


def pin_and_upload_a_draft(site):
    site.snapshot("release")
    site.configure("--snapshot release")
    site.upload("index.html", "draft")


def one_rule(condition, **redirect):
    rule = {"Redirect": {"HostName": "www.localhost", **redirect}}
    return {**INDEX, "RoutingRules": [rule | ({"Condition": condition} if condition else {})]}


@pytest.mark.parametrize(
    ("configuration", "path", "response"),
    [
        pytest.param(INDEX, "/news/", (200, "news"), id="index"),
        pytest.param(INDEX, "/news", (302, "/news/"), id="folder"),
        pytest.param(DOCUMENTS, "/absent", (404, "lost"), id="error"),
        pytest.param(
            {"RedirectAllRequestsTo": {"HostName": "www.localhost", "Protocol": "https"}},
            "/a%20b",
            (301, "https://www.localhost/a%20b"),
            id="redirect-all",
        ),
        pytest.param(
            one_rule({"KeyPrefixEquals": "a&b/"}, ReplaceKeyPrefixWith=""),
            "/a&b/page",
            (301, "http://www.localhost/page"),
            id="removed-prefix",
        ),
        pytest.param(
            one_rule({"HttpErrorCodeReturnedEquals": "404"}, HttpRedirectCode="307"),
            "/absent",
            (307, "http://www.localhost/absent"),
            id="rule-for-an-error",
        ),
        pytest.param(
            one_rule(None, ReplaceKeyWith="closed", HttpRedirectCode="301"),
            "/news/",
            (301, "http://www.localhost/closed"),
            id="no-condition",
        ),
    ],
)
def test_boto3_puts_gets_and_deletes_a_configuration(site, configuration, path, response):
    site.s3.put_bucket_website(Bucket=site.bucket, WebsiteConfiguration=configuration)
    stored = site.s3.get_bucket_website(Bucket=site.bucket)
    del stored["ResponseMetadata"]
    assert stored == configuration
    assert site.get(path) == response

    site.s3.delete_bucket_website(Bucket=site.bucket)
    assert error_code(site.s3.get_bucket_website, Bucket=site.bucket) == NO_WEBSITE
    assert site.get("/index.html")[0] == 404


def test_aws_s3_website_publishes_a_site_and_keeps_its_pin(site, tmp_path):
    aws = aws_cli(site.node, tmp_path)
    publish = ("s3", "website", f"s3://{site.bucket}", "--index-document", "index.html")
    aws(*publish)
    assert site.get("/") == (200, "home")

    pin_and_upload_a_draft(site)
    aws(*publish, "--error-document", "404.html")
    assert json.loads(aws("s3api", "get-bucket-website", "--bucket", site.bucket)) == DOCUMENTS
    assert site.get("/") == (200, "home")
    assert site.get("/absent") == (404, "lost")


def test_aws_s3_cp_stores_redirects_and_a_pin_keeps_them(site, tmp_path):
    aws = aws_cli(site.node, tmp_path)
    (folder := tmp_path / "pages").mkdir()
    (folder / "empty").touch()
    (folder / "parts").write_bytes(bytes(9 << 20))
    aws("s3", "cp", "--recursive", str(folder), f"s3://{site.bucket}", "--website-redirect", "/new")
    site.s3.put_bucket_website(Bucket=site.bucket, WebsiteConfiguration=INDEX)
    pin_and_upload_a_draft(site)
    site.upload("empty", "draft")
    assert site.get("/empty") == site.get("/parts") == (301, "/new")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_opentofu_sees_no_drift_and_keeps_the_pin(site, tmp_path):
    alias = Site(site.node)
    shutil.copy(Path(__file__).with_name("website.tf"), tmp_path)
    variables = {"endpoint": site.node.endpoint, "site": site.bucket, "alias": alias.bucket}
    (tmp_path / "terraform.tfvars.json").write_text(json.dumps(variables))
    with opentofu(site.node, tmp_path) as tofu:
        tofu("apply", "-auto-approve")
        assert site.get("/absent") == (404, "lost")
        assert site.get("/news/absent") == (302, "https://archive.localhost/search")
        assert alias.get("/page") == (301, "http://www.localhost/page")
        tofu("plan", "-detailed-exitcode")

        pin_and_upload_a_draft(site)
        tofu("plan", "-detailed-exitcode")
        changed = tofu("apply", "-auto-approve", "-var=error_key=news/index.html")
        assert "0 added, 1 changed, 0 destroyed" in changed
        assert site.get("/absent") == (404, "news")
        assert site.get("/") == (200, "home")

        tofu("destroy", "-auto-approve")
    for bucket in (site.bucket, alias.bucket):
        assert error_code(site.s3.get_bucket_website, Bucket=bucket) == NO_WEBSITE
