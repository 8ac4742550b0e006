"""A catalog with its lifecycle scan on a manual clock, and a builder of lifecycle rules."""

import asyncio
from copy import replace
from pathlib import Path

from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.commands import (
    Command,
    CreateUpload,
    DeleteObject,
    PutBucketSetting,
    SetVersioning,
)
from sos.catalog.schema.model import BucketSetting, Stored, StoredHeaders, Versioning, VersionNumber
from sos.catalog.schema.results import Result, UploadCreated
from sos.catalog.store.catalog_store import CatalogStore
from sos.service.catalog_access.client import CatalogClient
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from sos.workers.lifecycle import LifecycleScan
from tests.support.clock import ManualClock
from tests.support.s3.endpoint import DirectLink, StoreViews
from tests.support.samples.catalog import ROOT, create_bucket, formation, put

NOON = 1_760_011_200_000 // DAY_MS * DAY_MS + DAY_MS // 2


def rule(**more: object) -> LifecycleRule:
    return replace(LifecycleRule(name="rule", is_enabled=True), **more)  # type: ignore[arg-type]


class Harness:
    """A catalog and its lifecycle scan, on a manual clock."""

    def __init__(self, path: Path) -> None:
        self.store = CatalogStore.create(path, formation())
        self.link = DirectLink(self.store)
        access = CatalogClient(self.link, StoreViews(self.store))
        self.walk = LifecycleScan(access, ManualClock())
        self.now_ms = NOON
        self.do(create_bucket())

    def do(self, command: Command) -> Result:
        return asyncio.run(self.link.propose(command))

    def put(self, key: str, **more: object) -> Stored:
        command = replace(put(key), modified_ms=self.now_ms, **more)  # type: ignore[arg-type]
        result = self.do(command)
        assert isinstance(result, Stored)
        return result

    def create_upload(self, key: str) -> UploadCreated:
        command = CreateUpload(
            access_key=ROOT,
            bucket="bucket",
            key=key,
            random=b"rrrrrrrr",
            initiated_ms=self.now_ms,
            headers=StoredHeaders(),
        )
        result = self.do(command)
        assert isinstance(result, UploadCreated)
        return result

    def delete(self, key: str, version: VersionNumber | None = None) -> None:
        self.do(
            DeleteObject(
                access_key=ROOT, bucket="bucket", key=key, modified_ms=self.now_ms, version=version
            )
        )

    def rules(self, *rules: LifecycleRule) -> None:
        self.do(
            PutBucketSetting(
                access_key=ROOT,
                bucket="bucket",
                setting=BucketSetting.LIFECYCLE,
                document=pack_rules(rules) if rules else None,
            )
        )

    def version(self, state: Versioning) -> None:
        self.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=state))

    def pass_days(self, days: float) -> None:
        """Advance the clock and run the scan."""
        self.now_ms += round(days * DAY_MS)
        asyncio.run(self.walk.run(self.now_ms))

    def versions(self) -> list[tuple[str, bool, bool]]:
        """Return (key, is latest, is marker) for each version."""
        with self.store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            page = view.list_versions(bucket.bucket_id, limit=1000)
            assert view.scan_digest() == view.digests().record_sum
            return [
                (one.key, latest, one.is_marker)
                for one, latest in zip(page.versions, page.is_latest, strict=True)
            ]

    def keys(self) -> str:
        return " ".join(key for key, latest, marker in self.versions() if latest and not marker)
