"""Fills a bucket of stopped drives with erasure-coded objects, without requests or syncs.

The rows are written directly, and each fragment goes where placement puts it. The bodies are zeros
in sparse files, so a small fragment takes one block. Keys are hashes, as with a photo server.
Unlike a store that grew over years, the result has orderly inodes, an empty journal and no records
of recent requests.
"""

import hashlib
import os
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from copy import replace
from pathlib import Path
from typing import Final

from sos.base.timing.clock import SystemIds
from sos.blob.ids import BlobIds
from sos.blob.store.format import BlockChecksums, encode_tail
from sos.blob.store.layout import blob_path
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import PutBucket
from sos.catalog.schema import keys, model, records
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin, open_writer
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.holder_index import HolderIndex
from sos.catalog.store.writing.writer import RowWriter
from sos.cluster.bootstrap.identity import read_identity
from sos.host.storage.disk import SystemDisk
from sos.raft.engine import NO_OP
from sos.raft.log.journal import open_journal
from sos.service.replicas.plan import Conditions, Planner
from sos.tools.movers.backup.packs import PIECE_BYTES, PackWriter, Piece
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.directory_destination import DirectoryDestination

_AGE_DAYS: Final = 30
_BATCH_OBJECTS: Final = 100
_ROWS_BYTES_MAX: Final = 4096


def hashed_key(number: int) -> str:
    digest = hashlib.md5(b"%d" % number).hexdigest()
    return f"upload/{digest[:2]}/{digest[2:4]}/{digest}.jpg"


def fill_drives(drives: Sequence[Path], bucket: str, count: int, size_bytes: int) -> None:
    """Add ``count`` objects of zeros. ``size_bytes`` must be a multiple of the scheme's K."""

    def write(catalog: CatalogStore, blob_directories: Mapping[str, str], term: int) -> int:
        catalog.close()
        return _fill_catalog(catalog.file.parent, blob_directories, bucket, count, size_bytes, term)

    change_drives(drives, write)


def change_drives(
    drives: Sequence[Path], write: Callable[[CatalogStore, Mapping[str, str], int], int]
) -> None:
    """Let ``write`` change the newest catalog, and give all drives the result.

    ``write`` also gets each node's blob directory and the term. It closes the catalog, and returns
    its new log index.
    """
    disk = SystemDisk()
    with ExitStack() as stack:
        blob_directories = {}
        journals = []
        for drive in drives:
            identity = read_identity(disk, str(drive)).identity
            blob_directories[identity.node] = f"{drive}/blobs"
            journal = open_journal(disk, f"{drive}/journal", incarnation=identity.incarnation)
            journals.append(stack.enter_context(closing(journal)))
        term = max(journal.getCurrentTerm() for journal in journals)
        catalogs = [CatalogStore.open(drive / "catalog") for drive in drives]
        *others, newest = sorted(catalogs, key=CatalogStore.applied)
        for catalog in others:
            catalog.close()
        index = write(newest, blob_directories, term)
        for catalog in others:
            shutil.copyfile(newest.file, catalog.file)
        for journal in journals:
            if journal.getCurrentTerm() < term:
                journal.setCurrentTerm(term, None)
            journal.reset_to([(NO_OP, index - 1, term), (NO_OP, index, term)])
            journal.sync()
            journal.setRaftCommitIndex(index)


async def fill_backup(directory: Path, drive: Path) -> None:
    """Create a destination with all bodies of a stopped, filled drive, but without a backup."""
    repository = await Repository.initialize(DirectoryDestination(str(directory)), None)
    with closing(CatalogStore.open(drive / "catalog")) as catalog, catalog.view() as view:
        async with Uploads() as uploads:
            writer = PackWriter(repository, uploads)
            page = view.blobs()
            while page:
                for record in (record for record in page if record.parent is None):
                    for offset in range(0, record.size_bytes, PIECE_BYTES):
                        data = bytes(min(PIECE_BYTES, record.size_bytes - offset))
                        await writer.add(Piece(record.blob, record.size_bytes, offset, data))
                page = view.blobs(page[-1].blob)
            await writer.finish()


