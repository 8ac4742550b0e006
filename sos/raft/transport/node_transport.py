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

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from sos.base.clock import Clock, IdSource
from sos.base.limits import CLOCK_SKEW_S_MAX, PEER_CONFLICT_S_MAX, PEER_PING_S
from sos.base.telemetry import Seldom, log
from sos.config.cluster_key import KeyRing
from sos.net.connection_limits import giving_way, places
from sos.net.listener import Listener
from sos.net.resolver import Resolved
from sos.net.sockets import adopt
from sos.raft import epochs
from sos.raft.api import NodeId
from sos.raft.messages import MessageRefused
from sos.raft.transport import identity_probe
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.connection import Connection, Ended, Stage, Switchboard
from sos.raft.transport.dialer import Dialer
from sos.raft.transport.frames import CHANNEL_FORMATION, CHANNEL_PING, CHANNEL_RAFT
from sos.raft.transport.handshake import (
    ANY_NAME,
    NONCE_BYTES,
    NONCE_END,
    SESSION_BYTES,
    Acquaintances,
    Claim,
    LiveLink,
    LocalIdentity,
    Refusal,
    RefusalCode,
    judge,
    skew_ms,
)
from sos.raft.transport.interface import (
    FormationHandler,
    LinkStatus,
    RaftHandler,
    TransportSettings,
)
from sos.raft.transport.join import Joins

_TICK_S: Final = PEER_PING_S / 2
_STARTS_REFUSED: Final = 1 << 20  # of a peer that forgot what it had: more than any disk will see
_OUTLIVED: Final = frozenset({RefusalCode.OLD_BOOT, RefusalCode.REMOVED})

# Unauthenticated connections may use one eighth of the process's file descriptors. Saving a vote
# needs one too.
_STRANGERS_SHARE: Final = 8
# Kept small, because each accepted socket holds a descriptor before another one is evicted.
_ACCEPTS_PER_TURN: Final = 4


def _host_of(connection: Connection) -> str:
    return connection.remote.rpartition(":")[0]


