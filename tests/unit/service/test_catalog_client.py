"""Tests of catalog reads: shared views, read repair, and the bucket service on a real store."""

import asyncio
from collections.abc import Awaitable
from copy import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace, TracebackType
from typing import Any, cast

import pytest

from sos.base.errors import CorruptRow, Unavailable
from sos.base.features import LEVEL_DEFERRED_CLEANUP
from sos.base.limits import UPLOADS_AT_ONCE_MAX
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.commands import CreateAccount, CreateUpload
from sos.catalog.schema.model import AccountId, StoredHeaders, account_number
from sos.catalog.schema.results import Done, KeyPage, Rejection, Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import READERS_MAX, LmdbError
from sos.catalog.store.reading.views import View
from sos.link.protocol import Barrier
from sos.service.buckets.service import BucketService
from sos.service.catalog_access.client import CatalogClient
from sos.service.catalog_access.session import SessionFactory
from sos.workers.resync.inline_repair import restore_inline_bodies
from tests.support.clock import ManualClock
from tests.support.faults.corruption import overwrite_bytes
from tests.support.s3.endpoint import DirectLink, StoreViews
from tests.support.samples.catalog import (
    ROOT,
    Log,
    blob_id,
    create_bucket,
    delete,
    formation,
    inline_body,
    put,
    run,
)


class CountingView:
    """A view that records whether it is open."""

    generation = 1

    def __init__(self, index: int) -> None:
        self.applied_index = index
        self.is_open = True

    def __enter__(self) -> CountingView:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        self.is_open = False


class Reader:
    """Counts the views that were opened."""

    def __init__(self) -> None:
        self.views: list[CountingView] = []

    def view(self, index: int = 0, generation: int = 0) -> View:
        self.views.append(CountingView(index))
        return cast(View, self.views[-1])


class OneBarrierLink:
    """A link whose barrier releases all waiting reads at once."""

    state = SimpleNamespace(generation=1)
    slowdown = Slowdown()

    def __init__(self, index: int) -> None:
        self.answer: asyncio.Future[Barrier] = asyncio.get_running_loop().create_future()
        self.damage: list[str] = []
        self.reported = asyncio.Event()
        self.index = index

    async def barrier(self, key: object = None) -> Barrier:
        return await asyncio.shield(self.answer)

    def release(self) -> None:
        self.answer.set_result(Barrier(generation=1, index=self.index))

    def report_damage(self, text: str) -> None:
        self.damage.append(text)
        self.reported.set()


def index_of(view: Any) -> int:
    assert view.is_open
    index: int = view.applied_index
    return index


def test_reads_of_one_barrier_share_a_short_lived_view() -> None:
    """P2: a read uses a view opened after its own barrier, and no view pins old pages."""

    async def scenario() -> None:
        reader, link = Reader(), OneBarrierLink(7)
        access = CatalogClient(cast(Any, link), reader)
        reads = [asyncio.ensure_future(access.read(index_of)) for _ in range(3)]
        await asyncio.sleep(0)
        assert not reader.views
        link.release()
        assert await asyncio.gather(*reads) == [7, 7, 7]
        assert len(reader.views) == 1
        await asyncio.sleep(0)
        assert not reader.views[0].is_open

        later = access.link = cast(Any, OneBarrierLink(9))
        later.release()
        assert await access.read(index_of) == 9
        assert len(reader.views) == 2

    asyncio.run(scenario())


def test_consecutive_barriers_never_hold_two_views() -> None:
    """Requests that never yield must not use up the catalog's reader slots."""

    async def scenario() -> None:
        reader = Reader()
        access = CatalogClient(cast(Any, None), reader)
        for number in range(5):
            link = access.link = cast(Any, OneBarrierLink(number))
            link.release()
            assert await access.read(index_of) == number
            assert [view.is_open for view in reader.views].count(True) <= 1

    asyncio.run(scenario())


