"""Checks the safety promises that are visible inside the nodes, as each event happens."""

import zlib
from typing import TYPE_CHECKING, Final

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, EXIT_REMOVED, EXIT_USAGE
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import blob_path
from sos.catalog.schema.codec import decode_command, decode_entry, decode_result
from sos.catalog.schema.commands import (
    Command,
    CopyObject,
    PutObject,
    RaiseGcWatermark,
    ReportHolders,
    UploadPart,
)
from sos.catalog.schema.footprints import changed_keys
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobBody, BlobId
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.erasure import AbandonFragments
from sos.catalog.schema.results import Rejection
from sos.catalog.store.writing.apply import Entry
from sos.link.position import PositionReader
from sos.raft import messages as m
from sos.raft.api import EntryKind, LogEntry, NodeId
from tests.support.faults.simdisk import Inode
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.invariants import check_indexes, check_sent
from tests.support.raft_sim.world import World

if TYPE_CHECKING:
    from tests.support.node_sim.machine import Machine

_SKEW_MS: Final = 15 * 60 * 1000  # A new node whose clock is further off is refused.
EXIT_GATEWAY: Final = 1  # The exit code of a gateway whose error does not stop the node.
_APPEND_REPLY: Final = 2
_REQUEST_VOTE: Final = 4
_VOTE: Final = 5


