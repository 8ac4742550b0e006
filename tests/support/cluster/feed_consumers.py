"""Buckets with a change feed, and the programs that follow them."""

import hashlib
import http.client
import json
import os
import re
import secrets
import socket
import subprocess
from contextlib import closing, contextmanager
from urllib.parse import quote

from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import ROOT
from tests.support.cluster.operator import run_json
from tests.support.s3.load_client import signed_head

ALL_EVENTS = (("events", "s3:ObjectCreated:*"), ("events", "s3:ObjectRemoved:*"))


def feed_bucket(node, name=None):
    """Create a bucket, enable its feed and return its name."""
    name = name or f"feed-{secrets.token_hex(4)}"
    run_json(node, "bucket", "create", name)
    run_json(node, "bucket", "changes", "enable", name)
    return name


def interrupt_feed(node, s3, bucket, key):
    """Write a key while the feed is off, which makes every earlier cursor expire."""
    run_json(node, "bucket", "changes", "disable", bucket)
    s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    run_json(node, "bucket", "changes", "enable", bucket)


@contextmanager
def program(node, *command, cwd=None, **variables):
    """Run a program that knows only the node's endpoint and keys. Kill it at the end."""
    environment = {
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "PYTHONPATH": str(REPOSITORY),
        **variables,
    }
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=cwd, env=environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


class Call:
    """A GET of a bucket that has been sent. Its response is read later."""

    def __init__(self, node, bucket, pairs, credentials=ROOT):
        head = signed_head(
            credentials,
            method="GET",
            host=f"{node.host}:{node.s3_port}",
            path=f"/{bucket}",
            query="&".join(f"{name}={quote(str(text), safe='')}" for name, text in sorted(pairs)),
            headers=(),
            payload=hashlib.sha256(b"").hexdigest(),
            content_length=None,
        )
        with socket.create_connection((node.host, node.s3_port), timeout=50) as connection:
            connection.sendall(head)
            self.response = http.client.HTTPResponse(connection)  # It keeps the socket open.

    def close(self):
        self.response.close()

    def result(self):
        """Return the page, or the status and the code of an error."""
        with closing(self):
            self.response.begin()
            body = self.response.read()
        if self.response.status == 200:
            return json.loads(body)
        return self.response.status, re.search(rb"<Code>(.*?)</Code>", body)[1].decode()

    def records(self):
        """Start reading a listener's stream, and return an iterator over its records."""
        self.response.begin()
        assert self.response.status == 200
        return (record for line in self.response for record in json.loads(line)["Records"])
