"""The damage note that triggers a rebuild, and the quarantine that keeps the old files.

    DIR/damaged         written before the process exits; the next start treats it as damage
    DIR/quarantine/<time>-<incarnation>/
        ...             the parts of the data directory that the old incarnation left
        why             the damage that was found
        only-copy       empty; written if ``why`` starts with ``ONLY_COPY``, or by
                        ``mark_only_copies``
        earlier         the names of the quarantine directories that already existed

``only-copy`` duplicates ``why`` because either file may become corrupt. ``earlier`` orders the
directories even if the clock is set back.

A node never uses quarantined data again. The newest two directories are kept for an operator to
inspect. See docs/internals/raft.md, "Quarantine".

A directory is never deleted if it contains blobs, is marked ``only-copy``, or was renamed by an
operator.
"""

import os
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from sos.base.errors import DAMAGE_NOTE_NAME
from sos.base.features import check_version
from sos.cluster.bootstrap.identity_file import Identity
from sos.host.storage.atomic_file import (
    decode_document,
    encode_document,
    read_file,
    remove_content,
    write_file,
)
from sos.host.storage.disk_interface import Disk

QUARANTINE_NAME: Final = "quarantine"
WHY_NAME: Final = "why"
KEPT: Final = 2
# These two texts are stored, so their wording is part of the format.
# A directory whose reason starts with this text is never deleted automatically.
ONLY_COPY: Final = "the only copy"
# A directory with this reason has nothing to inspect, and is deleted once the node is a member.
SUPERSEDED: Final = "the drive returned after another had replaced it"
_ONLY_COPY_NAME: Final = "only-copy"
_EARLIER_NAME: Final = "earlier"
_VERSION: Final = 1
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"


class DamageNote(Struct, frozen=True, kw_only=True):
    """A record that ``incarnation`` is damaged. A note about another incarnation is obsolete.

    ``until_epoch`` is set by `sos recover`: the damage is repaired once the identity has reached
    that epoch. It is 0 if no repair is in progress.
    """

    incarnation: str
    why: str
    until_epoch: int = 0

    def is_about(self, identity: Identity) -> bool:
        """Return whether the note still applies to the directory of ``identity``."""
        is_repaired = 0 < self.until_epoch <= identity.epoch
        return self.incarnation == identity.incarnation and not is_repaired


class QuarantineEntry(Struct, frozen=True, kw_only=True):
    """One quarantined directory. ``is_only_copy`` means that no other catalog has its writes."""

    path: str
    why: str
    is_only_copy: bool

    @property
    def is_superseded(self) -> bool:
        return self.why == SUPERSEDED


def _marks_only_copy(why: str) -> bool:
    return why.startswith(ONLY_COPY)


# --- The damage note ------------------------------------------------------------------------------
def leave_note(disk: Disk, path: str, note: DamageNote) -> None:
    """Write the note durably. Raises: OSError, FatalStop."""
    document = {"version": _VERSION, "incarnation": note.incarnation, "why": note.why}
    if note.until_epoch:
        document["until_epoch"] = note.until_epoch
    write_file(disk, path, DAMAGE_NOTE_NAME, encode_document(document))


def read_note(disk: Disk, path: str) -> DamageNote | None:
    """Return the note, or None if it is absent or corrupt. Raises: OSError, NewerFormat."""
    data = read_file(disk, os.path.join(path, DAMAGE_NOTE_NAME))
    document = None if data is None else decode_document(data)
    if document is None:
        return None
    check_version(f"{path}/{DAMAGE_NOTE_NAME}", document["version"], _VERSION)
    return DamageNote(
        incarnation=str(document["incarnation"]),
        why=str(document["why"]),
        until_epoch=int(document.get("until_epoch", 0)),
    )


def remove_note(disk: Disk, path: str) -> None:
    """Durably remove the note, if there is one. Raises: OSError, FatalStop."""
    if disk.exists(os.path.join(path, DAMAGE_NOTE_NAME)):
        disk.unlink(os.path.join(path, DAMAGE_NOTE_NAME))
        disk.fsync_directory(path)


