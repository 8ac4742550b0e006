"""Builds the services of one gateway from the catalog client and the blob store."""

from concurrent.futures import Executor
from typing import Self

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.timing.clock import Clock, IdSource
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.config.master_key import MasterKeys
from sos.service.buckets.service import BucketService
from sos.service.buckets.snapshots import SnapshotService
from sos.service.catalog_access.client import CatalogClient
from sos.service.catalog_access.session import SessionFactory
from sos.service.encryption.keys import DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.feed.changes import ChangeService
from sos.service.ingest.versions import IngestService
from sos.service.objects.bodies import BodyStore
from sos.service.objects.copying import CopyService
from sos.service.objects.encoder import Encoder
from sos.service.objects.long_reads import LongReads
from sos.service.objects.multipart import UploadService
from sos.service.objects.reader import ObjectReader
from sos.service.objects.server_side_copy import Copier
from sos.service.objects.service import ObjectService
from sos.service.objects.transactions import TransactionService
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.placed_writer import PlacedWriter


class Services(Struct, frozen=True, kw_only=True):
    """The services that the S3 handlers call, and the factory of the sessions that they take."""

    sessions: SessionFactory
    clock: Clock  # It dates writes. Signatures are checked by the machine's clock.
    keys: DataKeys
    bodies: BodyStore
    buckets: BucketService
    changes: ChangeService
    snapshots: SnapshotService
    reader: ObjectReader
    objects: ObjectService
    copies: CopyService
    uploads: UploadService
    transactions: TransactionService
    ingest: IngestService  # Only the bulk routes call it.
    placed_writer: PlacedWriter  # For the blobs that a restore stores under their old ids.
    encoder: Encoder | None  # For the same blobs.

    @classmethod
    def build(
        cls,
        catalog: CatalogClient,
        *,
        members: MemberAddresses,
        blob_writer: BlobWriter,
        blob_reader: BlobReader,
        copier: Copier,
        clock: Clock,
        ids: IdSource,
        master_keys: KeyWrapper | None = None,
        executor: Executor | None = None,
        encoder: Encoder | None = None,
    ) -> Self:
        """``executor`` encrypts and decrypts large bodies. None means the event loop's own."""
        clock = catalog.dating_clock(clock)
        bodies = BodyStore(
            catalog.link,
            members=members,
            writer=blob_writer,
            reader=blob_reader,
            ids=ids,
            encoder=encoder,
        )
        keys = DataKeys(catalog, master_keys or MasterKeys(), clock=clock, ids=ids)
        encryption = BodyEncryption(executor, ids)
        reader = ObjectReader(
            members=members,
            blobs=blob_reader,
            long_reads=LongReads(catalog, members, blob_reader),
            keys=keys,
            encryption=encryption,
        )
        uploads = UploadService(
            bodies=bodies,
            copier=copier,
            reader=reader,
            keys=keys,
            encryption=encryption,
            clock=clock,
            slowdown=catalog.link.slowdown,
            ids=ids,
        )
        sessions = SessionFactory(catalog, keys)
        return cls(
            sessions=sessions,
            bodies=bodies,
            clock=clock,
            keys=keys,
            buckets=BucketService(clock),
            changes=ChangeService(sessions),
            snapshots=SnapshotService(sessions, bodies, clock, ids),
            reader=reader,
            objects=ObjectService(bodies=bodies, keys=keys, encryption=encryption, clock=clock),
            copies=CopyService(
                bodies=bodies,
                copier=copier,
                reader=reader,
                keys=keys,
                encryption=encryption,
                clock=clock,
                slowdown=catalog.link.slowdown,
            ),
            uploads=uploads,
            transactions=TransactionService(
                bodies=bodies,
                reader=reader,
                keys=keys,
                encryption=encryption,
                clock=clock,
            ),
            placed_writer=PlacedWriter(members, blob_writer, blob_reader),
            encoder=encoder,
            ingest=IngestService(
                bodies=bodies,
                uploads=uploads,
                copier=copier,
                keys=keys,
                encryption=encryption,
                clock=clock,
            ),
        )
