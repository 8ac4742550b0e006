"""The identity of a data directory: name, incarnation, cluster and boot number.

Raft counts votes by ``name@incarnation``. An incarnation that restarted without its votes and log
could help elect two leaders. ``create`` and ``renew`` therefore make a new incarnation durable
before they move any old data. The three parts of the directory, ``journal/``, ``catalog/`` and
``blobs/``, each have a mark file that names their incarnation. See docs/internals/raft.md.
"""

import os
import re
import threading
from copy import replace
from operator import ne
from shlex import quote
from typing import Final

from msgspec import Struct

from sos.base import failpoints
from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, EXIT_REMOVED, DiskFull, FatalStop, StartRefused
from sos.base.text.advice import KEEP_ADVICE, REJOIN_ADVICE
from sos.base.timing.clock import IdSource
from sos.blob.disks.record import RECORD_NAME
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity_file import (
    Empty,
    Formation,
    Formed,
    Identity,
    Prepared,
    PreviousIncarnation,
    encode_identity,
    parse_identity,
)
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.config.drive_paths import INSIDE_RESTORE
from sos.host.storage.atomic_file import read_file, remove_content, write_file
from sos.host.storage.disk_interface import Disk, FileIdentity, Lock
from sos.host.storage.io_errors import misplaced_path_refusal, start_refusal
from sos.raft.transport.boot_numbers import PeerBoots, reset_boot_numbers

__all__ = [
    "IDENTITY_NAME",
    "LOCK_NAME",
    "MARK_NAME",
    "PARTS",
    "RESTORING_NAME",
    "DataDirectory",
    "Empty",
    "Formation",
    "Formed",
    "FoundIdentity",
    "Identity",
    "Prepared",
    "PreviousIncarnation",
    "any_mark",
    "damaged_message",
    "knows_more_message",
    "left_behind_message",
    "lock_directory",
    "lock_stopped",
    "read_identity",
    "unfinished_restore_message",
]

IDENTITY_NAME: Final = "identity"
LOCK_NAME: Final = "lock"
MARK_NAME: Final = "incarnation"
RESTORING_NAME: Final = "restoring"  # This file exists until `sos restore` has finished.
PARTS: Final = ("journal", "catalog", "blobs")
# Every folder that a node creates in its data directory.
OWN_FOLDERS: Final = (*PARTS, "quarantine", "tls")
INCARNATION_BYTES: Final = 8
NAME_PATTERN: Final = re.compile(r"[a-z0-9-]{1,32}")
_MARK: Final = re.compile(rb"[0-9a-f]{16}\n")


class _PendingSuccessor(Struct, frozen=True, kw_only=True):
    """The state of a successor that is not durable yet. ``old`` is None if it is unreadable."""

    old: Identity | None
    returned: PreviousIncarnation


