"""`sos watch` against a real node."""

import json
import signal
import sys

import pytest

from tests.support.cluster.feed_consumers import feed_bucket, interrupt_feed, program
from tests.support.cluster.nodes import Cluster, free_ports
from tests.support.cluster.operator import s3_client

# The command must work without boto3.
MAIN = """
import signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.modules.update(boto3=None, botocore=None)
from sos.cli.main import main
main()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("watch"), count=1) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


@pytest.fixture
def bucket(node):
    return feed_bucket(node)


def watching(node, *arguments, **variables):
    return program(node, sys.executable, "-c", MAIN, "watch", *arguments, **variables)


def output_of(node, *arguments):
    with watching(node, *arguments, "--no-follow") as process:
        output, errors = process.communicate(timeout=60)
    assert (process.returncode, errors) == (0, "")
    return output.splitlines()


def refusal(node, *arguments, **variables):
    with watching(node, *arguments, **variables) as process:
        output, errors = process.communicate(timeout=60)
    assert (output, errors.count("\n")) == ("", 1), errors
    return f"{process.returncode} {errors}"


def test_each_event_is_one_readable_line(node, s3, bucket):
    key = "a b/ö\n\x1b[2J"
    s3.put_object(Bucket=bucket, Key=key, Body=bytes(1234))
    s3.put_object(Bucket=bucket, Key="other")
    s3.delete_object(Bucket=bucket, Key=key)

    lines = output_of(node, bucket, "--prefix", "a b/")

    assert [line.split(None, 4)[2:] for line in lines] == [
        ["created", "1,234", r"a b/ö\n\x1b[2J"],
        ["deleted", "-", r"a b/ö\n\x1b[2J"],
    ]


def test_watch_survives_a_restart_and_names_its_cursor_at_ctrl_c(cluster, node, s3, bucket):
    s3.put_object(Bucket=bucket, Key="old")
    with watching(node, bucket, "--json", "--after", "now") as process:
        assert f"watching {bucket}" in process.stderr.readline()
        s3.put_object(Bucket=bucket, Key="before")
        assert json.loads(process.stdout.readline())["key"] == "before"
        cluster.stop_node(node)
        assert "reconnecting" in process.stderr.readline()
        cluster.start_node(node)
        cluster.wait_ready()
        s3.put_object(Bucket=bucket, Key="after")
        assert json.loads(process.stdout.readline())["key"] == "after"

        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130
        *notes, last = process.stderr.read().splitlines()
    assert all(note.startswith("sos: reconnect") for note in notes)

    s3.put_object(Bucket=bucket, Key="missed")
    [line] = output_of(node, bucket, *last.split()[-2:])
    assert line.endswith(" missed")


def test_closed_pipe_ends_an_idle_watch_quietly(node, bucket):
    with watching(node, bucket) as process:
        assert "watching" in process.stderr.readline()
        process.stdout.close()

        assert (process.wait(60), process.stderr.read()) == (1, "")


def test_feed_that_is_off_or_has_a_gap_is_explained(node, s3, bucket):
    s3.create_bucket(Bucket="plain")
    s3.put_object(Bucket=bucket, Key="a")
    [line] = output_of(node, bucket, "--json")
    interrupt_feed(node, s3, bucket, "unrecorded")

    assert "`sos bucket changes enable plain`" in refusal(node, "plain")
    expired = refusal(node, bucket, "--after", json.loads(line)["cursor"])
    assert expired.startswith("1 sos: the cursor has expired")


def test_bad_input_gets_one_line(node, bucket):
    unused = f"http://127.0.0.1:{free_ports(1)[0]}"

    assert refusal(node, "s3://x").startswith("2 sos: no bucket can have the name")
    assert refusal(node, bucket, "--prefix", b"\xff").startswith("2 sos: --prefix")
    assert "400" in refusal(node, bucket, "--after", "nonsense")
    assert "cannot connect" in refusal(node, bucket, "--endpoint", unused)
    assert "check AWS_ACCESS_KEY_ID" in refusal(node, bucket, AWS_SECRET_ACCESS_KEY="wrong")
