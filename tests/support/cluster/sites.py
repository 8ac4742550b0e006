"""Starts nodes with the website listener, and publishes and visits sites on them."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection

from tests.support.cluster import shell
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import (
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    free_ports,
)
from tests.support.cluster.operator import s3_client


@contextmanager
def serving_websites(directory, count=1, program=REPOSITORY):
    """Yield a running cluster that serves each bucket as ``BUCKET.localhost``."""
    with Cluster(directory, count=count) as cluster:
        taken = [p for one in cluster.nodes for p in (one.node_port, one.s3_port, one.admin_port)]
        for node, port in zip(cluster.nodes, free_ports(count, beside=taken), strict=True):
            node.flags += ["--website", f"127.0.0.1:{port}", "--website-domain", "localhost"]
            node.program = program
        cluster.start()
        yield cluster


def website_port(node):
    return int(node.flags[node.flags.index("--website") + 1].rpartition(":")[2])


def connect(node):
    return closing(HTTPConnection("127.0.0.1", website_port(node), timeout=60))


class Site:
    """A new public bucket, which has no website setting yet."""

    def __init__(self, node):
        self.node, self.s3 = node, s3_client(node)
        self.bucket = f"site-{uuid.uuid4().hex[:8]}"
        self.host = f"{self.bucket}.localhost:{website_port(node)}"
        self.s3.create_bucket(Bucket=self.bucket)
        self.s3.delete_public_access_block(Bucket=self.bucket)
        reads = allow("s3:GetObject", f"arn:aws:s3:::{self.bucket}/*", Principal="*")
        self.s3.put_bucket_policy(Bucket=self.bucket, Policy=policy(reads))

    def upload(self, key, body, **more):
        self.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def configure(self, flags):
        self._run(f"bucket website {self.bucket} {flags}")

    def snapshot(self, name):
        self._run(f"snapshot create {self.bucket} {name}")

    def send(self, connection, path):
        connection.request("GET", path, headers={"Host": self.host})

    def get(self, path):
        """Return the status, and the location of a redirect or else the body."""
        with connect(self.node) as connection:
            self.send(connection, path)
            response = connection.getresponse()
            body = response.read().decode()
            return response.status, response.getheader("Location", body)

    def _run(self, line):
        command = partial(
            shell.run,
            f"{line} --admin 127.0.0.1:{self.node.admin_port}",
            default_port=0,
            SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY,
            AWS_ACCESS_KEY_ID=ROOT_ACCESS_KEY,
            AWS_SECRET_ACCESS_KEY=ROOT_SECRET_KEY,
        )
        # A command runs an event loop, and Playwright may occupy this thread's.
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(command).result()
        assert done.code == 0, done
