"""What a node puts aside when it comes back as a wiped member, and the note that makes it do so.

    DIR/damaged                              left before the process ends: the next start takes it as damage
    DIR/quarantine/<time>-<incarnation>/     the parts that the old incarnation left, and in ``why`` what was found
                                             and ``only-copy``, empty, if ``why`` begins so: either may rot;
                                             in ``earlier`` the names of those that were there: a clock may be set back

Nothing in quarantine is ever read again by a node; the newest two are kept for a person to look at.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from sos.base.errors import DAMAGE_NOTE_NAME
from sos.base.features import check_version
from sos.cluster.bootstrap.identity_file import Identity
from sos.host.atomic_file import (
    decode_document,
    encode_document,
    read_file,
    remove_content,
    write_file,
)
from sos.host.disk import Disk

QUARANTINE_NAME: Final = "quarantine"
WHY_NAME: Final = "why"
KEPT: Final = 2
ONLY_COPY: Final = "the only copy"  # begins the reason of what a node never deletes
_ONLY_COPY_NAME: Final = "only-copy"
_EARLIER_NAME: Final = "earlier"
KEPT_WORDS: Final = "has what this node had before"  # in what status warns of
_VERSION: Final = 1
_MOMENT: Final = "%Y%m%dT%H%M%SZ"


@dataclass(frozen=True, slots=True, kw_only=True)
class Note:
    """Damage of ``incarnation``; a note about another one was acted upon before.

    ``until_epoch``: `sos recover` has mended the damage once the identity is in this epoch; 0: nobody is mending it.
    """

    incarnation: str
    why: str
    until_epoch: int = 0

    def is_about(self, identity: Identity) -> bool:
        """Whether the directory of ``identity`` has this damage still."""
        is_mended = 0 < self.until_epoch <= identity.epoch
        return self.incarnation == identity.incarnation and not is_mended


@dataclass(frozen=True, slots=True, kw_only=True)
class PutAside:
    """One directory in quarantine. ``is_only_copy``: it has writes that no other catalog has."""

    path: str
    why: str
    is_only_copy: bool


# --- the note -------------------------------------------------------------------------------------
def leave_note(disk: Disk, path: str, note: Note) -> None:
    """Durable when it returns. Raises: OSError, FatalStop."""
    document = {"version": _VERSION, "incarnation": note.incarnation, "why": note.why}
    if note.until_epoch:
        document["until_epoch"] = note.until_epoch
    write_file(disk, path, DAMAGE_NOTE_NAME, encode_document(document))


def read_note(disk: Disk, path: str) -> Note | None:
    """The note, None if there is none or it fails its checks. Raises: OSError, MadeByNewer."""
    data = read_file(disk, os.path.join(path, DAMAGE_NOTE_NAME))
    document = None if data is None else decode_document(data)
    if document is None:
        return None
    check_version(f"{path}/{DAMAGE_NOTE_NAME}", document["version"], _VERSION)
    return Note(
        incarnation=str(document["incarnation"]),
        why=str(document["why"]),
        until_epoch=int(document.get("until_epoch", 0)),
    )


def remove_note(disk: Disk, path: str) -> None:
    """Raises: OSError, FatalStop."""
    if disk.exists(os.path.join(path, DAMAGE_NOTE_NAME)):
        disk.unlink(os.path.join(path, DAMAGE_NOTE_NAME))
        disk.fsync_directory(path)


# --- quarantine -----------------------------------------------------------------------------------
def put_aside(disk: Disk, path: str, *, name: str, part: str, why: str) -> None:
    """Move ``path/part`` into the quarantine ``name``, if it is not there yet. Raises: OSError, FatalStop."""
    quarantine = os.path.join(path, QUARANTINE_NAME)
    directory = os.path.join(quarantine, name)
    for parent, child in ((path, quarantine), (quarantine, directory)):
        if not disk.exists(child):
            disk.mkdir(child)
        disk.fsync_directory(parent)
    if not disk.exists(os.path.join(directory, WHY_NAME)):
        if why.startswith(ONLY_COPY):
            write_file(disk, directory, _ONLY_COPY_NAME, b"")
        if earlier := [os.fsencode(one) for one in disk.listing(quarantine) if one != name]:
            write_file(disk, directory, _EARLIER_NAME, b"\n".join(earlier))
        write_file(disk, directory, WHY_NAME, f"{why}\n".encode())
    target = os.path.join(directory, part)
    if disk.exists(target):
        return  # a renewal that was cut short: what stands in its place is the new one, not ready yet
    disk.rename(os.path.join(path, part), target)
    disk.fsync_directory(directory)
    disk.fsync_directory(path)


def list_aside(disk: Disk, path: str) -> tuple[PutAside, ...]:
    """What lies in quarantine, by name. Raises: OSError."""
    quarantine = os.path.join(path, QUARANTINE_NAME)
    try:  # not ``exists``: that says no, too, of an inode that has rotted
        names = disk.listing(quarantine)
    except FileNotFoundError:
        if disk.exists(quarantine):  # a link, perhaps to a disk that is not mounted
            raise
        return ()
    found = []
    for name in names:
        directory = os.path.join(quarantine, name)
        written = read_file(disk, os.path.join(directory, WHY_NAME)) or b""
        why = written.decode(errors="replace").strip()
        is_marked = disk.exists(os.path.join(directory, _ONLY_COPY_NAME))
        is_only_copy = is_marked or why.startswith(ONLY_COPY)
        found.append(PutAside(path=directory, why=why, is_only_copy=is_only_copy))
    return tuple(found)


def has_only_copy(disk: Disk, path: str) -> bool:
    """Whether a catalog in quarantine names what no other does. Raises: OSError."""
    return any(aside.is_only_copy for aside in list_aside(disk, path))


def mark_only_copies(disk: Disk, path: str) -> None:
    """Nobody will heal this node: all that it put aside may have what no other catalog has. Raises: OSError, FatalStop."""
    with suppress(FileNotFoundError):  # a link that leads nowhere: nothing is swept then
        for aside in list_aside(disk, path):
            if disk.is_directory(aside.path):
                write_file(disk, aside.path, _ONLY_COPY_NAME, b"")


def quarantine_name(wall_ms: int, incarnation: str) -> str:
    """The name of what ``incarnation`` ("": nobody can tell) leaves at this moment."""
    moment = datetime.fromtimestamp(wall_ms / 1000, UTC).strftime(_MOMENT)
    return f"{moment}-{incarnation or 'unknown'}"


def made_ms(aside: PutAside) -> int | None:
    """When it was put aside, by its name; None if a person renamed it."""
    moment = os.path.basename(aside.path).partition("-")[0]
    try:
        made = datetime.strptime(moment, _MOMENT).replace(tzinfo=UTC)
    except ValueError:
        return None
    return int(made.timestamp() * 1000)


def made_by(aside: PutAside) -> str:
    """The incarnation whose it was, by its name."""
    return os.path.basename(aside.path).partition("-")[2]


def drop_oldest(disk: Disk, path: str) -> None:
    """Keep the newest two, for a node that is a member again: what lies there longer was healed. Raises: OSError."""
    asides = [one for one in list_aside(disk, path) if _may_go(disk, one)]
    later = Counter(name for one in asides for name in _earlier(disk, one))
    for aside in asides:
        if later[os.path.basename(aside.path)] >= KEPT:
            remove_content(disk, aside.path)
            disk.rmdir(aside.path)


def _may_go(disk: Disk, aside: PutAside) -> bool:
    """Not with blobs, which may be the last copies although the node was healed; nor what a person renamed."""
    if aside.is_only_copy or made_ms(aside) is None:
        return False
    return "blobs" not in disk.listing(aside.path)


def _earlier(disk: Disk, aside: PutAside) -> list[str]:
    """The names that were in quarantine when it was made; none if the release before made it."""
    return os.fsdecode(read_file(disk, os.path.join(aside.path, _EARLIER_NAME)) or b"").splitlines()
