"""Answers the requests of the admin server from the state of the core."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NoReturn

from sos.admin.routing import Stores
from sos.admin.stores.backups import GcHolds, LifecyclePauses
from sos.admin.stores.buckets import Buckets
from sos.admin.stores.compactions import Compactions
from sos.admin.stores.exemptions import Exemptions
from sos.admin.stores.keys import AccessKeys
from sos.admin.stores.replication import ReplicationSettings
from sos.admin.stores.tasks import Tasks
from sos.admin.stores.webhooks import Webhooks
from sos.base.errors import Corruption
from sos.base.names.kms_key import KmsKey
from sos.base.names.node_id import name_of
from sos.base.reporting.status_warnings import StatusWarning, WarningCode, coded
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap import single_node
from sos.cluster.bootstrap.identity import DataDirectory, Empty
from sos.cluster.disks.requests import NodeDisks
from sos.cluster.local_member import LocalMember
from sos.cluster.may_stop import StopChecks
from sos.cluster.recovery import rebuild
from sos.cluster.reporting.metrics import CoreMetrics
from sos.cluster.reporting.status import formed_status, waiting_status
from sos.config.model import Config
from sos.host.storage.disk_interface import Disk
from sos.link.server import LinkServer
from sos.net.tls import CertificateWarnings
from sos.node.core.replica import Replica
from sos.node.core.state import CoreState
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.peer.refusals import RefusalCode
from sos.raft.transport.interface import LinkStatus
from sos.raft.transport.node_transport import NodeTransport
from sos.service.catalog_access.dating_clock import DatingClock
from sos.status.drive_types import DriveStatus
from sos.status.stop_check import NOT_SERVING

if TYPE_CHECKING:
    from sos.admin.stores.identities import Identities
    from sos.admin.stores.logins import ConsoleLogins
    from sos.admin.stores.mirrors import Mirrors
    from sos.admin.stores.rights import RulesIndexer

# A status request waits at most this long for the read barrier that decides readiness.
_STATUS_BARRIER_S: Final = 1.0
_STATUS_START_S: Final = 1.0


class CoreAdminBackend:
    """The core's side of the admin routes. It also serves before the node belongs to a cluster."""

    def __init__(
        self,
        state: CoreState,
        *,
        config: Config,
        directory: DataDirectory,
        disk: Disk,
        clock: Clock,
        transport: NodeTransport,
        link: LinkServer,
        metrics: CoreMetrics,
        drives: Callable[[], list[DriveStatus]],
        stop: Callable[[BaseException], NoReturn],
    ) -> None:
        self._state = state
        self._config = config
        self._directory = directory
        self._node = directory.identity.node
        self._disk = disk
        self._clock = clock
        self._transport = transport
        self._link = link
        self._metrics = metrics
        self._drives = drives
        self._stop = stop
        self._stores: Stores | None = None
        self._stop_checks: StopChecks | None = None
        self._certificates = [
            CertificateWarnings(
                section.tls_cert, section.tls_key, clock, port, config.secrets.tls_key_password
            )
            for port, section in (("s3", config.s3), ("admin", config.admin))
            if section.tls_cert
        ]
        metrics.observe_certificates(self._certificates)

    def open_stores(self, replica: Replica, disks: NodeDisks, ids: IdSource) -> None:
        """Begin to serve the routes that need a cluster."""
        member = replica.member
        clock = DatingClock(self._clock, lambda: member.consensus.trusted_clock.offset_ms)
        keys = AccessKeys(member, replica.root_key, ids=ids, clock=clock)
        indexer = cache(_new_indexer)
        exemptions = Exemptions(member)
        self._stop_checks = StopChecks(member, self.status)
        provisioning = self._config.provisioning
        self._stores = Stores(
            member=member,
            master_key=replica.master_key,
            aws_mode=replica.aws_mode,
            disks=disks,
            keys=keys,
            identities=partial(_open_identities, member, keys, indexer, clock, ids),
            logins=partial(_open_logins, member, self._config.s3.region, clock, ids),
            mirrors=partial(_open_mirrors, member, s3_settings(self._config).kms_key, self._clock),
            buckets=Buckets(member, keys, clock=clock, s3=s3_settings(self._config)),
            compactions=Compactions(member),
            exemptions=exemptions,
            holds=GcHolds(member, clock),
            pauses=LifecyclePauses(member, clock),
            replication=ReplicationSettings(member),
            tasks=Tasks(member, replica.leader_tasks.pending, lambda _: exemptions.pending()),
            webhooks=Webhooks(member, clock),
            is_single_process=self._config.node.single_process,
            serves_iam_api=self._config.s3.iam_api,
            minio_compat=self._config.s3.compat == "minio",
            overlooked_authority=provisioning.overlooked if provisioning else None,
        )

    def why_not_serving(self) -> str:
        member = self._state.member
        if member is None or member.consensus.migration.is_done:
            return ""
        status = member.consensus.migration.status()
        return "this node is catching up" if status is None else status.summary

    async def is_ready(self) -> bool:
        member = self._state.member
        return member is not None and self._has_started() and await member.is_ready()

    def _has_started(self) -> bool:
        """Whether the store is migrated, and the buckets of ``--buckets`` have been created."""
        replica = self._state.replica
        if replica is None or not replica.member.consensus.migration.is_done:
            return False
        return replica.first_readiness.has_buckets

    async def status(self) -> dict[str, Any]:
        if self._state.member is None and self._directory.is_formed:
            # A member that is still opening its disks would seem to have no cluster.
            with suppress(TimeoutError):
                await asyncio.wait_for(self._state.has_started.wait(), _STATUS_START_S)
        member = self._state.member
        if member is None:
            return self._waiting_status()
        # The answer must be quick, but a barrier could wait for an election or a long backlog.
        can_serve = member.leader is not None and self._has_started()
        is_ready = can_serve and (
            await member.is_ready(within_s=_STATUS_BARRIER_S)
            or await member.serves_slowly(within_s=_STATUS_BARRIER_S)
        )
        try:
            warnings = self.node_warnings() + self.connection_warnings()
            now_ms = self._clock.wall_ms()
            return formed_status(member, is_ready=is_ready, warnings=warnings, now_ms=now_ms)
        except Corruption as error:
            self._stop(error)

    async def reasons_not_to_stop(self, name: str) -> list[str]:
        if self._stop_checks is None:
            return [NOT_SERVING]
        return await self._stop_checks.reasons_not_to_stop(name)

    async def scrape(self) -> bytes:
        return await self._metrics.scrape(self._link.connections)

    async def scrape_drives(self) -> bytes:
        member = self._state.member
        paths = {drive.name: drive.path for drive in self._drives()}
        if member is None or not paths:
            return await self.scrape()
        peers: list[str] = [node for node in member.connected() if name_of(node) in paths]
        return await member.drive_scrape.collect(member.node, peers, paths)

    def stores(self) -> Stores | None:
        return self._stores

    def stop_now(self, error: BaseException) -> NoReturn:
        self._stop(error)

    def node_warnings(self) -> list[StatusWarning]:
        """Return the warnings about this node that need an operator's attention.

        Unreachable peers are not included, because they have metrics of their own.
        """
        replica = self._state.replica
        is_member = replica is not None and replica.member.membership.discovery.is_listed
        quarantined = rebuild.warnings(self._disk, self._config.node.data, is_member=is_member)
        return [
            *coded(WarningCode.DATA_IN_QUARANTINE, quarantined),
            *coded(WarningCode.ROOT_KEY_REVOKED, replica.root_key.warnings() if replica else ()),
            *coded(WarningCode.OTHER, self._other_warnings()),
        ]

    def _other_warnings(self) -> list[str]:
        replica = self._state.replica
        # Both ports may use the same certificate.
        warnings = [
            *dict.fromkeys(
                text for certificate in self._certificates for text in certificate.warnings()
            )
        ]
        if replica is None:
            return warnings
        member = replica.member
        warnings += single_node.warnings(self._config.node, member.raft.members)
        if self._state.disks is not None:
            warnings += self._state.disks.monitor.warnings()
        warnings += member.consensus.node_tls.local.warnings()
        if member.storage.corrupt_bodies.exists():
            warnings.append(
                "inline bodies in this node's catalog are corrupt: they are repaired once a "
                "majority is serving, or else the node rebuilds as an empty member; wait, and "
                "check its disk"
            )
        if member.raft.is_recovering:
            names = ", ".join(row.name for row in member.raft.members.members)
            warnings.append(f"after `sos recover` the first election needs all survivors: {names}")
        return warnings

    def connection_warnings(self) -> list[StatusWarning]:
        """Return one line for each peer connection that is down, with the reason."""
        member = self._state.member
        if member is None:
            links = self._transport.status()
        else:
            links = self._transport.status(lambda peer: member.peers.clock_ms(NodeId(peer)))
            links = tuple(map(member.membership.discovery.as_listed, links))
        failing = [link for link in links if link.trouble is not None]
        if member is not None and member.membership.discovery.is_listed:
            # A member ignores an unanswered `--join` address, whose node may have been removed.
            failing = [link for link in failing if link.name or link.refusal is not None]
        return [
            StatusWarning(_code_of(link), f"{link.where}: {link.trouble}", link.name)
            for link in failing
        ]

    def _waiting_status(self) -> dict[str, Any]:
        directory = self._directory
        waiting = self._state.waiting_for
        if directory.damage is not None:
            waiting += tuple(warning.text for warning in self.connection_warnings())
        elif isinstance(directory.identity.formation, Empty) and not waiting:
            waiting = ("waiting for the other nodes of the seed list",)
        quarantined = rebuild.warnings(self._disk, self._config.node.data, is_member=False)
        return waiting_status(
            node=self._node if directory.old is None else directory.old.node,
            waiting=waiting,
            drives=self._drives(),
            is_damaged=directory.damage is not None,
            warnings=coded(WarningCode.DATA_IN_QUARANTINE, quarantined),
        )