class Watch:
    """The ``Watcher`` of every machine.

    Violations are collected instead of raised, because the code under test could catch them.
    """

    def __init__(self, world: World) -> None:
        self.violations: list[Violation] = []
        self.machines: dict[str, Machine] = {}
        # Majorities are checked only while no disk is lost and no member leaves.
        self.is_static = True
        self.changed_index = 0  # The last committed entry that is not a no-op.
        # The last committed entry that names each key, and the last that may change any key.
        self.key_indexes: dict[tuple[str, str], int] = {}
        self._all_keys_index = 0
        self._world = world
        self._committed: dict[int, tuple[int, int]] = {}  # index -> (term, checksum)
        self._chains: dict[int, bytes] = {}
        self._answers: dict[bytes, bytes] = {}  # request id -> first result
        self._removed: set[str] = set()  # The removed incarnations.
        self._votes: dict[tuple[str, int], str] = {}
        self._leaders: dict[int, str] = {}
        self._abandoned: set[BlobId] = set()
        self._gc_watermark = 0  # The highest GC watermark that any node has applied.

    def elections_without_winner(self) -> int:
        """Count the terms that had a candidate but no leader."""
        return len({term for _, term in self._votes} - self._leaders.keys())

    def changed_index_of(self, key: tuple[str, str] | None) -> int:
        """Return the last committed entry that a read of ``key``, or of anything, must see."""
        if key is None:
            return self.changed_index
        return max(self.key_indexes.get(key, 0), self._all_keys_index)

    def fail(self, promise: str, what: str) -> None:
        self._world.note(f"{promise}: {what}")
        self.violations.append(Violation(promise, what))

    def check(self) -> None:
        """Raise the first violation so far, if there is one."""
        if self.violations:
            raise self.violations[0]

    # The methods of ``Watcher``.
    def opened(self, machine: Machine) -> None:
        """P22: the rows match the applied index, even if a power cut undid some transactions."""
        assert machine.store is not None
        if machine.may_be_damaged:
            return
        with machine.store.view() as view:
            if view.scan_digest() != view.digests().record_sum:
                self.fail(
                    "P22", f"the rows of {machine.name} do not match index {view.applied_index}"
                )

    def applied(
        self, machine: Machine, entry: Entry, results: list[bytes] | None, chain: bytes
    ) -> None:
        index = entry.index
        self._world.note(f"{machine.name} applies {index} {chain.hex()}")
        assert machine.store is not None
        if index != machine.store.held_index + 1:
            self.fail("P22", f"{machine.name} applies {index} after {machine.store.held_index}")
        if machine.uses_threads:
            check_indexes(machine.member.raft, machine.journal, machine.durable_index, self.fail)
        mark = (entry.term, zlib.crc32(entry.payload))
        known = self._committed.setdefault(index, mark)
        if known != mark:
            self.fail("P10", f"entry {index} differs on {machine.name}")
        if self._chains.setdefault(index, chain) != chain:
            self.fail("P11", f"the state of {machine.name} differs at {index}")
        if not isinstance(entry, LogEntry) or entry.kind is not EntryKind.NOOP:
            self.changed_index = max(self.changed_index, index)
            self._check_published(machine, index)
            if known is mark:
                self._check_read_index(machine, index)
        if known is mark:
            self._first(entry, results)

    def _check_published(self, machine: Machine, index: int) -> None:
        """P8: a node that counts toward the commit of ``index`` publishes no lower position."""
        position = PositionReader(machine.position_page).read()
        if position is not None and position.last_index < index:
            self.fail("P8", f"{machine.name} counts for {index}, publishes {position.last_index}")

    def _check_read_index(self, machine: Machine, index: int) -> None:
        """P8: the leader that commits ``index`` publishes that before it computes the results."""
        position = PositionReader(machine.position_page).read()
        if position is not None and 0 < position.commit_index < index:
            self.fail("P8", f"{machine.name} commits {index}, publishes {position.commit_index}")

    def _first(self, entry: Entry, results: list[bytes] | None) -> None:
        """Check an entry when the first node applies it, by which time it must be committed."""
        majority = len(self.machines) // 2 + 1
        self._check_durable(entry, majority)
        if not isinstance(entry, LogEntry) or entry.kind is not EntryKind.OPERATIONS:
            if isinstance(entry, LogEntry) and entry.kind is EntryKind.MEMBERS:
                self._world.count("list_changed")
                self._all_keys_index = entry.index
            return
        assert results is not None
        for operation, result in zip(decode_entry(entry.payload), results, strict=True):
            first = self._answers.setdefault(operation.request_id, result)
            if first is not result:
                self._world.count("deduplicated")
                if first != result and decode_result(result) is not Rejection.TOO_OLD_TO_REMEMBER:
                    self.fail("P4", f"a resend at {entry.index} got a different result")
                continue
            if isinstance(decode_result(result), Rejection):
                continue
            command = decode_command(operation.command)
            self._note_keys(command, entry.index)
            body = blob_of(command)
            if body is not None:
                self._check_blob(body, majority, entry.index)
            elif isinstance(command, ReportHolders):
                self._check_report(command)
            elif isinstance(command, AbandonFragments):
                self._abandoned.update(command.blobs)
            elif isinstance(command, RaiseGcWatermark):
                self._gc_watermark = max(
                    self._gc_watermark, min(command.watermark_index, entry.index)
                )

    def _note_keys(self, command: Command, index: int) -> None:
        if (changed := changed_keys(command)) is None:
            self._all_keys_index = index
        else:
            self.key_indexes.update(dict.fromkeys(changed, index))

    def _check_durable(self, entry: Entry, majority: int) -> None:
        holders = [one for one in self.machines.values() if _has_entry(one, entry)]
        if self.is_static and len(holders) < majority:
            self.fail("P12", f"entry {entry.index} applied, durable on {len(holders)}")

    def _check_blob(self, body: BlobBody, majority: int, index: int) -> None:
        holders = [one for one in self.machines.values() if has_blob(one, body)]
        if self.is_static and len(holders) < majority:
            names = [one.name for one in holders]
            self.fail("P12", f"blob {body.blob.hex()} committed at {index}, durable on {names}")
        elif len(holders) < len(self.machines):
            self._world.count("blob_owed")

    def _check_report(self, report: ReportHolders) -> None:
        """A reported replica counts from now on, so it must survive a power cut."""
        for machine in self.machines.values():
            if machine.node_id != report.node:
                continue
            self._world.count("copies_reported", len(report.gained))
            for blob in report.gained:
                path = blob_path(machine.blobs, blob)  # The replica may have been deleted since.
                if path in machine.disk.names and path not in machine.disk.durable_names:
                    self.fail("P12", f"{machine.name} reports {blob.hex()}, which is not durable")

    def stopped(self, machine: Machine, code: int, why: str) -> None:
        """A process may exit only because of a fault that was injected into it."""
        self._world.count(f"exit_{code}")
        hit = [fault for fault in machine.io_errors if fault.hits]
        if code in (EXIT_DISK, EXIT_GATEWAY) and machine.was_full:
            self._world.count("stopped_when_full")
        elif code in (EXIT_DISK, EXIT_GATEWAY) and machine.devices[0].returns_errors:
            self._world.count("stopped_by_dead_disk")
        elif code in (EXIT_DISK, EXIT_GATEWAY) and hit:
            machine.io_errors.remove(hit[0])
        elif code == EXIT_REMOVED and machine.node_id in self._removed:
            self._world.count("removed_again")  # a removed node was restarted
        elif code == EXIT_REMOVED and machine.is_leaving:
            machine.is_leaving = False
            self._removed.add(machine.node_id)
        elif code == EXIT_USAGE and any(map(self._had_wrong_clock, self.machines.values())):
            self._world.count("refused_for_its_clock")  # a wiped node is checked as a new node
        elif code == EXIT_DAMAGE and machine.may_be_damaged:
            machine.may_be_damaged = False
            machine.node_id = NodeId("")  # The node rebuilds as a new incarnation.
        else:
            self.fail("P19", f"{machine.name} ended with {code}: {why}")

    def _had_wrong_clock(self, machine: Machine) -> bool:
        """Return whether the clock is wrong, or was within the last second.

        A node exits shortly after its last peer has refused it.
        """
        set_at, former_ms = machine.former_clock
        if self._world.now - set_at < 1.0 and abs(former_ms) > _SKEW_MS:
            return True
        return abs(machine.clock.wall_offset_ms) > _SKEW_MS

    def dropped(self, machine: Machine, name: str) -> None:
        """P13: a blob that this node's catalog refers to is deleted only after its drop."""
        self._world.note(f"{machine.name} drops {name}")
        self._world.count("blob_dropped")
        store = machine.store
        if store is None:
            return
        with store.view() as view:
            record = view.blob(BlobId(bytes.fromhex(name)))
            if record is None:
                return
            is_dropped = view.get(DROPPED, (machine.node_id, record.blob)) is not None
            if machine.node_id in record.holders or not is_dropped:
                self.fail("P13", f"{machine.name} drops {name}, which its catalog references")

    def swept(self, name: str) -> None:
        """P13: an unreferenced blob above the GC watermark may belong to a command in flight."""
        blob = BlobId(bytes.fromhex(name))
        if first_index_of(blob) >= self._gc_watermark and blob not in self._abandoned:
            self.fail("P13", f"{name} is swept above the GC watermark {self._gc_watermark}")

    def sent(self, machine: Machine, peer: str, frame: bytes) -> None:
        """P9: an incarnation sends at most one vote per term, across all restarts.

        P8: a node publishes an index before it acknowledges it.
        """
        kind = frame[1] if frame[:1] != m.APP_BYTE else 0
        if kind not in (_APPEND_REPLY, _REQUEST_VOTE, _VOTE):
            return
        message = m.decode(frame)
        own = machine.node_id
        if machine.uses_threads:
            check_sent(own, message, machine.journal, self.fail)
        if isinstance(message, m.AppendReply) and message.success:
            self._check_published(machine, message.next_index - 1)
        elif isinstance(message, m.Vote):
            self._voted(own, message.term, peer)
        elif isinstance(message, m.RequestVote):
            self._voted(own, message.term, own)
            self._world.count("election")

    def _voted(self, node: str, term: int, candidate: str) -> None:
        other = self._votes.setdefault((node, term), candidate)
        if other != candidate:
            self.fail("P9", f"{node} voted for {other} and {candidate} in term {term}")

    def leads(self, node: str, term: int) -> None:
        """Record that ``node`` claims to lead ``term``."""
        if term not in self._leaders:
            self._world.note(f"{node} leads {term}")
            self._world.count("leader_change")
        other = self._leaders.setdefault(term, node)
        if other != node:
            self.fail("P9", f"{node} and {other} lead term {term}")


def blob_of(command: Command) -> BlobBody | None:
    """Return the blob that a command stores, if it has one."""
    body = None
    if isinstance(command, PutObject | UploadPart):
        body = command.body
    elif isinstance(command, CopyObject) and command.new is not None:
        body = command.new.body
    return body if isinstance(body, BlobBody) else None


def _has_entry(machine: Machine, entry: Entry) -> bool:
    """Return whether the entry is durable in the journal or catalog, even if the node is down."""
    if machine.durable_index >= entry.index:
        return True
    journal = machine.journal
    if journal is None or entry.index > journal.synced_index:
        return False
    return entry.index < journal.first_index or journal.term_at(entry.index) == entry.term


def has_blob(machine: Machine, body: BlobBody) -> bool:
    """Return whether the whole blob would survive a power cut on ``machine``."""
    found = machine.disk.durable_names.get(blob_path(machine.blobs, body.blob))
    return isinstance(found, Inode) and len(found.durable) == file_bytes(body.size_bytes)
