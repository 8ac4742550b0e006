"""`sos serve DIR` as a new user meets it: the banner, the log, --buckets and `sos status`."""

import contextlib
import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
import time
import urllib.request

import boto3
import pytest

from sos.config import root_keys_file
from tests.support.cluster.nodes import READY_S, Cluster, free_ports
from tests.support.s3.tls import make_certificate

SOS = (sys.executable, "-m", "sos")
ENVIRONMENT = {k: v for k, v in os.environ.items() if not k.startswith(("SOS_", "AWS_"))}
LIST_BUCKETS = (
    f"aws() {{ {sys.executable} -c 'import boto3; "
    'print(*(b["Name"] for b in boto3.client("s3").list_buckets()["Buckets"]))\'; }\n'
)


class Terminal:
    """Reads the output of a node, from a pseudo-terminal or from a pipe."""

    def __init__(self, descriptor, port):
        self._descriptor = descriptor
        self.text = ""
        self.s3 = f"127.0.0.1:{port}"
        self.admin = f"127.0.0.1:{port + 1}"

    def read_until(self, pattern):
        deadline = time.monotonic() + READY_S
        while not re.search(pattern, self.text):
            wait_s = max(deadline - time.monotonic(), 0)
            assert select.select([self._descriptor], [], [], wait_s)[0], self.text
            chunk = os.read(self._descriptor, 65536)
            assert chunk, self.text
            self.text += chunk.decode().replace("\r", "")


@contextlib.contextmanager
def serving(port, *arguments, is_terminal=True, **variables):
    reader, writer = pty.openpty() if is_terminal else os.pipe()
    terminal = Terminal(reader, port)
    ports = {
        "SOS_S3": terminal.s3,
        "SOS_ADMIN": terminal.admin,
        "SOS_LISTEN": f"127.0.0.1:{port + 2}",
    }
    process = subprocess.Popen(
        [*SOS, "serve", *map(str, arguments), "--gateways", "1"],
        env=ENVIRONMENT | ports | {"NO_COLOR": "1"} | variables,
        stdin=subprocess.DEVNULL,
        stdout=writer,
        stderr=writer,
    )
    os.close(writer)
    try:
        yield terminal
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.wait()
        os.close(reader)


def paste(banner):
    """Run the banner's lines in a shell whose `aws` lists the buckets through boto3."""
    lines = banner.partition("another terminal:\n\n")[2].partition("\n\n")[0]
    command = ["bash", "-euc", LIST_BUCKETS + lines]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def client(endpoint, data):
    keys = root_keys_file.read_file(str(data))
    return boto3.client(
        "s3",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=keys.access_key,
        aws_secret_access_key=keys.secret_key,
    )


def status(admin, *arguments):
    command = [*SOS, "status", "--admin", admin, *arguments]
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True).stdout


@pytest.fixture
def port():
    return free_ports(1, in_a_row=4)[0]


def test_one_command_starts_a_node_that_keeps_its_name_and_data(tmp_path, port):
    data = tmp_path / "my data"
    with serving(port, data, "--name", "first", "--buckets", "logs,photos") as terminal:
        terminal.read_until("aws s3 ls\n\n")
        assert f"http://{terminal.admin}/console/" in terminal.text
        assert root_keys_file.read_file(str(data)).secret_key not in terminal.text
        assert not re.search("^{", terminal.text, re.MULTILINE)
        assert paste(terminal.text) == ["logs", "photos"]
        s3 = client(f"http://{terminal.s3}", data)
        s3.put_object(Bucket="logs", Key="a\x1b[2J\nb", Body=b"hello")
        terminal.read_until("PutObject.*\n")
        assert "\x1b" not in terminal.text
        assert re.match(r"healthy  1 object, 5 B used, .+ usable\n", status(terminal.admin))

    with serving(port, data, "--buckets", "logs,more", is_terminal=False) as terminal:
        terminal.read_until("core.ready.*\n")
        assert all(json.loads(line) for line in terminal.text.splitlines())
        assert len(s3.list_buckets()["Buckets"]) == 3
        document = json.loads(status(terminal.admin, "--json"))
        assert document["node"].startswith("first@")
        assert (document["health"], document["used_bytes"]) == ("healthy", 5)
        assert 0 < document["usable_bytes"] < document["disk"]["total_bytes"]


@pytest.mark.parametrize("secret", ["it's $HOME; `id`", " padded secret"])
def test_pasted_lines_work_with_tls_and_an_unusual_secret(tmp_path, port, secret):
    certificate, key = make_certificate(tmp_path)
    tls = ("--s3-tls-cert", certificate, "--s3-tls-key", key)
    keys = {"SOS_ROOT_ACCESS_KEY": "admin", "SOS_ROOT_SECRET_KEY": secret}
    with serving(port, tmp_path / "data", "--buckets", "one", *tls, **keys) as terminal:
        terminal.read_until("aws s3 ls\n\n")
        assert "https://" in terminal.text
        assert secret not in terminal.text
        assert paste(terminal.text) == ["one"]


def test_json_format_gives_a_terminal_only_json(tmp_path, port):
    with serving(port, tmp_path / "data", "--log-format", "json") as terminal:
        terminal.read_until("core.ready.*\n")
        with urllib.request.urlopen(f"http://{terminal.admin}/readyz", timeout=30):
            pass
        assert all(json.loads(line) for line in terminal.text.splitlines())


def test_three_nodes_have_the_buckets_once_they_are_ready(tmp_path):
    with Cluster(tmp_path, environment={"SOS_BUCKETS": "logs,photos"}) as cluster:
        cluster.start()
        for node in cluster.nodes:
            listed = client(node.endpoint, node.data).list_buckets()["Buckets"]
            assert [bucket["Name"] for bucket in listed] == ["logs", "photos"]
        logs = "".join(node.log_path.read_text() for node in cluster.nodes)
        assert logs.count("core.bucket.created") == 2
