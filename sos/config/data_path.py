"""Checks of ``--data`` that run before a node writes anything."""

import os
import re
import stat
from collections.abc import Sequence
from typing import Final

from sos.config.blob_dirs import unusable_name
from sos.config.drive_paths import store_of
from sos.host.filesystem.lookup import visible_mode
from sos.host.storage.io_errors import refusing_unreadable
from sos.host.storage.volumes import existing_parent, missing_mount, volume_of

ONE_DIRECTORY: Final = (
    "a node has one data directory; for several drives, run `sos serve DIR1 DIR2 DIR3`, or in a "
    "cluster give a --blob-dir for each"
)
_ALMOST_A_RANGE: Final = re.compile(
    r"""\u2026 | \.\.\. | \d\.\.\d | \*          # an ellipsis, or a pattern that matched nothing
    | [{\[]\ *\w{1,3}[^\w/]+\w{1,3}\ *[}\]]  # another separator, or other brackets
    | \{[^}]*$ | ^[^{]*\}                    # a range that a space has split
    """,
    re.VERBOSE,
)
_MISTAKES: Final = (
    (re.compile(r",|\s[/~]|\{\w+\.\.\.?\w+\}"), f"looks like a list, but {ONE_DIRECTORY}"),
    (re.compile(r"^https?:/"), "looks like a URL; give a local directory, and peers in --seeds"),
    (re.compile(r"\$[{(A-Za-z_]"), "contains a variable that nothing expanded; give the full path"),
    (re.compile(r"^[\"'\u201c\u2018]"), "includes its quotation marks; remove them"),
    (_ALMOST_A_RANGE, "looks like a range, but is none; write it as in `sos serve 'd{1...4}'`"),
    (re.compile(r"(?:^|\s)#"), "looks like a comment; put the comment on a line of its own"),
)
_NETWORK_FILE_SYSTEMS: Final = frozenset(
    {
        *("nfs", "nfs4", "cifs", "smb3", "9p", "afs", "ceph", "lustre", "beegfs", "gpfs"),
        *("fuse.glusterfs", "fuse.ceph-fuse", "fuse.sshfs", "fuse.s3fs", "fuse.rclone"),
        *("fuse.gcsfuse", "fuse.juicefs"),
    }
)


def check_data_path(
    path: str, given: Sequence[str], blob_dirs: Sequence[str] = ()
) -> tuple[list[str], list[str]]:
    """The problems and the warnings for the data directory at the absolute ``path``.

    ``given`` has every value of ``--data``. A directory that already belongs to a node gets
    warnings only, because that node must keep starting, unless the system cannot reach its files.
    Raises: StartRefused if its disk fails.
    """
    if problem := unusable_name(path):
        return [f"--data {path!r} {problem}"], []
    findings = []
    if len(set(given)) > 1:
        findings.append(f"--data is given {len(given)} times, but {ONE_DIRECTORY}")
    with refusing_unreadable(path):
        store = store_of(path)
        is_minio = stat.S_ISDIR(visible_mode(os.path.join(path, ".minio.sys")))
        is_new = not stat.S_ISREG(visible_mode(os.path.join(path, "identity")))
    if store != path:
        findings.append(
            f"--data {path!r} is a converted volume: use `sos minio server`, or give {store!r}"
        )
    elif is_minio:
        findings.append(
            f"--data {path!r} holds a MinIO store (.minio.sys). `sos minio server` converts it if "
            "its format.json is readable and SOS has no store there yet; "
            "or give SOS a directory of its own, and copy the data "
            "with `sos import`. MinIO's files are unchanged"
        )
    if problem := missing_mount(path):
        findings.append(f"--data {path!r} {problem}: mount it")
    findings += _mistyped("--data", path)
    if is_new:
        for directory in blob_dirs:
            findings += _mistyped("--blob-dir", directory)
    warnings = []
    if (kind := _file_system_type(path)) in _NETWORK_FILE_SYSTEMS:
        warnings.append(
            f"--data {path!r} is on a network file system ({kind}), where the catalog's locks "
            "and memory map are not safe; use a local disk or a block volume"
        )
    if not is_new:
        return [], [f"{text}; this node keeps using {path!r}" for text in findings] + warnings
    return findings, warnings


def _mistyped(flag: str, path: str) -> list[str]:
    """Describe the first mistake in the part of ``path`` that does not exist yet."""
    new_part = path[len(existing_parent(path)) :].replace(os.sep, "/").lstrip("/")
    for pattern, cause in _MISTAKES:
        if pattern.search(new_part):
            return [f"{flag} {path!r} {cause} (if the name is right, create the directory first)"]
    return []


def _file_system_type(path: str) -> str:
    try:
        return volume_of(path).kind
    except OSError:
        return ""
