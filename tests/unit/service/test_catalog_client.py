"""Reads after one barrier share one view, which never outlives the turn of the loop (design 6)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from itertools import count
from math import inf
from pathlib import Path
from types import SimpleNamespace, TracebackType
from typing import Any, cast

import pytest

from sos.base.clock import ManualClock
from sos.base.errors import BadRow, Corruption, Unavailable
from sos.base.features import SIXTH
from sos.base.limits import UPLOADS_AT_ONCE_MAX
from sos.catalog.schema.commands import CreateAccount, CreateUpload
from sos.catalog.schema.model import AccountId, StoredHeaders, account_number
from sos.catalog.schema.results import Done, KeyPage, Rejection, Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import READERS_MAX
from sos.catalog.store.views import View
from sos.link.protocol import Barrier
from sos.service.buckets import BucketService
from sos.service.catalog_client import CatalogAccess
from sos.service.session import SessionFactory
from sos.workers.inline_repair import put_back_rotten
from tests.support.faults.corruption import write_over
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
    """A view that knows whether it is open."""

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


class OneRound:
    """A link whose waiters are all released by one answer."""

    state = SimpleNamespace(generation=1)

    def __init__(self, index: int) -> None:
        self.answer: asyncio.Future[Barrier] = asyncio.get_running_loop().create_future()
        self.damage: list[str] = []
        self.index = index

    async def barrier(self) -> Barrier:
        return await asyncio.shield(self.answer)

    def release(self) -> None:
        self.answer.set_result(Barrier(generation=1, index=self.index))

    def report_damage(self, text: str) -> None:
        self.damage.append(text)


def index_of(view: Any) -> int:
    assert view.is_open
    index: int = view.applied_index
    return index


def test_reads_of_one_round_share_a_view_that_ends_with_the_turn() -> None:
    """P2: a read is answered from a view that was opened after its own barrier, and none pins old pages."""

    async def scenario() -> None:
        reader, link = Reader(), OneRound(7)
        access = CatalogAccess(cast(Any, link), reader)
        reads = [asyncio.ensure_future(access.read(index_of)) for _ in range(3)]
        await asyncio.sleep(0)
        assert not reader.views
        link.release()
        assert await asyncio.gather(*reads) == [7, 7, 7]
        assert len(reader.views) == 1
        await asyncio.sleep(0)
        assert not reader.views[0].is_open

        later = access.link = cast(Any, OneRound(9))
        later.release()
        assert await access.read(index_of) == 9
        assert len(reader.views) == 2

    asyncio.run(scenario())


def test_rounds_within_one_turn_never_hold_two_views() -> None:
    """Scenario 67: requests that never wait must not use up the reader slots of the catalog."""

    async def scenario() -> None:
        reader = Reader()
        access = CatalogAccess(cast(Any, None), reader)
        for number in range(5):
            link = access.link = cast(Any, OneRound(number))
            link.release()
            assert await access.read(index_of) == number
            assert [view.is_open for view in reader.views].count(True) <= 1

    asyncio.run(scenario())


def test_a_read_that_fails_ends_the_view_for_the_others() -> None:
    """A damaged row ends its transaction at once; the next read of the round opens a new one (design 11)."""

    async def scenario() -> None:
        reader, link = Reader(), OneRound(7)
        access = CatalogAccess(cast(Any, link), reader)
        link.release()
        with pytest.raises(Unavailable):
            await access.read(_damaged)
        assert link.damage == ["row"]
        assert not reader.views[0].is_open
        assert await access.read(index_of) == 7

    asyncio.run(scenario())


def _damaged(view: View) -> str:
    raise BadRow("row", b"key", b"value")


def _asks_another(access: CatalogAccess, *, takes_s: float) -> Awaitable[str]:
    return access.look(_damaged, fallback=lambda: asyncio.sleep(takes_s, "answer"))


def test_damage_is_reported_once_the_answers_under_way_have_come(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """P7: the report ends the node, and with it every request; one that another member never answers does not put it off."""

    async def scenario() -> None:
        link, reported = OneRound(7), asyncio.Event()
        monkeypatch.setattr(link, "report_damage", lambda text: reported.set())
        access = CatalogAccess(cast(Any, link), Reader(), drain_s=0.01)
        never = asyncio.ensure_future(_asks_another(access, takes_s=inf))

        await asyncio.gather(_asks_another(access, takes_s=0), _asks_another(access, takes_s=0.04))

        assert not reported.is_set()
        await asyncio.wait_for(reported.wait(), 30)
        never.cancel()

    asyncio.run(scenario())


def test_damage_that_reads_may_miss_waits_for_nobody() -> None:
    """P7: beside a row that is out of place others may be old, each with a sound checksum."""

    def misplaced(view: View) -> str:
        raise Corruption("page")

    async def scenario() -> None:
        link = OneRound(7)
        access = CatalogAccess(cast(Any, link), Reader(), drain_s=0.01)
        never = asyncio.ensure_future(_asks_another(access, takes_s=inf))

        await access.look(misplaced, fallback=lambda: asyncio.sleep(0, "answer"))
        await _asks_another(access, takes_s=0.04)

        assert link.damage == ["page"]
        never.cancel()

    asyncio.run(scenario())


class RestoringLink(DirectLink):
    """Puts a row back, as the core does."""

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        self._store.restore_row(row_key, original)


def test_reads_that_wait_for_a_rotten_body_hold_no_reader_slot(tmp_path: Path) -> None:
    """Scenario 47: with a slow member, the GETs of one object took all slots, and the node served nobody."""
    store, body = CatalogStore.create(tmp_path / "catalog", formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    write_over(store.file, body, b"round")

    def find_original(bad: BadRow) -> Awaitable[bytes]:
        return asyncio.sleep(0, bad.value.replace(b"round", b"sound"))

    async def scenario() -> list[bytes | None]:
        access = CatalogAccess(RestoringLink(store), StoreViews(store), find_original=find_original)
        ways = [access.read, access.look] * (READERS_MAX + 1)
        return await asyncio.gather(
            *(way(lambda view: view.inline_body(blob_id(1))) for way in ways)
        )

    assert set(asyncio.run(scenario())) == {body}


class LateLink(RestoringLink):
    """Finds no majority at first, and keeps what it is told of damage."""

    def __init__(self, store: CatalogStore, refusals: int) -> None:
        super().__init__(store)
        self.refusals = refusals
        self.damage: list[str] = []

    async def barrier(self) -> Barrier:
        if self.refusals:
            self.refusals -= 1
            raise Unavailable("no leader")
        return await super().barrier()

    def report_damage(self, text: str) -> None:
        self.damage.append(text)


@pytest.mark.parametrize(("silences", "is_put_back"), [(5, True), (1000, False)])
def test_what_a_start_found_rotten_is_damage_only_if_a_serving_cluster_cannot_help(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, silences: int, *, is_put_back: bool
) -> None:
    """However long there is no majority; and the member that has the body may come after the others."""
    monkeypatch.setattr("sos.workers.inline_repair._AGAIN_S", 0)
    store, body = CatalogStore.create(tmp_path, formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    write_over(store.file, body, b"round")
    (tmp_path / "rotten").touch()
    link, asked = LateLink(store, refusals=100), count()

    async def find_original(bad: BadRow) -> bytes:
        if link.refusals or next(asked) < silences:
            raise Unavailable("no member answered")
        return bad.value.replace(b"round", b"sound")

    access = CatalogAccess(link, StoreViews(store), find_original=find_original)
    asyncio.run(put_back_rotten(access, tmp_path))

    assert (not link.damage, not (tmp_path / "rotten").exists()) == (is_put_back, is_put_back)


def test_rotten_bodies_are_put_back_after_a_shortage_of_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody awaits that task: it ended without a word, and the mark stayed."""
    monkeypatch.setattr("sos.workers.inline_repair._AGAIN_S", 0)
    store, body = CatalogStore.create(tmp_path, formation()), b"sound" * 20
    run(store, Log(), create_bucket(), put("key", inline_body(1, body)))
    write_over(store.file, body, b"round")
    (tmp_path / "rotten").touch()
    asked = count()

    async def find_original(bad: BadRow) -> bytes:
        if next(asked) == 0:
            raise MemoryError
        return bad.value.replace(b"round", b"sound")

    access = CatalogAccess(RestoringLink(store), StoreViews(store), find_original=find_original)
    asyncio.run(put_back_rotten(access, tmp_path))

    assert not (tmp_path / "rotten").exists()