class DataDirectory:
    """The only writer of a data directory's identity. Every write is durable on return."""

    def __init__(self, disk: Disk, path: str, identity: Identity) -> None:
        self._disk = disk
        self._path = path
        self._identity = identity
        self._pending: _PendingSuccessor | None = None
        self._writing = threading.RLock()

    @classmethod
    def load(cls, disk: Disk, path: str, *, name: str) -> DataDirectory | None:
        """Load the directory's identity, or return None if it has none yet.

        Raises: StartRefused for a different name, a corrupt identity, a copied directory or one
        that a `sos recover` left out; FatalStop.
        """
        directory = cls.read(disk, path, name=name)
        if directory is not None:
            directory.finish_creation()
        return directory

    @classmethod
    def read(cls, disk: Disk, path: str, *, name: str) -> DataDirectory | None:
        """Like ``load``, but without completing an interrupted first start. This writes nothing."""
        found = read_identity(disk, path)
        if found is None:
            _refuse_unrelated_files(disk, path)
            return None
        if found.is_copy:
            raise StartRefused(
                f"{path} is a copy of another data directory, or was moved by a tool that copies, "
                "or its file system has changed the inode numbers. "
                "If no node ever ran on a newer state of it, run "
                f"`sos rejoin {quote(path)} --moved`. Otherwise start the original, or run "
                f"`sos rejoin {quote(path)}` to rebuild this node as an empty member"
            )
        identity = found.identity
        if identity.name != name:
            raise StartRefused(
                f"{path} belongs to node {identity.name!r}, not to {name!r}: "
                f"use --name {identity.name}, or another --data"
            )
        if identity.left_behind:
            raise StartRefused(left_behind_message(path), exit_code=EXIT_REMOVED)
        if identity.knows_more:
            raise StartRefused(knows_more_message(path), exit_code=EXIT_REMOVED)
        return cls(disk, path, identity)

    @classmethod
    def create(cls, disk: Disk, path: str, *, name: str, ids: IdSource) -> DataDirectory:
        """Create a new identity in the existing directory ``path``.

        Raises: StartRefused (bad name, no space, a part is not empty), FatalStop.
        """
        check_name(name)
        identity = Identity(
            name=name,
            incarnation=ids.random_bytes(INCARNATION_BYTES).hex(),
            boot=0,
            epoch=0,
            formation=Empty(),
        )
        directory = cls(disk, path, identity)
        directory._write(identity)
        directory._complete_parts()
        return directory

    @classmethod
    def renew(
        cls, disk: Disk, path: str, *, name: str, ids: IdSource, wall_ms: int, why: str
    ) -> DataDirectory:
        """Turn the node into a wiped member: write a new incarnation and quarantine the old parts.

        The blobs are kept. Their checksums detect corruption, and they do not count as replicas
        until the new incarnation reports them. Raises: StartRefused (no space), FatalStop.
        """
        directory = cls.successor(disk, path, name=name, ids=ids, why=why)
        directory.replace_damaged(wall_ms=wall_ms)
        return directory

    @classmethod
    def successor(
        cls, disk: Disk, path: str, *, name: str, ids: IdSource, why: str
    ) -> DataDirectory:
        """Create the new incarnation of ``renew``. Only ``replace_damaged`` writes it to disk.

        Raises: FatalStop.
        """
        try:
            found = read_identity(disk, path)
            old = None if found is None else found.identity
        except StartRefused:
            old = None
        returned = PreviousIncarnation(
            incarnation=old.incarnation if old is not None else any_mark(disk, path),
            was_formed=old is None or _was_formed(old.formation),
            quarantine="",
            why=why,
        )
        identity = Identity(
            name=name,
            incarnation=ids.random_bytes(INCARNATION_BYTES).hex(),
            boot=0,
            epoch=0,
            formation=Empty(returned=returned),
        )
        directory = cls(disk, path, identity)
        directory._pending = _PendingSuccessor(old=old, returned=returned)
        return directory

    @property
    def is_new(self) -> bool:
        """Whether the directory has never belonged to a cluster."""
        formation = self._identity.formation
        return isinstance(formation, Empty) and not _was_formed(formation)

    @property
    def damage(self) -> str | None:
        """The damage that this successor replaces, or None if it is not a pending successor.

        A pending successor writes nothing to the disk.
        """
        return None if self._pending is None else self._pending.returned.why

    @property
    def old(self) -> Identity | None:
        """The identity that a pending successor replaces, if it is readable."""
        return None if self._pending is None else self._pending.old

    @property
    def is_formed(self) -> bool:
        """Whether the directory durably belongs to a cluster. A pending successor does not."""
        return self.damage is None and isinstance(self._identity.formation, Formed)

    def inherit_cluster(self, old: Identity) -> None:
        """Bind a pending successor to the cluster and epoch of ``old``, the identity it replaces.

        It must not join a later epoch, because a cluster that recovered without ``old`` may lack
        data that ``old`` still has.
        """
        assert self._pending is not None
        assert isinstance(old.formation, Formed)
        formed = Formed(cluster_id=old.formation.cluster_id, record=old.formation.record)
        self._pending = replace(self._pending, old=old)
        self._identity = replace(self._identity, formation=formed, epoch=old.epoch)

    def replace_damaged(self, *, wall_ms: int) -> None:
        """Make a successor durable, and then quarantine the old parts.

        Raises: StartRefused (no space), FatalStop.
        """
        assert self._pending is not None
        old = self._pending.old
        returned = self._pending.returned
        latest = self._identity
        name = quarantine.quarantine_name(wall_ms, returned.incarnation)
        cluster_id = b"" if old is None else _cluster_of(old.formation)
        returned = replace(returned, quarantine=name, cluster_id=cluster_id)
        self._pending = None
        failpoints.hit("wipe.before_identity")
        self._write(replace(latest, epoch=0, formation=Empty(returned=returned)))
        failpoints.hit("wipe.after_identity")
        self._complete_parts()
        reset_boot_numbers(self._disk, self._path)
        if isinstance(latest.formation, Formed):
            self._write(latest)

    @property
    def identity(self) -> Identity:
        return self._identity

    @property
    def path(self) -> str:
        return self._path

    def part(self, name: str) -> str:
        """Return the path of ``journal``, ``catalog`` or ``blobs``."""
        assert name in PARTS
        return os.path.join(self._path, name)

    def wiped_parts(self) -> tuple[str, ...]:
        """Return the parts that are missing or belong to another incarnation.

        If there are any, this incarnation must never vote again.
        """
        expected = self._mark()
        return tuple(name for name in PARTS if self._read_mark(name) != expected)

    def has_content(self, name: str) -> bool:
        """Whether the part contains more than its mark. Raises: OSError."""
        part = self.part(name)
        names = self._disk.listing(part) if self._disk.exists(part) else []
        return any(not file_name.startswith(MARK_NAME) for file_name in names)

    def corrupt_marks(self) -> list[str]:
        """Return the paths of corrupt marks. See ``_is_corrupt``."""
        own = self._mark()
        found = []
        for name in self.wiped_parts():
            mark = self._read_mark(name)
            if _is_corrupt(mark, own):
                found.append(os.path.join(self.part(name), MARK_NAME))
        return found

    def finish_creation(self) -> None:
        """Finish a start that was interrupted before the node promised anything, if any."""
        if isinstance(self._identity.formation, Empty) and self.wiped_parts():
            self._complete_parts()

    def finish_renewal(self) -> None:
        """Finish an interrupted ``renew``, if any. Raises: StartRefused (no space), FatalStop."""
        formation = self._identity.formation
        is_renewed = isinstance(formation, Empty) and formation.returned is not None
        # ``renew`` marks the parts in order, so the renewal is complete once the last has its mark.
        if is_renewed and PARTS[-1] in self.wiped_parts():
            self._complete_parts()

    def write_moved(self) -> None:
        """Record the operator's statement that no node ever ran on a newer state of this directory.

        The directory then no longer counts as a copy or as left out of a recovery.
        """
        self._write(replace(self._identity, left_behind=0, knows_more=False))

    def write_knows_more(self) -> None:
        """Record that this directory has acknowledged entries that a majority has lost.

        The node then refuses to start until an operator decides what to keep.
        """
        self._write(replace(self._identity, knows_more=True))

    def write_recovered(self, *, epoch: int, members: bytes, repaired: int = 0) -> None:
        """Start a new epoch with the encoded list ``members``.

        See ``Identity`` for ``repaired``.
        """
        assert epoch > self._identity.epoch
        self._write(
            replace(
                self._identity,
                epoch=epoch,
                recovered=members,
                left_behind=0,
                repaired=repaired,
                knows_more=False,
            )
        )

    def write_epoch(self, epoch: int) -> None:
        """Move to the peers' later epoch. This node must have no data that they lack."""
        assert epoch > self._identity.epoch
        self._write(replace(self._identity, epoch=epoch))

    def write_left_behind(self, epoch: int) -> None:
        """Block all later starts, because the cluster went on in ``epoch`` without this node.

        A pending successor records this in the old identity and never replaces it.
        """
        if self.old is not None:
            DataDirectory(self._disk, self._path, self.old).write_left_behind(epoch)
            return
        assert epoch > self._identity.epoch
        self._write(replace(self._identity, left_behind=epoch))

    def allow_checkpoints(self) -> None:
        """Record that the catalog may have checkpoints, so that older releases refuse to open it.

        This is the only write that may be called from another thread.
        """
        with self._writing:
            self._write(replace(self._identity, allows_checkpoints=True))

    def raise_boot(self) -> None:
        """Increment the boot number. Do this before any connection, because peers remember it."""
        boot = self._identity.boot + 1
        first_boot = self._identity.first_boot or boot
        self._write(replace(self._identity, boot=boot, first_boot=first_boot))

    def write_prepared(self, *, round_number: int, cluster_id: bytes, record: bytes) -> None:
        """Promise to form this cluster. Only a higher round may replace the promise."""
        formation = self._identity.formation
        assert not isinstance(formation, Formed), "the formed state is final"
        if isinstance(formation, Prepared):
            assert round_number > formation.round_number, "only a higher round replaces a promise"
        prepared = Prepared(round_number=round_number, cluster_id=cluster_id, record=record)
        self._write(replace(self._identity, formation=prepared))

    def write_formed(self, *, cluster_id: bytes, record: bytes, epoch: int = 0) -> None:
        """Become a node of this cluster in ``epoch``.

        Call this before any vote or acknowledgement.
        """
        formed = Formed(cluster_id=cluster_id, record=record)
        if self._identity.formation == formed:
            return
        assert not isinstance(self._identity.formation, Formed), "the formed state is final"
        if _cluster_of(self._identity.formation) not in (b"", cluster_id):
            # The node joins another cluster than the one whose blobs it kept. The new catalog
            # references none of them, so garbage collection would delete them unless the quarantine
            # is marked.
            try:
                quarantine.mark_only_copies(self._disk, self._path)
            except OSError as error:
                raise _io_error(self._path, error) from error
        self._write(replace(self._identity, formation=formed, epoch=epoch))

    def reset_part(self, part: str, *, wall_ms: int, why: str) -> None:
        """Quarantine ``journal`` or ``catalog`` and create it empty, keeping the incarnation.

        Raises: StartRefused (no space), FatalStop.
        """
        name = quarantine.quarantine_name(wall_ms, self._identity.incarnation)
        try:
            if self._disk.exists(self.part(part)):
                quarantine.move_to_quarantine(self._disk, self._path, name=name, part=part, why=why)
            self._empty_part(part)
            write_file(self._disk, self.part(part), MARK_NAME, self._mark())
        except OSError as error:
            raise _io_error(self._path, error) from error

    # --- helpers ------------------------------------------------------------------------------
    def _write(self, identity: Identity) -> None:
        """Replace the identity file. It records its own inode and birth time, to detect copies."""
        if self._pending is not None:
            self._identity = identity
            return
        with self._writing:
            # The caller may have built ``identity`` before another thread set this flag.
            if self._identity.allows_checkpoints:
                identity = replace(identity, allows_checkpoints=True)
            self._replace_file(identity)

    def _replace_file(self, identity: Identity) -> None:
        try:
            write_file(
                self._disk,
                self._path,
                IDENTITY_NAME,
                lambda own: encode_identity(identity, own),
            )
        except OSError as error:
            raise _io_error(self._path, error) from error
        self._identity = identity

    def _mark(self) -> bytes:
        return f"{self._identity.incarnation}\n".encode()

    def _read_mark(self, part: str) -> bytes | None:
        return _read_mark(self._disk, self._path, part)

    def _complete_parts(self) -> None:
        """Mark each part for the new incarnation, after quarantining or keeping its old content."""
        formation = self._identity.formation
        assert isinstance(formation, Empty)
        try:
            for name in PARTS:
                if self._read_mark(name) == self._mark():
                    continue
                if formation.returned is None or not self._keep_or_quarantine(
                    name, formation.returned
                ):
                    self._refuse_content(name)
                    self._empty_part(name)
                write_file(self._disk, self.part(name), MARK_NAME, self._mark())
                failpoints.hit("wipe.after_part")
        except OSError as error:
            raise _io_error(self._path, error) from error

    def _keep_or_quarantine(self, name: str, returned: PreviousIncarnation) -> bool:
        """Return True if the part is kept, which only the old incarnation's blobs are.

        Any other existing part is moved into quarantine.
        """
        old = f"{returned.incarnation}\n".encode()
        if not self._disk.exists(self.part(name)):
            return False
        mark = self._read_mark(name)
        is_corrupt = _is_corrupt(mark, old) or _is_corrupt(mark, self._mark())
        if name == "blobs" and (mark == old or is_corrupt):
            return True
        quarantine.move_to_quarantine(
            self._disk, self._path, name=returned.quarantine, part=name, why=returned.why
        )
        return False

    def _refuse_content(self, name: str) -> None:
        """Raise StartRefused if the part has content.

        An interrupted start leaves at most a partial mark, which does not count as content.
        """
        if self.has_content(name):
            raise StartRefused(
                f"{self.part(name)} is not empty and is not marked as belonging to "
                f"{self._identity.node}, which is an empty node: move it away. To start an old "
                "directory, put all of it here, including its `identity` file"
            )

    def _empty_part(self, name: str) -> None:
        disk = self._disk
        part = self.part(name)
        if disk.exists(part):
            remove_content(disk, part)
        else:
            disk.mkdir(part)
        disk.fsync_directory(self._path)
        disk.fsync_directory(part)


