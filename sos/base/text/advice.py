"""Operator advice that the messages of several packages share. Pure."""

from typing import Final

# For a node that has lost its durable Raft state and does not rebuild automatically.
LOST_DIRECTORY_ADVICE: Final = (
    "the only member of a cluster has no peer to rebuild from: restore the missing files, or "
    "run `sos recover DIR --only NAME` to see what is left and continue with it"
)
REJOIN_ADVICE: Final = (
    "a member of a cluster rebuilds from its peers when it is started with its --seeds, or "
    f"after `sos rejoin DIR`; {LOST_DIRECTORY_ADVICE}"
)

# Shown before an operator gives up blobs of which no member has an intact replica.
OTHER_REPLICAS_ADVICE: Final = (
    "first mount any disk that `sos status` shows as missing or failed; "
    "a former member may still have them: start any node that went down while it was "
    "rebuilding; on a node that was removed or left out by `sos recover`, run "
    "`sos rejoin DIR`, start it, and run `sos member add`; "
    "`sos restore SRC --missing` restores them from a backup, also after --metadata-only"
)
OTHER_DRIVES_ADVICE: Final = (
    "first put back any drive that was taken out or replaced, because it may still have them; "
    "`sos restore SRC --missing` restores them from a backup"
)

# For a node that holds acknowledged writes which a majority has lost.
KEEP_ADVICE: Final = (
    "keep this directory, it may have the only copy of acknowledged writes. What to do: "
    "`sos help rolled-back-disks`"
)
