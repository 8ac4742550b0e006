"""Makes the cluster require TLS, and moves a key rotation through its phases.

The catalog holds the phase, and every member follows it. The leader commits the next phase once all
members report that they have stored the current one, so any leader can continue a rotation. The key
itself goes from member to member over TLS, outside the log.

If the node that began a rotation stops before it has stored the key, the next request replaces that
rotation.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from copy import replace

from sos.base.errors import Conflict, OutcomeUnknown, StartRefused, Unavailable
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.catalog.schema.commands import AdvanceKeyRotation, Command, RequireTls
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.catalog.schema.tables import NODE_TLS
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.node_tls.key_state import ClusterKey
from sos.cluster.node_tls.local import LocalTls
from sos.cluster.peers.messages import NewClusterKey, Tls, TlsReport
from sos.cluster.peers.state import PeerState
from sos.cluster.requests.proposer import CoreProposals
from sos.raft.node import RaftNode
from sos.status.status_types import NodeTlsStatus


class TlsCoordinator:
    """One member's part in the cluster's TLS state."""

    def __init__(
        self,
        local: LocalTls,
        *,
        node: NodeId,
        cluster_id: bytes,
        raft: RaftNode,
        store: CatalogStore,
        peers: PeerState,
        proposals: CoreProposals,
        connected: Callable[[], Collection[str]],
        stop: Callable[[BaseException], None],
    ) -> None:
        self.local = local
        self._node = node
        self._cluster_id = cluster_id.hex()
        self._raft = raft
        self._store = store
        self._peers = peers
        self._proposals = proposals
        self._connected = connected
        self._stop = stop
        self._proposal: asyncio.Task[None] | None = None
        self._beginning = asyncio.Lock()

    def follow_catalog(self) -> NodeTlsRecord | None:
        """Bring this node's credentials up to date with its catalog, and return the record."""
        record = self._record()
        try:
            self.local.adopt(self.local.state.following(self._cluster_id, record))
        except StartRefused as error:
            self._stop(error)
        return record

    def report(self) -> None:
        """Follow the catalog, report to the peers, and pass on the key of a running rotation."""
        record = self.follow_catalog()
        stored = self.local.stored
        report = TlsReport(
            is_enabled=self.local.credentials.is_tls_enabled,
            trusted_rotation=stored.newest.rotation,
            used_rotation=stored.current.rotation,
            trusts_old_key=stored.outgoing is not None,
            are_settings_outdated=self.local.are_settings_outdated,
        )
        self._peers.take_tls(self._node, report)
        payload = Tls(report).encode()
        for peer in self._connected():
            self._raft.send_app(peer, payload)
        if record is not None and self._holds_key_in_rotation(record):
            assert not self.local.credentials.allows_plain
            for node, other in self._reports().items():
                if node != self._node and other and other.trusted_rotation != record.rotation:
                    key = self.local.state.newest
                    self._raft.send_app(node, NewClusterKey(key.text, key.rotation).encode())

    def take_key(self, sender: NodeId, key: ClusterKey) -> None:
        """Trust the key of the running rotation. A key that arrives too early is sent again."""
        record = self.follow_catalog()
        state = self.local.state
        if record is None or record.phase is RotationPhase.DONE:
            return
        is_missing = key.rotation == record.rotation != state.newest.rotation
        if is_missing and sender in self._raft.members.nodes:
            self.local.adopt(state.with_key(key))
            log.info("node_tls.key.trusted", rotation=key.rotation)

    def lead(self) -> None:
        """On the leader, propose the next step if all members are ready for it."""
        if self._proposal is None and (command := self._next_step()) is not None:
            self._proposal = asyncio.create_task(self._commit(command))

    async def rotate_key(self, text: str) -> tuple[str, list[str]]:
        """Begin a rotation to the key ``text``, unless it has begun.

        Return the phase and the names of the members that it waits for.

        Raises: Conflict, Unavailable, OutcomeUnknown.
        """
        async with self._beginning:
            record = self.follow_catalog()
            if record is None:
                why = self.status().describe()
                raise Conflict(f"a rotation needs a cluster that requires TLS: {why}")
            is_same = ClusterKey(text).digest == self.local.state.newest.digest
            if self._holds_key_in_rotation(record):
                if not is_same:
                    raise Conflict("a rotation to another key is running: see `sos status`")
            elif record.phase is RotationPhase.DONE:
                if not is_same:
                    record = await self._begin(record, text)
            elif not any(
                report and report.trusted_rotation == record.rotation
                for report in self._reports().values()
            ):  # The node that began the rotation stopped before it stored the key.
                record = await self._begin(record, text)
        return record.phase.name.lower(), self._awaited(record)

    def status(self) -> NodeTlsStatus:
        """Return the cluster's state as this node sees it."""
        record = self._record()
        reports = self._reports()
        opted_out = _names(
            node for node, report in reports.items() if report and not report.is_enabled
        )
        if self.local.is_required:
            state = "required"
            waiting_for = []
        elif opted_out:
            state = "off"
            waiting_for = opted_out
        else:
            state = "optional"
            waiting_for = _names(n for n in reports if reports[n] is None)
        key_rotation = None
        if record is not None and record.phase is not RotationPhase.DONE:
            key_rotation = record.phase.name.lower()
            waiting_for = self._awaited(record)
        files = self.local.certificates
        return NodeTlsStatus(
            state=state,
            key_rotation=key_rotation,
            waiting_for=waiting_for,
            outdated_key=_names(
                node for node, report in reports.items() if report and report.are_settings_outdated
            ),
            certificate_expires_ms=None if files is None else int(files.expires_s * 1000),
        )

    async def _begin(self, record: NodeTlsRecord, text: str) -> NodeTlsRecord:
        if not self.local.cluster_key():
            raise Conflict("this node has no cluster key: restart it with SOS_CLUSTER_KEY")
        if down := _names(node for node, report in self._reports().items() if report is None):
            raise Conflict(
                f"a rotation needs every member, and these are down: {', '.join(down)}; "
                "start them, or remove them with `sos member remove`",
            )
        if joining := _names(set(self._connected()) - self._raft.members.nodes):
            raise Conflict(
                f"a rotation would lock out nodes that are not members yet: {', '.join(joining)}; "
                "wait until they are, or stop them",
            )
        begun = NodeTlsRecord(rotation=record.rotation + 1, phase=RotationPhase.TRUST)
        command = AdvanceKeyRotation(to=begun)
        if await self._proposals.propose(command) != Done():
            raise Conflict("another rotation of the cluster key came first")
        self.follow_catalog()
        self.local.adopt(self.local.state.with_key(ClusterKey(text, begun.rotation)))
        await self.local.saving.wait()
        log.info("node_tls.key.trusted", rotation=begun.rotation)
        return begun

    def _next_step(self) -> Command | None:
        record = self._record()
        if record is None:
            return RequireTls() if self._can_require_tls() else None
        if record.phase is RotationPhase.DONE or self._awaited(record):
            return None
        return AdvanceKeyRotation(to=replace(record, phase=RotationPhase(record.phase.value + 1)))

    def _can_require_tls(self) -> bool:
        """Return whether the cluster can start to require TLS.

        Connected non-members must use it too, because a rebuilding member is briefly unlisted.
        """
        nodes = {*self._raft.members.nodes, *self._connected()}
        reports = (self._peers.tls(NodeId(node)) for node in nodes)
        return all(report and report.is_enabled for report in reports)

    def _awaited(self, record: NodeTlsRecord) -> list[str]:
        """Return the names of the members that have not completed the phase."""

        def is_complete(report: TlsReport | None) -> bool:
            if report is None:
                return False
            if record.phase is RotationPhase.DONE:
                return not report.trusts_old_key
            is_trust = record.phase is RotationPhase.TRUST
            return record.rotation == (
                report.trusted_rotation if is_trust else report.used_rotation
            )

        return _names(node for node, report in self._reports().items() if not is_complete(report))

    def _holds_key_in_rotation(self, record: NodeTlsRecord) -> bool:
        is_running = record.phase is not RotationPhase.DONE
        return is_running and self.local.state.newest.rotation == record.rotation

    def _record(self) -> NodeTlsRecord | None:
        with self._store.view() as view:
            return view.get(NODE_TLS, None)

    def _reports(self) -> dict[str, TlsReport | None]:
        """Return each member's report. A member that is down has none."""
        return {node: self._peers.tls(NodeId(node)) for node in sorted(self._raft.members.nodes)}

    async def _commit(self, command: Command) -> None:
        try:
            await self._proposals.propose(command)
        except (Unavailable, OutcomeUnknown) as error:
            log.info("core.propose.later", command=type(command).__name__, why=str(error))
        finally:
            self._proposal = None


def _names(nodes: Iterable[str]) -> list[str]:
    return sorted(name_of(node) for node in nodes)
