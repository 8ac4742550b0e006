"""Five typical MinIO set-ups, each run twice against real MinIO and against `sos minio server`.

A folder in setups/ has the server's variables and the init script. Each test is the application,
and asserts the same of both stores, except where it asks for ``is_sos``.
"""

import http.client
import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.minio import PROGRAM, outcome, run_script

pytestmark = [
    pytest.mark.skipif(not PROGRAM.exists(), reason="run python3 scripts/clients.py --install"),
    pytest.mark.timeout(400),
]

SETUPS = Path(__file__).parent / "setups"
PROGRAMS = {"minio": [PROGRAM], "sos": [sys.executable, "-m", "sos", "minio"]}
DEADLINE_S = 120


class Stack:
    """A server and its init script, as Compose would run them."""

    def __init__(self, store, home):
        self.is_sos, self.data = store == "sos", home / "data"
        self._home, self._process = home, None
        address, console, node, blob = (f"127.0.0.1:{port}" for port in free_ports(4))
        self._address, self.endpoint = address, f"http://{address}"
        self._command = [*PROGRAMS[store], "server", self.data, "--certs-dir", home / "certs"]
        self._command += ["--address", address, "--console-address", console]
        self._isolation = {
            "PATH": os.environ["PATH"],
            "HOME": str(home),
            "MINIO_UPDATE": "off",
            "MINIO_CALLHOME_ENABLE": "off",
            "MINIO_CI_CD": "on",
            "SOS_GATEWAYS": "1",
            "SOS_LISTEN": node,
            "SOS_BLOB_LISTEN": blob,
        }

    def twice(self, name, *, receiver="", restarts=False):
        """Yield after each of two runs of the init script."""
        text = (SETUPS / name / "server.env").read_text().replace("${RECEIVER}", receiver)
        variables = dict(line.split("=", 1) for line in text.splitlines())
        for run in (1, 2):
            if run == 1 or restarts:
                self._start(variables)
            script = (SETUPS / name / "init.sh").read_text()
            run_script(script, self._home, {**variables, "ENDPOINT": self.endpoint})
            yield run

    def _start(self, variables):
        def is_healthy():
            assert self._process.poll() is None, (self._home / "log").read_text()
            return self.http("GET", "/minio/health/cluster").status == 200

        self.close()
        with (self._home / "log").open("a") as log:
            environment = self._isolation | variables
            self._process = subprocess.Popen(self._command, env=environment, stdout=log, stderr=log)
        until(is_healthy, "the health check passes", DEADLINE_S)

    def close(self):
        if self._process:
            self._process.terminate()
            self._process.wait()

    def http(self, method, url, body=None, headers=None):
        with closing(http.client.HTTPConnection(self._address, timeout=DEADLINE_S)) as connection:
            connection.request(method, url.removeprefix(self.endpoint), body, headers or {})
            response = connection.getresponse()
            response.body = response.read()
            return response

    def client(self, key, secret, token=None, *, service="s3", region="us-east-1"):
        return boto3.client(
            service,
            endpoint_url=self.endpoint,
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            aws_session_token=token,
            region_name=region,
            config=Config(proxies={}),
        )


@pytest.fixture(params=PROGRAMS)
def stack(request, tmp_path):
    with closing(Stack(request.param, tmp_path)) as stack:
        yield stack


def keys_of(s3, bucket, **arguments):
    return [row["Key"] for row in s3.list_objects_v2(Bucket=bucket, **arguments)["Contents"]]


def test_application_with_a_scoped_user(stack):
    log = {"Bucket": "uploads", "Key": "audit/log"}
    for _ in stack.twice("scoped_user"):
        for name in ("app", "worker"):
            s3 = stack.client(name, f"{name}-secret")
            s3.head_bucket(Bucket="uploads")
            s3.put_object(**log, Body=name.encode())
            link = s3.generate_presigned_url("get_object", log)
            assert stack.http("GET", link).body == name.encode()
            assert keys_of(s3, "uploads") == ["audit/log"]
            assert [row["Name"] for row in s3.list_buckets()["Buckets"]] == ["uploads"]
            assert outcome(s3.get_object, Bucket="uploads", Key="absent") == "NoSuchKey"
            assert outcome(s3.delete_object, **log) == "AccessDenied"
            assert outcome(s3.delete_object, **log, VersionId="null") == "AccessDenied"
            assert outcome(s3.list_objects_v2, Bucket="private") == "AccessDenied"
            assert outcome(s3.create_bucket, Bucket="another") == "AccessDenied"
            on_public = "ok" if stack.is_sos else "AccessDenied"
            assert outcome(s3.list_objects_v2, Bucket="site") == on_public
            over_quota = "QuotaExceeded" if stack.is_sos else "XMinioAdminBucketQuotaExceeded"
            assert outcome(s3.put_object, **log, Body=bytes(70_000)) == over_quota


