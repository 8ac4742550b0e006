"""Forms a new cluster with the seed nodes, or joins an existing one. The entry point is ``form``.

This module exchanges the messages and writes the state; ``formation_rules`` makes the decisions. An
empty node that meets a formed node adopts that node's cluster: it is new or has lost its disk, and
it is not a member until a member list names it.

Empty seeds may be the wiped founders of a cluster that has grown. With a cluster key, the first
seed therefore listens for 3 seconds, and forms no cluster if a formed node dials it. Members dial
each other, and after a forced recovery also the excluded seeds. Starting with `--join` removes the
remaining risk that no member is running.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from sos.base.errors import FatalStop, StartRefused
from sos.base.failpoints import hit
from sos.base.features import check_level
from sos.base.limits import PEER_CONFLICT_S_MAX
from sos.base.names.node_id import name_of
from sos.base.packing import PackingError
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.base.wire import encode
from sos.catalog.schema.codec import decode_formation, encode_formation
from sos.catalog.schema.model import FormationRecord
from sos.cluster.bootstrap.formation_messages import (
    FormationReport,
    FormedNotice,
    Prepare,
    decode,
)
from sos.cluster.bootstrap.formation_record import (
    FormationConfig,
    agrees,
    check_seeds,
    config_mismatch,
    find_obstacle,
    lost_directory_message,
    make_record,
    master_key_mismatch,
    member_nodes,
)
from sos.cluster.bootstrap.formation_rules import (
    FormationState,
    Phase,
    Promise,
    may_adopt,
    may_form,
    may_join,
    may_prepare,
    round_to_propose,
)
from sos.cluster.bootstrap.identity import DataDirectory, Empty, Prepared, damaged_message
from sos.peer.handshake import Claim
from sos.peer.refusals import RefusalCode
from sos.raft.messages import MessageRefused
from sos.raft.transport.identity_rules import LocalIdentity
from sos.raft.transport.interface import LinkStatus
from sos.raft.transport.node_transport import NodeTransport

_RETRY_S: Final = 0.25
_ONE_WITHOUT_KEY: Final = (
    "; a single node that was started without a key accepts no peers: restart it with a key"
)
_CONFLICTS: Final = frozenset(
    {RefusalCode.NAME_TAKEN, RefusalCode.DUPLICATE_IDENTITY, RefusalCode.SELF}
)
# These refusals show that a `--join` address is wrong. An address that does not answer may be a
# machine that is still starting.
_WRONG_JOIN_ADDRESS: Final = frozenset(
    {RefusalCode.NOT_A_NODE, RefusalCode.OTHER_VERSION, RefusalCode.SAME_NAME}
)


async def form(
    *,
    transport: NodeTransport,
    directory: DataDirectory,
    founder: FormationConfig,
    clock: Clock,
    ids: IdSource,
    dial: Mapping[str, str] | None = None,
    on_waiting: Callable[[tuple[str, ...]], None] = lambda _: None,
) -> FormationRecord:
    """Wait until this node belongs to a cluster, and return that cluster's formation record.

    ``transport`` must be started. A directory that is already formed returns at once. On return,
    the formed state is durable, the transport uses the cluster id, and unformed peers are still
    answered. ``dial`` overrides the addresses of seeds, and ``on_waiting`` receives the obstacles
    whenever they change.

    Raises: StartRefused if waiting cannot help, FatalStop.
    """
    check_seeds(founder)
    if founder.join and founder.seeds and directory.is_new:
        raise StartRefused(
            "--seeds creates a new cluster and --join joins an existing one: this directory is "
            "empty, so give one of them"
        )
    formation = FormationDriver(
        transport=transport,
        directory=directory,
        founder=founder,
        clock=clock,
        ids=ids,
    )
    addresses = {seed.name: str(seed.address) for seed in founder.seeds} | dict(dial or {})
    transport.set_formation_handler(formation)
    transport.set_peers(addresses)
    transport.set_joins(founder.join)
    return await formation.run(on_waiting)


class FormationDriver:
    """One node's side of formation. It remains the transport's ``FormationHandler`` afterwards."""

    def __init__(
        self,
        *,
        transport: NodeTransport,
        directory: DataDirectory,
        founder: FormationConfig,
        clock: Clock,
        ids: IdSource,
    ) -> None:
        self._transport = transport
        self._directory = directory
        self._founder = founder
        self._clock = clock
        self._ids = ids
        # The last report of each connected peer, by name.
        self._reports: dict[str, FormationReport] = {}
        # The notices of connected peers that belong to a cluster.
        self._notices: dict[str, FormedNotice] = {}
        self._asked: set[str] = set()  # The connected peers whose promise is outstanding.
        self._hung_up: set[str] = set()  # The names of those that disconnected instead.
        self._conflict_since: float | None = None
        self._started_at = clock.monotonic()
        self._failure: FatalStop | StartRefused | None = None
        self._changed = asyncio.Event()

    async def run(self, on_waiting: Callable[[tuple[str, ...]], None]) -> FormationRecord:
        """Wait until this node is formed."""
        reported: tuple[str, ...] = ()
        self._advance()
        while self._failure is None and self._state().phase is not Phase.FORMED:
            self._fail_if_misconfigured()
            obstacles = self.obstacles()
            if obstacles != reported:
                reported = obstacles
                log.info("formation.waiting", obstacles=list(obstacles))
                on_waiting(obstacles)
            self._changed.clear()
            try:
                async with asyncio.timeout(_RETRY_S):
                    await self._changed.wait()
            except TimeoutError:
                # Retry periodically. A peer declines a request that arrives before it learns that
                # an incarnation is gone, and no later event would make either side send again.
                self._advance()
        if self._failure is not None:
            raise self._failure
        return self._record()

    # --- FormationHandler -------------------------------------------------------------------------
    def on_connected(self, claim: Claim, /) -> None:
        # A node with a damaged directory sends no notice, because its cluster may no longer exist.
        if self._directory.is_formed:
            self._send_notice(claim.node)
        self._transport.send_formation(claim.node, encode(self._report()))

    def on_disconnected(self, peer: str, /) -> None:
        report = self._reports.get(name_of(peer))
        if report is not None and report.node == peer:
            del self._reports[name_of(peer)]
        self._notices.pop(peer, None)
        if peer in self._asked:
            self._asked.remove(peer)
            self._hung_up.add(name_of(peer))
        self._changed.set()

    def on_message(self, peer: str, payload: bytes, /) -> None:
        """Handle a formation message.

        Raises: MessageRefused. Any other failure is stored, and ``run`` raises it.
        """
        message = decode(payload)
        try:
            match message:
                case FormationReport():
                    if message.node != peer:
                        raise MessageRefused("the report is about another node")
                    self._reports[name_of(peer)] = message
                    if message.promise is not None:
                        self._asked.discard(peer)
                        self._hung_up.discard(name_of(peer))
                    self._advance()
                case Prepare():
                    self._on_prepare(peer, message)
                case FormedNotice():
                    self._notices[peer] = message
                    self._follow(message)
        except (FatalStop, StartRefused) as failure:
            self._failure = failure
        self._changed.set()

    # --- the two phases ---------------------------------------------------------------------------
    def _advance(self) -> None:
        """Take the next step that the rules allow."""
        founder = self._founder
        own = self._state()
        if own.phase is Phase.FORMED:
            return
        was_member = self._was_member()
        if founder.names == (founder.name,) and not was_member and not self._notices:
            if self._may_begin_cluster():
                if founder.marked_disks:
                    raise StartRefused(lost_directory_message(founder, self._directory.path))
                self._become_formed(self._make_record())
            return
        if may_form(own, self._seed_states()):
            self._become_formed(self._record())
            return
        for notice in tuple(self._notices.values()):
            if self._follow(notice):
                return
        if founder.only_joins or was_member or founder.marked_disks:
            return
        if own.phase is Phase.EMPTY and not self._may_begin_cluster():
            return
        if all(self._obstacle_of(name) is None for name in self._others()):
            number = round_to_propose(own, founder.names, self._seed_states())
            if number is not None:
                self._prepare(number, self._make_record())
        if founder.name == founder.names[0]:
            self._ask_for_promises()

    def _may_begin_cluster(self) -> bool:
        """Whether an existing cluster's members have had time to dial this node, and none has."""
        has_listened = self._clock.monotonic() - self._started_at >= self._founder.alone_s
        return has_listened and self._transport.dialed_by is None

    def _prepare(self, round_number: int, record: FormationRecord) -> None:
        """Make the promise durable, and then report it to all peers."""
        self._directory.write_prepared(
            round_number=round_number,
            cluster_id=record.cluster_id,
            record=encode_formation(record),
        )
        log.info("formation.prepared", round=round_number, cluster=record.cluster_id.hex())
        self._broadcast_report()

    def _ask_for_promises(self) -> None:
        promise = self._state().promise
        formation = self._directory.identity.formation
        if promise is None or isinstance(formation, Empty):
            return
        request = encode(Prepare(round_number=promise.round_number, record=formation.record))
        for report in self._reports.values():
            peer = report.node
            if peer in promise.nodes and report.promise != promise:
                self._asked.add(peer)
                self._transport.send_formation(peer, request)

    def _on_prepare(self, peer: str, message: Prepare) -> None:
        record = self._decoded(message.record)
        offer = Promise(
            round_number=message.round_number,
            cluster_id=record.cluster_id,
            nodes=member_nodes(record),
        )
        own = self._state()
        if own.promise == offer:
            self._transport.send_formation(peer, encode(self._report()))
            return
        if self._was_member() or self._founder.marked_disks:
            return
        if not may_prepare(own, self._founder.names, self._seed_states(), peer, offer):
            return
        if (mismatch := master_key_mismatch(self._founder, record)) is not None:
            raise StartRefused(mismatch)
        if not agrees(self._founder, record):
            return
        if record.region != self._founder.region:
            raise StartRefused(
                f"--region {self._founder.region}: {name_of(peer)}, which creates the cluster, "
                f"has region {record.region}: start every node with the same --region"
            )
        self._prepare(message.round_number, record)
        self._advance()

    def _follow(self, notice: FormedNotice) -> bool:
        """Adopt a formed peer's cluster, as a founding member or a new node, if the rules allow."""
        record = self._decoded(notice.record)
        own = self._state()
        formed = Promise(round_number=0, cluster_id=record.cluster_id, nodes=member_nodes(record))
        if may_adopt(own, formed):
            self._become_formed(record, epoch=notice.epoch)
            return True
        if self._is_epoch_unknown(notice):
            return False
        newest = max(other.epoch for other in (notice, *self._notices.values()))
        if notice.epoch < newest or not may_join(own, formed, self._seed_states()):
            return False  # A peer that missed a recovery must not be followed into its old epoch.
        trouble = config_mismatch(self._founder, record)
        if trouble is not None:
            raise StartRefused(trouble)
        log.info("formation.joining", cluster=record.cluster_id.hex())
        self._become_formed(record, epoch=notice.epoch)
        return True

    def _is_epoch_unknown(self, notice: FormedNotice) -> bool:
        """Whether there was a recovery, and this damaged node cannot tell if it was included."""
        return self._directory.damage is not None and notice.epoch > 0

    def _become_formed(self, record: FormationRecord, *, epoch: int = 0) -> None:
        hit("join.before_formed")
        self._directory.write_formed(
            cluster_id=record.cluster_id, record=encode_formation(record), epoch=epoch
        )
        hit("join.after_formed")
        log.info(
            "formation.formed", cluster=record.cluster_id.hex(), members=list(member_nodes(record))
        )
        identity = self._directory.identity
        self._reports.clear()
        self._notices.clear()
        # This closes all connections. Unformed peers get the notice when they reconnect.
        self._transport.set_identity(
            LocalIdentity(
                node=identity.node,
                boot=identity.boot,
                cluster_id=record.cluster_id,
                epoch=identity.epoch,
            )
        )
        self._changed.set()

    def _make_record(self) -> FormationRecord:
        reports = self._reports | {self._founder.name: self._report()}
        return make_record(self._founder, reports, ids=self._ids, created_ms=self._clock.wall_ms())

    # --- local state and reports ------------------------------------------------------------------
    def _state(self) -> FormationState:
        identity = self._directory.identity
        formation = identity.formation
        if isinstance(formation, Empty):
            return FormationState(node=identity.node, phase=Phase.EMPTY)
        is_prepared = isinstance(formation, Prepared)
        return FormationState(
            node=identity.node,
            phase=Phase.PREPARED if is_prepared else Phase.FORMED,
            promise=Promise(
                round_number=formation.round_number if isinstance(formation, Prepared) else 0,
                cluster_id=formation.cluster_id,
                nodes=member_nodes(self._record()),
            ),
        )

    def _record(self) -> FormationRecord:
        formation = self._directory.identity.formation
        assert not isinstance(formation, Empty)
        return decode_formation(formation.record)

    def _decoded(self, record: bytes) -> FormationRecord:
        """Decode a peer's record. Raises: MessageRefused, NewerFormat."""
        try:
            decoded = decode_formation(record)
        except PackingError as error:
            raise MessageRefused(f"not a formation record: {error}") from error
        check_level("the cluster that this node would join", decoded.level)
        return decoded

    def _seed_states(self) -> dict[str, FormationState]:
        """Return the states that the seed nodes reported. Other nodes have no part in formation."""
        return {
            name: report.state
            for name, report in self._reports.items()
            if name in self._founder.names
        }

    def _others(self) -> list[str]:
        return [name for name in self._founder.names if name != self._founder.name]

    def _report(self) -> FormationReport:
        founder = self._founder
        state = self._state()
        return FormationReport(
            node=state.node,
            phase=state.phase,
            promise=state.promise,
            seeds=founder.seed_texts,
            blob_address=founder.blob_address,
            s3_address=founder.s3_address,
            root_keys=founder.root_keys,
        )

    def _was_member(self) -> bool:
        """Whether this node is a wiped member, which may rejoin but never form a new cluster."""
        return isinstance(self._directory.identity.formation, Empty) and not self._directory.is_new

    def _broadcast_report(self) -> None:
        report = encode(self._report())
        for claim in self._transport.claims():
            self._transport.send_formation(claim.node, report)

    def _send_notice(self, peer: str) -> None:
        identity = self._directory.identity
        assert not isinstance(identity.formation, Empty)
        notice = FormedNotice(record=identity.formation.record, epoch=identity.epoch)
        self._transport.send_formation(peer, encode(notice))

    # --- obstacles --------------------------------------------------------------------------------
    def obstacles(self) -> tuple[str, ...]:
        """Return what this node is waiting for, one line per peer."""
        if self._directory.damage is not None:
            recovered_peers = [
                peer for peer, notice in self._notices.items() if self._is_epoch_unknown(notice)
            ]
            return (
                damaged_message(self._directory.damage),
                *map(_unknown_epoch_message, recovered_peers),
            )
        if self._was_member():
            return (
                "this node came back as an empty member of its cluster: it is waiting for a "
                "member that still has its data directory (if none does, see "
                "`sos help damaged-data-directory`)",
            )
        if self._founder.only_joins:
            return self._join_obstacles()
        obstacles = tuple(filter(None, map(self._obstacle_of, self._others())))
        if not obstacles and (claim := self._transport.dialed_by) is not None:
            return (_dialed_by_cluster_message(claim),)
        if self._founder.marked_disks:
            return (lost_directory_message(self._founder, self._directory.path), *obstacles)
        return (*obstacles, *map(_unanswered_message, sorted(self._hung_up)))

    def _join_obstacles(self) -> tuple[str, ...]:
        unformed = [
            f"{name} does not belong to a cluster yet: waiting until it does"
            for name in self._reports
        ]
        links = [link for link in self._transport.status() if not link.connected]
        troubles = [
            f"waiting for the cluster at {link.address}: {link.trouble or 'no answer yet'}"
            for link in links
        ]
        return (*unformed, *troubles)

    def _obstacle_of(self, name: str) -> str | None:
        link = next((link for link in self._transport.status() if link.name == name), None)
        trouble = link.trouble if link is not None and link.trouble else "no answer yet"
        return find_obstacle(self._founder, name, self._reports.get(name), trouble)

    def _fail_if_misconfigured(self) -> None:
        """Raise StartRefused if waiting cannot help and no peer depends on this node's promise."""
        links = self._transport.status()
        peer_count = len(self._others()) or len(self._founder.join)
        for code, advice in (
            (
                RefusalCode.OTHER_KEY,
                "the cluster key of this node differs from that of the others: give every node "
                "the same SOS_CLUSTER_KEY, and --node-tls-ca to all or none"
                + (_ONE_WITHOUT_KEY if self._founder.join else ""),
            ),
            (
                RefusalCode.BAD_CERTIFICATE,
                "this node and the others do not accept each other's certificates: give every node "
                "the same --node-tls-ca and a valid --node-tls-cert",
            ),
            (
                RefusalCode.CLOCK_SKEW,
                "the clock of this node is more than 15 minutes away from that of the others: "
                "set it, or theirs if this one is right",
            ),
        ):
            refused = [link for link in links if link.refusal is code]
            # Exit only if most peers disagree with this node. Otherwise the peer is the
            # misconfigured one, and this node waits for it.
            if 2 * len(refused) > peer_count and not any(link.connected for link in links):
                names = ", ".join(link.where for link in refused)
                raise StartRefused(f"{advice} ({names})")
        self._fail_on_conflict(links)
        if self._founder.only_joins or self._may_have_cluster():
            return
        first = self._reports.get(self._founder.names[0])
        given = self._founder.root_keys
        if first is not None and given is not None and first.root_keys not in (None, given):
            raise StartRefused(
                f"the root keys of this node differ from those of {self._founder.names[0]}, which "
                "creates the cluster: give all nodes the same SOS_ROOT_ACCESS_KEY and "
                "SOS_ROOT_SECRET_KEY, or none"
            )

    def _may_have_cluster(self) -> bool:
        """Whether the cluster may already exist.

        Different root keys are then no error, because the cluster may have rotated its keys.
        """
        if self._was_member() or self._notices or self._founder.marked_disks:
            return True
        has_heard_all = all(name in self._reports for name in self._others())
        return (
            not has_heard_all and self._clock.monotonic() - self._started_at < PEER_CONFLICT_S_MAX
        )

    def _fail_on_conflict(self, links: tuple[LinkStatus, ...]) -> None:
        conflicts = [link for link in links if link.refusal in _CONFLICTS]
        advice = ""
        if self._founder.only_joins and all(link.refusal in _WRONG_JOIN_ADDRESS for link in links):
            conflicts = list(links)
            advice = "; --join takes the node ports of other members"
        if not conflicts:
            self._conflict_since = None
            return
        now = self._clock.monotonic()
        if self._conflict_since is None:
            self._conflict_since = now
        elif now - self._conflict_since > PEER_CONFLICT_S_MAX:
            link = conflicts[0]
            raise StartRefused(f"{link.where}: {link.trouble}{advice}")


def _unanswered_message(name: str) -> str:
    return (
        f"{name} disconnected when it was asked to form the cluster: a new cluster has the feature "
        f"level of this release, so upgrade {name} if it runs an older one"
    )


def _dialed_by_cluster_message(claim: Claim) -> str:
    return (
        f"{claim.name} belongs to a cluster and is dialing this node, which therefore begins no "
        "new one and waits until a healthy member accepts it (their clocks must agree within 15 "
        "minutes: see transport.refused in the log). To create a new cluster, stop the nodes of "
        "the old one and restart this node"
    )


def _unknown_epoch_message(peer: str) -> str:
    return (
        f"{peer} belongs to a cluster that `sos recover` restored, and this directory no longer "
        "shows whether the recovery included this node: if that cluster serves, `sos rejoin DIR "
        "--force` makes this node an empty member of it"
    )
