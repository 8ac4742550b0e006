"""After each kind of failed request, every budget and slot of every node returns to zero.

The nodes run without the garbage collector, and never close an abandoned generator.
"""

import asyncio
import base64
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, aclosing, contextmanager, suppress
from dataclasses import dataclass, field

import pytest

from sos.base.limits import KIB, MIB
from sos.tools.transfer.export_client import open_export
from tests.support.cluster import backups, bulk
from tests.support.cluster.fragments import files_of, record_of
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import BUCKET, content, until
from tests.support.cluster.operator import run_json, s3_client
from tests.support.faults.budget_probes import WAIT_S, BudgetProbes, without_collector
from tests.support.s3.raw_client import Credentials, Mode, RawClient

ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
LARGE = content("large", 9 * MIB + 5)
SMALL = LARGE[: 300 * KIB]
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
WITH_BODY = ("small", "large", "unsized", "chunked", "encrypted", "part", "form")
COPIES = ("copy", "part copy")


@dataclass
class Store:
    cluster: Cluster
    probes: BudgetProbes
    is_encoded: bool = False
    upload_id: str = ""
    idle: dict = field(default_factory=dict)

    @property
    def nodes(self):
        return self.cluster.nodes

    def client(self, number=0, credentials=ROOT):
        node = self.nodes[number]
        return RawClient(node.host, node.s3_port, credentials, timeout_s=90.0)

    def build(self, client, kind, headers=None, bucket=BUCKET):
        """Return the head and the body of one kind of upload."""
        path, headers = f"/{bucket}/new", dict(headers or {})
        if kind == "form":
            return self.form(client, bucket)
        options = {"body": SMALL if kind == "small" else LARGE, "mode": Mode.UNSIGNED}
        if kind in COPIES:
            headers["x-amz-copy-source"] = f"/{BUCKET}/large"
            options = {}
        if kind in ("encrypted", "copy"):  # A plain copy would share the blob of its source.
            headers |= ENCRYPTED
        if kind in ("part", "part copy"):
            options["query"] = [("partNumber", "1"), ("uploadId", self.upload_id)]
        if kind == "part copy":  # Half of the source's blob would be shared too.
            headers["x-amz-copy-source-range"] = f"bytes=1-{len(LARGE) // 2 - 1}"
        if kind == "chunked":
            options["mode"] = Mode.CHUNKED
        return client.build(
            "PUT", path, headers=headers, transfer_chunked=kind == "unsized", **options
        )

    def form(self, client, bucket, bytes_max=10 * MIB):
        fields = s3_client(self.nodes[0]).generate_presigned_post(
            bucket, "new", Conditions=[["content-length-range", 0, bytes_max]]
        )["fields"]
        part = b'--mark\r\nContent-Disposition: form-data; name="%b"\r\n\r\n%b\r\n'
        parts = [part % (name.encode(), text.encode()) for name, text in fields.items()]
        body = b"".join([*parts, part % (b"file", LARGE), b"--mark--\r\n"])
        head = (
            f"POST /{bucket} HTTP/1.1\r\nHost: {client.authority}\r\nContent-Length: {len(body)}"
            "\r\nContent-Type: multipart/form-data; boundary=mark\r\n\r\n"
        )
        return head.encode(), body

    def upload(self, kind, *, credentials=ROOT, edit=lambda body: body, **options):
        """Send one upload to the first node, and return the error code, or "" after a success."""
        with self.client(credentials=credentials) as client:
            head, body = self.build(client, kind, **options)
            client.send(head + edit(body))
            return client.receive().code

    def upload_all(self, kinds=WITH_BODY + COPIES, **options):
        """Send several kinds of upload at once, and return the distinct results."""
        with ThreadPoolExecutor(len(kinds)) as pool:
            return set(pool.map(lambda kind: self.upload(kind, **options), kinds))

    @contextmanager
    def partly_sent(self, share, kinds=WITH_BODY + COPIES):
        """Send a share of each upload's body, and reset the connections after the block."""
        with ExitStack() as stack:
            clients = [stack.enter_context(self.client()) for _ in kinds]
            for client, kind in zip(clients, kinds, strict=True):
                head, body = self.build(client, kind)
                reset_on_close(client)
                client.send(head + body[: int(len(body) * share)])
            yield clients

    @contextmanager
    def partly_read(self):
        """Start a download of each stored object from each node, and reset it after the block."""
        with ExitStack() as stack:
            for number in range(len(self.nodes)):
                for key in ("large", "encrypted", "parts"):
                    client = stack.enter_context(self.client(number))
                    reset_on_close(client)
                    client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
                    client.send(client.build("GET", f"/{BUCKET}/{key}")[0])
                    assert client.connect().recv(100).startswith(b"HTTP/1.1 200")
            yield

    def is_readable(self, key, number=0):
        with self.client(number) as client, suppress(EOFError, ConnectionError):
            response = client.request("GET", f"/{BUCKET}/{key}")
            assert response.status != 200 or response.body == LARGE
            return response.status == 200
        return False

    def put_ok(self, key, body, number=0, headers=None):
        """Repeat an upload while members that a fault has cut off are avoided."""

        def put():
            with self.client(number) as client:
                path = f"/{BUCKET}/{key}"
                response = client.request("PUT", path, body=body, headers=headers)
                assert b"overloaded" not in response.body
                return response.status == 200

        until(put, f"{key} is stored", WAIT_S)

    def is_holding(self, text):
        return any(text in name for name in self.probes.in_use().keys() - self.idle.keys())

    def wait_for_fragments(self):
        """Wait until the first node encodes uploads again, which it avoids after a slow target."""

        def is_encoded():
            self.put_ok("probe", LARGE[: 2 * MIB])
            return record_of(self.nodes[0], "probe").scheme is not None

        until(is_encoded, "uploads are encoded on arrival", WAIT_S)


