"""Unpacks the stores that releases have written, and asks them what those releases answered.

`scripts/release_fixtures.py` makes the archives in ``tests/upgrade``. Each has a manifest with
requests and the release's answers.
"""

import hashlib
import json
import os
import tarfile
import time
import zlib
from contextlib import ExitStack, closing, contextmanager, nullcontext
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from unittest import mock

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from sos.host.storage.disk import SystemDisk
from sos.node.drives.settings import PORTS_PER_DRIVE
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, Cluster
from tests.support.cluster.objects import request
from tests.support.cluster.operator import run_json
from tests.support.release.upgrades import stop_and_verify

ARCHIVES = REPOSITORY / "tests" / "upgrade"
# The feature level of each release.
LEVELS = {
    "0.1.0": 1,
    "0.2.0": 6,
    "0.3.0": 7,
    "0.4.0": 8,
    "0.5.0": 9,
    "0.6.0": 14,
    "0.7.0": 16,
    "0.8.0": 20,
    "0.9.0": 21,
}
# The host of every address that a fixture stores. No test listens there.
STORED_HOST = "127.0.83.1"
# SSE-C needs a secure connection, so the tests act as a proxy that ends TLS.
BEHIND_PROXY = ("--trusted-proxies", "127.0.0.1")
WAIT_S = 120
# Answers that later releases have changed on purpose.
_REWORDED = {"rights"}  # The sentences of `sos key list`.
_RENAMED = {("/SSEKMSKeyId", "sos"): "arn:aws:kms:us-east-1:000000000000:key/sos"}
_real_time_ns = time.time_ns


class Fixture:
    """The archive ``name``, unpacked into ``directory``."""

    def __init__(self, name, directory):
        self.directory = directory
        with tarfile.open(ARCHIVES / f"{name}.tar.xz") as archive:
            archive.extractall(directory, filter="tar")
            for member in archive:  # A conversion has recorded the exact times of MinIO's files.
                mtime_ns = int(Decimal(member.pax_headers.get("mtime", member.mtime)) * 10**9)
                os.utime(directory / member.name, ns=(mtime_ns, mtime_ns))
        for path in directory.glob("**/identity"):
            _record_own_inode(path)
        self.manifest = json.loads((directory / "manifest.json").read_text())
        self.clock_file = directory / "clock"
        self.offset_s = self.manifest["made_s"] + 10 - _real_time_ns() // 10**9

    @contextmanager
    def own_time(self):
        """Set the clocks of this process back to just after the fixture was made.

        Yields the variables that do the same for a node. Locks, sessions, history windows and
        feeds then have the same age in every run.
        """
        self.clock_file.write_text(str(self.offset_s))
        real_gmtime = time.gmtime

        def now_ns():
            return _real_time_ns() + self.offset_s * 10**9

        def now_s():
            return now_ns() / 1e9

        def now(remove_tzinfo=True):
            moment = datetime.fromtimestamp(now_s(), UTC)
            return moment.replace(tzinfo=None) if remove_tzinfo else moment

        with (
            mock.patch("time.time_ns", now_ns),
            mock.patch("time.time", now_s),
            mock.patch("time.gmtime", lambda at=None: real_gmtime(at or now_s())),
            mock.patch("botocore.auth.get_current_datetime", now),
            mock.patch("botocore.crt.auth.get_current_datetime", now),
        ):
            yield {"SOS_TEST_CLOCK_FILE": str(self.clock_file)}

    @contextmanager
    def cluster(self, site="", *, at_own_time=True):
        """Yield the fixture's nodes, not yet started, on new ports."""
        count = self.manifest["nodes"]
        with (
            self.own_time() if at_own_time else nullcontext() as clock,
            Cluster(
                self.directory / site, count=count, environment=clock, flags=BEHIND_PROXY
            ) as cluster,
        ):
            if self.manifest["has_master_key"]:
                cluster.variables["SOS_MASTER_KEY"] = MASTER_KEY
            if count > 1:  # The member list still has the old addresses.
                blobs = (f"{node.name}={node.host}:{node.node_port + 1}" for node in cluster.nodes)
                cluster.variables |= {"SOS_DIAL": cluster.seeds, "SOS_BLOB_DIAL": ",".join(blobs)}
            yield cluster

    @contextmanager
    def serving(self, *flags, at_own_time=True, **variables):
        """Yield the fixture's only node. Afterwards, stop it and verify its directory."""
        with self.cluster(at_own_time=at_own_time) as cluster:
            (node,) = cluster.nodes
            node.flags += flags
            node.environment = variables
            cluster.start(ready_s=WAIT_S)
            yield node
            stop_and_verify(cluster)

    def move_drives(self, first_port):
        """Record the drives' present paths, and new ports. Returns the variables for a start."""
        listen = f"127.0.0.1:{first_port}"
        files = list(self.directory.glob("**/drives.json"))
        if not files:
            return {}

        def move(record):
            record["layout"]["listen"] = listen
            for drive in record["layout"]["drives"]:
                drive["path"] = drive["path"].replace(
                    self.manifest["directory"], str(self.directory)
                )

        for file in files:
            edit_document(file, move)

        def addresses(port):
            ports = (port + index * PORTS_PER_DRIVE for index in range(len(files)))
            return ",".join(f"d{number}=127.0.0.1:{port}" for number, port in enumerate(ports, 1))

        return {
            "SOS_LISTEN": listen,
            "SOS_DIAL": addresses(first_port),
            "SOS_BLOB_DIAL": addresses(first_port + 1),
        }

    def check(self, node, *sections):
        """Assert that ``node`` gives the release's answers, by default in all sections.

        An answer may have gained fields.
        """
        recorded = self.manifest["answers"]
        with Questioner(node, self.manifest["credentials"]) as questioner:
            found = [
                f"{question}: {difference}"
                for section in sections or recorded
                for question, answer in recorded[section]
                for difference in _differences(answer, questioner.ask(question))
            ]
        assert not found, "\n".join(found)