def _fill_catalog(
    generation: Path,
    directories: Mapping[model.NodeId, str],
    bucket: str,
    count: int,
    size_bytes: int,
    term: int,
) -> int:
    """Add the objects in one transaction, which leaves no free pages. Return the applied index."""
    with closing(open_writer(generation, expected_bytes=count * _ROWS_BYTES_MAX)) as environment:
        with View(begin(environment), 0) as view:
            state = view.state()
            record = view.bucket(bucket)
            uploader = _Uploader(view, directories, record.bucket_id, size_bytes)
        with environment.begin(write=True) as transaction:
            rows = RowWriter(transaction, state)
            holders = HolderIndex(rows)
            for first in range(0, count, _BATCH_OBJECTS):
                numbers = range(first, min(count, first + _BATCH_OBJECTS))
                holders.update(added=[uploader.upload(rows, number) for number in numbers])
            counted = replace(
                record,
                object_count=record.object_count + count,
                size_bytes=record.size_bytes + count * size_bytes,
            )
            rows.handlers()[PutBucket](PutBucket(counted))
            state.blob_count += count
            state.blob_bytes += count * size_bytes
            state.term = term
            state.gc_watermark = state.index  # No upload is recent.
            rows.finish()
        environment.sync(True)
    return state.index


class _Uploader:
    def __init__(
        self, view: View, directories: Mapping[model.NodeId, str], bucket_id: int, size_bytes: int
    ) -> None:
        self._directories = directories
        self._planner = Planner.of(Conditions(tuple(directories)), view)
        self._scheme = placement_policy(view).erasure
        self._bucket_id = bucket_id
        self._ids = BlobIds(SystemIds())
        self._size_bytes = size_bytes
        assert size_bytes % self._scheme.data == 0
        self._fragment = _checksums_of_zeros(size_bytes // self._scheme.data)
        self._md5 = hashlib.md5(bytes(size_bytes)).digest()
        self._checksum = model.Checksum(
            algorithm=model.ChecksumAlgorithm.CRC64NVME,
            digest=_checksums_of_zeros(size_bytes).crc64.to_bytes(8),
        )
        self._headers = model.StoredHeaders(content_type="image/jpeg")
        self._modified_ms = int((time.time() - _AGE_DAYS * 86_400) * 1000)

    def upload(self, rows: RowWriter, number: int) -> model.BlobRecord:
        """Write the files and rows of an object, as one log entry would. Nothing is counted."""
        index = rows.state.index
        rows.state.index += 1
        blob = self._ids.of_file(index)
        nodes = self._planner.arrival_targets(blob)
        encoded = model.BlobRecord(
            blob=blob,
            size_bytes=self._size_bytes,
            crc64=self._checksum.digest,
            reference_count=1,
            inline=False,
            scheme=self._scheme,
            fragments=tuple(self._write_fragment(node, index) for node in nodes),
        )
        for record in (encoded, *encoded.fragment_records()):
            rows.add(keys.blob_key(record.blob), records.encode_blob(record))
        version = model.ObjectRecord(
            blob=blob,
            inline=False,
            size_bytes=self._size_bytes,
            etag=self._md5.hex(),
            md5=self._md5,
            modified_ms=self._modified_ms,
            checksum=self._checksum,
            headers=self._headers,
            commit_index=rows.state.index,
        )
        row_key = keys.object_key(self._bucket_id, hashed_key(number).encode())
        rows.add(row_key, records.encode_object(version))
        rows.trail.clear()
        return encoded

    def _write_fragment(self, node: model.NodeId, index: int) -> model.Fragment:
        blob = self._ids.of_fragment(index)
        checksums = self._fragment
        file = os.open(blob_path(self._directories[node], blob), os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(file, encode_tail(blob, checksums), checksums.size_bytes)
        finally:
            os.close(file)
        return model.Fragment(blob, checksums.size_bytes, checksums.crc64.to_bytes(8), node)


def _checksums_of_zeros(size_bytes: int) -> BlockChecksums:
    checksums = BlockChecksums()
    checksums.update(bytes(size_bytes))
    checksums.finish()
    return checksums
