"""The roles that a member can have. See docs/internals/raft.md, "Roles". Pure."""

from enum import Enum


class Role(Enum):
    """A member's part in Raft. The values are stored, and appear in the status JSON.

    Every member has the whole catalog, serves S3 and stores blobs, whatever its role.
    """

    VOTER = "voter"
    STORAGE = "storage"  # Counts toward no Raft quorum, and never leads.
    # A storage node that votes after `sos recover`, until the leader demotes it again.
    TEMPORARY_VOTER = "temporary-voter"

    @property
    def permanent(self) -> Role:
        """The role that the member has once a recovery is complete."""
        return Role.STORAGE if self is Role.TEMPORARY_VOTER else self