class BusyLink(DirectLink):
    """Behind every barrier two keys are written again, in one entry."""

    def __init__(self, store: CatalogStore) -> None:
        super().__init__(store)
        self._store, self._log = store, Log()
        store.apply([self._log.entry(create_bucket())])

    async def barrier(self) -> Barrier:
        md5 = self._log.index.to_bytes(16, "big")
        self._store.apply([self._log.entry(put("a", md5=md5), put("b", md5=md5))])
        return await super().barrier()


def test_a_page_is_of_one_moment(tmp_path: Path) -> None:
    """P6: all keys of a page are those of one state, however much is written meanwhile."""
    store = CatalogStore.create(tmp_path / "catalog", formation())
    session = SessionFactory(CatalogAccess(BusyLink(store), StoreViews(store))).internal()
    buckets = BucketService(ManualClock())

    page = asyncio.run(
        buckets.list_keys(session, ROOT, "bucket", prefix="", delimiter="", after="", limit=2)
    )

    assert isinstance(page, KeyPage)
    first, second = page.objects
    assert first.etag == second.etag
    store.close()


def test_accounts_are_found_by_id_and_by_number(tmp_path: Path) -> None:
    """Only those that were asked for; an id that begins as that of an account has its number, and is nobody's."""
    team, other, root = AccountId("0a" * 32), AccountId("0b" * 32), AccountId(formation().owner_id)
    store = CatalogStore.create(tmp_path / "catalog", formation())
    made = [CreateAccount(account=one, name=one[:2], created_ms=1) for one in (team, other)]
    store.apply([Log().entry(*made)])
    session = SessionFactory(CatalogAccess(DirectLink(store), StoreViews(store))).internal()
    buckets = BucketService(ManualClock())
    known = {team, account_number(team), root, account_number(root)}
    unknown = {team[:-1] + "b", root[:16] + "e" * 48, team[:32], "0" * 12}

    assert asyncio.run(buckets.find_accounts(session, ROOT, known | unknown)) == frozenset(known)
    store.close()


def test_only_a_bucket_that_goes_with_thousands_of_uploads_takes_a_new_level(
    tmp_path: Path,
) -> None:
    """From then on there is no way back to an older release."""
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
    session = SessionFactory(CatalogAccess(link, StoreViews(store))).internal()
    buckets = BucketService(ManualClock())

    def deleted(bucket: str) -> tuple[Result, bool]:
        result = asyncio.run(buckets.delete(session, ROOT, bucket))
        with store.view() as view:
            return result, view.level() == SIXTH

    assert deleted("few") == (Done(), False)
    assert deleted("many") == (Rejection.BUCKET_NOT_EMPTY, False)
    asyncio.run(link.propose(replace(delete("k"), bucket="many")))
    assert deleted("many") == (Done(), True)
    store.close()
