"""Real nginx and HAProxy, with the configurations of `docs/operating/tls-and-proxies.md`.

Clients connect from other loopback addresses than the proxy, which is 127.0.0.1.
"""

import http.client
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from sos.base.limits import MIB
from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, Endpoint, serve
from tests.support.s3.tls import make_certificate

PAGE = Path(__file__).parents[2] / "docs" / "operating" / "tls-and-proxies.md"
# `scripts/check.py` puts the programs beside the interpreter.
SEARCHED = os.pathsep.join([*os.get_exec_path(), "/usr/sbin", str(Path(sys.executable).parent)])
INSIDE, OUTSIDE = "127.0.0.8", "127.0.0.9"
FORGED = [
    {"X-Forwarded-For": INSIDE, "X-Forwarded-Proto": "https"},
    {"X-Forwarded-For": f"{INSIDE}, 127.0.0.1"},
    {"Forwarded": f"for={INSIDE};proto=https"},
]


@dataclass
class Proxy:
    name: str
    backend: Endpoint
    http_port: int
    https_port: int
    certificate: str

    def get(self, path, *, source, tls=True, headers=None, port=None):
        options = {"timeout": 20, "source_address": (source, 0)}
        if tls:
            trust = ssl.create_default_context(cafile=self.certificate)
            link = http.client.HTTPSConnection(
                "127.0.0.1", self.https_port, context=trust, **options
            )
        else:
            link = http.client.HTTPConnection("127.0.0.1", port or self.http_port, **options)
        with closing(link):
            link.request("GET", path, headers=headers or {})
            response = link.getresponse()
            return response.status, response.read()


def configuration(proxy, directory):
    """The documented text with local addresses, and with a plain HTTP listener as well."""
    (text,) = re.findall(rf"```{proxy.name}\n(.*?)```", PAGE.read_text(), re.DOTALL)
    text = re.sub(r"10\.0\.0\.\d:9000", f"127.0.0.1:{proxy.backend.port}", text)
    text = text.replace("/etc/ssl/s3", str(directory))
    plain, secure = f"127.0.0.1:{proxy.http_port}", f"127.0.0.1:{proxy.https_port}"
    if proxy.name == "haproxy":
        text = text.replace("bind :443", f"bind {plain}\n    bind {secure}")
        return "global\n    maxconn 100\n    nbthread 1\n" + text.replace("inter 2s", "inter 100ms")
    text = text.replace("listen 443", f"listen {plain}; listen {secure}")
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    return (
        f"daemon off; master_process off; pid {directory}/pid; events {{}}\n"
        f"http {{ access_log off; {paths}\n{text}}}"
    )


def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@contextmanager
def running(command, port):
    def listens():
        assert process.poll() is None, f"{command[0]} has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command) as process:
        try:
            wait_until(listens)
            yield
        finally:
            process.kill()


@pytest.fixture(scope="module", params=["nginx", "haproxy"])
def proxy(request, tmp_path_factory):
    name = request.param
    program = shutil.which(name, path=SEARCHED)
    if program is None:
        pytest.skip(f"needs {name}")
    directory = tmp_path_factory.mktemp(name)
    certificate, key = (path.read_text() for path in make_certificate(directory))
    for stem, text in {"cert": certificate, "key": key, "both": certificate + key}.items():
        (directory / f"{stem}.pem").write_text(text)
    settings = S3Settings(opens_new_buckets=True)
    with serve(directory / "data", settings=settings, trusted_proxies=["127.0.0.1/32"]) as backend:
        with (
            socket.create_server(("127.0.0.1", 0)) as a,
            socket.create_server(("127.0.0.1", 0)) as b,
        ):
            ports = a.getsockname()[1], b.getsockname()[1]
        proxy = Proxy(name, backend, *ports, str(directory / "cert.pem"))
        file = directory / "proxy.conf"
        file.write_text(configuration(proxy, directory))
        options = ["-e", "stderr", "-c"] if name == "nginx" else ["-db", "-f"]
        with running([program, *options, file], proxy.https_port):
            yield proxy


@pytest.fixture(scope="module")
def s3(proxy):
    return boto3.client(
        "s3",
        endpoint_url=f"https://127.0.0.1:{proxy.https_port}",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        region_name="us-east-1",
        verify=proxy.certificate,
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )


def publish(s3, bucket, condition):
    """Store `bucket/k`, which anyone may read under `condition`."""
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="k", Body=b"data")
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": condition,
    }
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def test_source_ip_is_the_client_and_cannot_be_forged(proxy, s3):
    publish(s3, "lan", {"IpAddress": {"aws:SourceIp": [INSIDE, "127.0.0.1"]}})

    for headers in [{}, *FORGED]:
        assert proxy.get("/lan/k", source=INSIDE, headers=headers) == (200, b"data")
        assert proxy.get("/lan/k", source=OUTSIDE, headers=headers)[0] == 403
        direct = {"tls": False, "port": proxy.backend.port, "headers": headers}
        assert proxy.get("/lan/k", source=OUTSIDE, **direct)[0] == 403


def test_secure_transport_is_that_of_the_client_and_cannot_be_forged(proxy, s3):
    publish(s3, "tls", {"Bool": {"aws:SecureTransport": "true"}})

    for headers in [{}, *FORGED]:
        assert proxy.get("/tls/k", source=OUTSIDE, headers=headers) == (200, b"data")
        assert proxy.get("/tls/k", source=OUTSIDE, tls=False, headers=headers)[0] == 403


def test_multipart_upload_keeps_its_key_and_has_an_https_location(proxy, s3):
    s3.create_bucket(Bucket="parts")
    where = {"Bucket": "parts", "Key": "a//b c+%2F/../é"}
    metadata, body = {"snake_case.v1": "x"}, os.urandom(2 * MIB)
    upload = {
        **where,
        "UploadId": s3.create_multipart_upload(**where, Metadata=metadata)["UploadId"],
    }
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]}]

    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    assert done["Location"].startswith(f"https://127.0.0.1:{proxy.https_port}/parts/")
    stored = s3.get_object(**where)
    assert (stored["Metadata"], stored["Body"].read()) == (metadata, body)


def test_readiness_shows_through_the_proxy(proxy):
    def status(path):
        return proxy.get(path, source=OUTSIDE, tls=False)[0]

    assert status("/_sos/readyz") == 200
    proxy.backend.link.fail_barriers = True
    try:
        # SOS itself is still alive, so a 503 for liveness shows that HAProxy removed the node.
        wait_until(
            lambda: status("/_sos/healthz" if proxy.name == "haproxy" else "/_sos/readyz") == 503
        )
    finally:
        proxy.backend.link.fail_barriers = False
        wait_until(lambda: status("/_sos/readyz") == 200)
