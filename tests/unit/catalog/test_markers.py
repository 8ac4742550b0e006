"""Listings across many delete markers end pages early without changing the overall result."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from sos.catalog.schema.commands import SetVersioning
from sos.catalog.schema.model import Versioning
from sos.catalog.store.catalog_store import CatalogStore
from sos.s3.documents.listing import open_token, seal_token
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


@pytest.mark.parametrize("delimiter", ["", "/"])
@pytest.mark.parametrize("is_second", [False, True], ids=["v1", "v2"])
@pytest.mark.parametrize("limit", [1, 2, 9])
def test_pages_that_end_early_join_to_the_whole(
    store: CatalogStore,
    monkeypatch: pytest.MonkeyPatch,
    delimiter: str,
    is_second: bool,
    limit: int,
) -> None:
    """No key is missed or repeated, and no page skips more markers than the limit.

    A version 1 listing can resume only from a key, so it scans a common prefix up to its first key.
    """
    monkeypatch.setattr("sos.catalog.store.list_objects.MARKERS_MAX", 2)
    found: list[str] = []
    after, is_inside, early = "", False, 0
    with store.view() as view:
        bucket = view.bucket("bucket")
        assert bucket is not None
        for _ in range(30):
            page = view.list_keys(
                bucket.bucket_id,
                delimiter=delimiter,
                after=after,
                limit=limit,
                is_inside=is_inside,
                ends_inside=is_second,
            )
            found += sorted([one.key for one in page.objects] + page.common_prefixes)
            early += page.ends_early
            if not page.truncated:
                break
            assert page.last is not None
            assert page.last > after
            after = page.last
            if is_second:
                token = seal_token(SECRET, after, is_inside=page.ends_early)
                after, is_inside = open_token(SECRET, token)
        else:
            raise AssertionError("a pager without end")
    assert found == (["a/", "c0", "f/", "g"] if delimiter else HERE)
    assert early > 0
    store.close()