# --- The quarantine -------------------------------------------------------------------------------
def move_to_quarantine(disk: Disk, path: str, *, name: str, part: str, why: str) -> None:
    """Move ``path/part`` into the quarantine directory ``name``, unless it is already there.

    Raises: OSError, FatalStop.
    """
    quarantine = os.path.join(path, QUARANTINE_NAME)
    directory = os.path.join(quarantine, name)
    for parent, child in ((path, quarantine), (quarantine, directory)):
        if not disk.exists(child):
            disk.mkdir(child)
        disk.fsync_directory(parent)
    if not disk.exists(os.path.join(directory, WHY_NAME)):
        if _marks_only_copy(why):
            write_file(disk, directory, _ONLY_COPY_NAME, b"")
        earlier = [os.fsencode(sibling) for sibling in disk.listing(quarantine) if sibling != name]
        if earlier:
            write_file(disk, directory, _EARLIER_NAME, b"\n".join(earlier))
        write_file(disk, directory, WHY_NAME, f"{why}\n".encode())
    target = os.path.join(directory, part)
    if disk.exists(target):
        # An interrupted renewal already moved the part. ``path/part`` is its unfinished
        # replacement.
        return
    disk.rename(os.path.join(path, part), target)
    disk.fsync_directory(directory)
    disk.fsync_directory(path)


def list_entries(disk: Disk, path: str) -> tuple[QuarantineEntry, ...]:
    """Return the quarantined directories, sorted by name. Raises: OSError."""
    quarantine = os.path.join(path, QUARANTINE_NAME)
    try:  # ``exists`` is not used here, because it also returns False if access is denied.
        names = disk.listing(quarantine)
    except FileNotFoundError:
        if disk.exists(quarantine):  # A dangling link, perhaps to a disk that is not mounted.
            raise
        return ()
    found = []
    for name in names:
        directory = os.path.join(quarantine, name)
        written = read_file(disk, os.path.join(directory, WHY_NAME)) or b""
        why = written.decode(errors="replace").strip()
        is_marked = disk.exists(os.path.join(directory, _ONLY_COPY_NAME))
        is_only_copy = is_marked or _marks_only_copy(why)
        found.append(QuarantineEntry(path=directory, why=why, is_only_copy=is_only_copy))
    return tuple(found)


def has_only_copy(disk: Disk, path: str) -> bool:
    """Return whether a quarantined catalog has writes that no other has. Raises: OSError."""
    return any(quarantined.is_only_copy for quarantined in list_entries(disk, path))


def mark_only_copies(disk: Disk, path: str) -> None:
    """Protect every quarantined directory from deletion, because no peer will rebuild this node.

    Any of them may hold writes that no other catalog has. Raises: OSError, FatalStop.
    """
    # With a dangling link, garbage collection does not run anyway.
    with suppress(FileNotFoundError):
        for quarantined in list_entries(disk, path):
            if disk.is_directory(quarantined.path):
                write_file(disk, quarantined.path, _ONLY_COPY_NAME, b"")


def quarantine_name(wall_ms: int, incarnation: str) -> str:
    """Return the quarantine directory name for ``incarnation``, which is "" if unknown."""
    moment = datetime.fromtimestamp(wall_ms / 1000, UTC).strftime(_TIME_FORMAT)
    return f"{moment}-{incarnation or 'unknown'}"


def made_ms(quarantined: QuarantineEntry) -> int | None:
    """Return the creation time in the directory's name, or None if an operator renamed it."""
    moment = os.path.basename(quarantined.path).partition("-")[0]
    try:
        made = datetime.strptime(moment, _TIME_FORMAT).replace(tzinfo=UTC)
    except ValueError:
        return None
    return int(made.timestamp() * 1000)


def made_by(quarantined: QuarantineEntry) -> str:
    """Return the incarnation in the directory's name."""
    return os.path.basename(quarantined.path).partition("-")[2]


def drop_oldest(disk: Disk, path: str) -> None:
    """Delete the deletable directories that are superseded or not among the newest two.

    Call this only when the node is a member again, which means that it was rebuilt.
    Raises: OSError.
    """
    deletable = [
        quarantined for quarantined in list_entries(disk, path) if _is_deletable(disk, quarantined)
    ]
    # For each directory, the number of deletable directories that were created after it.
    later_counts = Counter(
        name for quarantined in deletable for name in _earlier(disk, quarantined)
    )
    for quarantined in deletable:
        if quarantined.is_superseded or later_counts[os.path.basename(quarantined.path)] >= KEPT:
            remove_content(disk, quarantined.path)
            disk.rmdir(quarantined.path)


def _is_deletable(disk: Disk, quarantined: QuarantineEntry) -> bool:
    """Return whether the directory may be deleted automatically.

    A directory is kept if it is an only copy, if an operator renamed it, or if it contains blobs,
    which may be the last replicas even after a rebuild.
    """
    if quarantined.is_only_copy or made_ms(quarantined) is None:
        return False
    return "blobs" not in disk.listing(quarantined.path)


def _earlier(disk: Disk, quarantined: QuarantineEntry) -> list[str]:
    """Return the names of the directories that existed before. Old releases recorded none."""
    content = read_file(disk, os.path.join(quarantined.path, _EARLIER_NAME)) or b""
    return os.fsdecode(content).splitlines()
