"""Builds the S3 services and handlers on top of a gateway's components."""

from collections.abc import Mapping
from concurrent.futures import Executor
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.base.timing.clock import Clock
from sos.blob.erasure.codec import fast_crc32
from sos.blob.ids import BlobIds
from sos.blob.quorum_writer import BlobWriter
from sos.host.cpu.thread_pool import ThreadPool
from sos.iam.query.api import QueryApi
from sos.minio.admin.api import MinioAdminApi
from sos.minio.metrics import MetricsPage, MinioMetricsApi
from sos.net.private_socket import PrivateAddress
from sos.node.gateway_wiring.components import Gateway, memory_sizes
from sos.s3.app import Folders, S3App
from sos.s3.auth.authenticate import Authenticator
from sos.s3.dispatch import Handlers
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.protocol.checksums import new_hasher
from sos.s3.settings import S3Settings
from sos.s3.website.handlers import WebsiteHandlers
from sos.s3.website.port import WebsitePort
from sos.service.erasure.on_arrival import ArrivalEncoder
from sos.service.erasure.streaming import StreamingEncoder
from sos.service.objects.server_side_copy import Copier
from sos.service.services import Services
from sos.shared.cluster_names import host_id_prefix

if TYPE_CHECKING:
    from sos.minio.admin.metrics_tokens import MetricsTokens

# These compute the MD5 of large bodies. More threads than cores would only queue.
_HASH_THREADS: Final = 4


def open_app(
    app: S3App,
    gateway: Gateway,
    settings: S3Settings,
    stack: AsyncExitStack,
    addresses: Mapping[str, PrivateAddress],
    folders: Folders | None = None,
    website: WebsitePort | None = None,
) -> Services:
    """Connect the S3 handlers to ``app``, which then starts serving requests."""
    executor = ThreadPool(_HASH_THREADS, thread_name_prefix="hash")
    stack.callback(executor.shutdown)
    services = open_services(gateway, stack, executor)
    gate = Authenticator(
        gateway.access,
        settings=settings,
        clock=gateway.clock,
        master_keys=gateway.master_keys,
        expiry_clock=services.clock,
    )
    handlers = Handlers(
        services=services,
        gate=gate,
        settings=settings,
        clock=services.clock,
        admission=UploadAdmission(
            executor, memory_sizes(gateway.config).uploads, gateway.upload_memory.ledger
        ),
    )
    query_api = QueryApi(gate, gateway.identities.handlers, settings=settings, clock=services.clock)
    load_admin = partial(gateway.identities.minio_admin, gateway.link)
    minio_api = MinioAdminApi(
        gate, gateway.access, load_admin, settings=settings, clock=services.clock
    )
    metrics_api = _metrics_api(gateway, settings, services.clock, addresses)
    app.open(
        gate,
        handlers.dispatch,
        cors=handlers.settings,
        forms=handlers.forms,
        other_apis=[query_api, minio_api, metrics_api],
        folders=folders,
        host_id_prefix=host_id_prefix(gateway.link.state.cluster_id),
    )
    if website is not None:
        website.open(WebsiteHandlers(services, handlers))
    app.probes.open(gateway.access)
    return services


def _metrics_api(
    gateway: Gateway, settings: S3Settings, clock: Clock, addresses: Mapping[str, PrivateAddress]
) -> MinioMetricsApi:
    def load_page() -> MetricsPage:
        from sos.node.gateway_wiring.minio_metrics import CoreMetrics

        return CoreMetrics(addresses["private-admin"])

    def load_tokens() -> MetricsTokens:
        from sos.minio.admin.metrics_tokens import MetricsTokens

        identities = gateway.identities
        return MetricsTokens(gateway.access, identities.directory, identities.callers, clock)

    return MinioMetricsApi(
        gateway.access,
        load_page,
        load_tokens,
        settings=settings,
        clock=clock,
        is_public=gateway.config.s3.serves_metrics,
    )


def open_services(gateway: Gateway, stack: AsyncExitStack, executor: Executor) -> Services:
    """Build the bucket, object and multipart services. ``executor`` hashes and encrypts bodies."""
    clock = gateway.clock
    ids = gateway.platform.ids
    memory = gateway.upload_memory
    writer = BlobWriter(
        gateway.files,
        gateway.peers,
        self_id=gateway.self_id,
        is_named=gateway.access.is_named,
        was_deleted=gateway.access.was_deleted,
        on_late_holder=gateway.notices.late,
        clock=clock,
        room=memory,
    )
    stack.push_async_callback(writer.close)
    streaming = StreamingEncoder(
        members=gateway.members,
        files=gateway.files,
        peers=gateway.peers,
        reader=gateway.blob_reader,
        self_id=gateway.self_id,
    )
    encoder = ArrivalEncoder(
        gateway.access,
        members=gateway.members,
        writer=writer,
        memory=memory,
        ids=BlobIds(ids),
        clock=clock,
        metrics=gateway.metrics,
        streaming=streaming if gateway.config.is_converting else None,
    )
    return Services.build(
        gateway.access,
        encoder=encoder,
        members=gateway.members,
        blob_writer=writer,
        blob_reader=gateway.blob_reader,
        copier=Copier(
            partial(new_hasher, crc32=fast_crc32), executor, memory_sizes(gateway.config).uploads
        ),
        clock=clock,
        ids=ids,
        master_keys=gateway.master_keys,
        executor=executor,
    )
