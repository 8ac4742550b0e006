"""Calls MinIO's admin API on a node or on a real MinIO, and sends requests as its users."""

import http.client
import json
import uuid
from contextlib import closing
from copy import replace

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from sos.base.crypto.minio_payload import encrypt
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import policy
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.minio import Store

SECRET = "user-secret-1"
ARN = "arn:aws:s3:::"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("admin"), count=1, flags=["--s3-compat", "minio"]
    ) as cluster:
        with FORK_SERVERS.used():
            cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def root(node):
    return root_of(node)


def root_of(node):
    return Store(port=node.s3_port, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)


def call(store, line, body=b"", *, region="", token=None, headers=None):
    """Return the status and the body of the response. A dictionary is sent encrypted."""
    method, name = line.split()
    path = f"/minio/admin/v3/{name}"
    if isinstance(body, dict):
        body = encrypt(json.dumps(body).encode(), store.secret_key)
    request = AWSRequest(method, store.endpoint + path, headers or {}, body)
    S3SigV4Auth(Credentials(store.access_key, store.secret_key, token), "s3", region).add_auth(
        request
    )
    with closing(http.client.HTTPConnection("127.0.0.1", store.port, timeout=60)) as connection:
        connection.request(method, path, body, dict(request.headers))
        response = connection.getresponse()
        return response.status, response.read()


def send_utf8(store, method, path, body=b"", headers=None):
    """Return the status, headers and body. Headers travel as UTF-8, which boto3 refuses."""
    signed = AWSRequest(method, store.endpoint + path, headers or {}, body)
    S3SigV4Auth(Credentials(store.access_key, store.secret_key), "s3", "us-east-1").add_auth(signed)
    with closing(http.client.HTTPConnection("127.0.0.1", store.port, timeout=60)) as connection:
        encoded = {name: text.encode() for name, text in signed.headers.items()}
        connection.request(method, path, body, encoded)
        reply = connection.getresponse()
        found = {name.lower(): text.encode("latin-1").decode() for name, text in reply.getheaders()}
        return reply.status, found, reply.read()


def status(*arguments, **options):
    return call(*arguments, **options)[0]


def signed_by(store, access_key):
    return replace(store, access_key=access_key, secret_key=SECRET)


def new_user(root):
    name = uuid.uuid4().hex[:12]
    assert (
        status(root, f"PUT add-user?accessKey={name}", {"secretKey": SECRET, "status": "enabled"})
        == 200
    )
    return signed_by(root, name)


def grant(root, user, *statements):
    name = user.access_key
    assert status(root, f"PUT add-canned-policy?name={name}", policy(*statements).encode()) == 200
    query = f"isGroup=false&policyName={name}&userOrGroup={name}"
    assert status(root, f"PUT set-user-or-group-policy?{query}") == 200


def send(store, bucket, line, headers=None, *, is_signed=True):
    """Return the status of an S3 request."""
    method, path = line.split()
    request = AWSRequest(method, f"{store.endpoint}/{bucket}{path}", headers, b"")
    if is_signed:
        keys = Credentials(store.access_key, store.secret_key)
        S3SigV4Auth(keys, "s3", "us-east-1").add_auth(request)
    with closing(http.client.HTTPConnection("127.0.0.1", store.port, timeout=60)) as connection:
        connection.request(method, f"/{bucket}{path}", b"", dict(request.headers))
        return connection.getresponse().status