def left_behind_message(path: str) -> str:
    """Return the exit message of a node that a `sos recover` left out."""
    return (
        f"{path} stayed behind a `sos recover`, and its cluster goes on without it: if that "
        f"command names this node, run it here too; otherwise `sos rejoin {quote(path)}` "
        "makes it an empty member (if the recovery was a mistake, see "
        "`sos help undo-a-recovery`)"
    )


def knows_more_message(path: str) -> str:
    """Return the exit message of a node that has entries which a majority lost."""
    return f"{path} has acknowledged writes that a majority forgot: {KEEP_ADVICE}"


def damaged_message(why: str) -> str:
    """Return the status message of a node that waits with a corrupt directory."""
    return (
        f"its data directory is damaged ({why}) and is left unchanged: this node takes no part "
        "until a majority of the members runs without it, and then rejoins automatically as an "
        "empty member"
    )


def is_unfinished_restore(disk: Disk, path: str) -> bool:
    """Whether `sos restore` has reserved ``path``, and this process does not belong to it."""
    return disk.exists(os.path.join(path, RESTORING_NAME)) and INSIDE_RESTORE not in os.environ


def unfinished_restore_message(path: str) -> str:
    """Return the message for a directory that `sos restore` has not completed."""
    return f"{path} holds an unfinished restore: wait for `sos restore`, or run it again"


