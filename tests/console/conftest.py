"""Fixtures for browser tests.

A test fails if a page violates the Content-Security-Policy, throws an uncaught exception, or sends
a request to another host.
"""

import os
import uuid
from functools import partial

import boto3
import pytest
from botocore.config import Config
from playwright.sync_api import expect

from tests.support.browser import TIMEOUT_MS, Visitor, call_admin, find_chromium, launch_chromium
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster

expect.set_options(timeout=TIMEOUT_MS)


# Not "session": Playwright occupies this thread's event loop, which other test layers need.
@pytest.fixture(scope="package")
def browser():
    program = find_chromium()
    if program is None:
        if os.environ.get("SOS_BROWSER_REQUIRE") == "1":
            pytest.fail("Chromium is not installed, and SOS_BROWSER_REQUIRE=1 forbids skipping")
        pytest.skip("Chromium is not installed")
    with launch_chromium(program) as running:
        yield running


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    """A single node that the tests of one file share. Without a browser, no node starts."""
    with Cluster(tmp_path_factory.mktemp("console"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    """A boto3 client with the root key."""
    client = boto3.client(
        "s3",
        endpoint_url=node.endpoint,
        aws_access_key_id=ROOT_ACCESS_KEY,
        aws_secret_access_key=ROOT_SECRET_KEY,
        region_name="us-east-1",
        config=Config(signature_version="s3v4", s3={"addressing_style": "path"}),
    )
    yield client
    client.close()


@pytest.fixture(scope="module")
def admin(node):
    """Calls an admin route as root: ``admin("POST", "/keys", {"access": "read"})``."""
    return partial(call_admin, node.admin_port, ROOT_SECRET_KEY)


@pytest.fixture
def bucket(s3):
    """The name of a new, empty bucket."""
    name = f"test-{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def open_console(browser, request):
    """Returns a blank page of a new user. ``visit`` then opens a route.

    The user is signed in with ``keys``, a pair of access key and secret key, unless that is None.
    Other options go to Playwright's ``new_context``, such as ``viewport`` and ``color_scheme``.
    """
    visitors = []

    def open_page(keys=(ROOT_ACCESS_KEY, ROOT_SECRET_KEY), *, admin_port=None, **options):
        port = admin_port or request.getfixturevalue("node").admin_port
        visitor = Visitor(browser, f"http://127.0.0.1:{port}", **options)
        visitors.append(visitor)
        if keys is not None:
            visitor.sign_in(*keys)
        return visitor.page

    yield open_page
    for visitor in visitors:
        # The error of a route handler that still runs would otherwise fail the next test.
        for page in visitor.context.pages:
            page.unroute_all(behavior="ignoreErrors")
        visitor.context.close()
    assert [problem for visitor in visitors for problem in visitor.problems] == []


@pytest.fixture
def page(node, open_console):
    """A blank page of a user who is signed in as root."""
    return open_console()
