"""The status of a cluster as typed values, and their JSON form. Pure.

Field names and their order are the released format of ``GET /status`` and of the table that the
leader sends to its peers. Other releases read and write both, so decoding ignores unknown fields,
and every field that a release may omit has a default.
"""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import Struct

from sos.base.disk_health import DiskClass, classify
from sos.base.reporting.snapshot_progress import SnapshotProgress
from sos.base.reporting.status_warnings import StatusWarning
from sos.base.text.durations import describe_duration
from sos.status.capacity_types import (
    BlobDisk,
    FailureTolerance,
    Forecast,
    ReplicationStatus,
    StorageReport,
)
from sos.status.clock_types import ClockStatus, DoubtedJump
from sos.status.drive_types import DriveStatus
from sos.status.migration import MigrationStatus
from sos.status.mirror_types import MirrorStatus, RemoteMirror


class ResyncProgress(Struct, frozen=True, kw_only=True):
    """The progress of a running resync. The totals are estimates."""

    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    bytes_s: int = 0


class SnapshotDownload(Struct, frozen=True):
    """The JSON form of a ``SnapshotProgress``: the progress of a catalog snapshot download."""

    source: str = ""
    bytes_done: int = 0
    bytes_total: int = 0
    bytes_s: int = 0
    last_error: str = ""
    steps: int = 0

    def describe(self) -> str:
        """Return the progress as a phrase, with the remaining time if it is known."""
        progress = SnapshotProgress(*msgspec.structs.astuple(self))
        eta_s = progress.eta_s
        return str(progress) if eta_s is None else f"{progress}, about {eta_s:.0f} s left"


class MemberStatus(Struct, frozen=True, kw_only=True):
    """One member or learner, as the leader sees it. None means that a value is not known."""

    name: str
    node: str = ""
    address: str = ""
    s3: str = ""
    reachable: bool = False
    # The names of the members whose blob ports this member has not reached yet.
    untried: list[str] | None = None
    voter: bool = False
    leaving: bool = False
    applied_index: int | None = None
    in_sync: bool = False
    # The replicas that the member is missing. Known once its inventory has been compared.
    blobs_missing: int | None = msgspec.field(default=None, name="blobs_owed")
    bytes_missing: int | None = msgspec.field(default=None, name="bytes_owed")
    eta_s: float | None = None
    catalog_copy: SnapshotDownload | None = None
    resync: ResyncProgress | None = None
    disk_low: bool = False
    free_bytes: int | None = None
    disk_full: bool = False
    disk_old: bool = False  # The disk was rolled back to an earlier state.
    sync_ms: float | None = None
    version: str | None = None
    level: int | None = None
    settings: dict[str, str] | None = None
    role: str | None = None  # A value of ``sos.base.names.roles.Role``, or "learner".
    zone: str = ""
    out: bool = False  # Away for so long that its replicas are restored on other members.
    replica_count: int | None = None
    replica_bytes: int | None = None
    balance: float | None = None  # ``replica_bytes`` over the member's share by capacity.
    storage: StorageReport | None = None
    awaits_fragments: bool = False  # Nothing else keeps the member from being in sync.
    rebuild_bytes: int = 0  # An estimate of the lost files that repair will put on the member.
    compared_at_ms: int | None = None  # A file that has vanished since then may still be counted.
    comparison_steps: int = 0  # Rises while the member's files are compared with the catalog.
    disk_stalled: bool | None = None  # See ``has_stalled_disk``.
    only_blob_disk_stalled: bool = False  # The member's journal and its other disks still work.
    # The values of ``Broker`` whose client library the member lacked at its start.
    brokers_without_library: list[str] | None = None

    @property
    def has_stalled_disk(self) -> bool:
        """Whether the member is connected, but lacks evidence that its disk works."""
        return bool(self.disk_stalled)

    @property
    def may_sleep(self) -> bool:
        return self.storage is not None and self.storage.may_sleep

    @property
    def has_log_and_replicas(self) -> bool:
        """Whether the member is in sync, apart from erasure fragments.

        Decisions wait for this instead of ``in_sync``, because the member may never have enough
        space for its fragments.
        """
        return self.in_sync or self.awaits_fragments

    @property
    def is_listed(self) -> bool:
        """Whether the node is a member, in either role, rather than a learner."""
        return self.voter or self.role == "storage"

    @property
    def failure_zone(self) -> str:
        """The zone. A member without one is a zone of its own, which no zone's name can equal."""
        return self.zone or f"@{self.name}"

    @property
    def broken_disks(self) -> list[BlobDisk]:
        return [disk for disk in self.disks if disk.is_broken]

    @property
    def disks(self) -> list[BlobDisk]:
        """The blob directories, with that of the data directory first. Empty if unknown."""
        return [] if self.storage is None else self.storage.disks

    @property
    def blob_free_bytes(self) -> int | None:
        """The free space of the disks that take blobs. ``free_bytes`` is that of the data disk."""
        if self.storage is None:
            return self.free_bytes
        return sum(disk.free_bytes for disk in self.storage.file_systems)

    @property
    def has_slow_disk(self) -> bool:
        return self.sync_ms is not None and classify(sync_s=self.sync_ms / 1000) is DiskClass.SLOW

    @property
    def has_no_blob_disk(self) -> bool:
        """Whether every disk that should take blobs is missing or has failed."""
        return bool(self.broken_disks) and all(disk.state != "active" for disk in self.disks)

    @property
    def is_short_of_space(self) -> bool:
        return self.disk_low or self.disk_full


