"""Builds a gateway's server for the bulk channel, and registers its routes."""

from __future__ import annotations

import socket
from contextlib import AsyncExitStack
from pathlib import Path

from sos.admin.bulk.export import ExportRoutes
from sos.admin.bulk.server import BulkServer
from sos.admin.bulk.snapshots import ExportSnapshots
from sos.catalog.schema.master_keys import with_plain_secret
from sos.catalog.store.views import View
from sos.config.disk_sizes import disk_sizes
from sos.node.gateway_jobs import run_in_background
from sos.node.gateway_services import Gateway
from sos.node.ingest_routes import IngestRoutes
from sos.node.missing_routes import MissingRoutes
from sos.s3.imports import BucketImports
from sos.service.services import Services


def open_bulk(
    gateway: Gateway, services: Services, listener: socket.socket, stack: AsyncExitStack
) -> None:
    """Serve the sessions that the admin process relays to ``listener``."""
    server = BulkServer(
        listener, lambda: with_plain_secret(gateway.access.peek(View.root_key), gateway.master_keys)
    )
    snapshots = ExportSnapshots(
        Path(gateway.config.node.data) / "catalog",
        reader=gateway.reader,
        siblings=gateway.siblings,
        reserve_bytes=disk_sizes(gateway.config).reserve,
    )
    if gateway.number == 0:
        run_in_background(snapshots.delete_expired_forever, stack)
    ExportRoutes(
        snapshots,
        catalog=gateway.access,
        members=gateway.members,
        blobs=gateway.blob_reader,
        find_original=gateway.peer_rows.find_original,
    ).serve(server)
    opens_new_buckets = gateway.config.s3.new_bucket_acl == "open"
    buckets = BucketImports(services.buckets, gateway.clock, opens_new_buckets=opens_new_buckets)
    IngestRoutes(services, buckets).serve(server)
    MissingRoutes(gateway, services.placed_writer).serve(server)
    server.start()
    stack.push_async_callback(server.close)
