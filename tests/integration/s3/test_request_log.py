"""The `s3.request.done` log line names the client, the object and the outcome of each request."""

import json
import time
from urllib.parse import quote

import boto3
import pytest

from sos.base.reporting.telemetry import log
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.auth.session_token import SessionKind
from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve
from tests.support.s3.identities import Identities
from tests.support.s3.raw_client import Credentials, RawClient


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    settings = S3Settings(domains=("s3.test",))
    data = tmp_path_factory.mktemp("node")
    with serve(data, settings=settings, trusted_proxies=["127.0.0.1/32"]) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", "/logs").status == 200
        yield endpoint


@pytest.fixture
def client(endpoint):
    with endpoint.client() as client:
        yield client


@pytest.fixture
def line_of(endpoint, capsys):
    """Returns the log line of a response. Every line in the log must be a JSON object."""

    def find(response):
        text, deadline = "", time.monotonic() + 10
        request_id = response.header("x-amz-request-id")
        while request_id not in text:
            assert time.monotonic() < deadline
            time.sleep(0.01)
            text += capsys.readouterr().err
        lines = [json.loads(line) for line in text.splitlines()]
        (line,) = [line for line in lines if line.get("request_id") == request_id]
        assert line["event"] == "s3.request.done"
        return line

    log.configure(level="info")
    yield find
    log.configure(level="warning")


def unsigned(client, target, *headers):
    client.send("\r\n".join([f"GET {target} HTTP/1.1", "Host: h", *headers, "\r\n"]).encode())
    return client.receive()


def test_line_names_the_key_the_client_and_the_object(client, line_of):
    response = client.request("PUT", "/logs/a%20b", body=b"hello", headers={"user-agent": "app/1"})

    expected = {
        "operation": "PutObject",
        "method": "PUT",
        "resource": "/logs/a%20b",
        "status": 200,
        "access_key": ACCESS_KEY,
        "client": "127.0.0.1",
        "bucket": "logs",
        "key": "a b",
        "bytes_received": 5,
        "bytes_sent": 0,
        "error_code": "",
        "user_agent": "app/1",
        "action": "PutObject",
        "arguments": {},
        "result": {},
    }
    line = line_of(response)
    assert line.keys() - expected.keys() == {"time", "level", "event", "request_id", "ms"}
    assert {name: line[name] for name in expected} == expected


@pytest.mark.parametrize("size", [10, 3_000_000])
def test_byte_counts_are_those_of_the_bodies(client, line_of, size):
    put = client.request("PUT", "/logs/sized", body=bytes(size))
    assert (put.status, line_of(put)["bytes_received"]) == (200, size)
    assert line_of(client.request("GET", "/logs/sized"))["bytes_sent"] == size
    assert line_of(client.request("HEAD", "/logs/sized"))["bytes_sent"] == 0


def test_virtual_host_request_names_its_bucket_and_error(client, line_of):
    response = client.request("GET", "/missing", headers={"host": "logs.s3.test"})

    line = line_of(response)
    assert (line["bucket"], line["key"], line["error_code"]) == ("logs", "missing", "NoSuchKey")
    assert line["bytes_sent"] == len(response.body)


@pytest.mark.parametrize(
    ("access_key", "logged"),
    [(ACCESS_KEY, ACCESS_KEY), ("UNKNOWN", "UNKNOWN"), ("a/secret+key" + "x" * 28, "a/se...")],
)
def test_unverified_key_is_logged_as_a_claim(endpoint, line_of, access_key, logged):
    credentials = Credentials(access_key=access_key, secret_key="wrong")
    with RawClient(endpoint.host, endpoint.port, credentials) as client:
        response = client.request("DELETE", "/logs/k")

    line = line_of(response)
    assert (line["access_key"], line["claimed_access_key"]) == ("", logged)
    assert line["error_code"] == response.code


@pytest.mark.parametrize(
    ("query", "headers"),
    [
        ("?X-Amz-Credential=WHO%2F20200101%2Fr%2Fs3%2Faws4_request&X-Amz-Signature=5ec2e7", ()),
        ("?AWSAccessKeyId=WHO&Expires=1&Signature=5ec2e7", ()),
        ("", ("Authorization: AWS WHO:5ec2e7",)),
    ],
)
def test_claim_is_logged_without_its_signature(client, line_of, query, headers):
    line = line_of(unsigned(client, f"/logs/k{query}", *headers))

    assert (line["access_key"], line["claimed_access_key"]) == ("", "WHO")
    assert "5ec2e7" not in json.dumps(line)
    assert SECRET_KEY not in json.dumps(line)


@pytest.mark.parametrize(
    ("secret", "logged"), [(SECRET_KEY, (204, ACCESS_KEY, None)), ("wrong", (403, "", ACCESS_KEY))]
)
def test_form_names_its_key_and_its_object(client, line_of, secret, logged):
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://{client.authority}",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=secret,
        region_name="us-east-1",
    )
    fields = s3.generate_presigned_post("logs", "by-form")["fields"]
    parts = [f'name="{name}"\r\n\r\n{value}' for name, value in fields.items()]
    parts.append('name="file"; filename="f"\r\n\r\ndata')
    body = "".join(f"--b\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--b--"
    client.send(
        "POST /logs HTTP/1.1\r\nHost: h\r\nContent-Type: multipart/form-data; boundary=b\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
    )

    line = line_of(client.receive())

    assert (line["status"], line["access_key"], line.get("claimed_access_key")) == logged
    assert (line["bucket"], line["key"]) == ("logs", "by-form")


def test_anonymous_request_does_not_inherit_the_key_of_its_connection(client, line_of):
    # A bucket with access settings: the request passes authentication as anonymous.
    assert client.request("DELETE", "/logs", query=[("publicAccessBlock", "")]).status == 204

    line = line_of(unsigned(client, "/logs/k"))

    assert (line["access_key"], line["error_code"]) == ("", "AccessDenied")
    assert "claimed_access_key" not in line


def test_forwarded_client_belongs_to_one_request_of_a_connection(client, line_of):
    forwarded = line_of(unsigned(client, "/logs/k", "X-Forwarded-For: 192.0.2.1"))
    direct = line_of(unsigned(client, "/logs/k"))

    assert (forwarded["client"], forwarded["proxy"]) == ("192.0.2.1", "127.0.0.1")
    assert (direct["client"], direct.get("proxy")) == ("127.0.0.1", None)


def test_key_and_user_agent_stay_data(client, line_of):
    key = 'x"}\n{"event": "forged"}\r\x1b[2J\u2028'
    agent = '", "access_key": "root\\' + "a" * 5000

    line = line_of(unsigned(client, f"/logs/{quote(key)}", f"User-Agent: {agent}"))

    assert (line["key"], line["user_agent"], line["access_key"]) == (key, agent[:256], "")


def test_line_names_the_user_and_the_session_but_not_the_token(endpoint, line_of):
    ids = Identities(endpoint)
    user, role = ids.identity(IdentityKind.USER), ids.identity(IdentityKind.ROLE)
    parent = ids.key(user=user.unique_id).access_key
    with ids.session(parent, SessionKind.ROLE, role_id=role.unique_id, name="job") as client:
        line = line_of(client.request("GET", "/logs/a"))

    assert (line["user"], line["role"], line["session"]) == (user.name, role.name, "job")
    assert line["access_key"] == client.credentials.access_key
    assert line["parent_access_key"] == parent
    assert client.credentials.token not in json.dumps(line)