def test_failed_read_closes_the_shared_view() -> None:
    """A corrupt row closes the shared view, and the next read of the barrier opens a new one."""

    async def scenario() -> None:
        reader, link = Reader(), OneBarrierLink(7)
        access = CatalogClient(cast(Any, link), reader)
        link.release()
        with pytest.raises(Unavailable):
            await access.read(_damaged)
        assert not link.damage, "the report ends the gateway, so the response must come first"
        assert not reader.views[0].is_open
        assert await access.read(index_of) == 7
        await asyncio.wait_for(link.reported.wait(), 30)
        assert link.damage == ["row"]

    asyncio.run(scenario())


def _damaged(view: View) -> str:
    raise CorruptRow("row", b"key", b"value")


class RestoringLink(DirectLink):
    """Restores a row, as the core does."""

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        self._store.restore_row(row_key, original)


def test_reads_waiting_for_a_repair_hold_no_reader_slot(tmp_path: Path) -> None:
    """With a slow peer, GETs of one corrupt object could otherwise take every reader slot."""
    store, body = CatalogStore.create(tmp_path / "catalog", formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    overwrite_bytes(store.file, body, b"round")

    def find_original(bad: CorruptRow) -> Awaitable[bytes]:
        return asyncio.sleep(0, bad.value.replace(b"round", b"sound"))

    async def scenario() -> list[bytes | None]:
        access = CatalogClient(RestoringLink(store), StoreViews(store), find_original=find_original)
        ways = [access.read, access.peek_or_repair] * (READERS_MAX + 1)
        return await asyncio.gather(
            *(way(lambda view: view.inline_body(blob_id(1))) for way in ways)
        )

    assert set(asyncio.run(scenario())) == {body}


def test_closed_view_holds_no_reader_slot(tmp_path: Path) -> None:
    """The traceback of a refused request can refer to its view until a garbage collection."""
    store = CatalogStore.create(tmp_path / "catalog", formation())
    views = []
    for _ in range(READERS_MAX + 1):
        with store.view() as view:
            views.append(view)
    with pytest.raises(LmdbError):
        views[0].bucket("any")


class LateLink(RestoringLink):
    """Fails the first barriers, and records corruption reports."""

    def __init__(self, store: CatalogStore, refusals: int) -> None:
        super().__init__(store)
        self.refusals = refusals
        self.damage: list[str] = []

    async def barrier(self, key: object = None) -> Barrier:
        if self.refusals:
            self.refusals -= 1
            raise Unavailable("no leader")
        return await super().barrier()

    def report_damage(self, text: str) -> None:
        self.damage.append(text)


@pytest.mark.parametrize(("peer_failures", "is_repaired"), [(5, True), (1000, False)])
def test_corrupt_body_found_at_startup_is_reported_only_if_no_peer_has_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, peer_failures: int, *, is_repaired: bool
) -> None:
    """The repair outlasts a missing quorum, and a peer with the body that starts late."""
    monkeypatch.setattr("sos.workers.resync.inline_repair.RETRY_S", 0)
    store, body = CatalogStore.create(tmp_path, formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    overwrite_bytes(store.file, body, b"round")
    (tmp_path / "rotten").touch()
    link, asked = LateLink(store, refusals=100), count()

    async def find_original(bad: CorruptRow) -> bytes:
        if link.refusals or next(asked) < peer_failures:
            raise Unavailable("no member answered")
        return bad.value.replace(b"round", b"sound")

    access = CatalogClient(link, StoreViews(store), find_original=find_original)
    asyncio.run(restore_inline_bodies(access, tmp_path))

    assert (not link.damage, not (tmp_path / "rotten").exists()) == (is_repaired, is_repaired)


def test_inline_repair_continues_after_a_memory_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing awaits the repair task, so an uncaught MemoryError would end it silently."""
    monkeypatch.setattr("sos.workers.resync.inline_repair.RETRY_S", 0)
    store, body = CatalogStore.create(tmp_path, formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    overwrite_bytes(store.file, body, b"round")
    (tmp_path / "rotten").touch()
    asked = count()

    async def find_original(bad: CorruptRow) -> bytes:
        if next(asked) == 0:
            raise MemoryError
        return bad.value.replace(b"round", b"sound")

    access = CatalogClient(RestoringLink(store), StoreViews(store), find_original=find_original)
    asyncio.run(restore_inline_bodies(access, tmp_path))

    assert not (tmp_path / "rotten").exists()


class BusyLink(DirectLink):
    """Overwrites two keys in one log entry before every barrier."""

    def __init__(self, store: CatalogStore) -> None:
        super().__init__(store)
        self._store, self._log = store, Log()
        store.apply([self._log.entry(create_bucket())])

    async def barrier(self, key: object = None) -> Barrier:
        md5 = self._log.index.to_bytes(16, "big")
        self._store.apply([self._log.entry(put("a", md5=md5), put("b", md5=md5))])
        return await super().barrier()


def test_listing_page_comes_from_one_view(tmp_path: Path) -> None:
    """P6: all keys of a page come from one state, despite concurrent writes."""
    store = CatalogStore.create(tmp_path / "catalog", formation())
    session = SessionFactory(CatalogClient(BusyLink(store), StoreViews(store))).internal()
    buckets = BucketService(ManualClock())

    page = asyncio.run(
        buckets.list_keys(session, ROOT, "bucket", prefix="", delimiter="", after="", limit=2)
    )

    assert isinstance(page, KeyPage)
    first, second = page.objects
    assert first.etag == second.etag
    store.close()


def test_accounts_are_found_by_id_and_by_number(tmp_path: Path) -> None:
    """An id that shares only its prefix, and so its number, with an account is not found."""
    team, other, root = AccountId("0a" * 32), AccountId("0b" * 32), AccountId(formation().owner_id)
    store = CatalogStore.create(tmp_path / "catalog", formation())
    made = [CreateAccount(account=one, name=one[:2], created_ms=1) for one in (team, other)]
    store.apply([Log().entry(*made)])
    session = SessionFactory(CatalogClient(DirectLink(store), StoreViews(store))).internal()
    buckets = BucketService(ManualClock())
    known = {team, account_number(team), root, account_number(root)}
    unknown = {team[:-1] + "b", root[:16] + "e" * 48, team[:32], "0" * 12}

    assert asyncio.run(buckets.find_accounts(session, ROOT, known | unknown)) == frozenset(known)
    store.close()


def test_bucket_deletion_raises_the_level_only_with_thousands_of_uploads(
    tmp_path: Path,
) -> None:
    """Raising the feature level prevents a downgrade, so it must happen only when needed."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    upload = CreateUpload(
        access_key=ROOT,
        bucket="many",
        key="",
        random=bytes(8),
        initiated_ms=1,
        headers=StoredHeaders(),
    )
    uploads = [replace(upload, key=str(number)) for number in range(UPLOADS_AT_ONCE_MAX + 1)]
    run(store, log, create_bucket("many"), *uploads, replace(put("k"), bucket="many"))
    run(store, log, create_bucket("few"), replace(uploads[0], bucket="few"))
    link = DirectLink(store)
    session = SessionFactory(CatalogClient(link, StoreViews(store))).internal()
    buckets = BucketService(ManualClock())

    def deleted(bucket: str) -> tuple[Result, bool]:
        result = asyncio.run(buckets.delete(session, ROOT, bucket))
        with store.view() as view:
            return result, view.level() == LEVEL_DEFERRED_CLEANUP

    assert deleted("few") == (Done(), False)
    assert deleted("many") == (Rejection.BUCKET_NOT_EMPTY, False)
    asyncio.run(link.propose(replace(delete("k"), bucket="many")))
    assert deleted("many") == (Done(), True)
    store.close()
