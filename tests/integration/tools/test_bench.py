"""`sos bench` against an SOS endpoint, and against small stores that misbehave."""

import hashlib
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from sos.tools.checkers.prove.processes import reserve_ports
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve
from tests.support.s3.tls import make_certificate

COMMAND = (sys.executable, "-m", "sos", "bench")
KEYS = ("--access-key", ACCESS_KEY, "--secret-key", SECRET_KEY)
BRIEF = ("--seconds", "0.05", "--rounds", "1")
OPTIONS = {
    "cwd": REPOSITORY,
    "env": {name: value for name, value in os.environ.items() if not name.startswith("AWS_")},
    "text": True,
    "stdout": subprocess.PIPE,
    "stderr": subprocess.PIPE,
}


def bench(*arguments):
    done = FORK_SERVERS.run("bench", *arguments, variables=OPTIONS["env"])
    assert "Traceback" not in done.stderr
    return done


class Handler(BaseHTTPRequestHandler):
    """An S3 store in memory without DeleteObjects. ``server.fault`` selects its bug."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(ConnectionError):
            super().handle()

    def answer(self):
        data = self.rfile.read(int(self.headers.get("content-length", 0)))
        bucket, _, key = self.path.partition("?")[0].removeprefix("/").partition("/")
        self.server.access_keys.add(
            re.search("Credential=([^/]+)", self.headers["authorization"])[1]
        )
        status, body = self.on_object(bucket, key, data) if key else self.on_bucket(bucket)
        etag = hashlib.md5(b"other" if self.server.fault == "etag" else data or body).hexdigest()
        if key and self.command == "GET" and self.server.fault == "bytes":
            body = body[:-1] + bytes([body[-1] ^ 1])
        if key and self.command == "GET" and self.server.fault == "short":
            body = body[:-1]
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.send_header("etag", f'"{etag}"')
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    def on_bucket(self, bucket):
        buckets = self.server.buckets
        if self.command == "PUT":
            buckets[bucket] = {}
        elif self.command == "POST":
            return 501, b""
        elif self.command == "DELETE":
            if self.server.fault == "undeletable":
                return 403, b"<Error><Code>AccessDenied</Code></Error>"
            if buckets[bucket]:
                return 409, b""
            del buckets[bucket]
        elif self.command == "GET":
            keys = list(buckets[bucket])[:50]
            return 200, "".join(f"<Contents><Key>{key}</Key></Contents>" for key in keys).encode()
        return 200, b""

    def on_object(self, bucket, key, data):
        objects = self.server.buckets[bucket]
        if self.command == "PUT":
            if self.server.fault == "busy":
                return 503, b"<Error><Code>SlowDown</Code></Error>"
            objects[key] = data
        elif self.command == "DELETE":
            del objects[key]
        else:
            return 200, objects[key]
        return 200, b""

    def log_message(self, *_):
        pass


@contextmanager
def fake_store(fault=""):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.fault, server.buckets, server.access_keys = fault, {}, set()
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("bench")) as served:
        yield served


def url_of(endpoint):
    return f"http://{endpoint.host}:{endpoint.port}"


def test_standard_loads_run_and_leave_existing_data_alone(endpoint):
    with endpoint.client() as client:
        assert client.request("PUT", "/existing").status == 200
        assert client.request("PUT", "/existing/key", body=b"mine").status == 200
    done = bench(url_of(endpoint), *KEYS, *BRIEF)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count(" requests/s") == 5
    assert done.stdout.count(" MiB/s") == 2
    with endpoint.client() as client:
        assert b"sos-bench" not in client.request("GET", "/").body
        assert client.request("GET", "/existing/key").body == b"mine"


def test_named_stores_use_their_own_keys_and_get_ratios(endpoint, tmp_path):
    with fake_store() as other:
        (tmp_path / "stores.toml").write_text(
            f'[ours]\nendpoints = ["{url_of(endpoint)}"]\n'
            f'access_key = "{ACCESS_KEY}"\nsecret_key = "{SECRET_KEY}"\n'
            f'[other]\nendpoints = ["{other.url}", "{other.url}"]\n'
            'access_key = "OTHER"\nsecret_key = "other-secret"\n'
        )
        loads = ("--operation", "mixed", "--size", "0", "--size", "1KiB", "--connections", "2")
        done = bench("--stores", tmp_path / "stores.toml", *loads, *BRIEF, "--rounds", 2, "--json")
    assert done.returncode == 0, done.stderr
    assert (other.access_keys, other.buckets) == ({"OTHER"}, {})
    assert "secret" not in done.stdout
    loads = json.loads(done.stdout)["loads"]
    assert [load["size_bytes"] for load in loads] == [0, 1024]
    for load in loads:
        assert load["results"]["ours"]["ratio"] == 1
        assert len(load["results"]["other"]["rates"]) == 2


@pytest.mark.parametrize(
    ("fault", "size", "message"),
    [
        ("bytes", "4KiB", "differ from the 4096 bytes"),
        ("bytes", "2MiB", "differ from the 2097152 bytes"),
        ("short", "4KiB", "the 4095 bytes of the response"),
        ("etag", "4KiB", "the ETag is"),
    ],
)
def test_store_with_wrong_responses_gets_no_figures(fault, size, message):
    with fake_store(fault) as store:
        load = ("--operation", "get", "--size", size, "--connections", "2")
        done = bench(store.url, *KEYS, *BRIEF, *load, "--json")
    assert done.returncode == 1
    assert message in done.stderr
    assert json.loads(done.stdout)["loads"][0]["results"] == {}
    assert store.buckets == {}


def test_wrong_response_is_reported_in_a_readable_sentence():
    with fake_store("bytes") as store:
        done = bench(store.url, *KEYS, *BRIEF, "--operation", "get", "--size", "4KiB")
    assert "wrong response: the store failed a GET of" in done.stderr


def test_failed_requests_are_reported_and_not_counted_as_throughput():
    with fake_store("busy") as store:
        done = bench(store.url, *KEYS, *BRIEF, "--operation", "put", "--connections", 2, "--json")
    assert done.returncode == 1
    assert "503 SlowDown" in done.stderr
    result = json.loads(done.stdout)["loads"][0]["results"][store.url]
    assert result["rate"] == 0 < result["failures"]


def test_bucket_that_cannot_be_removed_is_named():
    with fake_store("undeletable") as store:
        done = bench(store.url, *KEYS, *BRIEF, "--operation", "put", "--connections", 1)
    (bucket,) = store.buckets
    assert done.returncode == 1
    assert f"the bucket {bucket} may remain" in done.stderr


def test_ctrl_c_removes_the_bucket():
    load = ("--operation", "put", "--connections", "4", "--seconds", "600")
    with (
        fake_store() as store,
        subprocess.Popen([*COMMAND, store.url, *KEYS, *load], **OPTIONS) as process,
    ):
        try:
            until(lambda: any(list(store.buckets.values())), "an object is written", 60)
            process.send_signal(signal.SIGINT)
            _, errors = process.communicate(timeout=60)
        finally:
            process.kill()
    assert process.returncode == 130, errors
    assert store.buckets == {}


def test_https_needs_a_trusted_certificate(tmp_path):
    certificate, key = make_certificate(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with serve(tmp_path / "data", tls=tls) as served:
        run = (f"https://127.0.0.1:{served.port}", *KEYS, *BRIEF, "--operation", "get")
        assert "certificate verify failed" in bench(*run).stderr
        assert bench(*run, "--ca", certificate).returncode == 0


def test_wrong_keys_and_closed_ports_are_explained(endpoint):
    done = bench(url_of(endpoint), *KEYS, "--secret-key", "wrong", "--operation", "get")
    assert done.returncode == 1
    assert "403 SignatureDoesNotMatch" in done.stderr
    with reserve_ports(1) as port:
        done = bench(f"127.0.0.1:{port}", *KEYS, "--operation", "get")
    assert done.returncode == 1
    assert "cannot connect" in done.stderr
    assert "may remain" not in done.stderr


def test_invalid_input_is_refused_before_any_request(tmp_path):
    (tmp_path / "stores.toml").write_text("[one]\nendpoint = 1\n")
    with fake_store() as store:
        for arguments, message in (
            ((store.url,), "--access-key and --secret-key are needed"),
            ((store.url, *KEYS, "--size", "2GiB"), "at most 1GiB"),
            ((store.url, *KEYS, "--sweep", "--size", "1KiB"), "does not take --size"),
            ((f"{store.url}/bucket", *KEYS), "must not have a path"),
            (("--stores", tmp_path / "stores.toml"), "unknown field `endpoint`"),
        ):
            done = bench(*arguments)
            assert done.returncode == 2
            assert message in done.stderr
    assert not store.access_keys


def test_sweep_measures_every_size():
    with fake_store() as store:
        chosen = ("--sweep", "--operation", "put", "--connections", 1)
        done = bench(store.url, *KEYS, *BRIEF, *chosen, "--json")
    assert done.returncode == 0, done.stderr
    loads = json.loads(done.stdout)["loads"]
    assert [load["size_bytes"] >> 10 for load in loads] == [4**step for step in range(9)]
    assert all(result["requests"] for load in loads for result in load["results"].values())
    assert not store.buckets
