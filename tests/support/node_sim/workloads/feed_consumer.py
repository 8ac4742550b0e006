"""A simulated consumer whose replay of the change feed must equal the bucket (P25)."""

from copy import replace
from random import Random
from typing import TYPE_CHECKING

from sos.catalog.schema.feed.cursors import CursorExpired
from sos.catalog.store.listing.changes import read_changes
from tests.support.node_sim.workloads.bank import BANK, TOTAL, repeat, total_of

if TYPE_CHECKING:
    from sos.catalog.schema.feed.changes import Event, FeedEntry
    from sos.catalog.store.listing.changes import ChangePage
    from sos.catalog.store.reading.views import View
    from sos.service.services import Services
    from tests.support.node_sim.workloads.clients import Clients
    from tests.support.raft_sim.world import World

Objects = dict[str, tuple[str, int]]  # the ETag and the size of each key


class FeedConsumer:
    """Follows a bucket from its first event, and reads each page from any gateway.

    It compares its replay with the bucket whenever a page reaches the end of the feed.
    """

    def __init__(self, clients: Clients, world: World, bucket: str) -> None:
        self._world = world
        self._bucket = bucket
        self._wrong = clients.recorder.wrong
        self._draw = Random(f"{world.seed}/consumer/{bucket}")
        self._cursor: str | None = None
        self._last: FeedEntry | None = None
        self._objects: Objects = {}
        self._versions: set[tuple[str, int | None]] = set()
        self._recoveries = 0
        repeat(clients, world, self._draw, self._read_page, 0.1)

    async def check(self, cases: Services) -> None:
        """Read to the end of the feed, after the faults have ended."""
        while await self._read_page(cases):
            pass

    async def _read_page(self, cases: Services) -> bool:
        """Replay one page, and return whether more follow."""
        after, limit = self._cursor, self._draw.choice([1, 3, 1000])

        def query(view: View) -> tuple[ChangePage, Objects, int | None]:
            bucket = view.bucket(self._bucket)
            listed = view.list_keys(bucket.bucket_id, limit=100_000).objects
            objects = {one.key: (one.etag, one.size_bytes) for one in listed}
            page = read_changes(view, bucket, after, limit=limit)
            if bucket.switch is not None:  # The feed waits for the end of a rollback.
                switch = replace(bucket.switch, prefix="")
                listed = view.list_keys(bucket.bucket_id, limit=100_000, switch=switch).objects
                return page, {one.key: (one.etag, one.size_bytes) for one in listed}, None
            return page, objects, bucket.object_count + bucket.version_count

        try:
            page, objects, version_count = await cases.sessions.internal().read(query)
        except CursorExpired as error:
            if after != self._cursor:
                return True
            if self._recoveries < self._world.counts["recovered"]:  # That expires every cursor.
                self._recoveries += 1
                self._cursor, self._last, self._objects, self._versions = None, None, {}, set()
                return True
            self._fail(f"a cursor within the retention has expired: {error}")
            return False
        if after != self._cursor:
            return True  # The final check has overtaken this read.
        self._replay_page(page)
        if not page.has_more:
            self._world.count("feed_compared")
            if differences := sorted(objects.items() ^ self._objects.items()):
                self._fail(f"the replay differs from the bucket in {differences[:4]}")
            if version_count not in (None, len(self._versions)):
                self._fail(f"the replay has {len(self._versions)} versions, not {version_count}")
        return page.has_more

    def _replay_page(self, page: ChangePage) -> None:
        for at, entry in enumerate(page.entries):
            last, self._last = self._last, entry
            if last is not None and entry.position <= last.position:
                self._fail(f"the event at {entry.position} follows that at {last.position}")
            if at == 0 and last and entry.transaction and entry.transaction == last.transaction:
                self._fail(f"a page ends inside the transaction {entry.transaction}")
            self._replay(entry.event)
        self._cursor = page.cursor
        total = total_of({key: size for key, (_, size) in self._objects.items()})
        if self._bucket == BANK and total not in (0, TOTAL):  # It is 0 before the accounts exist.
            self._fail(f"the replay has a total of {total} after a page")

    def _replay(self, event: Event) -> None:
        version = event.key, event.version
        if event.is_permanent:
            if version not in self._versions:
                self._fail(f"an event removes the unknown version {version}")
            self._versions.discard(version)
        else:
            if event.version and version in self._versions:
                self._fail(f"two events add the version {version}")
            self._versions.add(version)
        if event.current is None:
            self._objects.pop(event.key, None)
        else:
            self._objects[event.key] = event.current.etag, event.current.size_bytes

    def _fail(self, what: str) -> None:
        self._wrong.append(f"P25: {self._bucket}: {what}")
