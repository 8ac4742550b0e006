"""Runs `sos minio plan` and then `sos minio server` with the same inputs, and compares the two."""

import hashlib
import json
import os
import re
import ssl
import subprocess
import sys
import warnings
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from itertools import product

import boto3
from botocore.config import Config

from tests.support.cluster.nodes import REPOSITORY, free_ports
from tests.support.cluster.objects import until
from tests.support.s3.minio import outcome
from tests.support.s3.start_inputs import CANARY, KMS_KEY, PASSWORDS, REGION, USER

# The field with the text of each event in which a start warns about its inputs.
_WARNINGS = {
    "config.warning": "text",
    "core.root_keys.replaced": "why",
    "core.root_keys.former": "why",
    "drive.unusable": "why",
}
# The plan contacts no issuer, and the machine decides whether a node can announce itself.
_UNFORESEEABLE = re.compile(r"MINIO_IDENTITY_OPENID_\* of the client|.*/dev/shm")
_NOT_CONVERTED = "the volume is not converted, and MinIO's files are unchanged"
_RESUMING = "continuing to convert MinIO's volume"


class PlannedStart:
    """A server's command line. ``drives`` are its arguments, and lie below ``root``."""

    def __init__(self, directory):
        self.root = directory / "drives"
        self.root.mkdir()
        self._home = directory
        (self.port,) = free_ports(1, in_a_row=20)
        self.console_port = self.port + 1
        self.unused_port = self.port + 2
        self.second_port = self.port + 3  # The S3 port of a second host.
        self.drives = []
        self.second_host = False  # Whether a start needs that host to serve.
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": PASSWORDS[0],
            "MINIO_ADDRESS": f"127.0.0.1:{self.port}",
            "SOS_ADMIN": f"127.0.0.1:{self.port + 4}",
            "SOS_LISTEN": f"127.0.0.1:{self.port + 6}",
            "SOS_GATEWAYS": "1",
            "SOS_TEST_MODE": "1",
            "SOS_TEST_ALONE_S": "0.1",
            "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(1 << 20),
            "SOS_TEST_DISK_RESERVE_BYTES": str(4 << 20),
        }

    def _command(self, verb, inputs, *flags, **variables):
        words = [word for given in inputs for word in given.flags]
        environment = self.variables | {n: text for given in inputs for n, text in given.variables}
        return {
            "args": [sys.executable, "-m", "sos", "minio", verb, *self.drives, *words, *flags],
            "env": {name: text for name, text in (environment | variables).items() if text},
            "cwd": REPOSITORY,
        }

    def plan(self, inputs=()):
        """Return the plan's JSON with its ``code``, after checking what holds for every plan."""
        before = _files(self.root)
        command = self._command("plan", inputs, "--json")
        done = subprocess.run(**command, capture_output=True, text=True, timeout=180, check=False)
        output = done.stdout + done.stderr
        assert _files(self.root) == before, "the plan has written to the drives"
        assert not any(text in output for text in (CANARY, KMS_KEY, "Traceback")), output
        assert done.stdout, f"the plan has not run: {output}"
        plan = json.loads(done.stdout)
        assert bool(done.returncode) == bool(plan["obstacles"] or plan["action"] == "create"), (
            output
        )
        return plan | {"code": done.returncode}

    @contextmanager
    def process(self, inputs=(), *flags, log="start.log", **variables):
        with (
            (self._home / log).open("w") as output,
            subprocess.Popen(
                **self._command("server", inputs, *flags, **variables), stdout=output, stderr=output
            ) as process,
        ):
            try:
                yield process
            finally:
                process.terminate()

    def start(self, inputs=()):
        """Return whether the server has served requests, and the lines of its output."""
        with ExitStack() as stack:
            process = stack.enter_context(self.process(inputs))
            if self.second_host:
                second = (f"--address=127.0.0.1:{self.second_port}", "--console-address=")
                admin = {"SOS_ADMIN": f"127.0.0.1:{self.port + 5}"}
                stack.enter_context(self.process(inputs, *second, log="second.log", **admin))
            until(lambda: process.poll() is not None or self._scheme(), "the start", 180)
            if has_served := process.poll() is None:
                has_served = self._serves()
        return has_served, (self._home / "start.log").read_text().splitlines()

    def _scheme(self):
        unverified = ssl._create_unverified_context()
        for scheme, connection in (
            ("http", HTTPConnection("127.0.0.1", self.port, timeout=5)),
            ("https", HTTPSConnection("127.0.0.1", self.port, timeout=5, context=unverified)),
        ):
            with closing(connection), suppress(OSError, HTTPException):
                connection.request("GET", "/minio/health/cluster")
                if connection.getresponse().status == 200:
                    return scheme
        return None

    def _serves(self):
        """Whether one of the logins that the inputs can set may write an object and read it."""
        scheme = self._scheme()
        for password, region in product(PASSWORDS, ("us-east-1", REGION)):
            s3 = boto3.client(
                "s3",
                endpoint_url=f"{scheme}://127.0.0.1:{self.port}",
                aws_access_key_id=USER,
                aws_secret_access_key=password,
                region_name=region,
                verify=False,
                config=Config(s3={"addressing_style": "path"}, proxies={}),
            )
            with warnings.catch_warnings(action="ignore"), closing(s3):
                if outcome(s3.list_buckets) == "ok":
                    place = {"LocationConstraint": region} if region == REGION else {}
                    extra = {"CreateBucketConfiguration": place} if place else {}
                    outcome(s3.create_bucket, Bucket="proof", **extra)
                    s3.put_object(Bucket="proof", Key="key", Body=b"body")
                    return s3.get_object(Bucket="proof", Key="key")["Body"].read() == b"body"
        return False

    def compare(self, inputs=()):
        """Assert that the start does what its plan says, and return the plan."""
        plan = self.plan(inputs)
        has_served, lines = self.start(inputs)
        story = "\n".join([*map(str, inputs), json.dumps(plan, indent=1), *lines])
        assert "Traceback" not in story, story
        assert has_served == (not plan["obstacles"]), story
        said = [_undated(line[5:]) for line in lines if line.startswith("sos: ")]
        lost = {text for text in said if text.startswith("[lost ")}
        if has_served:
            _compare_warnings(plan, lines, said, story)
        else:
            _compare_refusals(plan, [text for text in said if not text.startswith("[")], story)
        if plan["action"] == "convert" and plan["code"] != 2:
            assert lost == _lost_in_volume(plan), story
        return plan