def _record_own_inode(identity):
    """Make an unpacked node an original. It would otherwise refuse to start, as a copy."""
    with closing(SystemDisk().open(str(identity))) as file:
        own = file.identity()
    fields = {"inode": own.inode, "birth_ns": own.birth_ns}
    edit_document(identity, lambda document: document.update(fields))


def edit_document(file, change):
    """Let ``change`` edit a node's file of JSON with a CRC. The file keeps its inode."""
    document = json.loads(file.read_bytes().partition(b"\n")[0])
    change(document)
    body = json.dumps(document, separators=(",", ":"), sort_keys=True).encode() + b"\n"
    file.write_bytes(body + f"{zlib.crc32(body):08x}\n".encode())


def _differences(released, found, path=""):
    if isinstance(released, dict) and isinstance(found, dict):
        for name, value in released.items():
            if name not in _REWORDED:
                yield from _differences(value, found.get(name, "absent"), f"{path}/{name}")
    elif isinstance(released, list) and isinstance(found, list) and len(released) == len(found):
        for index, pair in enumerate(zip(released, found, strict=True)):
            yield from _differences(*pair, f"{path}/{index}")
    elif found not in (released, _RENAMED.get((path, str(released)), released)):
        yield f"{path} was {released!r}, and is {found!r}"


def _forward_customer_key(request, **_):
    if "x-amz-server-side-encryption-customer-key" in request.headers:
        request.headers.update({"X-Forwarded-Proto": "https", "X-Forwarded-For": "127.0.0.1"})


@cache
def _session():
    return boto3.Session()


class Questioner(ExitStack):
    """Sends questions to a node. ``credentials`` has each caller's key, secret and token.

    A question is ``[CALLER, SERVICE, OPERATION, ARGUMENTS]`` for boto3, ``["get", BUCKET, QUERY]``
    for an extension of SOS, or ``["sos", WORD...]`` for a command.
    """

    def __init__(self, node, credentials):
        super().__init__()
        self._node = node
        self._credentials = credentials
        self._clients = {}

    def client(self, caller="root", service="s3"):
        if (caller, service) not in self._clients:
            access_key, secret_key, *token = self._credentials[caller]
            signature = ("s3v4" if service == "s3" else "v4") if access_key else UNSIGNED
            client = _session().client(
                service,
                endpoint_url=self._node.endpoint,
                region_name="us-east-1",
                aws_access_key_id=access_key or "anonymous",
                aws_secret_access_key=secret_key or "anonymous",
                aws_session_token=token[0] if token else None,
                config=Config(signature_version=signature, retries={"total_max_attempts": 1}),
            )
            client.meta.events.register("before-send", _forward_customer_key)
            self._clients[caller, service] = self.enter_context(closing(client))
        return self._clients[caller, service]

    def ask(self, question):
        """Return the answer as JSON, with a digest in place of a body, or else the error code."""
        match question:
            case ["sos", *words]:
                return run_json(self._node, *words)
            case ["get", bucket, query]:
                reply = request(self._node, "GET", f"/{bucket}", query=query)
                return json.loads(reply.body) if reply.status == 200 else str(reply.status)
        caller, service, operation, arguments = question
        try:
            response = getattr(self.client(caller, service), operation)(**arguments)
        except ClientError as error:
            return error.response["Error"]["Code"]
        del response["ResponseMetadata"]
        if "Body" in response:
            response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
        return json.loads(json.dumps(response, default=datetime.timestamp))
