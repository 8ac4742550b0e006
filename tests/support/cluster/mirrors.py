"""Two clusters with different master keys, and the link through which one mirrors the other."""

import json
from contextlib import contextmanager, suppress

from botocore.exceptions import ClientError
from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import MIB
from tests.support.cluster.operator import s3_client
from tests.support.faults.site_link import SiteLink

TARGET_MASTER_KEY = bytes(range(32)).hex()


def listing(s3, bucket):
    """Return the ETag, size and time of each key."""
    return {
        each["Key"]: (each["ETag"], each["Size"], each["LastModified"])
        for page in s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        for each in page.get("Contents", [])
    }


def put_read_policy(s3, bucket, effect, keys):
    """Allow or deny GetObject on the pattern ``keys`` to everybody."""
    resource = f"arn:aws:s3:::{bucket}/{keys}"
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": resource}
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))


class Sites:
    """The S3 clients and the commands use the first node of each cluster."""

    def __init__(self, source, target, link):
        self.source, self.target, self.link = source, target, link
        self.source_s3 = s3_client(source.nodes[0])
        self.target_s3 = s3_client(target.nodes[0])
        self.key = ROOT_ACCESS_KEY, ROOT_SECRET_KEY  # The source's key that commands get.

    def mirror(self, *words, node=None, key=None):
        """Run `sos mirror`, by default on the target, and return click's result."""
        node = node or self.target.nodes[0]
        access_key, secret_key = key or self.key
        environment = {
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "AWS_ACCESS_KEY_ID": access_key,
            "AWS_SECRET_ACCESS_KEY": secret_key,
        }
        arguments = ["mirror", *words, "--admin", f"{node.host}:{node.admin_port}"]
        return CliRunner().invoke(sos, arguments, env=environment)

    def add(self, *words, key=None):
        done = self.mirror("create", *words, "--from", self.link.url, key=key)
        assert done.exit_code == 0, (done.output, done.exception)

    def wait_equal(self, bucket):
        """Wait until both sides list the same objects."""

        def is_equal():
            with suppress(ClientError):
                return listing(self.target_s3, bucket) == listing(self.source_s3, bucket)

        self.target.wait(is_equal, f"the mirror of {bucket} equals its source", deadline_s=90)


@contextmanager
def two_sites(
    directory, *, source_count=1, target_count=1, source_environment=None, target_environment=None
):
    """Start both clusters. An environment replaces the default, which sets a master key."""
    if source_environment is None:
        source_environment = {"SOS_MASTER_KEY": MASTER_KEY}
    if target_environment is None:
        target_environment = {"SOS_MASTER_KEY": TARGET_MASTER_KEY}
    with Cluster(directory / "a", count=source_count, environment=source_environment) as source:
        source.start()  # The source must hold its ports before the target picks any.
        with (
            SiteLink([node.s3_port for node in source.nodes]) as link,
            Cluster(directory / "b", count=target_count, environment=target_environment) as target,
        ):
            target.start()
            yield Sites(source, target, link)


@contextmanager
def no_large_body_is_sent(link):
    before = link.received_bytes
    yield
    assert link.received_bytes - before < MIB