class NodeTransport:
    """The node's connections to its peers. It implements ``Links`` and runs in the loop's
    thread.
    """

    def __init__(
        self,
        *,
        identity: LocalIdentity,
        key: bytes,
        listener: socket.socket,
        clock: Clock,
        ids: IdSource,
        boots: PeerBoots,
        settings: TransportSettings | None = None,
        left_behind: Callable[[int, NodeId], None] | None = None,
    ) -> None:
        """``left_behind(epoch, peer)`` is called when a peer shows that a recovery excluded this
        node.
        """
        self.identity = identity
        self.refused_frames = 0  # Counts frames that were forged, replayed, too long or malformed.
        # Counts incoming connections that either side refused or that did not prove the key.
        self.refused_connections = 0
        # A node of a cluster that dialed this one, let in or not.
        self.sought_by: Claim | None = None
        # Names that go on talking to another process with this identity.
        self.twin_seen_by: set[str] = set()
        self.is_serving = False  # this node follows a majority: its core says so
        # Nodes that serve without this node, and as what they refused it; its core empties this.
        self.outlived_by: dict[NodeId, RefusalCode] = {}
        self._second_since: dict[str, float] = {}  # by the name that refuses this node as that
        self._keys = KeyRing(key)
        self._listener = Listener(
            listener, self._adopt, name="transport", accepts_per_turn=_ACCEPTS_PER_TURN
        )
        self._clock = clock
        self._ids = ids
        self._settings = settings or TransportSettings()
        self._left_behind = left_behind
        self._session = ids.random_bytes(SESSION_BYTES)
        self._raft: RaftHandler | None = None
        self._formation: FormationHandler | None = None
        self._links: dict[NodeId, Connection] = {}
        self._pending: dict[Connection, None] = {}  # not yet open; oldest first
        self._answered: dict[str, Connection] = {}  # accepted, our claim is sent
        self._claimed: dict[str, Connection] = {}  # dialed, our claim is sent
        self._numbers: dict[str, int] = {}  # highest connection number per name
        self._boots = boots
        self._members: frozenset[NodeId] = frozenset()
        self._removed: frozenset[NodeId] = frozenset()
        self._dialers: dict[str, Dialer] = {}
        self._seldom = Seldom(clock)
        self._joins = Joins(
            own_name=identity.name,
            connection=self._new_connection,
            is_connected=self._is_connected_name,
            knows_cluster=self._knows_cluster,
            ids=ids,
            seldom=self._seldom,
        )
        self._troubles: dict[str, Ended] = {}  # The reason why each name is not connected.
        self._timer: asyncio.TimerHandle | None = None
        self._tick_due = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None

    # --- calls from the owner ---------------------------------------------------------------------
    def set_raft_handler(self, handler: RaftHandler) -> None:
        """Set the handler, and report the peers that are already connected to it."""
        self._raft = handler
        for peer, connection in tuple(self._links.items()):
            if connection.joint:
                handler.on_connected(peer)

    def set_formation_handler(self, handler: FormationHandler) -> None:
        """Set the handler, and report the peers that are already connected to it."""
        self._formation = handler
        self.greet_unformed()

    def greet_unformed(self) -> None:
        """Report the formation handler's peers to it again, so that it sends them its new state."""
        for connection in tuple(self._links.values()):
            if self._formation is not None and not connection.joint and connection.peer is not None:
                self._formation.on_connected(connection.peer)

    async def start(self) -> None:
        """Start accepting and dialing."""
        loop = self._loop = asyncio.get_running_loop()
        self._listener.start(loop)
        self._tick_due = loop.time() + _TICK_S
        self._timer = loop.call_later(_TICK_S, self._tick)
        for dialer in self._dialers.values():
            dialer.start(loop)
        self._joins.start(loop)

    async def close(self) -> None:
        """Close every connection and stop every task. The owner closes the listening socket."""
        dialers, self._dialers = self._dialers, {}
        for dialer in dialers.values():
            await dialer.stop()
        await self._joins.stop()
        await self._listener.stop()
        if self._timer is not None:
            self._timer.cancel()
        for connection in (*self._links.values(), *self._pending):
            connection.close(Ended("this node stops"))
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
                self._troubles.pop(name, None)
                dialer.cancel()
        for name, address in wanted.items():
            if name not in self._dialers:
                # The recorded reason may concern an earlier node with this name.
                self._troubles.pop(name, None)
                dialer = Dialer(
                    name=name,
                    address=address,
                    own_name=self.identity.name,
                    connection=self._new_connection,
                    is_connected=self._is_connected_name,
                    failed=self._dial_failed,
                    ids=self._ids,
                )
                self._dialers[name] = dialer
                if self._loop is not None:
                    dialer.start(self._loop)

    def set_joins(self, addresses: Collection[str]) -> None:
        """Set the join addresses (HOST:PORT), which are dialed while no member is connected."""
        self._joins.set(addresses)

    def _knows_cluster(self) -> bool:
        """Whether a member is connected. A non-member may be corrupt or waiting to be added
        itself.
        """
        return not self._members.isdisjoint(self._links)

    def set_membership(self, *, members: Collection[NodeId], removed: Collection[NodeId]) -> None:
        """Set the current members and the removed incarnations, whose connections are closed."""
        if self._members != frozenset(members):
            self._joins.lost()  # A connected peer may no longer be a member.
        self._members = frozenset(members)
        self._removed = frozenset(removed)
        for peer in self._removed & self._links.keys():
            refusal = Refusal(code=RefusalCode.REMOVED)
            self._links[peer].close(Ended(refusal.text, refusal=refusal.code))

    def refuse_older(self, peer: NodeId) -> None:
        """Permanently refuse the current disk of ``peer``, which has lost acknowledged entries."""
        link = self._links.get(peer)
        if link is not None and link.peer is not None:
            self._boots.saw(peer, link.peer.boot + _STARTS_REFUSED)
            refusal = Refusal(code=RefusalCode.OLD_BOOT)
            link.close(Ended(refusal.text, refusal=refusal.code))

    def forget_starts(self) -> None:
        """Keep only the boot numbers of connected peers, because this node is becoming a member.

        The numbers that it recorded as a non-member may predate a recovery.
        """
        claims = self.claims()
        self._boots.begin_anew({claim.node: claim.boot for claim in claims})

    def set_identity(self, identity: LocalIdentity) -> None:
        """Adopt a new cluster id or epoch, and close all connections to repeat their handshakes."""
        assert identity.name == self.identity.name
        self.identity = identity
        for connection in (*self._links.values(), *self._pending):
            connection.close(Ended("this node formed", by_design=True))

    def send(self, peer: NodeId, frame: bytes, /) -> bool:
        """Queue a Raft frame for a peer in the same cluster. False means that it will not be
        sent.
        """
        connection = self._links.get(peer)
        return connection is not None and connection.send(CHANNEL_RAFT, frame)

    def flush(self) -> None:
        """Write the queued frames now instead of at the end of this loop iteration."""
        for connection in self._links.values():
            connection.flush()

    def send_formation(self, peer: NodeId, payload: bytes) -> bool:
        """Queue a formation message."""
        connection = self._links.get(peer)
        return connection is not None and connection.send(CHANNEL_FORMATION, payload)

    def connected(self) -> tuple[NodeId, ...]:
        """Return the connected peers that are in the same cluster."""
        return tuple(peer for peer, link in self._links.items() if link.joint)

    def claims(self) -> tuple[Claim, ...]:
        """Return the claims of all connected peers, formed or not."""
        return tuple(link.peer for link in self._links.values() if link.peer is not None)

    async def who_answers(self, addresses: Resolved) -> str | None:
        """Run ``identity_probe.who_answers``, which does not affect the open connections."""
        new_connection = partial(self._connection_of, wanted=identity_probe.NOBODY)
        return await identity_probe.who_answers(
            addresses, self._claim(0, identity_probe.NOBODY), new_connection
        )

    def status(
        self, clock_ms: Callable[[NodeId], int | None] = lambda _: None
    ) -> tuple[LinkStatus, ...]:
        """Return the status of each dialed peer, and of the join addresses if no member is
        connected.

        ``clock_ms`` returns a peer's current wall clock if a better estimate than the handshake's
        exists.
        """
        named = tuple(self._status_of(name, clock_ms) for name in self._dialers)
        return named if self._knows_cluster() else (*named, *self._joins.status())

    def _status_of(self, name: str, clock_ms: Callable[[NodeId], int | None]) -> LinkStatus:
        link = self._link_to(name)
        claim = link.peer if link is not None else None
        skew = link.skew_ms if link is not None else None
        if link is not None and skew is not None:
            skew -= round(self._clock_base_ms() - link.clock_base_ms)
        if claim is not None and (shown_ms := clock_ms(claim.node)) is not None:
            skew = shown_ms - self._clock.wall_ms()
        trouble = self._troubles.get(name)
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
        )

    def _clock_base_ms(self) -> float:
        """The wall clock minus the monotonic clock. It changes only when the wall clock is set."""
        return self._clock.wall_ms() - self._clock.monotonic() * 1000

    # --- calls from connections -------------------------------------------------------------------
    def own_claim(self, connection: Connection) -> Claim | None:
        number, wanted = connection.number, ""
        if connection.wanted is not None:
            wanted = connection.wanted
            if self._is_connected_name(wanted):
                return None
            number = self._numbers[wanted] = self._numbers.get(wanted, 0) + 1
            self._claimed[wanted] = connection
        elif connection.peer is not None:
            older = self._answered.get(connection.peer.name)
            if older is not None:
                older.close(Ended("replaced by a newer connection"))
            self._answered[connection.peer.name] = connection
        return self._claim(number, wanted)

    def _claim(self, number: int, wanted: str) -> Claim:
        identity = self.identity
        return Claim(
            node=identity.node,
            boot=identity.boot,
            cluster_id=identity.cluster_id,
            epoch=identity.epoch,
            session=self._session,
            wall_ms=self._clock.wall_ms(),
            connection=number,
            wanted=wanted,
        )

    def judge_claim(self, connection: Connection, claim: Claim) -> Refusal | None:
        if claim.cluster_id is not None and claim.wanted in (ANY_NAME, self.identity.name):
            self.sought_by = claim
        refusal = judge(
            self.identity,
            self._session,
            claim,
            wanted=connection.wanted,
            wall_ms=self._clock.wall_ms(),
            known=self._acquaintances(),
        )
        if refusal is not None:
            self._look_at_epoch(refusal, claim.node)
            if refusal.code in _OUTLIVED and claim.epoch == self.identity.epoch:
                refusal = replace(refusal, detail=int(self.is_serving))
            return replace(refusal, node=self.identity.node)
        own_dial = self._claimed.get(claim.name)
        if connection.wanted is None and own_dial is not None:
            if self.identity.name > claim.name:
                return Refusal(code=RefusalCode.CROSSING_CONNECTION)
            own_dial.close(Ended("the other side dialed at the same time", by_design=True))
        # The boot number is durable before this side accepts.
        self._boots.saw(claim.node, claim.boot)
        return None

    def take_refusal(self, refusal: Refusal) -> Ended:
        if refusal.node in self._removed:  # its word counts for nothing here
            removed = Refusal(code=RefusalCode.REMOVED)
            return Ended(removed.text, refusal=removed.code)
        told = refusal.turned
        if told.code is RefusalCode.NEW_EPOCH and told.detail:  # an early release does not tell it
            if self.is_left_behind(told.detail, told.node):
                self._look_at_epoch(told, told.node)
            else:
                told = replace(told, code=RefusalCode.OTHER_EPOCH)
        if told.code in _OUTLIVED and told.detail:
            self.outlived_by[told.node] = told.code
        is_twin = refusal.node == self.identity.node  # which says nothing of who is the second
        return Ended(told.told_text, refusal=told.code, by_peer=not is_twin, detail=told.detail)

    def is_left_behind(self, epoch: int, by: NodeId) -> bool:
        """Whether peer ``by``, in ``epoch``, proves that the cluster recovered without this
        node.
        """
        return epochs.leaves_behind(epoch, by, own=self.identity.epoch, members=self._members)

    def _look_at_epoch(self, refusal: Refusal, by: NodeId) -> None:
        if refusal.code is RefusalCode.NEW_EPOCH and self._left_behind is not None:
            self._left_behind(refusal.detail, by)

    def opened(self, connection: Connection) -> None:
        claim = connection.peer
        assert claim is not None
        self._forget(connection)
        for peer, link in tuple(self._links.items()):
            if peer == claim.node or peer.partition("@")[0] == claim.name:
                link.close(Ended("replaced by a newer connection"))
        self._links[claim.node] = connection
        self._numbers[claim.name] = max(self._numbers.get(claim.name, 0), connection.number)
        self._troubles.pop(claim.name, None)
        self._second_since.pop(claim.name, None)
        skew = connection.skew_ms = skew_ms(claim, self._clock.wall_ms())
        connection.clock_base_ms = self._clock_base_ms()
        connection.joint = None not in (claim.cluster_id, self.identity.cluster_id)
        if abs(skew) > CLOCK_SKEW_S_MAX * 1000:
            log.warning("transport.clock_skew", peer=claim.node, skew_ms=skew)
        log.info(
            "transport.connected",
            peer=claim.node,
            remote=connection.remote,
            dialed=connection.wanted is not None,
            version=connection.version,
        )
        if connection.joint:
            if self._raft is not None:
                self._raft.on_connected(claim.node)
        elif self._formation is not None:
            self._formation.on_connected(claim)

    def received(self, connection: Connection, channel: int, payload: bytes) -> None:
        assert connection.peer is not None
        peer = connection.peer.node
        try:
            if channel == CHANNEL_RAFT and connection.joint:
                if self._raft is not None:
                    self._raft.on_frame(peer, payload)
            elif channel == CHANNEL_FORMATION and not connection.joint:
                if self._formation is not None:
                    self._formation.on_message(peer, payload)
            else:
                raise MessageRefused(f"channel {channel} on this connection")
        except MessageRefused as error:
            self.refused_frames += 1
            connection.close(Ended(f"a message that no correct peer sends: {error}"))

    def closed(self, connection: Connection) -> None:
        self._forget(connection)
        ended = connection.ended
        assert ended is not None
        claim = connection.peer
        if claim is not None and self._links.get(claim.node) is connection:
            self._on_link_lost(connection, claim, ended)
        elif connection.wanted is None:
            self._note_refused(connection, ended)
        elif ended.refusal is RefusalCode.DUPLICATE_IDENTITY and ended.by_peer:
            self._note_second(connection.wanted, connection)
        if connection.wanted is not None and ended.refusal is RefusalCode.STALE_CONNECTION:
            self._numbers[connection.wanted] = max(
                self._numbers.get(connection.wanted, 0), ended.detail
            )

    def _note_second(self, name: str, dialed: Connection) -> None:
        """One refusal may be for the link of this node's last start; one of a dial that began so much later is not."""
        assert self._loop is not None
        since = self._second_since.setdefault(name, self._loop.time())
        if dialed.created_at - since > PEER_CONFLICT_S_MAX:
            self.twin_seen_by.add(name)

    def _on_link_lost(self, connection: Connection, claim: Claim, ended: Ended) -> None:
        del self._links[claim.node]
        if ended.wrong_frame:
            self.refused_frames += 1
        self._troubles[claim.name] = ended
        log.info(
            "transport.disconnected", peer=claim.node, remote=connection.remote, why=ended.text
        )
        self._look_again(claim.name)
        if connection.joint:
            if self._raft is not None:
                self._raft.on_disconnected(claim.node)
        elif self._formation is not None:
            self._formation.on_disconnected(claim.node)

    # --- who is who -----------------------------------------------------------------------------------
    def _acquaintances(self) -> Acquaintances:
        assert self._loop is not None
        live = [
            LiveLink(
                node=link.peer.node,
                boot=link.peer.boot,
                session=link.peer.session,
                connection=link.number,
                is_silent=self._loop.time() - link.heard_at > self._settings.dead_s,
            )
            for link in self._links.values()
            if link.peer is not None
        ]
        # Who is no member has no part in what they promised each other, and may remember another time.
        is_outsider = self._members and self.identity.node not in self._members
        boots = {} if is_outsider else self._boots.highest
        return Acquaintances(members=self._members, removed=self._removed, boots=boots, live=live)

    def _link_to(self, name: str) -> Connection | None:
        for peer, link in self._links.items():
            if peer.partition("@")[0] == name:
                return link
        return None

    def _is_connected_name(self, name: str) -> bool:
        """Open, or about to be by the other side's dialing."""
        return name in self._answered or self._link_to(name) is not None

    def _forget(self, connection: Connection) -> None:
        """Remove a connection from the handshakes in progress."""
        self._pending.pop(connection, None)
        if connection.wanted is not None:
            if self._claimed.get(connection.wanted) is connection:
                del self._claimed[connection.wanted]
        elif connection.peer is not None and self._answered.get(connection.peer.name) is connection:
            del self._answered[connection.peer.name]
            if not connection.was_opened:
                self._look_again(connection.peer.name)

    def _look_again(self, name: str) -> None:
        """Wake the dialers that may have paused because ``name`` was connected."""
        if name in self._dialers:
            self._dialers[name].lost()
        self._joins.lost()

    # --- accepting and dialing --------------------------------------------------------------------
    def _new_connection(self, wanted: str | None) -> Connection:
        connection = self._connection_of(self, wanted)
        self._pending[connection] = None
        return connection

    def _connection_of(self, switchboard: Switchboard, wanted: str | None) -> Connection:
        return Connection(
            switchboard,
            keys=self._keys,
            nonce=self._ids.random_bytes(NONCE_BYTES - len(NONCE_END)) + NONCE_END,
            wanted=wanted,
            loop=asyncio.get_running_loop(),
            output_bytes_max=self._settings.output_bytes_max,
        )

    async def _adopt(self, sock: socket.socket) -> None:
        connection = self._accepted()
        try:
            await adopt(sock, connection)
        except OSError as error:
            sock.close()
            connection.close(Ended(f"connection lost: {error}"))

    def _accepted(self) -> Connection:
        self._make_room()
        return self._new_connection(None)

    def _make_room(self) -> None:
        """Evict unauthenticated connections until a slot is free."""
        accepted = [one for one in self._pending if one.wanted is None and one.peer is None]
        most = places(self._settings.unauthenticated_max, share=_STRANGERS_SHARE) - 1
        for connection in giving_way(accepted, _host_of, most=most):
            connection.close(Ended("too many connections without a proof of the cluster key"))

    def _dial_failed(self, name: str, ended: Ended) -> None:
        if ended.is_ordinary or self._link_to(name) is not None:
            return
        if ended.refusal is not None or not self._has_other_key(name):
            self._troubles[name] = ended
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
        trouble = self._troubles.get(name)
        is_forming = self.identity.cluster_id is None
        return is_forming and trouble is not None and trouble.refusal is RefusalCode.OTHER_KEY

    def _note_refused(self, connection: Connection, ended: Ended) -> None:
        """Record an incoming connection that either side refused."""
        if ended.refusal is None or ended.is_ordinary:
            return
        claim = connection.peer
        if claim is not None and claim.wanted == identity_probe.NOBODY:
            return
        node = claim.node if claim is not None else None
        if claim is not None and self._link_to(claim.name) is None:
            self._troubles[claim.name] = ended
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
            f"{node or connection.remote.rpartition(':')[0]} {ended.refusal.name}",
            remote=connection.remote,
            peer=node,
            by_peer=ended.by_peer,
            why=ended.text,
        )

    # --- timer ------------------------------------------------------------------------------------
    def _tick(self) -> None:
        """Send pings, and close silent connections and handshakes that have timed out."""
        loop = self._loop
        if loop is None:
            return
        now = loop.time()
        late = now - self._tick_due > self._settings.ping_s
        for connection in tuple(self._links.values()):
            if late:
                # This process was stalled, so it has not yet read what its peers sent meanwhile.
                connection.excused_at = now
            elif now - max(connection.heard_at, connection.excused_at) > self._settings.dead_s:
                connection.close(Ended(f"silent for {self._settings.dead_s:g} s"))
                continue
            if now - connection.sent_at > self._settings.ping_s - _TICK_S:
                connection.send(CHANNEL_PING, b"")
            connection.shrink()
        for connection in tuple(self._pending):
            waits = now - connection.created_at
            if waits > self._settings.unauthenticated_s_max or (
                connection.stage is Stage.ACCEPTANCE and waits > self._settings.dead_s
            ):
                connection.close(Ended("the handshake did not end in time"))
        self._tick_due = now + _TICK_S
        self._timer = loop.call_later(_TICK_S, self._tick)