def _compare_warnings(plan, lines, said, story):
    events = [json.loads(line) for line in lines if line.startswith("{")]
    logged = {event[_WARNINGS[event["event"]]] for event in events if event["event"] in _WARNINGS}
    logged |= {text for text in said if text.startswith("MinIO has written")}
    foreseeable = {text for text in logged if not _UNFORESEEABLE.match(text)}
    assert foreseeable == set(plan["warnings"]), story


def _compare_refusals(plan, said, story):
    """The start ends at the first stage that refuses it, and the plan goes on to the later ones."""
    obstacles = [*map(_undated, plan["obstacles"])]
    refusals = {text for text in said if text not in (*plan["warnings"], _NOT_CONVERTED)}
    refusals = {text for text in refusals if not text.startswith(_RESUMING)}
    named = [obstacle for obstacle in obstacles if any(obstacle in text for text in refusals)]
    assert named, story
    assert named == obstacles[: len(named)], story
    if plan["code"] == 1:
        assert named == obstacles, story
    # The store of a conversion, or the node of a drive, adds that it has stopped.
    unplanned = {text for text in refusals if not any(obstacle in text for obstacle in obstacles)}
    assert all(re.search("the (new )?store", text) for text in unplanned), story


def _lost_in_volume(plan):
    rows = (row for row in plan["findings"] if row["fate"] == "lost")
    return {
        f"[lost {row['subject']}] {row['name']}{': ' if row['name'] else ''}{row['message']}"
        for row in rows
        if row["message"] not in plan["warnings"]
    }


def _undated(text):
    return re.sub(r"\d{8}-\d{6}", "DATE", text)


def _files(root):
    def digest(path):
        return path.is_file() and hashlib.sha256(path.read_bytes()).digest()

    return {path: (path.lstat().st_ctime_ns, digest(path)) for path in (root, *root.rglob("*"))}