def reset_on_close(client):
    client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


@pytest.fixture(scope="module", params=["replicas", "fragments"])
def running_store(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("budgets")
    variables = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_SUPERSET": "true"}
    with Cluster(directory, environment=variables) as cluster, without_collector(cluster) as probes:
        cluster.start()
        cluster.wait_in_sync()
        store = Store(cluster, probes, is_encoded=request.param == "fragments")
        store.idle = probes.idle_scopes()
        s3 = s3_client(cluster.nodes[0])
        for bucket in (BUCKET, "limited"):
            s3.create_bucket(Bucket=bucket)
        run_json(cluster.nodes[0], "bucket", "quota", "limited", "--bytes", "100KiB")
        if store.is_encoded:
            run_json(cluster.nodes[0], "cluster", "set", "erasure", "2+1", "--yes")
            store.wait_for_fragments()
        store.put_ok("large", LARGE)
        store.put_ok("encrypted", LARGE, headers=ENCRYPTED)
        target = {"Bucket": BUCKET, "Key": "parts"}
        target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
        parts = [
            {"PartNumber": n, "ETag": s3.upload_part(**target, PartNumber=n, Body=body)["ETag"]}
            for n, body in enumerate((LARGE[: 6 * MIB], LARGE[6 * MIB :]), 1)
        ]
        s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
        store.upload_id = s3.create_multipart_upload(Bucket=BUCKET, Key="new")["UploadId"]
        assert store.upload_all() == {""}
        yield store


@pytest.fixture
def store(running_store):
    """The shared store. After the test, it must hold nothing, and each node must take an upload."""
    store = running_store
    if store.is_encoded:
        store.probes.tell(
            store.nodes, "set_constant", "sos.service.erasure.on_arrival", "_AVOID_S", 0
        )
        store.wait_for_fragments()
    yield store
    store.probes.wait_until_idle(store.idle)
    for number in range(len(store.nodes)):
        store.put_ok("after", SMALL, number)


def test_probes_see_what_running_requests_hold(store):
    with store.partly_sent(0.55), store.partly_read():
        for text in ("budget of", "scope in", "descriptor of", "pins", "requests"):
            until(lambda text=text: store.is_holding(text), f"{text} are seen", WAIT_S)
        if not store.is_encoded:  # A body that is retained for encoding has its own budget.
            until(lambda: store.is_holding("held bytes"), "held bytes are seen", WAIT_S)


@pytest.mark.parametrize("share", [0, 0.55, 1])
def test_client_disconnects(store, share):
    with store.partly_sent(share):
        until(lambda: share == 1 or store.is_holding("requests"), "the requests run", WAIT_S)


def test_client_disconnects_during_the_sync(store):
    with store.probes.fault(store.nodes, "break_files", "fsync", "hang", 0), store.partly_sent(1):
        store.probes.wait_for_hit(store.nodes)


def test_client_ends_its_body_early(store):
    with store.partly_sent(0.55, WITH_BODY) as clients:
        for client in clients:
            client.end_sending()
        assert {client.receive().code for client in clients} == {"IncompleteBody"}


@pytest.mark.parametrize("share", [0, 0.55, 0.9999])
def test_client_stalls(store, share):
    module = "sos.s3.http.request_body"
    with (
        store.probes.constant(store.nodes[:1], module, "BODY_IDLE_S_MAX", 0.5),
        store.probes.constant(store.nodes[:1], module, "GATHER_S_MAX", 0.2),
        store.partly_sent(share, WITH_BODY) as clients,
    ):
        assert {client.receive().code for client in clients} == {"RequestTimeout"}


@pytest.mark.parametrize(("name", "size"), [("content-md5", 16), ("x-amz-checksum-crc32", 4)])
def test_wrong_digest(store, name, size):
    headers = {name: base64.b64encode(bytes(size)).decode()}
    assert store.upload_all(WITH_BODY[:-1], headers=headers) == {"BadDigest"}


def test_wrong_signatures(store):
    def change_a_late_byte(body):
        return body[: 7 * MIB] + bytes([body[7 * MIB] ^ 1]) + body[7 * MIB + 1 :]

    assert store.upload("chunked", edit=change_a_late_byte) == "SignatureDoesNotMatch"
    with store.client() as client:
        head, body = client.build("PUT", f"/{BUCKET}/new", body=LARGE)
        client.send(head + change_a_late_byte(body))
        assert client.receive().code == "XAmzContentSHA256Mismatch"


def test_denied(store):
    key = run_json(store.nodes[0], "key", "create", "--read-only")
    reader = Credentials(access_key=key["access_key"], secret_key=key["secret_key"])
    assert store.upload_all(WITH_BODY[:-1] + COPIES, credentials=reader) == {"AccessDenied"}
    with store.client() as client:
        client.send(b"".join(store.form(client, BUCKET, bytes_max=7 * MIB)))
        assert client.receive().code == "EntityTooLarge"


def test_condition_fails_before_and_after_the_body(store):
    with store.client() as client, store.client() as other:
        other.request("DELETE", f"/{BUCKET}/new")
        head, body = store.build(client, "large", {"if-none-match": "*"})
        client.send(head + body[:-1])
        until(lambda: store.is_holding("budget of"), "the upload is admitted", WAIT_S)
        store.put_ok("new", b"first")
        client.send(body[-1:])
        assert client.receive().status in (409, 412)
    kinds = ("small", "large", "encrypted", "copy")
    assert store.upload_all(kinds, headers={"if-none-match": "*"}) == {"PreconditionFailed"}


def test_quota(store):
    kinds = ("small", "large", "unsized", "encrypted", "form", "copy")
    assert store.upload_all(kinds, bucket="limited") == {"QuotaExceeded"}


@pytest.mark.parametrize("where", [slice(1), slice(1, 2), slice(3)], ids=["own", "peer", "all"])
@pytest.mark.parametrize("offset", [0, 2 * MIB])
def test_full_disk(store, where, offset):
    nodes = store.nodes[where]
    # A write drops a peer that stalls briefly. That would be a second fault, beside the full disk.
    with (
        store.probes.constant(store.nodes[:1], "sos.blob.fanout", "_LAG_GRACE_S", WAIT_S),
        store.probes.fault(nodes, "break_files", "pwrite", "ENOSPC", offset),
    ):
        results = store.upload_all()
    assert ("SlowDown" in results) == (len(nodes) > 1)


def test_no_descriptors(store):
    with store.probes.fault(store.nodes, "break_files", "pwrite", "EMFILE", 0):
        assert store.upload_all() == {"SlowDown"}


@pytest.mark.parametrize("where", [slice(1, 2), slice(1, 3)], ids=["one", "majority"])
@pytest.mark.parametrize("block_count", [1, 3])
def test_peers_are_lost_in_mid_stream(store, where, block_count):
    nodes = store.nodes[where]
    with store.probes.fault(nodes, "cut_transfers", block_count):
        results = store.upload_all()
    assert len(nodes) == 1 or "SlowDown" in results


@pytest.mark.parametrize("method", ["pwrite", "fsync"])
@pytest.mark.parametrize("kinds", [WITH_BODY, COPIES], ids=["bodies", "copies"])
def test_disks_hang_until_the_uploads_time_out(store, method, kinds):
    probes, first = store.probes, store.nodes[:1]
    with (
        probes.constant(first, "sos.blob.fanout", "_STALL_S", 0.1),
        probes.constant(first, "sos.blob.fanout", "BLOB_DURABLE_S_MAX", 0.5),
        probes.constant(first, "sos.blob.erasure.writer", "_STALL_S", 0.1),
        probes.constant(first, "sos.blob.upload_memory", "BODY_IDLE_S_MAX", 0.5),
        probes.constant(first, "sos.service.replicas.write_window", "WAIT_S_MAX", 0.5),
        probes.fault(store.nodes, "break_files", method, "hang", 0),
    ):
        assert store.upload_all(kinds) == {"SlowDown"}
        # The threads still use their buffers, although every request has ended.
        assert method == "fsync" or store.is_holding("n2 gateway-0: held bytes")


def test_download_is_abandoned(store):
    with store.partly_read():
        until(lambda: store.is_holding("pins"), "the downloads wait", WAIT_S)


def test_download_is_abandoned_while_disks_hang(store):
    with (
        store.probes.fault(store.nodes, "break_files", "pread", "hang", 0),
        store.client() as client,
    ):
        reset_on_close(client)
        client.send(client.build("GET", f"/{BUCKET}/large")[0])
        store.probes.wait_for_hit(store.nodes)
        client.close()


@pytest.mark.parametrize("offset", [0, 2 * MIB])
def test_source_cannot_be_read(store, offset):
    with store.probes.fault(store.nodes, "break_files", "pread", "ENOMEM", offset):
        assert not any(store.is_readable(key) for key in ("large", "encrypted", "parts"))
        assert store.upload_all(COPIES) == {"SlowDown"}


def test_download_loses_its_peers(store):
    first = store.nodes[:1]
    with store.probes.fault(first, "cut_transfers", 2):
        store.probes.tell(first, "break_files", "pread", "ENOMEM", 0)
        for key in ("large", "encrypted", "parts"):
            store.is_readable(key)


@pytest.mark.parametrize(
    "fault", [("cut_transfers", 1), ("break_files", "pwrite", "ENOSPC", MIB)], ids=["cut", "full"]
)
def test_repair_fails(store, fault):
    store.put_ok("repaired", LARGE)
    record = record_of(store.nodes[0], "repaired")
    blob = record.fragments[0].blob if record.fragments else record.blob
    until(
        lambda: len(files_of(store.cluster, blob)) == (1 if record.fragments else 3),
        "the files exist",
        WAIT_S,
    )
    path = files_of(store.cluster, blob)[0]
    with store.probes.fault(store.nodes, *fault):
        path.unlink()
        for number in range(len(store.nodes)):
            store.is_readable("repaired", number)  # The holder notices the loss.
    with store.client() as client:
        assert client.request("DELETE", f"/{BUCKET}/repaired").status == 204


def test_backup_is_interrupted(store):
    async def read_one_batch():
        async with (
            bulk.client_of(store.nodes[0].admin_port) as client,
            open_export(client) as export,
        ):
            rows = await bulk.all_rows(export)
            blobs = [row.body.blob for row in rows if row.body and row.body.size_bytes > MIB]
            async with aclosing(export.bodies(blobs)) as batches:
                assert await anext(batches)

    asyncio.run(read_one_batch())


def test_import_is_interrupted(store, tmp_path):
    (folder := tmp_path / "imported").mkdir()
    (folder / "file").write_bytes(LARGE * 3)
    words = ("import", "--from", tmp_path, *backups.admin(store.nodes[0]))
    for fault in ("ENOSPC", "hang"):
        with (
            store.probes.fault(store.nodes, "break_files", "pwrite", fault, MIB),
            backups.started(*words),
        ):
            store.probes.wait_for_hit(store.nodes)


def test_io_errors_of_a_blob_disk(tmp_path):
    """An I/O error takes the disk out of service, so this test has a node of its own."""
    (disk := tmp_path / "blob-disk").mkdir()
    cluster = Cluster(tmp_path / "cluster", count=1, flags=("--blob-dir", str(disk)))
    with cluster, without_collector(cluster) as probes:
        cluster.start()
        store = Store(cluster, probes, idle=probes.idle_scopes())
        s3_client(cluster.nodes[0]).create_bucket(Bucket=BUCKET)
        store.put_ok("large", LARGE)

        with probes.fault(cluster.nodes, "break_files", "pread", "EIO", 2 * MIB):
            assert not store.is_readable("large")
        probes.wait_until_idle(store.idle)

        with probes.fault(cluster.nodes, "break_files", "pwrite", "EIO", 2 * MIB):
            assert store.upload_all(("large", "chunked", "form")) == {"SlowDown"}
        probes.wait_until_idle(store.idle)
