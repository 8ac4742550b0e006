"""Sign-in through npm's oidc-provider, and the console of a user with few permissions."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from tests.support.browser import Visitor, visit
from tests.support.cluster.nodes import Cluster
from tests.support.console.objects_page import click
from tests.support.console_client import ConsoleClient
from tests.support.s3.aws_tools import aws_cli
from tests.support.s3.tls import make_certificate

ROOT = Path(__file__).parents[2]
MODULES = ROOT / ".clients" / "oidc"
CLIENT_SECRET = "a secret: 100% +/="
PEOPLE = {
    "u1": {"preferred_username": "ada", "groups": ["staff", "read-only"]},
    "u2": {"preferred_username": "bob", "groups": ["staff"]},
    "u3": {"preferred_username": "cleo", "groups": ["read-only"]},
    "u4": {"preferred_username": "dora", "email": "dora@example.com", "groups": ["analysts"]},
}


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    flags = ["--trusted-proxies", "127.0.0.2"]
    with Cluster(tmp_path_factory.mktemp("console"), count=1, flags=flags) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def root(node):
    return ConsoleClient(node).sign_in()


@pytest.fixture(scope="module")
def urls(node, root, tmp_path_factory):
    """The URLs of the registered ``issuer``, the ``console`` and its HTTPS ``proxy``."""
    if not (MODULES / "installed").exists():
        pytest.skip("oidc-provider is not installed: run python3 scripts/clients.py --install")
    certificate, key = make_certificate(tmp_path_factory.mktemp("proxy"))
    options = {
        "modules": MODULES,
        "adminPort": node.admin_port,
        "certificate": certificate,
        "key": key,
        "clientSecret": CLIENT_SECRET,
        "people": PEOPLE,
    }
    command = ["node", ROOT / "tests/support/oidc/provider.mjs", json.dumps(options, default=str)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        found = json.loads(next(line for line in process.stdout if line.startswith(b"{")))
        provider = {"Url": found["issuer"], "ClientIDList": ["sos"], "MatchPolicyNames": True}
        root.iam("CreateOpenIDConnectProvider", **provider)
        yield SimpleNamespace(console=f"http://127.0.0.1:{node.admin_port}", **found)


@pytest.fixture
def open_sign_in(browser, root, urls):
    """Enables sign-in with the given client, and returns the blank page of a new visitor."""
    visitors = []

    def open_page(origin, **client):
        root.iam(
            "EnableSignIn",
            OpenIDConnectProviderArn=urls.issuer,
            PolicyClaim="groups",
            DisplayName="Example ID",
            **client,
        )
        visitors.append(Visitor(browser, origin, ignore_https_errors=True))
        stack.enter_context(visitors[-1].context)
        return visitors[-1].page

    with ExitStack() as stack:
        yield open_page
    expected = f"request to another host: {urls.issuer}/"
    assert [one for each in visitors for one in each.problems if not one.startswith(expected)] == []


def log_in(page, login):
    click(page, "Continue with Example ID")
    page.get_by_label("Login").fill(login)
    click(page, "Log in")


def test_person_signs_in_behind_a_tls_proxy_until_sign_in_is_disabled(
    open_sign_in, root, urls, s3, bucket
):
    s3.put_object(Bucket=bucket, Key="report.txt", Body=b"text")
    page = open_sign_in(urls.proxy, ClientID="confidential", ClientSecret=CLIENT_SECRET)
    visit(page, f"/buckets/{bucket}/objects")
    log_in(page, "u1")
    expect(page.get_by_text("report.txt")).to_be_visible()
    expect(page.locator(".identity")).to_contain_text("adaThrough Example ID")
    assert page.url == f"{urls.proxy}/console/#/buckets/{bucket}/objects"
    [cookie] = page.context.cookies(f"{urls.proxy}/console/api/")
    assert (cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) == (True, True, "Strict")

    root.iam("DisableSignIn", OpenIDConnectProviderArn=urls.issuer)
    click(page, "Refresh")
    expect(page.get_by_text("Your login has ended")).to_be_visible()


def test_administrator_ends_one_persons_sign_on(open_sign_in, page, urls, bucket):
    person = open_sign_in(urls.console, ClientID="public")
    visit(person, f"/buckets/{bucket}/objects")
    log_in(person, "u3")
    expect(person.get_by_text("This bucket is empty")).to_be_visible()
    visit(page, "/users")
    click(page, "End a single sign-on")
    page.get_by_label("Person", exact=True).fill("cleo")
    click(page, "End sessions")
    expect(page.get_by_text("sessions have ended")).to_be_visible()
    click(person, "Refresh")
    expect(person.get_by_text("Your login has ended")).to_be_visible()


def test_person_downloads_a_profile_for_the_aws_cli(open_sign_in, root, urls, bucket, tmp_path):
    aws = aws_cli(root.node, tmp_path)
    issuer = {"OpenIDConnectProviderArn": urls.issuer}
    policies = ["read-only", "SOSOwnKeysAccess"]
    root.iam("SetSignInPolicies", Group="analysts", PolicyNames=policies, **issuer)
    page = open_sign_in(urls.console, ClientID="public")
    visit(page, "/my-keys")
    log_in(page, "u4")
    click(page, "Create key")
    click(page, "Create")
    with page.expect_download() as download:
        click(page, "Download AWS profile")
    download.value.save_as(tmp_path / ".aws" / "credentials")
    assert bucket in aws("--profile", "sos", "s3", "ls")
    root.iam("EndSubjectSessions", Subject="dora@example.com", **issuer)
    with pytest.raises(AssertionError, match="InvalidToken"):
        aws("--profile", "sos", "s3", "ls")


def test_sign_in_page_says_why_an_attempt_failed(open_sign_in, urls):
    page = open_sign_in(urls.console, ClientID="public")
    visit(page, "/buckets")
    click(page, "Continue with Example ID")
    click(page, "Cancel")
    expect(page.get_by_role("alert")).to_have_text("The issuer did not sign you in: <b>No</b>")
    log_in(page, "u2")
    expect(page.get_by_role("alert")).to_contain_text("'groups' names no policy")

    page = open_sign_in(urls.console, ClientID="confidential", ClientSecret="a wrong secret")
    visit(page, "/buckets")
    log_in(page, "u1")
    expect(page.get_by_role("alert")).to_contain_text("invalid_client")


def test_user_who_cannot_list_buckets_opens_one_by_name(open_console, root, bucket):
    statement = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{bucket}"}
    page = open_console(root.new_user("grace", statement).values())
    visit(page, "/buckets")
    expect(page.locator(".identity")).to_contain_text("graceUser in account root")
    expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(
        ["Buckets", "Connect", "My keys"]
    )
    expect(page.locator(".bucket-link")).to_have_text([bucket])
    click(page, "Open bucket")
    page.get_by_label("Name").fill(bucket)
    page.keyboard.press("Enter")
    expect(page.get_by_text("This bucket is empty")).to_be_visible()
    visit(page, f"/buckets/{bucket}/settings")
    expect(page.get_by_text("This bucket has no quota.")).to_be_visible()
    expect(page.get_by_text("Settings that you have no access to are not shown.")).to_be_visible()
    visit(page, "/cluster")
    expect(page.get_by_role("alert")).to_contain_text("You have no access")
