"""Decides which data directory may use a blob disk. These functions block.

Two directories with one disk would garbage-collect each other's blobs. Each directory therefore has
a random token in ``DIR/disk-owner``, and a disk's marker holds the token of its owner. A copied
directory gets a new token. The token has a file of its own because earlier releases drop unknown
fields when they rewrite the record of disks.
"""

import os
from contextlib import closing
from copy import replace
from enum import Enum, auto
from typing import Final

import msgspec
from msgspec import Struct

from sos.base.errors import Corruption, StartRefused
from sos.base.timing.clock import IdSource
from sos.blob.disks.record import DiskRecord, Marker, read_record
from sos.cluster.bootstrap.identity import read_identity
from sos.host.storage.atomic_file import decode_document, encode_document, write_file
from sos.host.storage.disk_interface import Disk, FileIdentity

OWNER_NAME: Final = "disk-owner"
_TOKEN_BYTES: Final = 16


class Ownership(Enum):
    """The relation of a data directory to a disk in its record."""

    OWNED = auto()
    UNOWNED = auto()  # The disk is new, or an earlier release has marked it.
    CLAIMABLE = auto()  # The directory takes the disk over if an operator names the disk.
    TAKEN = auto()  # Another directory has taken the disk over from this one.


class Owner(Struct, frozen=True, kw_only=True):
    """A data directory as the owner of disks."""

    token: str
    incarnation: str
    # The ids of the disks that the directory has not used since it was copied or rebuilt.
    claimable: frozenset[str] = frozenset()

    def ownership_of(self, marker: Marker) -> Ownership:
        if marker.owner == self.token:
            return Ownership.OWNED
        if marker.disk_id in self.claimable:
            return Ownership.CLAIMABLE
        return Ownership.TAKEN if marker.owner else Ownership.UNOWNED


def new_owner(copied: DiskRecord | None, *, incarnation: str, ids: IdSource) -> Owner:
    """Return an owner without disks. ``copied`` is the record that came with a copied directory."""
    token = ids.random_bytes(_TOKEN_BYTES).hex()
    return Owner(token=token, incarnation=incarnation, claimable=disk_ids(copied))


def load_owner(
    disk: Disk, data: str, record: DiskRecord | None, *, incarnation: str, ids: IdSource
) -> Owner:
    """Return the owner for this start, which the caller must store. Raises: OSError.

    A damaged file counts as a copy.
    """
    try:
        with closing(disk.open(os.path.join(data, OWNER_NAME))) as file:
            document = decode_document(file.pread(file.size(), 0))
            own = file.identity()
    except FileNotFoundError:
        return new_owner(None, incarnation=incarnation, ids=ids)
    if document is None or not msgspec.convert(document["file"], FileIdentity).matches(own):
        return new_owner(record, incarnation=incarnation, ids=ids)
    owner = msgspec.convert(document, Owner)
    # A rebuilt node gets a current catalog from its peers, so it may claim its disks again, even
    # those that another directory has taken over.
    if owner.incarnation != incarnation:
        return replace(owner, incarnation=incarnation, claimable=disk_ids(record))
    return owner


def write_owner(disk: Disk, data: str, owner: Owner) -> None:
    """Store ``owner`` with the file's identity, to detect copies. Raises: OSError, FatalStop."""

    def encode(own: FileIdentity) -> bytes:
        return encode_document({**msgspec.to_builtins(owner), "file": msgspec.to_builtins(own)})

    write_file(disk, data, OWNER_NAME, encode)


def disown_if_copied(disk: Disk, data: str, *, ids: IdSource) -> list[str]:
    """Give a copied directory a new token, and return the paths of the disks that it lists.

    Call this before the copy is accepted. A copy from an earlier release has no token, so only its
    identity file shows that it is a copy. Raises: StartRefused, FatalStop.
    """
    try:
        found = read_identity(disk, data)
        record = read_record(data)
        if found is None or not found.is_copy or record is None:
            return []
        write_owner(disk, data, new_owner(record, incarnation=found.identity.incarnation, ids=ids))
    except StartRefused, Corruption:
        return []  # The caller or the next start reports the damaged file.
    except OSError as error:
        raise StartRefused(f"data directory {data} cannot be used: {error.strerror}") from error
    return [known.path for known in record.disks if known.use.is_read]


def disk_ids(record: DiskRecord | None) -> frozenset[str]:
    return frozenset(disk.disk_id for disk in record.disks) if record else frozenset()