def test_public_bucket(stack):
    origin = "https://shop.example"
    statuses = {
        ("GET", "/assets/"): 200,
        ("GET", "/assets/absent"): 404,
        ("PUT", "/assets/site.css"): 403,
        ("DELETE", "/assets/site.css"): 403,
        ("PUT", "/media/shared/a"): 200,
        ("GET", "/media/shared/a"): 200,
        ("GET", "/media?prefix=shared"): 200,
        ("DELETE", "/media/shared/a"): 204,
        ("PUT", "/media/private"): 403,
        ("GET", "/media"): 403,
        ("GET", "/"): 403,
    }
    for _ in stack.twice("public_bucket"):
        page = stack.http("GET", "/assets/site.css?v=3", headers={"Origin": origin})
        assert page.body == b"body {}\n"
        names = ("Content-Type", "Cache-Control", "Access-Control-Allow-Origin")
        assert [page.headers[name] for name in names] == ["text/css", "max-age=60", origin]
        cached = {"If-None-Match": page.headers["ETag"]}
        assert stack.http("GET", "/assets/site.css", headers=cached).status == 304
        assert {request: stack.http(*request).status for request in statuses} == statuses


def test_webhook(stack):
    def event(name, key):
        def find():
            for request in list(receiver.requests):
                body = json.loads(request.body)
                if (body["EventName"], body["Key"]) == (name, f"photos/{key}"):
                    return request
            return None

        return until(find, f"{name} arrives", DEADLINE_S)

    s3 = stack.client("minioadmin", "minioadmin")
    with Receiver() as receiver:
        for run in stack.twice("webhook", receiver=receiver.url):
            photo = {"Bucket": "photos", "Key": f"new/my cat{run}.jpg"}
            s3.put_object(Bucket="photos", Key="notes.txt", Body=b"")
            put = s3.put_object(
                **photo, Body=b"cat", ContentType="image/jpeg", Metadata={"by": "me"}
            )
            sent = event("s3:ObjectCreated:Put", photo["Key"])
            assert (sent.path, sent.headers["authorization"]) == ("/events", "Bearer hook-token")
            assert sent.record["eventName"] == "s3:ObjectCreated:Put"
            assert sent.record["eventSource"] == "minio:s3"
            shown = sent.record["s3"]["object"]
            assert (shown["key"], shown["size"]) == (f"new%2Fmy+cat{run}.jpg", 3)
            assert (shown["eTag"], shown["contentType"]) == (put["ETag"].strip('"'), "image/jpeg")
            assert shown["userMetadata"]["X-Amz-Meta-By"] == "me"
            s3.delete_object(**photo)
            event("s3:ObjectRemoved:Delete", photo["Key"])
            assert all(request.key.endswith(".jpg") for request in receiver.requests)
            rules = s3.get_bucket_notification_configuration(Bucket="photos")["QueueConfigurations"]
            assert [rule["QueueArn"] for rule in rules] == ["arn:minio:sqs::PRIMARY:webhook"]


def test_encryption_by_default(stack):
    s3, text = stack.client("minioadmin", "minioadmin"), b"a confidential line\n"
    algorithms = {"records": "AES256", "scratch": "AES256" if stack.is_sos else "aws:kms"}
    for run in stack.twice("encryption", restarts=True):
        for bucket, algorithm in algorithms.items():
            s3.put_object(Bucket=bucket, Key=f"run-{run}", Body=text * 10_000)
            for key in ("run-1", f"run-{run}"):
                reply = s3.get_object(Bucket=bucket, Key=key, Range=f"bytes=-{len(text)}")
                assert (reply["Body"].read(), reply["ServerSideEncryption"]) == (text, algorithm)
    stack.close()
    assert subprocess.run(["grep", "-rq", "confidential", stack.data], check=False).returncode == 1


def test_lakehouse_with_sts(stack):
    bucket, region = "arn:aws:s3:::warehouse", "eu-west-1"
    one_table = policy(
        allow(["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], f"{bucket}/sales/*"),
        allow("s3:ListBucket", bucket, Condition={"StringLike": {"s3:prefix": "sales/*"}}),
        allow("s3:GetBucketLocation", bucket),
    )
    data = {"Bucket": "warehouse", "Key": "sales/day=1/0.parquet"}
    commit = {"Bucket": "warehouse", "Key": "sales/metadata/v1.json", "IfNoneMatch": "*"}
    sts = stack.client("catalog", "catalog-secret", service="sts", region=region)
    for _ in stack.twice("lakehouse"):
        session = sts.assume_role(
            RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="spark", Policy=one_table
        )["Credentials"]
        keys = (session[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
        s3 = stack.client(*keys, region=region)
        assert s3.get_bucket_location(Bucket="warehouse")["LocationConstraint"] == region
        upload = {**data, "UploadId": s3.create_multipart_upload(**data)["UploadId"]}
        etag = s3.upload_part(**upload, PartNumber=1, Body=b"rows PAR1")["ETag"]
        parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        s3.complete_multipart_upload(**upload, MultipartUpload=parts)
        assert s3.get_object(**data, Range="bytes=-4")["Body"].read() == b"PAR1"
        assert outcome(s3.head_object, Bucket="warehouse", Key=commit["Key"]) == "404"
        assert outcome(s3.put_object, **commit, Body=b"{}") == "ok"
        assert outcome(s3.put_object, **commit, Body=b"[]") == "PreconditionFailed"
        assert keys_of(s3, "warehouse", Prefix="sales/") == [data["Key"], commit["Key"]]
        assert outcome(s3.list_objects_v2, Bucket="warehouse", Prefix="hr/") == "AccessDenied"
        assert outcome(s3.put_object, Bucket="warehouse", Key="hr/x") == "AccessDenied"
