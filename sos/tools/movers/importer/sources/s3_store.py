"""An S3 endpoint as the source of an import."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from sos.base.errors import SosError
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.tools.movers.importer.configuration.protection import ask_sos
from sos.tools.movers.importer.configuration.settings import SourceSettings, read_settings
from sos.tools.movers.importer.minio.minio_source import Export, read_export, read_quota
from sos.tools.movers.importer.report import BucketReport, Report
from sos.tools.movers.importer.sources.listing import SourceBuckets, list_buckets
from sos.tools.movers.importer.sources.s3_bucket import S3Bucket
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import S3Refused
from sos.tools.transfer.s3_settings import S3Settings


@asynccontextmanager
async def open_endpoint(settings: S3Settings) -> AsyncIterator[S3Store]:
    async with S3Client(settings) as client:
        yield S3Store(client)


class S3Store:
    """A ``SourceStore`` that is read over S3, and over MinIO's admin API."""

    def __init__(self, client: S3Client) -> None:
        self.name = client.endpoint
        self._client = client

    async def buckets(self, *, are_named: bool) -> SourceBuckets:
        try:
            return await list_buckets(self._client)
        except S3Refused as error:
            if error.code != "AccessDenied":
                raise
            if not are_named:
                raise SosError(f"{error}, or name the buckets with --bucket") from error
            return SourceBuckets("", {})

    async def configuration(
        self, name: str, report: BucketReport
    ) -> tuple[SourceSettings, BucketProtection | None]:
        """Read a bucket's settings and, if the source is SOS, its description of the protection."""
        settings = await read_settings(self._client, name, report)
        return settings, await ask_sos(self._client, name, report) if settings.is_sos else None

    def bucket(
        self, name: str, settings: SourceSettings, report: BucketReport, *, keeps_encryption: bool
    ) -> S3Bucket:
        return S3Bucket(self._client, name, settings, report, keeps_encryption=keeps_encryption)

    async def identities(self) -> tuple[Export, str]:
        """Return MinIO's identities, and the client's access key, which is taken for the root's."""
        access_key = await self._client.access_key()
        return await read_export(self._client, access_key), access_key

    async def quota(self, name: str) -> int:
        return await read_quota(self._client, name)

    def report_uncovered(self, report: Report, *, are_named: bool) -> None:
        if report.comparisons:
            report.notes.append(
                "Objects that the source hides from all listings cannot be found. For example,"
                " MinIO hides `a/b` while the key `a` exists."
            )
        if not are_named:
            report.notes.append(
                "This covers the buckets that the source lists for these keys. Those of other"
                " accounts need their own keys, or --bucket."
            )