class WaitingNode(Struct, frozen=True, kw_only=True):
    """A node that waits for `sos member add`. Its fields are a subset of ``MemberStatus``."""

    name: str
    node: str = ""
    address: str = ""
    s3: str = ""
    reachable: bool = True
    voter: bool = False
    in_sync: bool = False
    version: str | None = None
    level: int | None = None


class LeaderTable(Struct, frozen=True, kw_only=True):
    """What the leader sends to its peers twice a second, so that all nodes show the same status.

    ``sos.cluster.peers.messages.CommitProgress`` reads a few fields of the same message.
    """

    members: list[MemberStatus] | None = None
    acknowledged_index: int | None = None
    waiting: list[WaitingNode] | None = None
    warnings: list[str] | None = None
    risk: list[int | None] | None = None  # The pair (blobs at risk, unreachable blobs).
    replication: ReplicationStatus | None = None
    coded_warnings: list[StatusWarning] = []  # The same as ``warnings``.


class DiskStatus(Struct, frozen=True, kw_only=True):
    """The data disk of the node that answered."""

    free_bytes: int = 0
    total_bytes: int = 0
    catalog_free_bytes: int = 0
    low: bool = False
    full: bool = False
    last_sync_ms: float = 0.0


class DigestStatus(Struct, frozen=True, kw_only=True):
    """The catalog's running digest, in hexadecimal, at a log index."""

    index: int = 0
    chain: str = ""


class TaskStatus(Struct, frozen=True, kw_only=True):
    """A running rollback or fork. The status can be public, so it names no key or prefix."""

    kind: str
    state: str
    bucket: str
    done: int
    total: int


class Pending(Struct, frozen=True):
    """Unfinished work, as `sos task list` shows it."""

    id: str
    kind: str
    bucket: str = ""
    state: str = "running"
    target: str = ""
    done: int | None = None  # In keys, if the work counts them.
    total: int | None = None


class HistoryStatus(Struct, frozen=True, kw_only=True):
    """What bucket snapshots and history windows keep."""

    snapshots: int = 0
    retained_bytes: int = 0
    is_partial: bool = False  # Too many buckets have history, so the totals are lower bounds.
    tasks: list[TaskStatus] = []


class BackupStatus(Struct, frozen=True, kw_only=True):
    """The last successful backup. ``age_s`` is measured by the node that answered."""

    finished_ms: int = 0
    age_s: int = 0
    index: int = 0
    size_bytes: int = 0
    is_dated_in_future: bool = False  # A clock was wrong, so the age is unknown.

    def describe_age(self) -> str:
        """Return the age in its largest whole unit, such as "3 hours ago"."""
        if self.is_dated_in_future:
            return "at a date in the future, so its age is unknown"
        if self.age_s >= 60:
            return f"{describe_duration(self.age_s, units_max=1)} ago"
        return "less than a minute ago"


class NodeTlsStatus(Struct, frozen=True, kw_only=True):
    """The state of TLS between nodes."""

    # "required", "optional" while plain connections are accepted, or "off" if a member opts out.
    state: str
    key_rotation: str | None = None  # The phase of a running rotation: "trust" or "use".
    waiting_for: list[str] = []  # The members that keep TLS from being required, or the rotation.
    outdated_key: list[str] = []  # The members that were started with a former cluster key.
    certificate_expires_ms: int | None = None  # The expiry of this node's --node-tls-cert.

    def describe(self) -> str:
        """Return the state as a sentence."""
        names = ", ".join(self.waiting_for)
        if self.key_rotation is not None:
            waits = f" and waits for {names}" if names else ""
            return f"node TLS is required; a rotation of the cluster key is running{waits}"
        if self.state == "off":
            return f"node TLS is off on {names} (--node-tls off), whose traffic is not encrypted"
        if self.state == "optional" and names:
            return f"node TLS is optional until these members run with it: {names}"
        if self.state == "required":
            return "node TLS is on: members accept only encrypted connections"
        return f"node TLS is {self.state}"


