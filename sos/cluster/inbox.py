"""Dispatches the messages that cores exchange outside Raft."""

from __future__ import annotations

from typing import Any, Final

from sos.base.packing import PackingError
from sos.base.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.cluster import messages
from sos.cluster.feed_notifier import FeedNotifier
from sos.cluster.membership.discovery import PeerDiscovery
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.messages import AppKind, InvalidMessage, UnknownKind
from sos.cluster.node_tls.coordinator import TlsCoordinator
from sos.cluster.node_tls.messages import decode_cluster_key, decode_tls_report
from sos.cluster.peer_state import PeerState, check_leader
from sos.cluster.proposer import Proposer, RemoteOrigin
from sos.cluster.schedulers.compaction_turns import CompactionTurns
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.cluster.schedulers.snapshot_install import SnapshotFetch, encode_point
from sos.raft.node import RaftNode

_ANSWER_MAX: Final = 255  # A later release may define more answer codes than this one.


class Inbox:
    """Decodes each message, and passes it to the component that handles its kind."""

    def __init__(
        self,
        *,
        raft: RaftNode,
        proposer: Proposer,
        peers: PeerState,
        snapshots: SnapshotFetch,
        scrubs: ScrubScheduler,
        discovery: PeerDiscovery,
        change_requests: ChangeRequests,
        log_holds: LogHolds,
        node_tls: TlsCoordinator,
        feeds: FeedNotifier,
        compaction_turns: CompactionTurns,
    ) -> None:
        self._raft = raft
        self._proposer = proposer
        self._peers = peers
        self._snapshots = snapshots
        self._scrubs = scrubs
        self._discovery = discovery
        self._change_requests = change_requests
        self._log_holds = log_holds
        self._node_tls = node_tls
        self._feeds = feeds
        self._compaction_turns = compaction_turns
        self._origins: dict[NodeId, RemoteOrigin] = {}

    def receive(self, peer: str, payload: bytes) -> None:
        """Handle one message from a connected peer. A malformed message is logged and dropped
        whole.
        """
        try:
            kind, fields = messages.decode_app(payload)
            self._dispatch(NodeId(peer), kind, fields)
        except UnknownKind as error:
            log.debug("core.message.unknown", peer=peer, why=str(error))
        except (InvalidMessage, PackingError) as error:
            log.warning("core.message.refused", peer=peer, why=str(error))

    def _dispatch(self, peer: NodeId, kind: AppKind, fields: list[Any]) -> None:
        if kind is AppKind.PROPOSALS:
            self._proposer.enqueue(
                messages.check_rows(fields[0], middle_max=1 << 62), self._origin(peer)
            )
        elif kind is AppKind.ANSWERS:
            rows = messages.check_rows(fields[0], middle_max=_ANSWER_MAX)
            self._proposer.take_answers(peer, rows)
        elif kind is AppKind.APPLY_NOW and type(fields[0]) is int:
            self._raft.apply_promptly(fields[0])
        elif kind is AppKind.WATCHED_FEEDS:
            self._feeds.set_peer_watches(peer, messages.decode_watched_feeds(fields))
        elif kind is AppKind.REPORT:
            report = messages.decode_report(fields)
            self._peers.take_report(peer, report, commit_index=self._raft.commit_index)
            if self._discovery.is_listed:
                # An applied entry was durable in the peer's log first.
                self._peers.record_durable_index(peer, report.applied_index)
        elif kind is AppKind.DISK:
            self._peers.take_disk(peer, messages.decode_disk(fields))
        elif kind is AppKind.STORAGE:
            self._peers.take_storage(peer, messages.decode_storage(fields))
        elif kind is AppKind.TLS_REPORT:
            self._peers.take_tls(peer, decode_tls_report(fields))
        elif kind is AppKind.CLUSTER_KEY:
            self._node_tls.take_key(peer, decode_cluster_key(fields))
        elif kind is AppKind.UNREACHED:
            self._peers.take_unreached(peer, messages.decode_connectivity(fields))
        elif kind is AppKind.CATALOG_COPY:
            self._peers.take_catalog_copy(peer, messages.decode_snapshot_progress(fields))
        elif kind is AppKind.CLOCK and type(fields[0]) is int:
            self._peers.take_clock(peer, fields[0])
        elif kind is AppKind.LOG_END:
            end = messages.decode_log_end(fields)
            self._peers.take_log_end(peer, end)
            self._check_for_rollback(peer, end.last_index, end.last_term)
        elif kind is AppKind.TABLE:
            self._peers.take_table(peer, messages.decode_table(fields))
        elif kind is AppKind.POINT_QUESTION:
            index = fields[0]
            point = self._raft.snapshot_point(index) if type(index) is int and index > 1 else None
            data = b"" if point is None else encode_point(point)
            self._raft.send_app(peer, messages.encode_point_answer(data))
        elif kind is AppKind.POINT and type(fields[0]) is bytes:
            self._snapshots.take_point(fields[0])
        elif kind is AppKind.SCRUB_REQUEST and type(fields[0]) is str:
            self._scrubs.take_request(fields[0])
        elif kind is AppKind.SCRUB_STATE and type(fields[0]) is dict:
            self._scrubs.take_state(peer, fields[0])
        elif kind is AppKind.COMPACTION_REQUEST and type(fields[0]) is str:
            self._compaction_turns.take_request(fields[0])
        elif kind is AppKind.COMPACTION_STATE:
            self._compaction_turns.take_state(peer, fields)
        elif kind is AppKind.JOIN:
            self._discovery.take_join(messages.decode_join(peer, fields))
        elif kind is AppKind.MEMBERS:
            self._discovery.take_members(messages.check_members(fields))
        elif kind in (AppKind.MEMBER_REQUEST, AppKind.MEMBER_ANSWER):
            self._change_requests.take(peer, kind, fields)
        elif kind is AppKind.HOLD_LOG and type(fields[0]) is int:
            self._log_holds.asked(peer, fetch=fields[0])

    def _check_for_rollback(self, peer: NodeId, index: int, term: int) -> None:
        """React if a peer's log has lost committed entries that it once held.

        The peer is rejected only if the intact members are a majority and its last entry is not
        from a later term. Otherwise the rolled-back nodes may be the majority, and rejecting them
        would stop what still serves. Log replication then decides, and this node stops if its own
        entries are overwritten.
        """
        if peer == self._raft.leader and index < self._raft.applied_index:
            self._verify_leader_log(self._raft.applied_index)
            return
        if not self._peers.has_lost_entries(peer, index):
            return
        is_later = term > self._raft.log_end[1]
        if not is_later and self._discovery.are_enough(self._peers.whole):
            self._discovery.refuse_rolled_back(peer)
        else:
            self._raft.peer_rolled_back(peer, index)

    def _verify_leader_log(self, applied_index: int) -> None:
        """Stop this node if the leader's log really ends before ``applied_index``.

        The leader's last report may be older than a snapshot that this node received from another
        member. A read barrier gives a current answer.
        """

        def answered(index: int | None) -> None:
            if index is not None:
                check_leader(log_end=index, applied_index=applied_index)

        self._raft.barrier(answered)

    def flush(self) -> None:
        """Send the pending answers to every peer that forwarded operations."""
        for origin in self._origins.values():
            origin.flush()

    def _origin(self, peer: NodeId) -> RemoteOrigin:
        origin = self._origins.get(peer)
        if origin is None:
            origin = self._origins[peer] = RemoteOrigin(self._raft, peer)
        return origin
