"""Reads the usage report of a running store, and writes past records for a stopped node."""

import time
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from sos.base.names.node_id import name_of
from sos.cluster.bootstrap.identity import IDENTITY_NAME
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.cluster.usage.file import UsageFile
from sos.cluster.usage.layout import FILE_NAME
from sos.cluster.usage.records import UsageRecords
from sos.config import root_keys_file
from sos.host.storage.disk import SystemDisk
from tests.support.console_client import ConsoleClient


@contextmanager
def past_records(data):
    """Yield the node's ``UsageRecords``, and save them. Add steps from the oldest to the newest."""
    identity, _ = parse_identity(Path(data, IDENTITY_NAME).read_bytes())
    cluster_id = identity.formation.cluster_id
    file = UsageFile(
        SystemDisk(), str(data), cluster_id=cluster_id, node_name=name_of(identity.node)
    )
    records = UsageRecords(lambda: int(time.time()))
    records.load(file.read())
    yield records
    file.write(records.take_changes())


def start_and_await_save(cluster):
    path = cluster.nodes[0].data / FILE_NAME
    before_ns = path.stat().st_mtime_ns if path.exists() else 0
    cluster.start()
    cluster.wait(lambda: path.exists() and path.stat().st_mtime_ns != before_ns, "a first save")


def console_of(machine):
    """Sign in to the console of a ``Machine`` as root."""
    pair = root_keys_file.read_file(str(machine.drives[0]))
    node = SimpleNamespace(host="127.0.0.1", admin_port=machine.s3_port + 1)
    return ConsoleClient(node).sign_in(access_key=pair.access_key, secret_key=pair.secret_key)


def usage(console, usage_range="hour"):
    reply = console.api("GET", f"usage?range={usage_range}")
    assert reply.status == 200, reply.body
    return reply.json