class MemberKeys(Struct, frozen=True, kw_only=True):
    """The ids of the master keys that a member is configured with, and that its catalog needs."""

    name: str
    keys: list[str] | None = None  # None if the member is not reachable.
    needs: list[str] = []


class MasterKeyStatus(Struct, frozen=True, kw_only=True):
    """The cluster's master keys, by id. See ``sos.catalog.schema.security.master_keys``."""

    current: str | None = None  # None until every member has the same key.
    previous: list[str] = []
    retired: list[str] = []
    removable: list[str] = []  # Retired keys that can be removed from the members that have them.
    is_rewrapping: bool = False
    rows_scanned: int = 0
    rows_rewrapped: int = 0
    # The root secret predates the master key, so the formation record has it unencrypted.
    is_root_secret_in_identity: bool = False
    members: list[MemberKeys] = []

    def describe(self) -> str:
        """Return the state in one line."""
        if self.current is None:
            found = "; ".join(
                f"{row.name} is not reachable"
                if row.keys is None
                else f"{row.name} has {', '.join(row.keys) or 'none'}"
                for row in self.members
            )
            return f"no master key is in use until every member has the same one: {found}"
        if not self.is_rewrapping:
            return f"master key {self.current} is in use"
        return (
            f"rewrapping with master key {self.current}: {self.rows_rewrapped:,} keys rewrapped, "
            f"{self.rows_scanned:,} rows scanned in this pass"
        )


class WebhookStatus(Struct, frozen=True, kw_only=True):
    """The delivery to one webhook, over all buckets that name it. It omits the URL."""

    name: str
    is_registered: bool = True  # False for a removed webhook that is in use or has lost events.
    buckets: int = 0
    lag_s: int = 0  # The age of the oldest event that delivery has not passed.
    last_error: str | None = None  # None again after a successful delivery.
    failing_since_ms: int | None = None
    gaps: int = 0  # How often events were dropped before their delivery.
    last_gap_ms: int | None = None
    last_gap_age_s: int | None = None
    skipped: int = 0  # The events of arn:minio: rules that the receiver rejected.
    last_skip_ms: int | None = None
    broker: str | None = None  # A value of ``Broker``, if the webhook is a queue.


