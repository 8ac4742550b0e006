"""Checks replica placement at each committed entry and each unlink.

The checks compare the committed catalog with the simulated disks. They do not depend on which
command changed a blob's holders.
"""

from __future__ import annotations

from typing import Final

from sos.blob.store.format import file_bytes
from sos.blob.store.layout import blob_path
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import decode_command, decode_entry
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, SetReplicas
from sos.raft.api import EntryKind, LogEntry
from tests.support.node_sim.checks import Watch

# A fault this recent may have hit a replica after the leader had it verified. Pauses and elections
# can hold a proposal for about this long.
_VERIFIED_S: Final = 15.0


class PlacementWatch(Watch):
    """Follows the committed blob rows, member list and policy, and checks each change of them."""

    def __init__(self, world):
        super().__init__(world)
        self.is_static = False  # Members change, and a blob needs no majority of them.
        self.blobs = {}
        self.members = ()
        self.policy = FULL_REPLICATION
        self._rows = {}
        self._index = 0
        self.deleted = set()  # The blobs that were live once.
        self._damaged_at = {}  # By blob and node.
        self._damaged_files = {}  # By id. A repair creates another file.
        self._wiped_at = {}  # By node.

    def note_damage(self, machine, blob):
        """Record that a fault is about to corrupt or delete one replica."""
        self._damaged_at[blob, machine.node_id] = self._world.now
        self._damaged_files |= {id(file): file for file in machine.durable_files(blob).values()}

    def note_wipe(self, machine):
        """Record that a fault is about to end this incarnation."""
        self._wiped_at[machine.node_id] = self._world.now

    def staying(self):
        return {member.node for member in self.members if not member.leaving}

    def good_holders(self, record):
        """Return the listed members that have a durable replica which no fault has touched."""
        listed = {member.node for member in self.members}.intersection(record.holders)
        return {
            node for node in listed if self._has_file(node, record) and node not in self._wiped_at
        }

    def applied(self, machine, entry, results, chain):
        super().applied(machine, entry, results, chain)
        if entry.index <= self._index:
            return
        self._index = entry.index
        view = machine.store.open_rows()
        former, self.members, self.policy = self.members, view.members(), placement_policy(view)
        rows = dict(view.scan_rows(keys.BLOB, keys.BLOB))
        for row_key in self._rows.keys() - rows.keys():
            self.deleted.add(self.blobs.pop(row_key[keys.PREFIX_BYTES :]).blob)
        for row_key, stored in rows.items():
            if self._rows.get(row_key) != stored:
                record = records.decode_blob(row_key, stored)
                self._check_change(self.blobs.get(record.blob), record, entry)
                self.blobs[record.blob] = record
        self._rows = rows
        listed = {member.node for member in self.members}
        for member in former:
            if member.leaving and member.node not in listed:
                self._check_removal(member.node)

    def dropped(self, machine, name):
        """P13: no node unlinks a replica that the committed catalog lists."""
        self._world.note(f"{machine.name} drops {name}")
        self._world.count("blob_dropped")
        record = self.blobs.get(BlobId(bytes.fromhex(name)))
        if record is None:
            return
        paths = (blob_path(directory, record.blob) for directory in machine.blob_directories)
        if sum(map(machine.disk.exists, paths)) > 1:
            return  # Another disk of the node has the replica too.
        self._world.count("surplus_unlinked")
        if machine.node_id in record.holders:
            self.fail("P13", f"{machine.name} unlinks {name}, and is one of its holders")

    def _check_blob(self, body, majority, index):
        """Only count the blob, because ``_check_change`` checks its write quorum."""
        wanted = self.policy.replicas or len(self.members)
        self._world.count("blob_short", len(body.holders) < wanted)

    def _check_change(self, before, record, entry):
        former = set() if before is None else set(before.holders)
        for node in sorted(set(record.holders) - former):
            self._world.count("replica_added", before is not None)
            if not self._has_file(node, record) and self._fault_time(node, record.blob) is None:
                self._violated(record, f"lists {node}, which has no durable file")
        if before is None:
            # A later command of the same entry may have changed the policy.
            if not _changes_policy(entry):
                self._check_quorum(record, "is committed", since_s=0.0)
            return
        listed = {member.node for member in self.members}
        dropped = (former - set(record.holders)) & listed - _reported_lost(entry, record.blob)
        if dropped:
            self._world.count("replica_dropped", len(dropped))
            if not _changes_policy(entry) and not _reported_lost(entry, record.blob):
                cause = f"is dropped from {sorted(dropped)}"
                self._check_quorum(record, cause, since_s=self._world.now - _VERIFIED_S)

    def _check_removal(self, node):
        self._world.count("member_drained")
        for record in self.blobs.values():
            if node in record.holders:
                self._check_quorum(record, f"loses the member {node}", since_s=0.0)

    def _check_quorum(self, record, cause, *, since_s):
        """P12: a write quorum holds the blob. A replica destroyed after ``since_s`` counts."""
        staying = self.staying()
        quorum = min((self.policy.replicas or len(self.members)) // 2 + 1, len(staying))
        counted = self.good_holders(record) & staying
        for node in record.holders:
            at = self._fault_time(node, record.blob)
            if at is not None and at >= since_s:
                counted.add(node)
        if len(counted) < quorum:
            self._violated(record, f"{cause}, and has {len(counted)} replicas for quorum {quorum}")

    def _violated(self, record, what):
        where = f"at {self._index} with holders {record.holders}"
        self.fail("P12", f"blob {record.blob.hex()} {where} {what}")

    def _fault_time(self, node, blob):
        return self._wiped_at.get(node, self._damaged_at.get((blob, node)))

    def _has_file(self, node, record):
        for machine in self.machines.values():
            if machine.node_id == node:
                files = machine.durable_files(record.blob).values()
                sizes = [len(one.durable) for one in files if id(one) not in self._damaged_files]
                return file_bytes(record.size_bytes) in sizes
        return False


def _commands(entry):
    if not isinstance(entry, LogEntry) or entry.kind is not EntryKind.OPERATIONS:
        return []
    return [decode_command(operation.command) for operation in decode_entry(entry.payload)]


def _changes_policy(entry):
    return any(isinstance(command, SetReplicas) for command in _commands(entry))


def _reported_lost(entry, blob):
    """Return the nodes that report the loss of their replica in ``entry``."""
    reports = (command for command in _commands(entry) if isinstance(command, ReportHolders))
    return {report.node for report in reports if blob in report.lost}
