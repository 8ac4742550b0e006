"""The runbooks that the findings of `sos doctor` refer to."""

from __future__ import annotations

from enum import Enum
from typing import Final

_PAGE: Final = "docs/operating/runbooks.md"


class Runbook(Enum):
    """A section of the runbook page. The value is the anchor of its heading."""

    NODE_DOWN = "node-is-down"
    MEMBER_UNREACHABLE = "member-is-unreachable"
    NO_LEADER = "no-leader"
    NOT_FORMED = "cluster-is-not-formed"
    NOT_READY = "node-is-not-ready"
    WRITES_STALL = "writes-stall"
    NOT_A_MEMBER = "node-is-not-a-member"
    REMOVED = "node-was-removed"
    NOT_IN_SYNC = "member-is-not-in-sync"
    LEAVING = "member-is-leaving"
    TOO_FEW_MEMBERS = "too-few-members"
    DISK_FILLING = "disk-is-filling-up"
    DISK_LOW = "disk-is-low"
    DISK_FULL = "disk-is-full"
    DISK_SLOW = "disk-is-slow"
    MEMORY_BUDGET = "memory-budget-is-too-large"
    CATALOG_TOO_LARGE = "catalog-has-outgrown-memory"
    DISK_ROLLED_BACK = "disk-was-rolled-back"
    BLOB_DISK_FAILED = "blob-disk-has-failed"
    DRIVE_FAILED = "drive-has-failed"
    DRIVE_NEEDED = "drive-is-needed"
    DRIVE_NOT_READY = "drive-is-not-ready"
    IMBALANCE = "members-are-out-of-balance"
    UNDER_REPLICATED = "blobs-are-under-replicated"
    REPAIR_STALLED = "repair-is-stalled"
    ENCODING_STALLED = "encoding-is-stalled"
    TOO_FEW_REPLICAS = "blobs-have-one-replica"
    NO_REDUNDANCY = "disk-loss-would-lose-data"
    ZONES = "zone-failure-is-not-survived"
    DAMAGED_DIRECTORY = "data-directory-is-damaged"
    QUARANTINE = "data-is-in-quarantine"
    DAMAGED_BLOBS = "blobs-are-damaged"
    UNREACHABLE_BLOBS = "blobs-are-unreachable"
    ROOT_KEY_REVOKED = "root-key-is-revoked"
    MASTER_KEY = "master-key-needs-attention"
    MEMBERS_DIFFER = "versions-or-settings-differ"
    UPGRADE_UNFINISHED = "upgrade-is-unfinished"
    CHECKS_PENDING = "checks-are-pending"
    BACKUP_TOO_OLD = "backup-is-too-old"
    CLOCK_JUMPED = "clock-has-jumped"
    LIFECYCLE_PAUSED = "lifecycle-rules-are-paused"
    MIRROR_BEHIND = "mirror-is-behind"
    MIRROR_FAILS = "mirror-has-stopped"
    MIRROR_SILENT = "remote-mirror-is-not-following"
    MIRROR_SKIPS = "bucket-is-not-mirrored"
    MIRROR_OPEN = "mirror-is-more-open"
    MIRROR_PROMOTION = "promotion-would-change-protection"
    MIRROR_SECRET = "source-secret-is-stored-in-clear"  # noqa: S105 - not a password
    MISTYPED_DENY = "deny-can-never-match"
    WIDE_TRUST = "trust-policy-is-too-wide"
    PROTECTION_UNCHECKED = "protection-was-not-checked"
    WEBHOOK_BEHIND = "webhook-is-behind"
    WEBHOOK_GAP = "webhook-missed-events"
    NODE_TLS = "node-tls-is-not-required"
    KEY_ROTATION = "key-rotation-is-unfinished"
    OTHER_WARNINGS = "other-warnings"

    @property
    def location(self) -> str:
        """The path of the page in the source tree, with the anchor."""
        return f"{_PAGE}#{self.value}"