def lock_directory(disk: Disk, path: str) -> Lock:
    """Lock ``path`` against other processes. Raises: StartRefused."""
    try:
        if is_unfinished_restore(disk, path):
            raise StartRefused(unfinished_restore_message(path))
        return disk.lock(os.path.join(path, LOCK_NAME))
    except OSError as error:
        unusable = StartRefused(f"data directory {path} cannot be used: {error.strerror}")
        # The lock file is a directory. NotADirectoryError would instead mean a wrong ``path``.
        if isinstance(error, IsADirectoryError):
            unusable = misplaced_path_refusal(error) or unusable
        raise start_refusal(path, error) or unusable from error


def lock_stopped(disk: Disk, path: str) -> Lock:
    """Lock a stopped node's directory. No lock file is created in any other directory.

    Raises: StartRefused.
    """
    try:
        names = disk.listing(path or ".") if disk.is_directory(path or ".") else None
    except OSError as error:
        raise StartRefused(f"data directory {path} cannot be read: {error.strerror}") from error
    if names is not None and IDENTITY_NAME not in names and LOCK_NAME not in names:
        raise StartRefused(f"{path!r} is not a data directory: it has no identity")
    return lock_directory(disk, path)


class FoundIdentity(Struct, frozen=True, kw_only=True):
    """An identity read from disk. ``is_copy`` means that a newer original may exist elsewhere."""

    identity: Identity
    is_copy: bool


