"""``NodeTransport``: accepts, dials and maintains the authenticated connections between nodes.

Handlers run in the loop's thread. ``on_frame`` is called only between ``on_connected`` and
``on_disconnected`` for that peer. If it raises MessageRefused, the connection is closed. Any other
exception reaches the loop's exception handler, which stops the process.

Both sides dial, and each attempt has a higher number than any earlier one between the two nodes. An
open connection is replaced by one with a higher number from the same process, or by one from a
restarted peer once the old connection is silent. Frames that still arrive on the old connection are
dropped. If both sides dial at once, the connection from the higher name wins.

``ConnectionTable`` tracks the connections, and ``IdentityPolicy`` decides which peers to accept.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Mapping
from functools import partial
from math import inf
from typing import Final

from sos.base.limits import CLOCK_SKEW_S_MAX
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.net.listener import Listener
from sos.net.resolver import Resolved
from sos.peer.credentials import NodeCredentials, tls_off_refusal
from sos.peer.handshake import Claim
from sos.peer.plain.node_codec import PlainCodec
from sos.peer.refusals import Refusal, RefusalCode
from sos.peer.stream import PeerStream, Role
from sos.raft.api import NodeId
from sos.raft.messages import MessageRefused
from sos.raft.transport import identity_probe
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.codec import CHANNEL_FORMATION, CHANNEL_RAFT
from sos.raft.transport.connection import ConnectionOwner, Ended, NodeConnection
from sos.raft.transport.connection_table import SWEEP_S, ConnectionTable
from sos.raft.transport.dialer import Dialer
from sos.raft.transport.identity_policy import IdentityPolicy
from sos.raft.transport.identity_rules import LocalIdentity, skew_ms
from sos.raft.transport.interface import (
    FormationHandler,
    LinkStatus,
    RaftHandler,
    TransportSettings,
)
from sos.raft.transport.join import Joins

# Kept small, because each accepted socket holds a descriptor before another one is evicted.
_ACCEPTS_PER_ITERATION: Final = 4


class NodeTransport:
    """The node's connections to its peers. It implements ``Links`` and runs on the event loop."""

    def __init__(
        self,
        *,
        identity: LocalIdentity,
        credentials: NodeCredentials,
        listener: socket.socket | None,
        local_listener: socket.socket | None = None,
        clock: Clock,
        slowdown: Slowdown,
        ids: IdSource,
        boots: PeerBoots,
        settings: TransportSettings | None = None,
        left_behind: Callable[[int, NodeId], None] | None = None,
        stop: Callable[[BaseException], object] = lambda _: None,
    ) -> None:
        """Create the transport. ``start`` begins accepting and dialing.

        ``left_behind(epoch, peer)`` is called when a peer shows that a recovery excluded this node.
        ``stop(error)`` is called when this node has TLS off and its cluster requires TLS.
        """
        self.refused_frames = 0  # Counts frames that were forged, replayed, too long or malformed.
        # Counts incoming connections that either side refused or that failed to authenticate.
        self.refused_connections = 0
        self._credentials = credentials
        self._stop = stop
        self.is_member = False  # Raft runs, and its member list has this node. The owner sets it.
        self._boots = boots
        self._boot_write: asyncio.Future[None] | None = None
        self._listeners = [
            Listener(sock, self._adopt, name="transport", accepts_per_turn=_ACCEPTS_PER_ITERATION)
            for sock in (listener, local_listener)
            if sock is not None
        ]
        self._clock = clock
        self._slowdown = slowdown
        self._ids = ids
        self._settings = settings or TransportSettings()
        self._policy = IdentityPolicy(
            identity=identity, boots=boots, clock=clock, ids=ids, left_behind=left_behind
        )
        self.connections = ConnectionTable(self._settings, slowdown=slowdown)
        self._raft: RaftHandler | None = None
        self._formation: FormationHandler | None = None
        self._dialers: dict[str, Dialer] = {}
        self._seldom = RateLimitedLog(clock)
        joins = partial(
            Joins,
            own_name=identity.name,
            credentials=credentials,
            connection=self._new_connection,
            is_connected=self.connections.is_connected,
            ids=ids,
            slowdown=slowdown,
        )
        self._joins = joins(knows_cluster=self._knows_cluster, failure_log=self._seldom)
        # The addresses of nodes that a recovery excluded. Those may be gone for good.
        self.excluded = joins(knows_cluster=lambda: False, failure_log=None)
        self._last_errors: dict[str, Ended] = {}  # The reason why each name is not connected.
        # By session: the refusal of a process of an older release, and when it expires.
        self._refused_releases: dict[bytes, tuple[Refusal, float]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._tick_due = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None
        credentials.on_change(self._on_credentials_changed)

    # --- what the handshakes have shown -----------------------------------------------------------
    @property
    def identity(self) -> LocalIdentity:
        return self._policy.identity

    @property
    def dialed_by(self) -> Claim | None:
        """The claim of the last formed node that dialed this one, accepted or not."""
        return self._policy.dialed_by

    @property
    def duplicate_seen_by(self) -> set[str]:
        """The names of peers that stay connected to another process with this node's identity."""
        return self._policy.duplicate_seen_by

    @property
    def superseded_by(self) -> dict[NodeId, RefusalCode]:
        """The peers that serve without this node, with their refusals. The owner resets it."""
        return self._policy.superseded_by

    @superseded_by.setter
    def superseded_by(self, refusals: dict[NodeId, RefusalCode]) -> None:
        self._policy.superseded_by = refusals

    @property
    def is_serving(self) -> bool:
        """Whether this node is a member that follows a quorum. The owner sets it."""
        return self._policy.is_serving

    @is_serving.setter
    def is_serving(self, is_serving: bool) -> None:
        self._policy.is_serving = is_serving

    def is_left_behind(self, epoch: int, by: NodeId) -> bool:
        """Whether peer ``by``, in ``epoch``, proves that a recovery excluded this node."""
        return self._policy.is_left_behind(epoch, by)

    # --- calls from the owner ---------------------------------------------------------------------
    def set_raft_handler(self, handler: RaftHandler) -> None:
        """Set the handler, and report the peers that are already connected to it."""
        self._raft = handler
        for peer, connection in tuple(self.connections.links.items()):
            if connection.is_same_cluster:
                handler.on_connected(peer)

    def set_formation_handler(self, handler: FormationHandler) -> None:
        """Set the handler, and report the peers that are already connected to it."""
        self._formation = handler
        self.notify_unformed_peers()

    def notify_unformed_peers(self) -> None:
        """Report the formation handler's peers to it again, so that it sends them its new state."""
        for connection in tuple(self.connections.links.values()):
            if (
                self._formation is not None
                and not connection.is_same_cluster
                and connection.peer is not None
            ):
                self._formation.on_connected(connection.peer)

    async def start(self) -> None:
        """Start accepting and dialing."""
        loop = self._loop = asyncio.get_running_loop()
        for listener in self._listeners:
            listener.start(loop)
        self._tick_due = loop.time() + SWEEP_S
        self._timer = loop.call_later(SWEEP_S, self._tick)
        for dialer in self._dialers.values():
            dialer.start(loop)
        self._joins.start(loop)
        self.excluded.start(loop)

    async def close(self) -> None:
        """Close every connection and stop every task. The owner closes the listening socket."""
        dialers = self._dialers
        self._dialers = {}
        for dialer in dialers.values():
            await dialer.stop()
        await self._joins.stop()
        await self.excluded.stop()
        for listener in self._listeners:
            await listener.stop()
        if self._timer is not None:
            self._timer.cancel()
        self.connections.close_all(Ended("this node is shutting down"))
        self._loop = None
        await asyncio.sleep(0)  # The sockets are closed in the next loop iteration.

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Replace the peers to dial, given as name to HOST:PORT. Open connections stay open."""
        wanted = {
            name: address for name, address in addresses.items() if name != self.identity.name
        }
        for name, dialer in tuple(self._dialers.items()):
            if wanted.get(name) != dialer.address:
                del self._dialers[name]
                self._last_errors.pop(name, None)
                dialer.cancel()
        for name, address in wanted.items():
            if name not in self._dialers:
                # The recorded reason may concern an earlier node with this name.
                self._last_errors.pop(name, None)
                dialer = Dialer(
                    name=name,
                    address=address,
                    own_name=self.identity.name,
                    credentials=self._credentials,
                    connection=self._new_connection,
                    is_connected=self.connections.is_connected,
                    failed=self._dial_failed,
                    ids=self._ids,
                    slowdown=self._slowdown,
                )
                self._dialers[name] = dialer
                if self._loop is not None:
                    dialer.start(self._loop)

    def set_joins(self, addresses: Collection[str]) -> None:
        """Set the join addresses (HOST:PORT), which are dialed while no member is connected."""
        self._joins.set(addresses)

    def _knows_cluster(self) -> bool:
        """Whether a member is connected.

        A non-member does not count, because it may be corrupt, or be waiting to be added itself.
        """
        return not self._policy.members.isdisjoint(self.connections.links)

    def set_membership(
        self, *, members: Collection[NodeId], removed: Collection[NodeId], is_blank: bool = False
    ) -> None:
        """Set the current members and the removed incarnations, whose connections are closed."""
        if self._policy.members != frozenset(members):
            self._joins.lost()  # A connected peer may no longer be a member.
        self._policy.members = frozenset(members)
        self._policy.removed = frozenset(removed)
        self._policy.is_blank = is_blank
        for peer in self._policy.removed & self.connections.links.keys():
            refusal = Refusal(code=RefusalCode.REMOVED)
            self.connections.links[peer].close(Ended(refusal.text, refusal=refusal.code))

    def refuse_rolled_back(self, peer: NodeId) -> None:
        """Permanently refuse the current disk of ``peer``, which has lost acknowledged entries."""
        link = self.connections.links.get(peer)
        if link is not None and link.peer is not None:
            self._policy.refuse_disk(link.peer)
            refusal = Refusal(code=RefusalCode.OLD_BOOT)
            link.close(Ended(refusal.text, refusal=refusal.code))

    def refuse_release(self, peer: NodeId, reason: str, duration_s: float) -> None:
        """Refuse the current process of ``peer`` for a time. Both nodes show ``reason``."""
        link = self.connections.links.get(peer)
        if link is not None and link.peer is not None:
            code = RefusalCode.OTHER_VERSION
            refusal = Refusal(code=code, node=self.identity.node, reason=reason)
            expires_s = self._clock.monotonic() + duration_s
            self._refused_releases[link.peer.session] = (refusal, expires_s)
            link.close(Ended(reason, refusal=code))

    def forget_refused_releases(self) -> None:
        self._refused_releases.clear()

    def reset_boot_numbers(self) -> None:
        """Keep only the boot numbers of connected peers, because this node is becoming a member.

        The numbers that it recorded as a non-member may predate a recovery.
        """
        self._policy.reset_boots(self.claims())

    def set_identity(self, identity: LocalIdentity) -> None:
        """Adopt a new cluster id or epoch, and close all connections to repeat their handshakes."""
        assert identity.name == self.identity.name
        self._policy.identity = identity
        self.connections.close_all(Ended("this node formed", is_intended=True))

    def send(self, peer: NodeId, frame: bytes, /) -> bool:
        """Queue a Raft frame for a peer in the same cluster. Return False if it is dropped."""
        connection = self.connections.links.get(peer)
        return connection is not None and connection.send(CHANNEL_RAFT, frame)

    def flush(self) -> None:
        """Write the queued frames now instead of at the end of this loop iteration."""
        for connection in self.connections.links.values():
            connection.flush()

    def send_formation(self, peer: NodeId, payload: bytes) -> bool:
        """Queue a formation message."""
        connection = self.connections.links.get(peer)
        return connection is not None and connection.send(CHANNEL_FORMATION, payload)

    def connected(self) -> tuple[NodeId, ...]:
        """Return the connected peers that are in the same cluster."""
        return tuple(peer for peer, link in self.connections.links.items() if link.is_same_cluster)

    def claims(self) -> tuple[Claim, ...]:
        """Return the claims of all connected peers, formed or not."""
        return tuple(link.peer for link in self.connections.links.values() if link.peer is not None)

    async def probe_identity(self, addresses: Resolved) -> str | None:
        """Run ``identity_probe.probe_identity``, which does not affect the open connections."""
        name = identity_probe.PROBE_NAME
        return await identity_probe.probe_identity(
            addresses,
            self._policy.claim(0, name),
            self._credentials,
            lambda owner, role: self._connection_of(owner, name, role),
            slowdown=self._slowdown,
        )

    def status(
        self, clock_ms: Callable[[NodeId], int | None] = lambda _: None
    ) -> tuple[LinkStatus, ...]:
        """Return the status of each dialed peer.

        If no member is connected, the result includes the join addresses.

        ``clock_ms`` returns a peer's current wall clock if a better estimate than the handshake's
        exists.
        """
        named = tuple(self._status_of(name, clock_ms) for name in self._dialers)
        return named if self._knows_cluster() else (*named, *self._joins.status())

    def _status_of(self, name: str, clock_ms: Callable[[NodeId], int | None]) -> LinkStatus:
        link = self.connections.link_to(name)
        claim = link.peer if link is not None else None
        skew = link.skew_ms if link is not None else None
        if link is not None and skew is not None:
            skew -= round(self._clock_base_ms() - link.clock_base_ms)
        if claim is not None and (shown_ms := clock_ms(claim.node)) is not None:
            skew = shown_ms - self._clock.wall_ms()
        trouble = self._last_errors.get(name)
        text = trouble.text if trouble is not None and link is None else None
        if skew is not None and abs(skew) > CLOCK_SKEW_S_MAX * 1000:
            text = f"its clock differs by {skew / 1000:.0f} s from this node's"
        return LinkStatus(
            name=name,
            address=self._dialers[name].address,
            node=claim.node if claim is not None else None,
            connected=link is not None,
            trouble=text,
            refusal=trouble.refusal if trouble is not None and link is None else None,
            skew_ms=skew,
            refused_by_peer=trouble is not None and link is None and trouble.by_peer,
            is_peer_down=trouble is not None and link is None and trouble.is_peer_down,
        )

    def _clock_base_ms(self) -> float:
        """The wall clock minus the monotonic clock. It changes only when the wall clock is set."""
        return self._clock.wall_ms() - self._clock.monotonic() * 1000

    # --- calls from connections -------------------------------------------------------------------
    def own_claim(self, connection: NodeConnection) -> Claim | None:
        number = self.connections.register_claim(connection)
        return None if number is None else self._policy.claim(number, connection.wanted or "")

    def check_claim(
        self, connection: NodeConnection, claim: Claim
    ) -> Refusal | asyncio.Future[None] | None:
        assert self._loop is not None
        if not self._credentials.admits(connection.transport.peer_credential):
            return Refusal(code=self._why_not_admitted(connection, claim), node=self.identity.node)
        live = self.connections.live_links(self._loop.time())
        refusal = self._policy.check(claim, wanted=connection.wanted, live=live)
        if refusal is not None:
            return refusal
        refusal, expires_s = self._refused_releases.get(claim.session, (None, -inf))
        if self._clock.monotonic() < expires_s:
            return refusal
        if self.is_member and self._boots.is_new(claim.node, claim.boot):
            # Heartbeats and votes must not wait for this write.
            if self._boot_write is None or self._boot_write.done():
                self._boot_write = self._loop.run_in_executor(None, self._policy.record_boot, claim)
            return self._boot_write
        own_dial = self.connections.dial_to(claim.name)
        if connection.wanted is None and own_dial is not None:
            if self.identity.name > claim.name:
                return Refusal(code=RefusalCode.CROSSING_CONNECTION)
            own_dial.close(Ended("the other side dialed at the same time", is_intended=True))
        self._policy.record_boot(claim)  # It must be durable before this side accepts.
        return None

    def _why_not_admitted(self, connection: NodeConnection, claim: Claim) -> RefusalCode:
        if connection.transport.is_tls:
            return RefusalCode.OTHER_KEY  # A key rotation ended during the handshake.
        # TLS_REQUIRED stops the peer, which a node of another cluster must not cause.
        is_foreign = claim.cluster_id not in (None, self.identity.cluster_id)
        return RefusalCode.OTHER_CLUSTER if is_foreign else RefusalCode.TLS_REQUIRED

    def take_refusal(self, refusal: Refusal) -> Ended:
        ended = self._policy.take_refusal(refusal)
        if ended.refusal is RefusalCode.TLS_REQUIRED and not self._credentials.is_tls_enabled:
            self._stop(tls_off_refusal())
        return ended

    def opened(self, connection: NodeConnection) -> None:
        claim = connection.peer
        assert claim is not None
        self.connections.add_link(connection, claim)
        self._last_errors.pop(claim.name, None)
        self._policy.accepted_by(claim.name)
        skew = connection.skew_ms = skew_ms(claim, self._clock.wall_ms())
        connection.clock_base_ms = self._clock_base_ms()
        connection.is_same_cluster = None not in (claim.cluster_id, self.identity.cluster_id)
        if abs(skew) > CLOCK_SKEW_S_MAX * 1000:
            log.warning("transport.clock_skew", peer=claim.node, skew_ms=skew)
        log.info(
            "transport.connected",
            peer=claim.node,
            remote=connection.remote,
            dialed=connection.wanted is not None,
            version=connection.version,
            tls=connection.transport.is_tls and not connection.transport.is_local,
        )
        if connection.is_same_cluster:
            if self._raft is not None:
                self._raft.on_connected(claim.node)
        elif self._formation is not None:
            self._formation.on_connected(claim)

    def received(self, connection: NodeConnection, channel: int, payload: bytes) -> None:
        assert connection.peer is not None
        peer = connection.peer.node
        try:
            if channel == CHANNEL_RAFT and connection.is_same_cluster:
                if self._raft is not None:
                    self._raft.on_frame(peer, payload)
            elif channel == CHANNEL_FORMATION and not connection.is_same_cluster:
                if self._formation is not None:
                    self._formation.on_message(peer, payload)
            else:
                raise MessageRefused(f"channel {channel} on this connection")
        except MessageRefused as error:
            self.refused_frames += 1
            connection.close(Ended(f"it sent an invalid message: {error}"))

    def closed(self, connection: NodeConnection) -> None:
        if (name := self.connections.remove_pending(connection)) is not None:
            self._wake_dialers(name)
        ended = connection.ended
        assert ended is not None
        claim = connection.peer
        if claim is not None and self.connections.links.get(claim.node) is connection:
            self._on_link_lost(connection, claim, ended)
        elif connection.wanted is None:
            self._note_refused(connection, ended)
        elif ended.refusal is RefusalCode.DUPLICATE_IDENTITY and ended.by_peer:
            assert self._loop is not None
            self._policy.refused_as_duplicate(
                connection.wanted, dialed_at=connection.created_at, now=self._loop.time()
            )
        if connection.wanted is not None and ended.refusal is RefusalCode.STALE_CONNECTION:
            self.connections.raise_number(connection.wanted, ended.detail)

    def _on_link_lost(self, connection: NodeConnection, claim: Claim, ended: Ended) -> None:
        del self.connections.links[claim.node]
        if ended.wrong_frame:
            self.refused_frames += 1
        self._last_errors[claim.name] = ended
        log.info(
            "transport.disconnected", peer=claim.node, remote=connection.remote, why=ended.text
        )
        self._wake_dialers(claim.name)
        if connection.is_same_cluster:
            if self._raft is not None:
                self._raft.on_disconnected(claim.node)
        elif self._formation is not None:
            self._formation.on_disconnected(claim.node)

    def _wake_dialers(self, name: str) -> None:
        """Wake the dialers that may have paused because ``name`` was connected."""
        if name in self._dialers:
            self._dialers[name].lost()
        self._joins.lost()
        self.excluded.lost()

    # --- accepting and dialing --------------------------------------------------------------------
    def _new_connection(self, wanted: str | None, role: Role) -> NodeConnection:
        connection = self._connection_of(self, wanted, role)
        self.connections.pending[connection] = None
        return connection

    def _connection_of(
        self, owner: ConnectionOwner, wanted: str | None, role: Role
    ) -> NodeConnection:
        return NodeConnection(
            owner,
            credentials=self._credentials,
            plain_codec=self._plain_codec,
            role=role,
            wanted=wanted,
            loop=asyncio.get_running_loop(),
            output_bytes_max=self._settings.output_bytes_max,
        )

    def _plain_codec(self, stream: PeerStream, is_dialing: bool) -> PlainCodec:
        return PlainCodec(
            stream,
            is_dialing=is_dialing,
            has_tls=self._credentials.is_tls_enabled,
            key=self._credentials.plain_keys[0],
            ids=self._ids,
        )

    async def _adopt(self, sock: socket.socket) -> None:
        self.connections.evict_unauthenticated()
        await self._new_connection(None, Role.ACCEPT).attach(sock)

    def _on_credentials_changed(self) -> None:
        """Close the connections that are plain or use a retired key, if they are now refused."""
        # A connection without the peer's claim is checked when the claim arrives.
        for connection in (*self.connections.links.values(), *self.connections.pending):
            credential = connection.transport.peer_credential
            if connection.peer is not None and not self._credentials.admits(credential):
                connection.close(Ended("this node's TLS settings changed", is_intended=True))

    def _dial_failed(self, name: str, ended: Ended) -> None:
        if ended.is_ordinary or self.connections.link_to(name) is not None:
            return
        known = self._last_errors.get(name)
        if ended.lacks_tls and known is not None and known.refusal is RefusalCode.TLS_REQUIRED:
            return  # The peer's own dial has shown why it hangs up.
        if ended.refusal is not None or not self._has_other_key(name):
            self._last_errors[name] = ended
        address = self._dialers[name].address if name in self._dialers else ""
        self._seldom.warning(
            "transport.dial.failed",
            f"{name} {ended.text}",
            peer=name,
            address=address,
            why=ended.text,
        )

    def _has_other_key(self, name: str) -> bool:
        """Whether this unformed node last failed to reach ``name`` because of its cluster key.

        Such a peer exits at once, and the key mismatch is more useful to report than the later
        failures.
        """
        trouble = self._last_errors.get(name)
        is_forming = self.identity.cluster_id is None
        return is_forming and trouble is not None and trouble.refusal is RefusalCode.OTHER_KEY

    def _note_refused(self, connection: NodeConnection, ended: Ended) -> None:
        """Record an incoming connection that either side refused."""
        if ended.refusal is None or ended.is_ordinary:
            return
        claim = connection.peer
        if claim is not None and claim.wanted == identity_probe.PROBE_NAME:
            return
        node = claim.node if claim is not None else None
        if claim is not None and self.connections.link_to(claim.name) is None:
            self._last_errors[claim.name] = ended
        if ended.refusal is RefusalCode.OTHER_KEY and self.identity.cluster_id is None:
            # The peer's name is unknown. Dial every peer now, to identify it before it exits.
            for name, dialer in self._dialers.items():
                # Skip known mismatches, or the two nodes would trigger each other's dialers
                # forever.
                if not self._has_other_key(name):
                    dialer.lost()
        self.refused_connections += 1
        self._seldom.warning(
            "transport.refused",
            f"{node or connection.transport.host} {ended.refusal.name}",
            remote=connection.remote,
            peer=node,
            by_peer=ended.by_peer,
            why=ended.text,
        )

    # --- timer ------------------------------------------------------------------------------------
    def _tick(self) -> None:
        loop = self._loop
        if loop is None:
            return
        now = loop.time()
        self.connections.sweep(now, was_stalled=now - self._tick_due > self._settings.ping_s)
        delay_s = self.connections.next_sweep_s(now)
        self._tick_due = now + delay_s
        self._timer = loop.call_later(delay_s, self._tick)
