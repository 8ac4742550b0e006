"""Caddy passes objects on unchanged, and reports the client's address and scheme."""

import gzip
import http.client
import json
import os
import socket
import ssl
from contextlib import closing

import boto3
import pytest
from botocore.config import Config

from sos.base.limits import MIB
from sos.s3.settings import S3Settings
from tests.applications.caddy import serve_caddy
from tests.applications.recipes import BUCKET, HOST
from tests.support.faults.capabilities import needs
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve

pytestmark = needs("jail")

INSIDE = "127.0.0.8"
OUTSIDE = "127.0.0.9"


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    home = tmp_path_factory.mktemp("caddy")
    settings = S3Settings(opens_new_buckets=True)
    resolve = socket.getaddrinfo
    with (
        serve(home / "data", settings=settings, trusted_proxies=["127.0.0.1/32"]) as backend,
        serve_caddy(home, [backend.port]) as certificate,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))
        yield str(certificate)


@pytest.fixture(scope="module")
def s3(authority):
    config = Config(retries={"total_max_attempts": 1}, proxies={}, signature_version="s3v4")
    session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1")
    client = session.client("s3", endpoint_url=f"https://{HOST}", verify=authority, config=config)
    with closing(client):
        client.create_bucket(Bucket=BUCKET)
        yield client


def get(authority, path, *, source=INSIDE, headers=()):
    """Send a GET without Accept-Encoding, as curl does."""
    trust = ssl.create_default_context(cafile=authority)
    connection = http.client.HTTPSConnection(HOST, context=trust, source_address=(source, 0))
    with closing(connection):
        connection.putrequest("GET", path, skip_accept_encoding=True)
        for header in headers:
            connection.putheader(*header)
        connection.endheaders()
        response = connection.getresponse()
        return response.status, response.read()


def test_key_and_compressed_body_are_unchanged_and_metadata_names_are_capitalized(authority, s3):
    where = {"Bucket": BUCKET, "Key": "a//b c+%2F/../é"}
    metadata = {"snake_case.v1": "x"}
    body = gzip.compress(os.urandom(2 * MIB))

    s3.put_object(**where, Body=body, Metadata=metadata, ContentEncoding="gzip")

    url = s3.generate_presigned_url("get_object", where)
    assert get(authority, url.removeprefix(f"https://{HOST}")) == (200, body)
    assert s3.head_object(**where)["Metadata"] == {"Snake_case.v1": "x"}  # as the page warns


def test_policy_sees_the_client_whatever_headers_it_sends(authority, s3):
    s3.put_object(Bucket=BUCKET, Key="lan", Body=b"data")
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{BUCKET}/lan",
        "Condition": {
            "IpAddress": {"aws:SourceIp": INSIDE},
            "Bool": {"aws:SecureTransport": "true"},
        },
    }
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy))

    for source, claimed, status in [(INSIDE, OUTSIDE, 200), (OUTSIDE, INSIDE, 403)]:
        for headers in [[], [("X-Forwarded-For", claimed)], [("Forwarded", f"for={claimed}")]]:
            assert get(authority, f"/{BUCKET}/lan", source=source, headers=headers)[0] == status
