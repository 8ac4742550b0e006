"""A real catalog for a gateway's workers, to which the test applies commands itself."""

from contextlib import closing, contextmanager
from copy import replace
from types import SimpleNamespace

from sos.base.errors import Unavailable
from sos.base.features import LEVEL
from sos.catalog.schema.commands import RaiseGcWatermark, ReportHolders
from sos.catalog.schema.model import BlobBody
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reader import StoreReader
from sos.link.protocol import NodeState
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses
from tests.support.samples.catalog import NODES, Log, create_bucket, delete, formation, put, run
from tests.support.samples.members import member

MODES = {"all": None, "two replicas": 2}
_ENTRY_COMMANDS = 100


class WorkerCatalog:
    """Stands in for the ``CatalogClient`` of n1. The members are n1, n2 and n3."""

    def __init__(self, store, replicas):
        self.store, self.log, self.replicas = store, Log(), replicas
        state = NodeState(node=NODES[0], members=tuple(map(member, NODES[:3])))
        self.link = SimpleNamespace(state=state)
        self.members = MemberAddresses(self.link)
        self.fatal_stops = []
        reader = StoreReader(store.file.parents[1])
        client = CatalogClient(self.link, reader, on_fatal=self.fatal_stops.append)
        self.durable = client.durable
        self.wait_until_durable = client.wait_until_durable
        self.has_leader = True
        self.unapplied = []  # Functions that run at the next read barrier.
        self.do(create_bucket(), *([SetReplicas(replicas=replicas)] if replicas else []))

    def peek(self, query):
        with self.store.view() as view:
            return query(view)

    async def peek_or_repair(self, query, **_):
        return self.peek(query)

    async def read(self, query):
        if not self.has_leader:
            raise Unavailable("no leader")
        while self.unapplied:
            self.unapplied.pop(0)()
        return self.peek(query)

    def do(self, *commands):
        for start in range(0, len(commands), _ENTRY_COMMANDS):
            run(self.store, self.log, *commands[start : start + _ENTRY_COMMANDS])

    def record(self, blob):
        return self.peek(lambda view: view.blob_file(blob))

    def add(self, *blobs, holders=NODES[:3], size_bytes=100_000, crc64=bytes(8)):
        """Store one object for each blob. Holders below a write quorum result from losses."""
        body = BlobBody(blob=blobs[0], size_bytes=size_bytes, crc64=crc64, holders=NODES[:3])
        self.do(*(put(_key(blob), replace(body, blob=blob)) for blob in blobs))
        self.set_holders(*blobs, holders=holders)

    def set_holders(self, *blobs, holders):
        for start in range(0, len(blobs), _ENTRY_COMMANDS):
            some = blobs[start : start + _ENTRY_COMMANDS]
            self.do(*(self._report(node, some, is_held=node in holders) for node in NODES))
        assert set(self.record(blobs[-1]).holders) == set(holders)

    def _report(self, node, blobs, *, is_held):
        gained, lost = (blobs, ()) if is_held else ((), blobs)
        return ReportHolders(node=node, sequence=self.log.index, gained=gained, lost=lost)

    def delete(self, *blobs):
        self.do(*(delete(_key(blob)) for blob in blobs))

    def raise_watermark(self, index):
        """Repeat the command until the log is long enough for the watermark."""
        while self.peek(lambda view: view.gc_watermark()) < index:
            self.do(RaiseGcWatermark(watermark_index=index))


def _key(blob):
    return f"object-{int.from_bytes(blob)}"


@contextmanager
def worker_catalog(directory, replicas):
    record = replace(formation(), level=LEVEL)
    with closing(CatalogStore.create(directory / "catalog", record)) as store:
        yield WorkerCatalog(store, replicas)
