"""Checks the placement of replicas and fragments at each committed entry and each unlink.

The checks compare the committed catalog with the simulated disks. They do not depend on which
command changed a blob's holders.

- A new blob, a drop and a removal each leave a write quorum of durable replicas. A replica counts
  as well if a fault may have destroyed it after its verification.
- A node is listed only for a durable file, and never unlinks a file for which it is listed.
- An encoding, also on arrival, lists all K+M fragments on distinct members. A repair or move keeps
  each fragment's checksum and never lowers their number, and a removal leaves at least K+1.
- A slow read of a live object never reports it as lost. Without faults, it always succeeds.
- At the end, each blob has exactly its replicas or the fragments of the last scheme, and no node
  has any other file.
"""

from functools import partial
from typing import Final

from sos.base.features import LEVEL_ENCODED_BODIES
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import blob_path
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import decode_command, decode_entry
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.replicas.erasure import SetBucketErasure, SetErasure
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, SetReplicas
from sos.catalog.schema.tables import MASTER_KEYS
from sos.raft.api import EntryKind, LogEntry
from tests.support.node_sim.checks import Watch, blob_of

ENCODED_BYTES_MIN: Final = 17_000  # The smallest blob of the workloads. 1 MiB would cost more CPU.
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
        self.level = 0
        self.master_keys = None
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

    def may_commit_damaged_file(self):
        """Return whether a fault has destroyed a file that a command can still list."""
        unlisted = {blob for blob, _ in self._damaged_at} - self.blobs.keys() - self.deleted
        return any(keys.first_index_of(blob) >= self._gc_watermark for blob in unlisted)

    def staying(self):
        return {member.node for member in self.members if not member.leaving}

    def bodies(self):
        """Return the records of the replicated and the encoded blobs, without the fragments."""
        return [record for record in self.blobs.values() if record.parent is None]

    def files_of(self, record):
        """Return the row of the replica or fragment that each listed node has of a blob."""
        rows = [self.blobs.get(fragment.blob) for fragment in record.fragments] or [record]
        return {node: row for row in rows if row is not None for node in row.holders}

    def good_holders(self, record):
        """Return the listed members that have a durable file which no fault has touched."""
        members = {member.node for member in self.members} - self._wiped_at.keys()
        files = self.files_of(record).items()
        return {node for node, row in files if node in members and self._has_file(node, row)}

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
        self._follow_master_keys(view.get(MASTER_KEYS, None))
        self.level, changes = view.level(), []
        for row_key, stored in rows.items():
            if self._rows.get(row_key) != stored:
                record = records.decode_blob(row_key, stored)
                changes.append((self.blobs.get(record.blob), record))
                self.blobs[record.blob] = record
        self._rows = rows
        arrived = {record.blob for before, record in changes if before is None and record.scheme}
        for before, record in changes:
            if record.blob in arrived:
                self._check_arrival(record, entry, view)
            elif record.parent not in arrived:
                self._check_change(before, record, entry)
        self._check_fragment_rows()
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

    def _follow_master_keys(self, state):
        before, self.master_keys = self.master_keys, state
        if before is not None:
            self._world.count("rewrapping_repeated", before.is_dirty and not state.is_dirty)

    def _check_blob(self, body, majority, index):
        """Only count the blob, because ``_check_change`` checks its write quorum."""
        wanted = self.policy.replicas or len(self.members)
        self._world.count("blob_short", body.scheme is None and len(body.holders) < wanted)

    def _check_arrival(self, record, entry, view):
        """P39: a new encoded blob has K+M durable fragments on distinct members that stay.

        A fragment that a fault has destroyed counts, because it may have been synced before.
        """
        self._world.count("encoded_on_arrival")
        self._world.count(f"encoded_as_{record.scheme}")
        violated, commands = partial(self._violated, record, promise="P39"), _commands(entry)
        files = self.files_of(record).items()
        hit = {node for node, row in files if self._fault_time(node, row.blob) is not None}
        self._world.count("fragment_lost_before_commit", bool(hit))
        count = len((self.good_holders(record) | hit) & self.staying())
        if count < record.scheme.total:
            violated(f"arrives as {record.scheme} with {count} durable fragments on members")
        if self.level < LEVEL_ENCODED_BODIES:
            violated(f"arrives encoded at level {self.level}")
        if any(isinstance(command, SetErasure | SetBucketErasure) for command in commands):
            return  # The view shows only the settings at the end of the entry.
        if record.scheme != self.policy.erasure:
            violated(f"arrives as {record.scheme}, and the scheme is {self.policy.erasure}")
        for command in commands:
            is_own = (body := blob_of(command)) is not None and body.blob == record.blob
            if is_own and view.get(EXEMPT_BUCKETS, command.bucket) is not None:
                violated(f"arrives encoded in the exempt bucket {command.bucket}")

    def _could_arrive_encoded(self, record):
        return (
            self.level >= LEVEL_ENCODED_BODIES
            and self.policy.encodes_on_arrival
            and record.size_bytes >= ENCODED_BYTES_MIN
            and not record.is_exempt
        )

    def _check_change(self, before, record, entry):
        former = set() if before is None else set(before.holders)
        for node in sorted(set(record.holders) - former):
            self._world.count("replica_added", before is not None)
            if not self._has_file(node, record) and self._fault_time(node, record.blob) is None:
                self._violated(record, f"lists {node}, which has no durable file")
        if record.scheme is not None:
            self._check_encoded(before, record, entry)
        elif record.parent is None:
            self._check_replicated(before, record, entry)

    def _check_replicated(self, before, record, entry):
        self._world.count("arrival_fallback", before is None and self._could_arrive_encoded(record))
        if before is None or before.scheme is not None:
            self._world.count("blob_decoded", before is not None)
            # A later command of the same entry may have changed the policy.
            if not _changes_policy(entry):
                self._check_quorum(record, "is committed", since_s=0.0)
            return
        listed = {member.node for member in self.members}
        unlisted = set(before.holders) - set(record.holders)
        dropped = unlisted & listed - _reported_lost(entry, record.blob)
        if dropped:
            self._world.count("replica_dropped", len(dropped))
            if not _changes_policy(entry) and not _reported_lost(entry, record.blob):
                cause = f"is dropped from {sorted(dropped)}"
                self._check_quorum(record, cause, since_s=self._world.now - _VERIFIED_S)

    def _check_encoded(self, before, record, entry):
        """P31: fragments are on distinct members, and only a reported loss lowers their number."""
        members = {member.node for member in self.members}
        holders = [one.holder for one in record.fragments if one.holder in members]
        if len(set(holders)) < len(holders):
            self._violated(record, "has two fragments on one member")
        if before.scheme == record.scheme:
            wanted = sum(one.holder in members for one in before.fragments)
            for old, new in zip(before.fragments, record.fragments, strict=True):
                self._world.count("fragment_replaced", old.blob != new.blob)
                if (old.size_bytes, old.crc64) != (new.size_bytes, new.crc64):
                    self._violated(record, "gets a fragment with other bytes")
        else:
            wanted = record.scheme.total
            self._world.count("blob_converted" if before.scheme else "blob_encoded")
            self._world.count(f"encoded_as_{record.scheme}")
        lost = sum(bool(_reported_lost(entry, one.blob)) for one in record.fragments)
        if len(holders) + lost < wanted:
            self._violated(record, f"has {len(holders)} fragments on members, not {wanted}")

    def _check_fragment_rows(self):
        """P31: the fragments that have a row are exactly those that an encoded blob names."""
        named = {row for record in self.blobs.values() for row in record.fragment_records()}
        rows = {record for record in self.blobs.values() if record.parent is not None}
        if differing := sorted(row.blob.hex() for row in named ^ rows):
            self.fail("P31", f"at {self._index}, {differing[:3]} disagree with their parents")

    def _check_removal(self, node):
        self._world.count("member_drained")
        for record in self.bodies():
            if node in record.nodes:
                self._check_quorum(record, f"loses the member {node}", since_s=0.0)

    def _check_quorum(self, record, cause, *, since_s):
        """P12: a write quorum holds the blob. A file destroyed after ``since_s`` counts.

        An encoded blob needs one fragment more than a read does.
        """
        staying = self.staying()
        quorum = min((self.policy.replicas or len(self.members)) // 2 + 1, len(staying))
        if record.scheme is not None:
            quorum = record.scheme.data + 1
        counted = self.good_holders(record) & staying
        for node, row in self.files_of(record).items():
            at = self._fault_time(node, row.blob)
            if at is not None and at >= since_s:
                counted.add(node)
        if len(counted) < quorum:
            self._violated(record, f"{cause}, and has {len(counted)} files for quorum {quorum}")

    def _violated(self, record, what, promise=None):
        where = f"at {self._index} with holders {record.nodes}"
        promise = promise or ("P12" if record.is_replicated else "P31")
        self.fail(promise, f"blob {record.blob.hex()} {where} {what}")

    def _fault_time(self, node, blob):
        return self._wiped_at.get(node, self._damaged_at.get((blob, node)))

    def _has_file(self, node, record):
        for machine in self.machines.values():
            if machine.node_id == node:
                files = machine.durable_files(record.blob).values()
                sizes = [len(one.durable) for one in files if id(one) not in self._damaged_files]
                return file_bytes(record.size_bytes) in sizes
        return False


def files_needed(record):
    """Return how many of a blob's replicas or fragments a read needs."""
    return record.scheme.data if record.scheme else 1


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
