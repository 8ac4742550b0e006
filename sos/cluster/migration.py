"""Brings a store of an older release, or a restored one, to the state from which a node serves.

That state is feature level 21 with a complete holder index and complete part counters. Until a node
has reached it, the node runs only Raft, apply and the status. Members stop at different log
indexes, and their digests cover the stored bytes, so the migration goes through the log:

1. Below level 21, a node refuses every peer of an older release. While it sees one, it does not
   vote. It then adds nothing to its log, so its former release can still open its data.
2. The leader commits ``RaiseLevel(21)``, for which a majority is enough. It goes no higher, so that
   0.9.0 can still open the store.
3. Apply advances the backfills with each entry, so the leader repeats the command until they end.

All progress is in the catalog, so any leader continues it. See docs/operating/upgrades.md.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from sos import __version__
from sos.base.features import LEVEL_SERVED_MIN
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import encode_command, encode_entry
from sos.catalog.schema.commands import Operation, RaiseLevel
from sos.catalog.schema.fields import ID_BYTES
from sos.catalog.schema.model import NodeId, RequestId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.cluster.peers.messages import NodeReport
from sos.cluster.peers.state import PeerState
from sos.peer.refusals import RefusalCode
from sos.raft.api import Applied, ProposeOutcome
from sos.raft.messages import APP_BYTE
from sos.raft.node import RaftNode
from sos.raft.transport.node_transport import NodeTransport
from sos.status.migration import MigrationStatus, MigrationStep

_OLDEST_PEER: Final = "0.9.0"  # The release whose highest level is ``LEVEL_SERVED_MIN``.
_POLL_S: Final = 0.05
_BATCH_ENTRIES: Final = 4  # The entries of one batch share a sync and a catalog transaction.
_FIRST_DIAL_S_MAX: Final = 10.0  # How long a start waits to learn which peers run.
# An older peer counts as stopped after this time. One that runs dials every second.
_FORGET_PEER_S: Final = 5.0
# A refused peer of ``_OLDEST_PEER`` is heard again after this time, as its level may have risen.
_REFUSE_S: Final = 10.0
_LOG_PERIOD_S: Final = 10.0
_QUIET_WAIT_S: Final = 3.0  # A start may wait this long for a leader without a warning.


def remaining_step(view: View) -> MigrationStep | None:
    """Return the next step that this catalog needs, or None if a node may serve it."""
    if view.level() < LEVEL_SERVED_MIN:
        return MigrationStep.LEVEL
    if not view.has_holder_index():
        return MigrationStep.INDEX
    return None if view.backfill_position() is None else MigrationStep.PARTS


class _OlderPeer(NamedTuple):
    description: str
    seen_at_s: float
    can_raise: bool  # Its release supports ``LEVEL_SERVED_MIN``.


class Migration:
    """One node's part in the migration. It also refuses the peers that this release cannot join."""

    def __init__(
        self,
        *,
        raft: RaftNode,
        store: CatalogStore,
        transport: NodeTransport,
        peers: PeerState,
        clock: Clock,
        slowdown: Slowdown,
        ids: IdSource,
        are_disks_full: Callable[[], bool],
    ) -> None:
        self._raft = raft
        self._store = store
        self._transport = transport
        self._peers = peers
        self._clock = clock
        self._slowdown = slowdown
        self._ids = ids
        self._are_disks_full = are_disks_full
        self._started_at_s = clock.monotonic()
        self._older: dict[str, _OlderPeer] = {}  # By name.
        self._logged: tuple[str, list[str]] | None = None  # The step and the older peers.
        self._logged_at_s = -inf
        with store.view() as view:
            self._step = remaining_step(view)
        # The cluster has committed level 21, although this node may not have applied it yet.
        self._is_level_committed = self._step is not MigrationStep.LEVEL
        self._has_seen_leader = False

    @property
    def is_done(self) -> bool:
        """Whether this node may serve. No log entry or snapshot makes this false again."""
        return self._step is None

    @property
    def may_change_data(self) -> bool:
        """Whether the wait for older peers is over, so that files may be written and fetched."""
        return self._is_level_committed or self._has_seen_leader

    def accepts(self, peer: str, frame: bytes) -> bool:
        """Return whether Raft may see ``frame``. A peer of an unknown release may only report."""
        return self._is_level_committed or frame.startswith(APP_BYTE) or self._is_new(peer)

    def may_elect(self) -> bool:
        """Return whether this node may vote and campaign."""
        if self._is_level_committed:
            return True
        members = self._raft.members.nodes.intersection(self._transport.connected())
        return not self._older and all(map(self._is_new, members)) and not self._is_still_dialing()

    async def run(self) -> None:
        """Return once this node may serve."""
        while True:
            with self._store.view() as view:
                self._step = remaining_step(view)
            if self._step is None:
                break
            self._has_seen_leader |= self._raft.leader is not None
            self.check_peers()
            self._log_progress()
            if not (self._may_propose() and await self._commit_batch()):
                await asyncio.sleep(_POLL_S)
        self._note_level_committed()
        if self._logged is not None:
            log.info("migration.done", feature_level=self._level())

    def status(self) -> MigrationStatus | None:
        """Describe the migration. Return None if it is done, or this node only has to catch up."""
        if self._step is None:
            return None
        if self._older:
            return self._waiting_for_older_peers()
        is_listed = self._raft.self_id in self._raft.members.nodes
        if self._step is MigrationStep.LEVEL and (self._is_level_committed or not is_listed):
            return None
        if self._are_disks_full():  # This also prevents an election.
            return _waiting("disk space: free some on the members whose disks are full")
        if self._has_leader():
            return self._progress(self._step)
        if self._raft.members.is_majority({self._raft.self_id, *self._transport.connected()}):
            return _waiting("the election of a leader")
        return _waiting("a majority of the members: start the others on this release")

    # --- peers ------------------------------------------------------------------------------------
    def check_peers(self) -> None:
        """Refuse the peers whose release is too old. Call this regularly, also once it is done."""
        # Only a catalog at level 21 or higher has a trusted time.
        if self._step is not MigrationStep.LEVEL or self._peers.running_times():
            self._note_level_committed()
        for peer in map(NodeId, self._transport.connected()):
            if (report := self._peers.report(peer)) is None:
                continue
            if report.level < LEVEL_SERVED_MIN:
                self._refuse(peer, report, f"needs {_OLDEST_PEER} or later on every node", inf)
            elif not self._is_level_committed and self._is_known_below(peer):
                why = f"waits for feature level {LEVEL_SERVED_MIN}: run `sos cluster raise-level`"
                self._refuse(peer, report, why, _REFUSE_S)
        if not self._is_level_committed:
            self._track_older_peers()

    def _is_new(self, peer: str) -> bool:
        report = self._peers.report(NodeId(peer))
        return report is not None and report.level > LEVEL_SERVED_MIN

    def _is_known_below(self, peer: NodeId) -> bool:
        """Return whether an older peer has sent the clock report that would show a trusted time."""
        return not self._is_new(peer) and self._peers.clock_ms(peer) is not None

    def _refuse(self, peer: NodeId, report: NodeReport, why: str, duration_s: float) -> None:
        name = name_of(peer)
        description = f"{name} runs {report.version}"
        if not self._is_level_committed:
            can_raise = report.level >= LEVEL_SERVED_MIN
            self._older[name] = _OlderPeer(description, self._clock.monotonic(), can_raise)
        own_name = name_of(self._raft.self_id)
        reason = f"{description}, and {own_name} runs {__version__}, which {why}"
        self._transport.refuse_release(peer, reason, duration_s)

    def _track_older_peers(self) -> None:
        """Keep the peers that are still being refused, and forget the stopped and upgraded ones."""
        now = self._clock.monotonic()
        for link in self._transport.status():
            if link.name and link.refusal is RefusalCode.OTHER_VERSION:
                known = self._older.get(link.name)
                text = known.description if known else f"{link.name} speaks an older node protocol"
                self._older[link.name] = _OlderPeer(text, now, bool(known and known.can_raise))
        upgraded = {name_of(peer) for peer in self._transport.connected() if self._is_new(peer)}
        seen_since_s = now - self._slowdown.stretched(_FORGET_PEER_S)
        self._older = {
            name: peer
            for name, peer in self._older.items()
            if name not in upgraded and peer.seen_at_s > seen_since_s
        }

    def _is_still_dialing(self) -> bool:
        """Return whether this node has just started, and a first dial has no result yet."""
        if self._clock.monotonic() - self._started_at_s > _FIRST_DIAL_S_MAX:
            return False
        return any(not link.connected and link.trouble is None for link in self._transport.status())

    def _note_level_committed(self) -> None:
        if not self._is_level_committed:
            self._is_level_committed = True
            self._older = {}
            self._transport.forget_refused_releases()

    # --- the leader's entries ---------------------------------------------------------------------
    def _may_propose(self) -> bool:
        # After `sos recover`, the list of survivors must precede every other entry.
        is_leading = self._raft.has_committed_own_term and not self._raft.is_recovering
        return is_leading and self.may_elect() and not self._are_disks_full()

    async def _commit_batch(self) -> bool:
        """Return whether a batch was applied.

        It bypasses the proposer, which raises a level only if every member is known to support it.
        """
        outcomes: asyncio.Queue[ProposeOutcome] = asyncio.Queue()
        for _ in range(_BATCH_ENTRIES):
            operation = Operation(
                request_id=RequestId(self._ids.random_bytes(ID_BYTES)),
                first_index=self._raft.applied_index,
                command=encode_command(RaiseLevel(level=LEVEL_SERVED_MIN)),
            )
            self._raft.propose(encode_entry([operation]), outcomes.put_nowait)
        last = [await outcomes.get() for _ in range(_BATCH_ENTRIES)][-1]
        if not isinstance(last, Applied):
            return False
        self._raft.apply_promptly(last.index)
        return True

    # --- reporting --------------------------------------------------------------------------------
    def _level(self) -> int:
        with self._store.view() as view:
            return view.level()

    def _has_leader(self) -> bool:
        raft = self._raft
        return raft.is_leader or raft.leader in self._transport.connected()

    def _waiting_for_older_peers(self) -> MigrationStatus:
        names = sorted(self._older)
        peers = "; ".join(self._older[name].description for name in names)
        advice = "Stop all nodes, install this release, and start them"
        if all(peer.can_raise for peer in self._older.values()):
            advice += f", or run `sos cluster raise-level` on {_OLDEST_PEER}"
        return MigrationStatus(
            step=MigrationStep.WAITING,
            older=names,
            text=f"this node waits: its store has feature level {self._level()}, and this release "
            f"serves only from level {LEVEL_SERVED_MIN}. {peers}. {advice}",
        )

    def _progress(self, step: MigrationStep) -> MigrationStatus:
        done = 0
        total = 0
        if step is MigrationStep.LEVEL:
            work = f"raising feature level {self._level()} to {LEVEL_SERVED_MIN}"
        elif step is MigrationStep.PARTS:
            work = "counting the parts of unfinished uploads"
        else:
            with self._store.view() as view:
                done = sum(holder_set.blob_count for holder_set in view.holder_sets())
                total = max(view.counters().blob_count, done)
            work = f"{done:,} of {total:,} blobs are indexed"
        text = f"the store is being migrated: {work}"
        return MigrationStatus(step=step, text=text, blobs_done=done, blobs_total=total)

    def _log_progress(self) -> None:
        """Log each new step or reason to wait, and the progress at intervals."""
        now = self._clock.monotonic()
        if self._logged == (self._step, []) and now - self._logged_at_s < _LOG_PERIOD_S:
            return
        if (status := self.status()) is None:
            return
        if status.is_advancing:
            log.info("migration.progress", step=status.step, text=status.text)
        else:
            is_due = status.older or now - self._started_at_s >= _QUIET_WAIT_S
            if not is_due or self._logged == (status.step, status.older):
                return
            log.warning("migration.waiting", why=status.text)
        self._logged = (status.step, status.older)
        self._logged_at_s = now


def _waiting(awaited: str) -> MigrationStatus:
    text = f"the store must be migrated before it serves, and waits for {awaited}"
    return MigrationStatus(step=MigrationStep.WAITING, text=text)
