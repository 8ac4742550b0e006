"""Writes past usage records into the data directory of a stopped node."""

import time
from contextlib import contextmanager
from pathlib import Path

from sos.base.names.node_id import name_of
from sos.cluster.bootstrap.identity import IDENTITY_NAME
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.cluster.usage.file import UsageFile
from sos.cluster.usage.records import UsageRecords
from sos.host.storage.disk import SystemDisk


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
