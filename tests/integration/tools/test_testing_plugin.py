"""The pytest plugin, in separate pytest runs that find it through its entry point."""

import os
import re
import signal
from pathlib import Path

import pytest

from sos.host.process.running import is_alive
from tests.support.cluster.nodes import REPOSITORY, free_ports
from tests.support.user_project import Project, descendants
from tests.support.waiting import wait

USER_VARIABLES = {
    "AWS_PROFILE": "missing",
    "AWS_SESSION_TOKEN": "expired",
    "AWS_ACCESS_KEY_ID": "theirs",
    "AWS_USE_FIPS_ENDPOINT": "true",
    "AWS_EC2_METADATA_DISABLED": "true",
    "SOS_REGION": "not a region",
    "SOS_CONFIG": "/missing.toml",
}

ISOLATION = """
import json, os
import boto3, pytest

CACHED = []

def plain(s3):
    for key in ("a", "b/ +%&", "\\x01"):
        s3.put_object(Bucket="data", Key=key, Body=b"x" * 20000)
    s3.create_multipart_upload(Bucket="data", Key="unfinished")

def versions(s3):
    s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="data", Key="a")
    s3.put_object(Bucket="data", Key="a")
    s3.delete_object(Bucket="data", Key="a")
    s3.create_multipart_upload(Bucket="data", Key="unfinished")

def denied(s3):
    s3.put_object(Bucket="data", Key="a")
    resources = ["arn:aws:s3:::data", "arn:aws:s3:::data/*"]
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources}
    policy = {"Version": "2012-10-17", "Statement": [deny]}
    s3.put_bucket_policy(Bucket="data", Policy=json.dumps(policy))

def snapshots(s3):
    from sos.client import Client
    plain(s3)
    Client(s3).snapshots("data").create("kept")

def locked(s3):
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(
        Bucket="locked", Key="a", ObjectLockMode="COMPLIANCE",
        ObjectLockRetainUntilDate="2999-01-01T00:00:00Z",
    )

@pytest.mark.parametrize("fill", [plain, versions, denied, snapshots, locked, versions])
def test_starts_empty(sos_s3, fill):
    CACHED.append(boto3.client("s3"))
    assert CACHED[0].list_buckets()["Buckets"] == []
    CACHED[-1].create_bucket(Bucket="data")
    fill(sos_s3)

def test_variables_are_restored():
    assert os.environ["AWS_PROFILE"] == "missing"
    assert os.environ["AWS_ACCESS_KEY_ID"] == "theirs"
    assert "AWS_ENDPOINT_URL" not in os.environ
    assert boto3.DEFAULT_SESSION is None
"""

SESSION = """
import asyncio, os
import boto3, pytest
from botocore.exceptions import ClientError
from sos.client import Client

EARLY = boto3.client(
    "s3", endpoint_url=os.environ["UNUSED_URL"], aws_access_key_id="a", aws_secret_access_key="b"
)

def names(s3):
    return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]

def lock(s3):
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="locked", Key="a", ObjectLockLegalHoldStatus="ON")

@pytest.fixture(scope="module")
def key(sos_node):
    async def in_an_async_fixture():
        return sos_node.create_key(access="read", buckets=["seed"], prefixes=["in/"])
    return asyncio.run(in_an_async_fixture())

@pytest.fixture(scope="module")
def seed(sos_s3_session):
    assert names(sos_s3_session) == []
    boto3.client("s3").create_bucket(Bucket="seed")
    sos_s3_session.put_object(Bucket="seed", Key="in/a", Body=b"kept")

def test_before_any_session_fixture(sos_s3):
    sos_s3.create_bucket(Bucket="first")

def test_node_is_replaced(key, sos_s3):
    assert names(sos_s3) == []
    lock(sos_s3)

@pytest.mark.parametrize("fault", ["pause", "drop_next_response"])
def test_only_the_seed_stays(seed, sos_s3, sos_node, fault):
    assert names(sos_s3) == ["seed"]
    sos_s3.create_bucket(Bucket="own")
    sos_s3.put_object(Bucket="own", Key="a")
    getattr(sos_node, fault)(0)

def test_key_has_survived_with_its_limits(seed, key, sos_node):
    s3 = sos_node.client(key=key)
    assert s3.get_object(Bucket="seed", Key="in/a")["Body"].read() == b"kept"
    for call, name in [(s3.put_object, "in/a"), (s3.get_object, "out")]:
        with pytest.raises(ClientError, match="AccessDenied"):
            call(Bucket="seed", Key=name)
    sos_node.revoke_key(key)
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        s3.get_object(Bucket="seed", Key="in/a")

def test_feed_and_bad_arguments(seed, sos_s3, sos_node):
    sos_node.enable_changes("seed", keep_s=600)
    assert list(Client(sos_s3).changes("seed")) == []
    sos_node.disable_changes("seed")
    with pytest.raises(Exception, match="ChangeFeedNotEnabled"):
        list(Client(sos_s3).changes("seed"))
    with pytest.raises(ValueError, match="missing"):
        sos_node.enable_changes("missing")
    with pytest.raises(ValueError, match="read, write or admin"):
        sos_node.create_key(access="all")
    with pytest.raises(TypeError, match="lists"):
        sos_node.create_key(buckets="seed")

def test_lock_is_reported(seed, sos_s3):
    lock(sos_s3)
"""

# Like pytest-django and pytest-env, it imports the application and sets variables.
EARLY_PLUGIN = """
import os, pytest

@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests():
    import boto3
    assert os.environ["AWS_ENDPOINT_URL"] != os.environ["UNUSED_URL"]
    boto3.client("s3").create_bucket(Bucket="plugin")
    os.environ["AWS_ENDPOINT_URL_S3"] = os.environ["UNUSED_URL"]
"""

