"""A catalog with one bucket, for tests of uploads, usage counters and quotas."""

from contextlib import closing, contextmanager
from dataclasses import dataclass

from sos.catalog.integrity.audit import audit
from sos.catalog.schema.commands import (
    AbortUpload,
    Command,
    CompleteUpload,
    CreateUpload,
    ListedPart,
    SetBucketQuota,
    UploadPart,
)
from sos.catalog.schema.model import (
    Body,
    BucketRecord,
    Checksum,
    ChecksumAlgorithm,
    Extent,
    InlineBody,
    Quota,
    StoredHeaders,
    UploadId,
)
from sos.catalog.schema.results import (
    Result,
    UploadCreated,
)
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import (
    ROOT,
    Log,
    blob_body,
    create_bucket,
    formation,
    put,
    run,
)

NOW = 1_760_000_000_000
CRC = Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=bytes(8))


def extent_of(body, start=0, stop=None):
    is_inline = isinstance(body, InlineBody)
    size_bytes = len(body.data) if is_inline else body.size_bytes
    return Extent(body.blob, is_inline, size_bytes, start, stop or size_bytes, b"crc64crc")


def shared_part(upload, number, *extents):
    """Return the command for a copied part of the key "k"."""
    return UploadPart(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        upload=upload,
        number=number,
        body=None,
        md5=number.to_bytes(16, "big"),
        modified_ms=NOW,
        sent=None,
        whole=CRC,
        extents=extents,
    )


@dataclass
class Catalog:
    """A catalog with a bucket, and its log."""

    store: CatalogStore
    log: Log
    bodies: int = 0

    def do(self, command: Command) -> Result:
        return run(self.store, self.log, command)[0]

    def create(self, key: str = "k") -> UploadId:
        result = self.do(
            CreateUpload(
                access_key=ROOT,
                bucket="bucket",
                key=key,
                random=b"rrrrrrrr",
                initiated_ms=NOW,
                headers=StoredHeaders(content_type="text/plain"),
            )
        )
        assert isinstance(result, UploadCreated)
        return result.upload

    def part(self, upload: UploadId, number: int, body: Body | None, key: str = "k") -> Result:
        return self.do(
            UploadPart(
                access_key=ROOT,
                bucket="bucket",
                key=key,
                upload=upload,
                number=number,
                body=body,
                md5=number.to_bytes(16, "big"),
                modified_ms=NOW + self.log.index,
                sent=None,
                whole=CRC,
            )
        )

    def complete(
        self, upload: UploadId, *numbers: int, key: str = "k", now_ms: int = NOW
    ) -> Result:
        parts = tuple(
            ListedPart(number=number, etag=number.to_bytes(16, "big").hex()) for number in numbers
        )
        return self.do(
            CompleteUpload(
                access_key=ROOT,
                bucket="bucket",
                key=key,
                upload=upload,
                parts=parts,
                modified_ms=now_ms,
            )
        )

    def abort(self, upload: UploadId, now_ms: int = NOW) -> Result:
        return self.do(
            AbortUpload(access_key=ROOT, bucket="bucket", key="k", upload=upload, aborted_ms=now_ms)
        )

    def body(self, size):
        """Return a body with an unused blob id."""
        self.bodies += 1
        return blob_body(self.bodies, size=size) if size else None

    def put(self, key, size):
        return self.do(put(key, self.body(size)))

    def limit(self, **limits):
        return self.do(SetBucketQuota(bucket="bucket", quota=Quota(**limits)))

    def usage(self):
        with self.store.view() as view:
            return view.usage(view.bucket("bucket"))

    def blobs(self) -> int:
        with self.store.view() as view:
            return view.counters().blob_count

    def bucket(self) -> BucketRecord:
        with self.store.view() as view:
            record = view.bucket("bucket")
        assert record is not None
        return record

    def check(self) -> None:
        problems: list[tuple[str, str]] = []
        with self.store.view() as view:
            assert view.scan_digest() == view.digests().record_sum
            transaction = view.transaction
            assert audit(transaction, lambda *found: problems.append(found), lambda _: None), (
                problems
            )


@contextmanager
def open_catalog(directory):
    """Yield a new catalog below level 8, and audit it afterwards."""
    with closing(CatalogStore.create(directory / "catalog", formation())) as store:
        catalog = Catalog(store, Log())
        catalog.do(create_bucket())
        yield catalog
        catalog.check()
