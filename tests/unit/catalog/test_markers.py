"""Slices and short pages among delete markers do not change the overall result of a listing."""

from copy import replace
from pathlib import Path

import pytest

from sos.catalog.schema.commands import SetVersioning
from sos.catalog.schema.model import Versioning
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.listing import list_objects
from sos.catalog.store.listing.list_objects import scan_keys
from sos.s3.documents.listing import open_token
from tests.support.samples.catalog import ROOT, Log, create_bucket, delete, formation, put, run

GONE = ["a/1", "a/2", "a/3", "a/5", "b", "c/1", "c/2", "c/3", "d", "e", "f/9"]
HERE = ["a/4", "c0", "f/1", "g"]
SECRET = b"s" * 32


@pytest.fixture
def store(tmp_path: Path) -> CatalogStore:
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    enabled = SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
    run(store, log, create_bucket(), enabled)
    run(store, log, *(replace(delete(key), modified_ms=5) for key in GONE), *map(put, HERE))
    return store


def scan(view, **parameters):
    return scan_keys(view.transaction, view.bucket("bucket").bucket_id, prefix="", **parameters)


@pytest.mark.parametrize("delimiter", ["", "/"])
@pytest.mark.parametrize("limit", [1, 2, 9])
@pytest.mark.parametrize("short_page_skips", [1, 100])
def test_pages_join_to_the_whole(store, monkeypatch, delimiter, limit, short_page_skips):
    monkeypatch.setattr(list_objects, "SLICE_SKIPS", 2)
    monkeypatch.setattr(list_objects, "SHORT_PAGE_SKIPS", short_page_skips)
    found = []
    after = ""
    with store.view() as view:
        for _ in range(30):
            *_, page = scan(view, delimiter=delimiter, after=after, limit=limit)
            entries = sorted([entry.key for entry in page.objects] + page.common_prefixes)
            found += entries
            if not page.truncated:
                break
            after = entries[-1]
            assert page.last == after
    assert found == (["a/", "c0", "f/", "g"] if delimiter else HERE)
    store.close()


def test_first_slices_join_to_the_whole(store, monkeypatch):
    """A mirror reads a bucket in this way."""
    monkeypatch.setattr(list_objects, "SLICE_SKIPS", 2)
    with store.view() as view:
        pages = [next(scan(view, delimiter="", after="", limit=9))]
        while pages[-1].truncated:
            pages.append(next(scan(view, delimiter="", after=pages[-1].last, limit=9)))
    assert [entry.key for page in pages for entry in page.objects] == HERE
    assert len(pages) == len(GONE) // 2 + 1
    store.close()


def test_token_of_0_9_0_continues_within_a_common_prefix(store):
    position = open_token(SECRET, "D4ooiEe4nyF4g-YeaTCXLgJhLzM")
    with store.view() as view:
        (page,) = scan(
            view, delimiter="/", after=position.after, limit=1, is_inside=position.is_inside
        )
    assert page.common_prefixes == ["a/"]
    store.close()