class ClusterStatus(Struct, frozen=True, kw_only=True):
    """The status of a node that knows its cluster."""

    cluster_id: str
    node: str
    leader: str | None = None
    term: int = 0
    ready: bool = False
    is_member: bool = True
    members: list[MemberStatus] = []
    waiting_nodes: list[WaitingNode] = []
    # The names of nodes that left the member list although no operator removed them.
    may_come_back: list[str] = []
    commit_index: int = 0
    applied_index: int = 0
    blobs_at_risk: int | None = None
    unreachable_blobs: int | None = None
    # The names of the unreachable voters, if the reachable ones cannot form a quorum.
    quorum_impossible: list[str] | None = None
    # Members that run without their data: "empty" or "damaged", by name.
    without_data: dict[str, str] = {}
    version: str = ""
    level: int | None = None
    raisable_level: int | None = None  # Set while `sos cluster raise-level` would raise the level.
    # The running time until the level rises by itself. None while a member is not connected.
    level_rises_in_s: int | None = None
    disk: DiskStatus | None = None
    buckets: int = 0
    objects: int = 0
    object_bytes: int = 0
    blobs: int = 0
    gc_watermark: int = msgspec.field(default=0, name="sweep_floor")
    digest: DigestStatus | None = None
    damaged_blobs: int | None = None
    warnings: list[str] = []
    health: str = ""  # See ``sos.status.summary``.
    used_bytes: int | None = None  # The size of all objects and their old versions, counted once.
    usable_bytes: int | None = None  # How many more bytes of objects fit.
    last_backup: BackupStatus | None = None
    backups_running: int = 0
    lifecycle_paused: bool = False  # The pause of the whole cluster.
    lifecycle_paused_buckets: int = 0  # Without those whose pause is idle.
    master_key: MasterKeyStatus | None = None
    node_tls: NodeTlsStatus | None = None
    webhooks: list[WebhookStatus] = []
    mirrors: list[MirrorStatus] = []
    mirrored_by: list[RemoteMirror] = []
    raw_bytes: int | None = None  # The size of the reachable members' disks.
    raw_used_bytes: int | None = None
    replication: ReplicationStatus | None = None
    tolerance: FailureTolerance | None = None
    storage: StorageReport | None = None  # The report of the node that answered.
    survives_disk_loss: bool | None = None  # Whether any one disk can be lost without losing data.
    coded_warnings: list[StatusWarning] = []  # The same as ``warnings``.
    history: HistoryStatus = HistoryStatus()
    drives: list[DriveStatus] = []  # Empty unless this is a store on several drives.
    advice: str = ""  # What to do about the most urgent drive, or else the first warning.
    clock: ClockStatus | None = None  # None while the clocks agree with the trusted time.
    doubted_jumps: list[DoubtedJump] = []  # Those that the operator can confirm as downtime.
    # The cluster's pause stops no rule. See ``sos.catalog.rules.buckets.lifecycle.is_idle_pause``.
    is_lifecycle_pause_idle: bool = False
    is_history_paused: bool = False  # The cluster's pause holds a history window or a schedule.
    forecast: Forecast | None = None  # From the usage records of the node that answered.
    migration: MigrationStatus | None = None  # Set while the node waits for the migration.

    @property
    def replica_number(self) -> int | None:
        """The number of replicas of each blob, or None under full replication."""
        return None if self.replication is None else self.replication.number

    def describe_doubts(self) -> str:
        """Describe the newest jump of the clock that may be downtime, or return ""."""
        count = len(self.doubted_jumps)
        others = f" (the last of {count} jumps)" if count > 1 else ""
        return self.doubted_jumps[-1].describe() + others if count else ""

    def describe_level(self) -> str:
        """Say when the feature level will rise, or return "" if it cannot be raised."""
        if self.raisable_level is None:
            return ""
        if self.level_rises_in_s is None:
            when = "once all members are connected and have run this release for seven days"
        else:
            remaining = describe_duration(max(self.level_rises_in_s, 1), units_max=2)
            when = f"after another {remaining} of running time"
        return (
            f"the feature level is {self.level}, but can be raised to {self.raisable_level}. It "
            f"rises by itself {when}, which rules out a downgrade"
        )

    def describe_pauses(self) -> str:
        """Return a sentence that says what is paused where, or "" if nothing is held back."""
        if self.lifecycle_paused and not self.is_lifecycle_pause_idle:
            return "lifecycle rules are paused in the whole cluster"
        if self.is_history_paused:
            return "the expiry of history and scheduled snapshots is paused in the whole cluster"
        if count := self.lifecycle_paused_buckets:
            return f"lifecycle rules are paused in {count} bucket{'' if count == 1 else 's'}"
        return ""


class UnformedStatus(Struct, frozen=True, kw_only=True):
    """The status of a node that has no cluster yet, or whose data directory is damaged.

    The constant fields let a script read the same keys as in ``ClusterStatus``.
    """

    cluster_id: None = None
    node: str
    leader: str | None = None
    term: int = 0
    ready: bool = False
    members: list[MemberStatus] = []
    commit_index: int = 0
    applied_index: int = 0
    blobs_at_risk: int | None = None
    unreachable_blobs: int | None = None
    damaged_blobs: int | None = None
    quorum_impossible: list[str] | None = None
    version: str = ""
    waiting: list[str] = []  # What the node is waiting for.
    is_damaged: bool = False
    warnings: list[str] = []
    health: str = "unavailable"
    used_bytes: None = None
    usable_bytes: None = None
    coded_warnings: list[StatusWarning] = []  # The same as ``warnings``.
    drives: list[DriveStatus] = []
    advice: str = ""


def to_document(value: ClusterStatus | UnformedStatus | LeaderTable) -> dict[str, Any]:
    """Convert a status or a table to plain dictionaries and lists."""
    document: dict[str, Any] = msgspec.to_builtins(value)
    return document


def work_position(status: ClusterStatus | UnformedStatus) -> object:
    """Return a value that changes while a migration, transfer, comparison or repair advances."""
    if isinstance(status, UnformedStatus):
        return None
    if status.migration is not None:
        return status.applied_index
    moves = status.replication and status.replication.progress
    members = [
        (
            row.catalog_copy and (row.catalog_copy.bytes_done, row.catalog_copy.steps),
            row.comparison_steps,
            row.resync.bytes_done if row.resync else 0,
        )
        for row in status.members
    ]
    return members, moves.bytes_done if moves else 0


def parse_status(document: Mapping[str, Any]) -> ClusterStatus | UnformedStatus:
    """Decode the JSON of ``GET /status``. Raises: ValueError, if a field has the wrong type."""
    if document.get("cluster_id") is None:
        return msgspec.convert(document, UnformedStatus)
    return msgspec.convert(document, ClusterStatus)
