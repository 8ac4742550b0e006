"""Real clients against one real node: four scenarios and the client page's one-line examples.

The page is docs/guides/clients.md. ``scripts/check.py --full`` and ``scripts/clients.py --install``
install the clients. Without them, the tests are skipped.
"""

import contextlib
import functools
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import boto3
import pytest

from sos.base.names.bucket_names import is_bucket_name
from tests.support.cluster.encryption import encrypt_by_default
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster

ROOT = Path(__file__).parents[2]
with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

KEYS = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
PASTE_TABLE = (ROOT / "docs/guides/clients.md").read_text().split("## Connection settings")[1]
PASTE_LINES = dict(re.findall(r"^\| (.+?) \| `(.+?)`", PASTE_TABLE.split("\n## ")[0], re.MULTILINE))


@pytest.fixture(scope="module")
def node_in_mode(tmp_path_factory, mode_flags):
    """Returns the node for a value of ``--s3-compat``, and starts it on first use."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def node(compat, encrypts):
            flags = mode_flags if compat == "aws" else [*mode_flags, "--s3-compat", compat]
            key = {"SOS_MASTER_KEY": MASTER_KEY} if encrypts else {}
            cluster = Cluster(
                tmp_path_factory.mktemp(compat), count=1, flags=flags, environment=key
            )
            stack.enter_context(cluster).start()
            if encrypts:
                encrypt_by_default(cluster.nodes[0])
            return cluster.nodes[0]

        yield lambda compat, encrypts=False: node(compat, encrypts)


def require(group, name):
    if not clients.is_installed(group):
        pytest.skip(f"{name} is not installed: run python3 scripts/clients.py --install")


@pytest.mark.parametrize(
    ("name", "group"),
    [
        ("mc", "conda"),
        ("s5cmd", "conda"),
        ("django-storages", "small"),
        ("JavaScript v3 presigner", "javascript"),
    ],
)
@pytest.mark.parametrize("encrypts", [False, True], ids=["plain", "encrypted"])
def test_scenario(node_in_mode, name, group, encrypts):
    require(group, name)
    (client,) = (client for client in clients.CLIENTS if client.name == name)
    try:
        command = client.prepare()
    except clients.NotInstalled as error:
        pytest.skip(f"{name}: {error}")
    port = node_in_mode(client.compat, encrypts).s3_port
    outcome = clients.run_client(client, command, clients.Style(), port, KEYS, "plain")
    assert outcome.result == "passed", outcome.result


def test_tigris_snapshots_and_forks(node_in_mode):
    require("tigris", "tigris-boto3-ext")
    command = [*clients.python_script("tigris.py", "tigris")(), node_in_mode("aws").endpoint, *KEYS]
    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr


# --- lines to paste -------------------------------------------------------------------------------
@pytest.fixture(scope="module")
def s3(node_in_mode):
    """A client of the default node, which has the documented bucket with one object."""
    client = boto3.client(
        "s3",
        endpoint_url=node_in_mode("aws").endpoint,
        aws_access_key_id=ROOT_ACCESS_KEY,
        aws_secret_access_key=ROOT_SECRET_KEY,
        region_name="us-east-1",
    )
    client.create_bucket(Bucket="my-bucket")
    client.put_object(Bucket="my-bucket", Key="greeting", Body=b"hello")
    yield client
    client.close()


@pytest.fixture
def paste(s3, tmp_path):
    """Runs a client's documented line, with the node's port, and returns the output."""

    def run(name, group, interpreter=("bash", "-c"), program="{}"):
        environment = clients.client_environment(str(tmp_path), KEYS)
        if group:
            require(group, name)
            environment["PATH"] = f"{clients.HOME / group / 'bin'}:{os.environ['PATH']}"
            environment["NODE_PATH"] = str(clients.HOME / group / "node_modules")
        environment["RESTIC_PASSWORD"] = "typed at the prompt"
        line = PASTE_LINES[name]
        assert "127.0.0.1:9000" in line
        line = line.replace("127.0.0.1:9000", s3.meta.endpoint_url.removeprefix("http://"))
        line = line.replace("access_key=...", f"access_key={ROOT_ACCESS_KEY!r}")
        line = line.replace("secret_key=...", f"secret_key={ROOT_SECRET_KEY!r}")
        done = subprocess.run(
            [*interpreter, program.replace("{}", line)],
            env=environment,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=100,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


COMMANDS = [
    ("AWS CLI", "small", "make_bucket: my-bucket"),
    ("s3cmd", "small", "s3://my-bucket"),
    ("rclone", "conda", "greeting"),
    ("mc", "conda", "greeting"),
    ("s5cmd", "conda", "greeting"),
    ("restic", "conda", "created restic repository"),
]


@pytest.mark.parametrize(("name", "group", "expected"), COMMANDS)
def test_paste_line_of_a_command(paste, name, group, expected):
    assert expected in paste(name, group)


def test_aws_cli_creates_a_bucket_in_another_region(paste):
    assert "make_bucket: my-bucket-eu" in paste(
        "AWS CLI", "small", program="{}-eu --region eu-west-1"
    )


def test_paste_line_of_curl(paste, s3, tmp_path):
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    (tmp_path / "FILE").write_text("from curl")
    assert paste("curl", None) == ""
    assert s3.get_object(Bucket="my-bucket", Key="FILE")["Body"].read() == b"from curl"


def test_paste_line_of_boto3(paste):
    program = (
        "import boto3; print({}.get_object(Bucket='my-bucket', Key='greeting')['Body'].read())"
    )
    assert paste("boto3", None, (sys.executable, "-c"), program) == "b'hello'\n"


PYTHON_PROGRAMS = {
    "minio-py": "from minio import Minio; print({}.get_object('my-bucket', 'greeting').read())",
    "obstore": "from obstore.store import S3Store; print(bytes({}.get('greeting').bytes()))",
    "django-storages": "from django.conf import settings; settings.configure();"
    "from storages.backends.s3 import S3Storage; print({}.open('greeting').read())",
}


@pytest.mark.parametrize("name", PYTHON_PROGRAMS)
def test_paste_line_of_a_python_library(paste, name):
    assert paste(name, "small", ("python", "-c"), PYTHON_PROGRAMS[name]) == "b'hello'\n"


def test_paste_line_of_javascript(paste):
    program = (
        "const {S3Client, GetObjectCommand} = require('@aws-sdk/client-s3');"
        "{}.send(new GetObjectCommand({Bucket: 'my-bucket', Key: 'greeting'}))"
        ".then((got) => got.Body.transformToString()).then(console.log)"
    )
    assert paste("AWS SDK for JavaScript", "javascript", ("node", "-e"), program) == "hello\n"


def test_every_paste_line_has_a_valid_bucket_name():
    before_name = r"s3://|:s3:(?!h)|:9000/|S3Store\('|bucket: |bucket_name='|ls sos/"
    names = re.findall(rf"(?:{before_name})([\w.-]+)", "\n".join(PASTE_LINES.values()))
    assert len(names) >= 8
    assert [name for name in names if not is_bucket_name(name)] == []


# The checks do not install these clients. ``scripts/clients.py`` has a scenario for each.
NOT_INSTALLED = {
    *("s3fs, pandas", "pyarrow", "deltalake", "lancedb", "pyiceberg", "smart_open", "DuckDB"),
    *("litestream", "AWS SDK for Go v2", "AWS SDK for Java v2"),
}


def test_every_paste_line_is_run_or_has_a_reason():
    commands = {name for name, _, _ in COMMANDS}
    run = {*commands, *PYTHON_PROGRAMS, "curl", "boto3", "AWS SDK for JavaScript"}
    assert set(PASTE_LINES) == run | NOT_INSTALLED