def _new_indexer() -> RulesIndexer:
    """Build the indexer. The callers have already imported its module in a thread."""
    from sos.admin.stores.rights import RulesIndexer

    return RulesIndexer()


async def _open_identities(
    member: LocalMember,
    keys: AccessKeys,
    indexer: Callable[[], RulesIndexer],
    clock: Clock,
    ids: IdSource,
) -> Identities:
    # In the event loop, this large import would delay Raft's heartbeats.
    await asyncio.to_thread(import_module, "sos.admin.stores.identities")
    from sos.admin.stores.identities import Identities

    return Identities(member, keys, indexer(), clock=clock, ids=ids)


async def _open_logins(
    member: LocalMember, region: str, clock: Clock, ids: IdSource
) -> ConsoleLogins:
    await asyncio.to_thread(import_module, "sos.admin.stores.logins")
    from sos.admin.stores.logins import ConsoleLogins

    return ConsoleLogins(member, region=region, clock=clock, ids=ids)


async def _open_mirrors(member: LocalMember, kms_key: KmsKey, clock: Clock) -> Mirrors:
    await asyncio.to_thread(import_module, "sos.admin.stores.mirrors")
    from sos.admin.stores.mirrors import Mirrors

    return Mirrors(member, kms_key, clock)


def _code_of(link: LinkStatus) -> WarningCode:
    if link.refusal is RefusalCode.REMOVED and link.refused_by_peer:
        return WarningCode.NODE_REMOVED
    return WarningCode.PEER_DOWN if link.is_peer_down else WarningCode.OTHER
