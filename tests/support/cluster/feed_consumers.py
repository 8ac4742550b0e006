"""Buckets with a change feed, and the programs that follow them."""

import os
import secrets
import subprocess
from contextlib import contextmanager

from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import run_json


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