def check_name(name: str) -> None:
    """Raise StartRefused if ``name`` is not a valid node name."""
    if NAME_PATTERN.fullmatch(name) is None:
        raise StartRefused(f"node name {name!r} must be 1 to 32 of a-z, 0-9 and '-'")


def read_identity(disk: Disk, path: str) -> FoundIdentity | None:
    """Read the identity file in ``path``, or return None if the directory is unused.

    Raises: StartRefused with ``EXIT_DAMAGE`` if the file is corrupt, or missing while marked parts
    exist; FatalStop.
    """
    file_path = os.path.join(path, IDENTITY_NAME)
    try:
        if not disk.exists(file_path):
            _refuse_parts_without_identity(disk, path)
            return None
        file = disk.open(file_path)
        try:
            data = file.pread(file.size(), 0)
            own = file.identity()
        finally:
            file.close()
        # A crash may have left a rename unsynced, and this node now relies on it.
        disk.fsync_directory(path)
    except OSError as error:
        raise _io_error(path, error) from error
    parsed = parse_identity(data)
    if parsed is None:
        raise StartRefused(f"{file_path} is damaged", exit_code=EXIT_DAMAGE, advice=REJOIN_ADVICE)
    identity, recorded = parsed
    is_original = recorded.matches(own) or (
        _is_in_place(path, recorded, own) and _is_self_contained(disk, path, identity)
    )
    return FoundIdentity(identity=identity, is_copy=not is_original)