REDIRECTED = """
import boto3, pytest

S3 = boto3.client("s3")

@pytest.mark.parametrize("number", range(2))
def test_imports_and_tests_share_the_node(sos_s3, number):
    assert [one["Name"] for one in sos_s3.list_buckets()["Buckets"]] == ["conftest", "plugin"]
    S3.create_bucket(Bucket="own")

def test_without_a_fixture():
    assert S3.head_bucket(Bucket="conftest")["BucketRegion"] == S3.meta.region_name == "eu-test-1"
"""

HANGS = """
import pathlib, threading
from sos.testing import Cluster

def test_hangs(sos_s3):
    cluster = Cluster(nodes=1)
    thread = threading.Thread(target=cluster.__enter__)
    thread.start()
    thread.join()
    cluster.pause(0)
    pathlib.Path("ready").touch()
    threading.Event().wait(100)
"""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.parametrize("arguments", [(), ("-n", "2")], ids=["serial", "xdist"])
def test_each_test_gets_an_empty_node_whatever_the_user_has_set(project, arguments):
    proxy = f"http://127.0.0.1:{free_ports(1)[0]}"  # Nothing listens there.
    output = project.run(ISOLATION, *arguments, **USER_VARIABLES, http_proxy=proxy)
    assert re.search(r"^7 passed in", output, re.MULTILINE), output
    assert not project.leftovers()


@pytest.mark.parametrize(
    ("kill", "arguments"), [(os.killpg, ()), (os.kill, ("-n", "1"))], ids=["group", "xdist"]
)
def test_killed_pytest_leaves_no_process_or_file(project, kill, arguments):
    with project.start(HANGS, *arguments) as process:
        try:
            wait(lambda: (project.directory / "ready").exists() or process.poll() is not None)
            assert process.poll() is None, process.stdout.read()
            pids = descendants(process.pid)
            assert len(project.leftovers()) == 2
        finally:
            kill(process.pid, signal.SIGKILL)
    wait(lambda: not any(map(is_alive, pids)))
    assert not project.leftovers()


def test_plugin_loads_nothing_else_and_names_the_extra_without_boto3(project):
    source = """
import sys
LOADED = {name for name in sys.modules if name.partition(".")[0] in ("sos", "boto3", "botocore")}
sys.modules["boto3"] = sys.modules["botocore"] = None

def test_loaded():
    assert LOADED == {"sos", "sos.testing", "sos.testing.plugin"}

def test_fixture(sos_s3):
    pass

def test_client():
    import pytest
    from sos.testing import Cluster

    with Cluster(nodes=1) as cluster, pytest.raises(ImportError, match="sos-s3.testing"):
        cluster.client()
"""
    output = project.run(source)
    assert "2 passed, 1 error" in output, output
    assert "pip install 'sos-s3[testing]'" in output


@pytest.fixture
def outer_account():
    """Variables that lead to a port on which nothing listens."""
    url = f"http://localhost:{free_ports(1)[0]}"
    keys = {"AWS_ACCESS_KEY_ID": "theirs", "AWS_SECRET_ACCESS_KEY": "theirs"}
    return {"UNUSED_URL": url, "AWS_ENDPOINT_URL": url, "AWS_EC2_METADATA_DISABLED": "true", **keys}


def test_session_fixtures_keep_their_buckets_and_keys(project, outer_account):
    output = project.run(SESSION, **outer_account)
    assert "7 passed, 1 warning, 1 error" in output, output
    assert f"still uses {outer_account['UNUSED_URL']}" in output
    assert re.search("cannot delete the bucket locked.*would lack seed", output)


@pytest.mark.parametrize(
    "arguments", [("-o", "sos_redirect=true"), ("--sos-redirect", "-n", "1")], ids=["ini", "xdist"]
)
@pytest.mark.long_except("ini")
def test_redirect_precedes_every_import(project, outer_account, arguments):
    for name, text in {
        "pyproject.toml": "[tool.pytest.ini_options]\n"
        'sos_settings = ["region = eu-test-1", "s3-any-region=true"]',
        "early.py": EARLY_PLUGIN,
        "conftest.py": 'import boto3\nboto3.client("s3").create_bucket(Bucket="conftest")',
    }.items():
        (project.directory / name).write_text(text)
    output = project.run(REDIRECTED, "-p", "early", *arguments, **outer_account)
    assert re.search(r"^3 passed in", output, re.MULTILINE), output
    assert not project.leftovers()


@pytest.mark.parametrize(
    ("setting", "message"), [("minio", "expected NAME=VALUE"), ("s3-compat=x", "SOS_S3_COMPAT")]
)
def test_redirect_without_a_node_imports_nothing(project, setting, message):
    (project.directory / "conftest.py").write_text("open('imported', 'w').close()")
    output = project.run("", "--sos-redirect", "-o", f"sos_settings={setting}")
    assert message in output
    assert output.startswith("ERROR: sos_"), output
    assert not (project.directory / "imported").exists()
    assert not project.leftovers()


@pytest.mark.timeout(360)
def test_documented_examples_pass(project):
    pages = [Path("docs/guides/testing.md"), Path("docs/reference/python-api.md")]
    text = "".join((REPOSITORY / page).read_text() for page in pages)
    source = "\n".join(re.findall(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL))
    output = project.run(source)
    assert re.search(rf"^{source.count('def test_')} passed in", output, re.MULTILINE), output
