"""Adds one erasure-coded multipart object of zeros to stopped drives, in sparse files."""

import hashlib
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

from benchmarks.fill_drives import change_drives
from sos.base.timing.clock import SystemIds
from sos.blob.ids import BlobIds
from sos.blob.store.format import BlockChecksums, encode_tail
from sos.blob.store.layout import blob_path
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema import codec, commands, model
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.service.replicas.plan import Conditions, Planner
from tests.support.samples.catalog import Entry


def fill_parts(drives: Sequence[Path], bucket: str, key: str, count: int, size_bytes: int) -> None:
    """``size_bytes`` is that of one part, and must be a multiple of the scheme's K."""

    def write(catalog: CatalogStore, blob_directories: Mapping[str, str], term: int) -> int:
        with closing(catalog):
            uploader = _Uploader(catalog, blob_directories, term, size_bytes)
            uploader.upload(bucket, key, count)
        return uploader.index

    change_drives(drives, write)


class _Uploader:
    """Applies the commands of an upload to one catalog, and writes the files of all drives."""

    def __init__(
        self,
        catalog: CatalogStore,
        directories: Mapping[model.NodeId, str],
        term: int,
        size_bytes: int,
    ) -> None:
        self.index = catalog.applied()[0]
        self._catalog = catalog
        self._directories = directories
        self._term = term
        self._ids = BlobIds(SystemIds())
        with catalog.view() as view:
            self._planner = Planner.of(Conditions(tuple(directories)), view)
            self._scheme = placement_policy(view).erasure
        self._part = _checksums_of_zeros(size_bytes)
        self._fragment = _checksums_of_zeros(size_bytes // self._scheme.data)

    def upload(self, bucket: str, key: str, count: int) -> None:
        target = {"bucket": bucket, "key": key}
        with self._catalog.view() as view:
            target["access_key"] = view.root_key().access_key
            target["access_epoch"] = view.bucket(bucket).access_epoch
        now_ms = int(time.time() * 1000)
        headers = model.StoredHeaders(content_type="video/mp4")
        create = commands.CreateUpload(
            **target, random=os.urandom(8), initiated_ms=now_ms, headers=headers
        )
        target |= {"upload": self._apply(create).upload, "modified_ms": now_ms}
        md5 = hashlib.md5(bytes(self._part.size_bytes)).digest()
        parts = []
        for number in range(1, count + 1):
            body = self._write_body()
            whole = model.Checksum(algorithm=model.ChecksumAlgorithm.CRC64NVME, digest=body.crc64)
            self._apply(
                commands.UploadPart(
                    **target, number=number, body=body, md5=md5, sent=None, whole=whole
                )
            )
            parts.append(commands.ListedPart(number=number, etag=md5.hex()))
        self._apply(commands.CompleteUpload(**target, parts=tuple(parts)))

    def _apply(self, command: commands.Command) -> Result:
        operation = commands.Operation(
            request_id=os.urandom(16), first_index=self.index, command=codec.encode_command(command)
        )
        self.index += 1
        entry = Entry(index=self.index, term=self._term, payload=codec.encode_entry([operation]))
        result = codec.decode_result(self._catalog.apply([entry], hold=True)[0][0])
        assert not isinstance(result, Rejection), result
        return result

    def _write_body(self) -> model.BlobBody:
        blob = self._ids.of_file(self.index)
        return model.BlobBody(
            blob=blob,
            size_bytes=self._part.size_bytes,
            crc64=self._part.crc64.to_bytes(8),
            holders=(),
            scheme=self._scheme,
            fragments=tuple(map(self._write_fragment, self._planner.arrival_targets(blob))),
        )

    def _write_fragment(self, node: model.NodeId) -> model.Fragment:
        blob = self._ids.of_fragment(self.index)
        checksums = self._fragment
        with Path(blob_path(self._directories[node], blob)).open("xb") as file:
            file.seek(checksums.size_bytes)
            file.write(encode_tail(blob, checksums))
        return model.Fragment(blob, checksums.size_bytes, checksums.crc64.to_bytes(8), node)


def _checksums_of_zeros(size_bytes: int) -> BlockChecksums:
    checksums = BlockChecksums()
    checksums.update(bytes(size_bytes))
    checksums.finish()
    return checksums