def _is_in_place(path: str, recorded: FileIdentity, own: FileIdentity) -> bool:
    """Return whether the directory is still where its node wrote the identity file.

    This applies only to file systems whose inode numbers are not stable.

    An earlier release recorded no location, so the file times decide instead. A node writes its
    marks before it last writes its identity. A mark whose change time is later than the identity's
    modification time was therefore created by copying.
    """
    if not own.location:
        return False
    if recorded.location:
        return recorded.location == own.location
    try:
        written_ns = os.stat(os.path.join(path, IDENTITY_NAME)).st_mtime_ns
        marks = [os.stat(os.path.join(path, part, MARK_NAME)) for part in PARTS]
    except OSError:
        return False
    return all(mark.st_ctime_ns <= written_ns for mark in marks)


def _is_self_contained(disk: Disk, path: str, identity: Identity) -> bool:
    """Return whether it would be harmless if this directory were an outdated copy.

    That is so if the node could not vote a second time, and has no blob disks from which it could
    garbage-collect newer blobs.
    """
    is_only_voter = OnlyMember(disk, path).is_marked or identity.formation == Empty()
    has_blob_disks = disk.exists(os.path.join(path, RECORD_NAME))
    return is_only_voter and not has_blob_disks and not PeerBoots.load(disk, path).highest


def _refuse_parts_without_identity(disk: Disk, path: str) -> None:
    """Refuse marked parts without an identity file. Only an operator may discard that journal."""
    marked_parts = [part for part in PARTS if _read_mark(disk, path, part) is not None]
    if marked_parts:
        raise StartRefused(
            f"{path} has {', '.join(marked_parts)} but no identity file: restore the file, or "
            "choose another --data",
            exit_code=EXIT_DAMAGE,
            advice=REJOIN_ADVICE,
            separator="; ",
        )


def _refuse_unrelated_files(disk: Disk, path: str) -> None:
    """Refuse files that SOS did not create, because a first start would delete them.

    SOS writes its identity first, so any file in a directory without an identity is not its own.
    """
    for part in (os.path.join(path, name) for name in PARTS):
        if disk.exists(part) and (not disk.is_directory(part) or disk.listing(part)):
            raise StartRefused(
                f"{part} is not empty, and {path} is not a data directory: choose another "
                "--data, or move those files away"
            )


def _read_mark(disk: Disk, path: str, part: str) -> bytes | None:
    try:
        return read_file(disk, os.path.join(path, part, MARK_NAME))
    except OSError as error:
        raise _io_error(path, error) from error


def _is_corrupt(mark: bytes | None, own: bytes) -> bool:
    """Return whether ``mark`` is malformed, or differs from ``own`` in exactly one character.

    Incarnations are random, so a mark that is so similar is corrupt, and not another incarnation's.
    """
    return mark is not None and (
        not _MARK.fullmatch(mark) or sum(map(ne, mark, own, strict=False)) == 1
    )


def any_mark(disk: Disk, path: str) -> str:
    """Return the incarnation that the parts' marks name, or "" if none is readable."""
    marks = [_read_mark(disk, path, part) for part in reversed(PARTS)]
    valid = (mark for mark in marks if mark is not None and _MARK.fullmatch(mark))
    return next((mark.decode().strip() for mark in valid), "")


def _was_formed(formation: Formation) -> bool:
    """Whether this state shows past membership, so that a successor must not form a cluster."""
    if isinstance(formation, Empty):
        return formation.returned is not None and formation.returned.was_formed
    return isinstance(formation, Formed)


def _cluster_of(formation: Formation) -> bytes:
    """Return the id of the cluster whose blobs the node has, or b"" if there is none or unknown."""
    if isinstance(formation, Empty) and formation.returned is not None:
        return formation.returned.cluster_id
    return formation.cluster_id if isinstance(formation, Formed) else b""


def _io_error(path: str, error: OSError) -> Exception:
    if isinstance(error, DiskFull):
        return StartRefused(f"no space left in data directory {path}", exit_code=EXIT_DISK)
    return FatalStop(f"data directory {path}: {error}", exit_code=EXIT_DISK)
