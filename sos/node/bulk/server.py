"""Builds a gateway's server for the bulk channel, and registers its routes."""

import asyncio
import socket
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module
from pathlib import Path

import msgspec

from sos.admin.bulk.export import ExportRoutes
from sos.admin.bulk.server import BulkCall, BulkServer
from sos.admin.bulk.snapshots import ExportSnapshots
from sos.base import wire
from sos.base.errors import NotFound
from sos.base.names.bucket_names import check_bucket_name
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.catalog.schema.tables import CONVERSIONS
from sos.catalog.store.reading.views import View
from sos.config.disk_sizes import disk_sizes
from sos.config.drive_paths import CONVERSION_RECORD
from sos.config.minio_settings import CORS_VARIABLE
from sos.config.model import Config
from sos.host.storage.atomic_file import decode_document, read_file
from sos.host.storage.disk import SystemDisk
from sos.node.bulk.ingest_routes import IngestRoutes
from sos.node.bulk.missing_routes import MissingRoutes
from sos.node.bulk.restore_check import name_denied_readers
from sos.node.gateway_wiring.components import Gateway
from sos.node.gateway_wiring.jobs import run_in_background
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.s3.imports import BucketImports
from sos.service.ingest.messages import NamedKey, encode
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
        sizes=disk_sizes(gateway.config),
    )
    if gateway.number == 0:
        run_in_background(snapshots.delete_expired_forever, stack)
    ExportRoutes(
        snapshots,
        catalog=gateway.access,
        members=gateway.members,
        blobs=gateway.blob_reader,
        find_original=gateway.peer_rows.find_original,
        minio_settings=_minio_settings(gateway.config),
        kms_key=s3_settings(gateway.config).kms_key,
    ).serve(server)
    buckets = BucketImports(services.buckets, services.clock, s3_settings(gateway.config))
    IngestRoutes(services, buckets).serve(server)
    MissingRoutes(gateway, services).serve(server)
    server.add_route("mirror.compare", partial(_compare_mirror, gateway, services))
    server.add_route("restore.denied_readers", partial(name_denied_readers, services.sessions))
    server.add_route("ingest.is_converted", partial(_is_converted, gateway))
    server.add_route("ingest.kms_key", partial(_name_kms_key, gateway))
    server.start()
    stack.push_async_callback(server.close)


def _minio_settings(config: Config) -> dict[str, str]:
    """Return ``Manifest.minio_settings``. The origins count even if a variable has set them."""
    stored = config.provisioning.stored_settings if config.provisioning else {}
    origins = config.s3.cors_origins
    return stored if "*" in origins else stored | {CORS_VARIABLE: ",".join(origins)}


async def _name_kms_key(gateway: Gateway, call: BulkCall) -> None:
    configured = s3_settings(gateway.config).kms_key
    kms_key = await gateway.access.read(lambda view: kms_key_in(view, configured))
    named = NamedKey(names=kms_key.names, minio_compat=kms_key.minio_compat)
    await call.send_message([encode(named)])


async def _is_converted(gateway: Gateway, call: BulkCall) -> None:
    """Answer whether a bucket came from MinIO's volume.

    If an older release converted it, only the drive's record says so until a cleanup. With a
    damaged record, any bucket may be converted.
    """
    (bucket,) = msgspec.convert(call.arguments, tuple[str])
    check_bucket_name(bucket)
    row = await gateway.access.read(lambda view: view.get(CONVERSIONS, bucket))
    path = Path(gateway.config.node.data, CONVERSION_RECORD)
    content = await asyncio.to_thread(read_file, SystemDisk(), str(path))
    record = {} if content is None else decode_document(content)
    is_converted = row is not None or record is None or bucket in record.get("folders", ())
    await call.send_message([bytes([is_converted])])


async def _compare_mirror(gateway: Gateway, services: Services, call: BulkCall) -> None:
    bucket, scope, is_deep = msgspec.convert(call.arguments, tuple[str, str | list[str], bool])
    check_bucket_name(bucket)
    if (mirror := await gateway.access.read(lambda view: view.get(MIRRORS, bucket))) is None:
        raise NotFound(f"this cluster has no mirror of {bucket}")
    await asyncio.to_thread(import_module, "sos.mirror.comparison")  # It imports aiohttp.
    from sos.mirror.client import operator_client
    from sos.mirror.comparison import Comparer

    async with operator_client(mirror.source, gateway.master_keys, gateway.clock) as client:
        comparer = Comparer(services, client, bucket, is_deep=is_deep)
        result = await (comparer.page(scope) if isinstance(scope, str) else comparer.keys(scope))
    await call.send_message([wire.encode(result)])
