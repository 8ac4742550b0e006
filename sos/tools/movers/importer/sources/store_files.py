"""Recognizes the files that SOS keeps for itself in a folder tree.

They hold the root keys and every bucket's data, so an import must not turn them into objects. A
name counts only inside a data directory, which can also hold the user's folders.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from sos.blob.disks.record import MARKER_NAME
from sos.blob.store.layout import FAN_OUT
from sos.cluster.bootstrap.identity import IDENTITY_NAME, MARK_NAME, OWN_FOLDERS, PARTS
from sos.config import root_keys_file
from sos.config.drive_paths import CONVERSION_NAME, RECORD_NAME, STORE_NAME

# See "The data directory" in docs/internals/formats.md.
_NAMES: Final = frozenset(
    {
        *(*OWN_FOLDERS, CONVERSION_NAME, IDENTITY_NAME, RECORD_NAME, "lock", "peers", "node-tls"),
        *("root-keys", "root-keys.pending", "addresses", "console-uploads", "damaged", "region"),
        *("only-member", "restoring", "disks", "disk-owner", "link.sock", "folder_buckets"),
        *("use-this-drive", "time", "usage_records", "minio-settings", "release_time"),
    }
)
_PREFIXES: Final = ("rotate-root.", "disk-failed-")
# A data directory has all files of at least one of these groups.
_SIGNS: Final = (
    *((f"{part}/{MARK_NAME}",) for part in PARTS),
    (IDENTITY_NAME, root_keys_file.FILE_NAME),
    (IDENTITY_NAME, RECORD_NAME),
)


def belongs_to_store(folder: Path, name: str, *, is_folder: bool) -> bool:
    """Whether an entry of ``folder`` is a store's own, with everything below it."""
    if _is_own_name(name) and _is_data_directory(folder):
        return True
    return is_folder and _holds_only_store(folder / name)


def _holds_only_store(folder: Path) -> bool:
    if os.path.isfile(folder / MARKER_NAME) and os.path.isdir(folder / FAN_OUT[-1]):  # A blob disk.
        return True
    if _is_data_directory(folder):
        with suppress(OSError):  # The import reports a folder that it cannot list.
            names = set(os.listdir(folder)) - {"lost+found"}
            return folder.name == STORE_NAME or all(map(_is_own_name, names))
    return False


def _is_own_name(name: str) -> bool:
    return name.removesuffix(".tmp") in _NAMES or name.startswith(_PREFIXES)


def _is_data_directory(folder: Path) -> bool:
    return any(all(os.path.isfile(folder / name) for name in names) for names in _SIGNS)
