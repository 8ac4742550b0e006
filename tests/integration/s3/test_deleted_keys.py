"""A listing finds what lies behind many deleted keys, at one instant, while other requests run."""

import asyncio
from contextlib import closing
from copy import replace

import boto3
import pytest
from botocore.config import Config

from sos.catalog.schema.results import KeyPage, Rejection
from sos.catalog.store.environment import READERS_MAX
from sos.catalog.store.listing import list_objects
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve
from tests.support.samples.catalog import delete, put

GONE = [f"sales/gone/{number:04}" for number in range(6_000)]
SNAPSHOT = "bucket--s-s3alias"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def s3(endpoint):
    """The bucket and its snapshot have a folder's marker, many absent keys, and one file."""
    client = boto3.client(
        "s3",
        endpoint_url=f"http://{endpoint.host}:{endpoint.port}",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}),
    )
    with closing(client), endpoint.client() as raw:
        client.create_bucket(Bucket="bucket")
        client.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
        for key in ("sales/", "sales/here/part-0"):
            client.put_object(Bucket="bucket", Key=key)
        raw.request("PUT", "/bucket", query=[("sos-snapshots", ""), ("name", "s")])
        for start in range(0, len(GONE), 1000):
            objects = [{"Key": key} for key in GONE[start : start + 1000]]
            client.delete_objects(Bucket="bucket", Delete={"Objects": objects, "Quiet": True})
        yield client


def entries(page):
    rows = page.get("Contents", [])
    return [row["Key"] for row in rows] + [row["Prefix"] for row in page.get("CommonPrefixes", [])]


@pytest.mark.parametrize("listing", ["list_objects", "list_objects_v2"])
@pytest.mark.parametrize("bucket", ["bucket", SNAPSHOT])
@pytest.mark.parametrize(("delimiter", "file"), [("", "sales/here/part-0"), ("/", "sales/here/")])
class TestEachListing:
    def test_page_continues_to_its_first_entry(self, s3, listing, bucket, delimiter, file):
        start = "Marker" if listing == "list_objects" else "StartAfter"
        page = getattr(s3, listing)(
            Bucket=bucket, Prefix="sales/", Delimiter=delimiter, MaxKeys=1, **{start: "sales/a"}
        )
        assert (entries(page), page["IsTruncated"]) == ([file], False)

    def test_page_continues_to_the_end(self, s3, listing, bucket, delimiter, file):
        page = getattr(s3, listing)(Bucket=bucket, Prefix="sales/g", Delimiter=delimiter)
        assert (entries(page), page["IsTruncated"]) == ([], False)

    def test_folder_with_a_marker_does_not_look_empty(self, s3, listing, bucket, delimiter, file):
        """Hadoop asks for two keys, and takes a folder for empty if it gets only the marker."""
        page = getattr(s3, listing)(Bucket=bucket, Prefix="sales/", Delimiter=delimiter, MaxKeys=2)
        assert entries(page) == ["sales/", file]

    @pytest.mark.parametrize("page_size", [1, 9])
    def test_pages_join_to_the_whole(
        self, s3, listing, bucket, delimiter, file, page_size, monkeypatch
    ):
        monkeypatch.setattr(list_objects, "SHORT_PAGE_SKIPS", 2_000)
        pages = s3.get_paginator(listing).paginate(
            Bucket=bucket,
            Prefix="sales/",
            Delimiter=delimiter,
            PaginationConfig={"PageSize": page_size},
        )
        assert [entries(page) for page in pages] == [["sales/"], [file]]


async def first_key(endpoint, after="sales/"):
    services = endpoint.services
    page = await services.buckets.list_keys(
        services.sessions.internal(),
        ACCESS_KEY,
        "bucket",
        prefix="",
        delimiter="",
        after=after,
        limit=1,
    )
    assert isinstance(page, KeyPage)
    return [entry.key for entry in page.objects]


def test_page_shows_one_instant_while_writes_continue(endpoint, s3):
    """Some key exists at every instant, but none stays ahead of the scan."""

    async def write(command):
        result = await endpoint.link.propose(replace(command, access_key=ACCESS_KEY, modified_ms=5))
        assert not isinstance(result, Rejection)

    async def move_during_listing():
        listing = asyncio.create_task(first_key(endpoint))
        for _ in range(2):
            await asyncio.sleep(0)
        assert not listing.done(), "the listing did not let other work run"
        await write(put("sales/a"))
        await write(delete("sales/here/part-0"))
        found = await listing
        await write(put("sales/here/part-0"))
        await write(delete("sales/a"))
        return found

    assert endpoint.start(move_during_listing()).result(30) == ["sales/here/part-0"]


def test_many_long_listings_do_not_use_up_the_catalogs_readers(endpoint, s3, monkeypatch):
    monkeypatch.setattr(list_objects, "SLICE_SKIPS", 50)

    async def list_at_once():
        return await asyncio.gather(
            *(first_key(endpoint, GONE[-500]) for _ in range(READERS_MAX + 1))
        )

    found = endpoint.start(list_at_once()).result(100)
    assert found == [["sales/here/part-0"]] * (READERS_MAX + 1)


def test_page_continues_where_no_view_may_stay_open(endpoint, s3, monkeypatch):
    monkeypatch.setattr(endpoint.store, "allows_long_views", lambda: False)
    assert endpoint.start(first_key(endpoint)).result(30) == ["sales/here/part-0"]
