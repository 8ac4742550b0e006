"""A gateway's report that it refuses uploads, which its core passes to the leader. Pure."""

from msgspec import Struct


class RefusedUploads(Struct, frozen=True, kw_only=True):
    """Uploads have failed for ``duration_s``, and none has succeeded meanwhile."""

    duration_s: int = 0
    reason: str = ""  # The message of the last error, as a client gets it.
    only_blobs: bool = False  # Inline bodies succeed, or none was sent.
    lacks_space: bool = False  # The last error blames full or missing disks.
    gateway: int | None = None  # The gateway's number, if the node has several.
    is_nearly_full: bool = False  # Only the upload in ``reason`` failed, and smaller ones may fit.
