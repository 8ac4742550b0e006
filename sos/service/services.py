"""Builds the services of one gateway from the catalog client and the blob store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from sos.base.values import value
from sos.service.bodies import BodyStore
from sos.service.buckets import BucketService
from sos.service.ingest.versions import IngestService
from sos.service.multipart import UploadService
from sos.service.object_copy import CopyService
from sos.service.object_reader import ObjectReader
from sos.service.objects import ObjectService
from sos.service.session import SessionFactory

if TYPE_CHECKING:
    from sos.base.clock import Clock, IdSource
    from sos.blob.quorum_writer import BlobWriter
    from sos.blob.reader import BlobReader
    from sos.service.catalog_client import CatalogClient
    from sos.service.peer_fallback import PeerFallback
    from sos.service.peers import MemberAddresses
    from sos.service.server_side_copy import Copier


@value()
class Services:
    """The services that the S3 handlers call, and the factory of the sessions that they take."""

    sessions: SessionFactory
    buckets: BucketService
    reader: ObjectReader
    objects: ObjectService
    copies: CopyService
    uploads: UploadService
    ingest: IngestService  # Only the bulk routes call it.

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
        fallback: PeerFallback | None = None,
    ) -> Self:
        """``fallback`` reads from other members when the local catalog is corrupt."""
        bodies = BodyStore(
            catalog.link, members=members, writer=blob_writer, reader=blob_reader, ids=ids
        )
        reader = ObjectReader(members=members, blobs=blob_reader, fallback=fallback)
        uploads = UploadService(bodies=bodies, copier=copier, reader=reader, clock=clock, ids=ids)
        return cls(
            sessions=SessionFactory(catalog),
            buckets=BucketService(clock),
            reader=reader,
            objects=ObjectService(bodies=bodies, clock=clock),
            copies=CopyService(bodies=bodies, copier=copier, reader=reader, clock=clock),
            uploads=uploads,
            ingest=IngestService(bodies=bodies, uploads=uploads, copier=copier, clock=clock),
        )
