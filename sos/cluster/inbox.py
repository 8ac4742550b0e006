"""Dispatches the messages that cores exchange outside Raft."""

from collections.abc import Callable
from typing import Any

from sos.base.packing import PackingError
from sos.base.reporting.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.cluster.inventory.state import InventoryState
from sos.cluster.master_keys.command_runs import KeyCommandRuns
from sos.cluster.membership.discovery import PeerDiscovery
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.monitors.write_checks import WriteChecks
from sos.cluster.node_tls.coordinator import TlsCoordinator
from sos.cluster.node_tls.key_state import ClusterKey
from sos.cluster.peers import messages as m
from sos.cluster.peers.drive_scrape import DriveScrape
from sos.cluster.peers.messages import (
    InvalidMessage,
    UnknownKind,
)
from sos.cluster.peers.state import PeerState, check_leader
from sos.cluster.requests.feed_notifier import FeedNotifier
from sos.cluster.requests.proposer import Proposer, RemoteOrigin
from sos.cluster.requests.trace_relay import TraceRelay
from sos.cluster.schedulers.compaction_turns import CompactionTurns
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.cluster.schedulers.snapshot_install import SnapshotFetch, encode_point
from sos.cluster.usage.exchange import UsageExchange
from sos.raft.node import RaftNode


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
        inventory: InventoryState,
        discovery: PeerDiscovery,
        change_requests: ChangeRequests,
        log_holds: LogHolds,
        node_tls: TlsCoordinator,
        feeds: FeedNotifier,
        compaction_turns: CompactionTurns,
        traces: TraceRelay,
        drive_scrape: DriveScrape,
        usage_exchange: UsageExchange,
        write_checks: WriteChecks,
        key_commands: KeyCommandRuns,
    ) -> None:
        self._raft = raft
        self._peers = peers
        self._discovery = discovery
        self._origins: dict[NodeId, RemoteOrigin] = {}
        self._handlers: dict[type[m.Message], Callable[[NodeId, Any], None]] = {}
        on = self._register
        on(m.Proposals, lambda peer, sent: proposer.enqueue(sent.rows, self._origin(peer)))
        on(m.Answers, lambda peer, sent: proposer.take_answers(peer, sent.rows))
        on(
            m.WatchedFeeds,
            lambda peer, sent: feeds.set_peer_watches(peer, frozenset(sent.bucket_ids)),
        )
        on(m.ApplyNow, lambda _, sent: raft.apply_promptly(sent.index))
        on(m.NodeReport, self._take_report)
        on(m.Disk, lambda peer, sent: peers.take_disk(peer, sent.report()))
        on(m.WallClock, peers.take_clock_report)
        on(m.LogEnd, self._take_log_end)
        on(m.Tls, lambda peer, sent: peers.take_tls(peer, sent.report))
        on(m.Storage, lambda peer, sent: peers.take_storage(peer, sent.report))
        on(m.ConnectivityReport, lambda peer, sent: peers.take_unreached(peer, sent.shortened()))
        on(m.SnapshotDownload, lambda peer, sent: peers.take_catalog_copy(peer, sent.progress()))
        on(m.Compared, lambda _, sent: inventory.take_result(sent))
        on(m.Table, lambda peer, sent: peers.take_table(peer, sent.table))
        on(m.PointQuestion, self._send_point)
        on(m.PointAnswer, lambda _, sent: snapshots.take_point(sent.point))
        on(m.HoldLog, lambda peer, sent: log_holds.asked(peer, fetch=sent.fetch))
        on(m.Join, lambda peer, sent: discovery.take_join(sent.candidate(peer)))
        on(m.Members, lambda _, sent: discovery.take_members(sent.members()))
        on(m.MemberRequest, change_requests.take_request)
        on(m.MemberAnswer, lambda _, sent: change_requests.take_answer(sent))
        on(
            m.NewClusterKey,
            lambda peer, sent: node_tls.take_key(peer, ClusterKey(sent.text, sent.rotation)),
        )
        on(m.ScrubRequest, lambda _, sent: scrubs.take_request(sent.request))
        on(m.ScrubReport, lambda peer, sent: scrubs.take_state(peer, sent.state))
        on(m.CompactionReport, lambda peer, sent: compaction_turns.take_state(peer, sent.state))
        on(m.CompactionRequest, lambda _, sent: compaction_turns.take_request(sent.request))
        on(m.TracePoll, lambda peer, sent: traces.poll_gateways(peer, sent.poll))
        on(m.TraceBatch, lambda peer, sent: traces.take_batch(peer, sent.batch))
        on(m.MetricsQuestion, drive_scrape.take_question)
        on(m.MetricsAnswer, drive_scrape.take_answer)
        on(m.BucketReadingsQuestion, usage_exchange.take_readings_question)
        on(m.BucketRecordQuestion, usage_exchange.take_record_question)
        on(m.BucketAnswer, usage_exchange.take_bucket_answer)
        on(m.UsageQuestion, usage_exchange.take_question)
        on(m.UsageAnswer, usage_exchange.take_answer)
        on(m.WriteCheck, write_checks.take_request)
        on(m.WriteChecked, write_checks.take_answer)
        on(m.RunKeyCommand, key_commands.take_request)
        on(m.KeyCommandEnded, key_commands.take_answer)
        assert len(self._handlers) == len(m.KINDS), "a message has no handler"

    def _register[Message: m.Message](
        self, kind: type[Message], handler: Callable[[NodeId, Message], None]
    ) -> None:
        self._handlers[kind] = handler

    def receive(self, peer: str, payload: bytes) -> None:
        """Handle one message from a connected peer. A malformed message is logged and dropped."""
        try:
            message = m.decode(payload)
            self._handlers[type(message)](NodeId(peer), message)
        except UnknownKind as error:
            log.debug("core.message.unknown", peer=peer, why=str(error))
        except (InvalidMessage, PackingError) as error:
            log.warning("core.message.refused", peer=peer, why=str(error))

    def _take_report(self, peer: NodeId, report: m.NodeReport) -> None:
        self._peers.take_report(peer, report, commit_index=self._raft.commit_index)
        if self._discovery.is_listed:
            # The peer has applied this entry, so the entry was durable in its log.
            self._peers.record_durable_index(peer, report.applied_index)

    def _send_point(self, peer: NodeId, question: m.PointQuestion) -> None:
        point = self._raft.snapshot_point(question.index) if question.index > 1 else None
        answer = m.PointAnswer(b"" if point is None else encode_point(point))
        self._raft.send_app(peer, answer.encode())

    def _take_log_end(self, peer: NodeId, end: m.LogEnd) -> None:
        self._peers.take_log_end(peer, end)
        self._peers.take_synced_index(peer, end.last_index)
        self._check_for_rollback(peer, end.last_index, end.last_term)

    def _check_for_rollback(self, peer: NodeId, index: int, term: int) -> None:
        """React if a peer's log has lost committed entries that it once held.

        The peer is rejected only if the intact members are a majority and its last entry is not
        from a later term. Otherwise the rolled-back nodes may be the majority, and rejecting them
        would stop the part of the cluster that still serves. Log replication then decides, and this
        node stops if its own entries are overwritten.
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
