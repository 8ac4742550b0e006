"""What someone learns who records the traffic between nodes, or takes a disk or a backup.

One scenario runs with encryption and without it. After each step, the test searches the traffic of
that step and all files for known bytes. The run without encryption proves that the search works.
"""

import asyncio
import base64
import os
from contextlib import ExitStack, suppress

from sos.base.limits import KIB, MIB
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_rows
from sos.tools.transfer.locations import open_destination
from tests.support.cluster.encryption import BUCKET_DEFAULT, CUSTOMER_KEY, SSE_C
from tests.support.cluster.nodes import CLUSTER_KEY, MASTER_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import content, wait_in_sync
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.restores import back_up
from tests.support.faults.recording_relay import RecordingRelay
from tests.support.s3.imports import put_in_parts

MARKER_BYTES = 24
SETTINGS = {
    "SOS_S3_SUPERSET": "true",  # Allows SSE-C over HTTP.
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(64 * KIB),
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(128 * KIB),
}


class Observer:
    """Records a cluster's traffic. ``found`` holds a (step, place, name) for each known value."""

    def __init__(self, cluster, stack):
        self.found = set()
        self._cluster = cluster
        self._needles = {}
        self._relays = []
        for variable, offset in (("SOS_DIAL", 0), ("SOS_BLOB_DIAL", 1)):
            relays = {
                node.name: stack.enter_context(RecordingRelay(node.node_port + offset))
                for node in cluster.nodes
            }
            self._relays += relays.values()
            for node in cluster.nodes:
                node.environment[variable] = ",".join(
                    f"{name}=127.0.0.1:{relay.port}"
                    for name, relay in relays.items()
                    if name != node.name
                )

    def watch(self, name, value):
        """Search for ``value``, also in hex and base64."""
        for form in (value, value.hex().encode(), base64.b64encode(value)):
            self._needles[form[:MARKER_BYTES]] = name

    def body(self, name, size_bytes):
        """Return a body of which any short piece is recognized."""
        marker = content(name, MARKER_BYTES)
        self._needles[marker] = name
        return (marker * (size_bytes // MARKER_BYTES + 1))[:size_bytes]

    def search(self, step):
        for relay in self._relays:
            for stream in relay.take(overlap_bytes=MARKER_BYTES - 1):
                self._search(step, "traffic", stream)
        for node in self._cluster.nodes:
            self._search_files(step, "disk", node.data)
            self._search(step, "log", node.log_path.read_bytes())

    async def search_backup(self, directory):
        """Search the files, and also the rows, which the files hold compressed."""
        self._search_files("backup", "backup", directory)
        async with open_destination(str(directory), endpoint=None) as destination:
            repository = await Repository.open(destination, None)
            async for row in read_rows(repository, await repository.manifest(None)):
                self._search("backup", "backup", b"".join(row))

    def _search_files(self, step, place, directory):
        for parent, _, names in os.walk(directory):
            for path in (os.path.join(parent, name) for name in names):
                if os.path.islink(path):  # It leads off the disk.
                    continue
                if os.path.isfile(path):
                    with suppress(FileNotFoundError), open(path, "rb") as file:
                        self._search(step, place, file.read())

    def _search(self, step, place, data):
        self.found |= {(step, place, name) for one, name in self._needles.items() if one in data}


def observe(directory, *, is_encrypted):
    """Run the scenario, and return what the observer found."""
    switch = {"SOS_MASTER_KEY": MASTER_KEY} if is_encrypted else {"SOS_NODE_TLS": "off"}
    with ExitStack() as relays, Cluster(directory, environment=SETTINGS | switch) as cluster:
        observer = Observer(cluster, relays)
        observer.watch("root secret", ROOT_SECRET_KEY.encode())
        observer.watch("cluster key", CLUSTER_KEY.encode())
        observer.watch("master key", bytes.fromhex(MASTER_KEY))
        observer.watch("customer key", CUSTOMER_KEY)
        cluster.start()
        observer.search("formation")

        leader = cluster.leader()
        away = next(node for node in cluster.nodes if node is not leader)
        key = run_json(leader, "key", "create")
        observer.watch("new secret", key["secret_key"].encode())
        cluster.wait_in_sync()
        observer.search("key")

        away.kill()
        s3 = s3_client(leader)
        write_objects(s3, observer, is_encrypted=is_encrypted)
        observer.search("writes")

        compact_log(cluster, s3)
        cluster.start_node(away)
        cluster.wait(lambda: "core.snapshot.installed" in away.log_path.read_text(), "a snapshot")
        wait_in_sync(cluster, away)
        observer.search("catch-up")

        reply = s3_client(away).get_object(Bucket="secret", Key="blob")
        assert reply["Body"].read() == observer.body("blob", 300 * KIB)
        back_up(leader, directory / "backup")
        asyncio.run(observer.search_backup(directory / "backup"))
        observer.search("backup")
    return observer.found


def write_objects(s3, observer, *, is_encrypted):
    customer = SSE_C if is_encrypted else {}
    for bucket in ("secret", "plain"):
        s3.create_bucket(Bucket=bucket)
    if is_encrypted:
        s3.put_bucket_encryption(Bucket="secret", **BUCKET_DEFAULT)
    for name, size_bytes in (("inline", 4 * KIB), ("blob", 300 * KIB)):
        s3.put_object(Bucket="secret", Key=name, Body=observer.body(name, size_bytes))
        s3.put_object(Bucket="plain", Key=name, Body=observer.body(f"plain {name}", size_bytes))
        body = observer.body(f"customer {name}", size_bytes)
        s3.put_object(Bucket="plain", Key=f"c/{name}", Body=body, **customer)
    parts = [observer.body("part", 5 * MIB), observer.body("inline part", KIB)]
    put_in_parts(s3, "secret", "parts", parts, "CRC32")
    s3.copy_object(Bucket="secret", Key="copy", CopySource="secret/blob")


def compact_log(cluster, s3):
    """Write until a member that is down needs a catalog snapshot."""
    others = [node for node in cluster.nodes if node.process is not None]
    before = {path for node in others for path in (node.data / "journal").glob("*.seg")}
    for number in range(40):
        s3.put_object(Bucket="plain", Key=f"filler/{number}", Body=bytes(15 * KIB))
    cluster.wait(lambda: not any(path.exists() for path in before), "the log is compacted")


INLINE = ("inline", "inline part", "customer inline", "plain inline")
BLOBS = ("blob", "part", "customer blob", "plain blob")
SECRETS = ("root secret", "new secret")


def test_encrypted_cluster_reveals_no_object_and_no_secret(tmp_path):
    found = observe(tmp_path, is_encrypted=True)

    # Objects without server-side encryption are protected only on the network.
    assert {(place, name) for _, place, name in found} == {
        (place, name) for place in ("disk", "backup") for name in ("plain inline", "plain blob")
    }


def test_search_finds_everything_without_encryption(tmp_path):
    found = observe(tmp_path, is_encrypted=False)

    expected = {
        (step, place, name)
        for step, places, names in (
            ("formation", ("traffic", "disk"), ["root secret"]),
            ("key", ("traffic", "disk"), ["new secret"]),
            ("writes", ("traffic", "disk"), INLINE + BLOBS),
            ("catch-up", ("traffic",), SECRETS + INLINE + BLOBS),  # The snapshot, and resync.
            ("backup", ("backup",), SECRETS + INLINE + BLOBS),
        )
        for place in places
        for name in names
    }
    assert expected - found == set()
