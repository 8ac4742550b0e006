"""Who a data directory is: name, incarnation, cluster, boot number, and whether it is a copy.

Raft counts by ``name@incarnation``, so an incarnation that comes back without what it promised could elect
two leaders. Hence the order in ``create`` and ``renew``: first a new incarnation is durable, then anything old
is put aside; and ``journal/``, ``catalog/`` and ``blobs/`` each carry the incarnation they belong to
(protocols.md 1).
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace
from operator import ne
from typing import Final

from sos.base import failpoints
from sos.base.clock import IdSource
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_REMOVED,
    KEEP_ADVICE,
    REJOIN_ADVICE,
    DiskFull,
    FatalStop,
    StartRefused,
)
from sos.cluster.bootstrap.identity_file import (
    Empty,
    Formation,
    Formed,
    Identity,
    Prepared,
    Returned,
    encode_identity,
    parse_identity,
)
from sos.cluster.recovery import quarantine
from sos.host.atomic_file import read_file, remove_content, write_file
from sos.host.disk import Disk, Lock, misplaced, start_refusal
from sos.raft.transport.boot_numbers import forget_starts

__all__ = [
    "IDENTITY_NAME",
    "LOCK_NAME",
    "MARK_NAME",
    "PARTS",
    "DataDirectory",
    "Empty",
    "Formation",
    "Formed",
    "FoundIdentity",
    "Identity",
    "Prepared",
    "Returned",
    "any_mark",
    "damaged_words",
    "knows_more_words",
    "left_behind_words",
    "lock_directory",
    "lock_stopped",
    "read_identity",
]

IDENTITY_NAME: Final = "identity"
LOCK_NAME: Final = "lock"
MARK_NAME: Final = "incarnation"
PARTS: Final = ("journal", "catalog", "blobs")
INCARNATION_BYTES: Final = 8
NAME_PATTERN: Final = re.compile(r"[a-z0-9-]{1,32}")
_MARK: Final = re.compile(rb"[0-9a-f]{16}\n")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Waiting:
    """Of a successor. ``old``: None if it cannot be read."""

    old: Identity | None
    returned: Returned


class DataDirectory:
    """The identity of one data directory, and the only writer of it. Every write is durable when it returns."""

    def __init__(self, disk: Disk, path: str, identity: Identity) -> None:
        self._disk = disk
        self._path = path
        self._identity = identity
        self._waiting: _Waiting | None = None

    @classmethod
    def load(cls, disk: Disk, path: str, *, name: str) -> DataDirectory | None:
        """The directory's identity, None if it has none yet.

        Raises: StartRefused for another name, a damaged identity, a copied directory, or one that stayed behind a
        `sos recover`; FatalStop.
        """
        found = read_identity(disk, path)
        if found is None:
            _refuse_others_files(disk, path)
            return None
        if found.is_copy:
            raise StartRefused(
                f"{path} is a copy of another data directory, or was moved by a tool that copies. If no node ever ran on a "
                f"newer state of it: `sos rejoin {path} --moved`. Else start the original, or `sos rejoin {path}`: an empty "
                "member that the others heal"
            )
        identity = found.identity
        if identity.name != name:
            raise StartRefused(
                f"{path} belongs to node {identity.name!r}, not to {name!r}: "
                f"use --name {identity.name}, or another --data"
            )
        if identity.left_behind:
            raise StartRefused(left_behind_words(path), exit_code=EXIT_REMOVED)
        if identity.knows_more:
            raise StartRefused(knows_more_words(path), exit_code=EXIT_REMOVED)
        directory = cls(disk, path, identity)
        if isinstance(identity.formation, Empty) and directory.wiped_parts():
            directory._complete_parts()  # a start that was cut short: it had promised nothing
        return directory

    @classmethod
    def create(cls, disk: Disk, path: str, *, name: str, ids: IdSource) -> DataDirectory:
        """A new identity in ``path``, which exists.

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
        """Come back as a wiped member: a new incarnation, then the old parts in quarantine, blobs kept.

        Copies of blobs are sound or found out by their checksums, whoever made them: nobody counts them until
        the new incarnation itself reports them. Raises: StartRefused (no space), FatalStop.
        """
        directory = cls.successor(disk, path, name=name, ids=ids, why=why)
        directory.take_place(wall_ms=wall_ms)
        return directory

    @classmethod
    def successor(
        cls, disk: Disk, path: str, *, name: str, ids: IdSource, why: str
    ) -> DataDirectory:
        """What ``renew`` makes, but in memory alone: ``path`` stays as it is until ``take_place``.

        Raises: FatalStop.
        """
        try:
            found = read_identity(disk, path)
            old = None if found is None else found.identity
        except StartRefused:
            old = None
        returned = Returned(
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
        directory._waiting = _Waiting(old=old, returned=returned)
        return directory

    @property
    def is_new(self) -> bool:
        """Whether it belongs to no cluster, and never did."""
        formation = self._identity.formation
        return isinstance(formation, Empty) and not _was_formed(formation)

    @property
    def damage(self) -> str | None:
        """Why this is a successor that did not take its place yet: no write of it reaches the disk."""
        return None if self._waiting is None else self._waiting.returned.why

    @property
    def old(self) -> Identity | None:
        """Whose place a successor is to take, if that can be read."""
        return None if self._waiting is None else self._waiting.old

    @property
    def is_formed(self) -> bool:
        """Whether it holds what this node promised to a cluster. A successor holds nothing yet."""
        return self.damage is None and isinstance(self._identity.formation, Formed)

    def take_after(self, old: Identity) -> None:
        """A successor belongs to the cluster of ``old``, whose place it takes, and only to that epoch of it.

        Whoever went on without ``old`` may lack what it has (decision 81).
        """
        assert self._waiting is not None
        assert isinstance(old.formation, Formed)
        formed = Formed(cluster_id=old.formation.cluster_id, record=old.formation.record)
        self._waiting = replace(self._waiting, old=old)
        self._identity = replace(self._identity, formation=formed, epoch=old.epoch)

    def take_place(self, *, wall_ms: int) -> None:
        """Make a successor durable, then put the old parts aside. Raises: StartRefused (no space), FatalStop."""
        assert self._waiting is not None
        old, returned, latest = self._waiting.old, self._waiting.returned, self._identity
        name = quarantine.quarantine_name(wall_ms, returned.incarnation)
        cluster_id = b"" if old is None else _cluster_of(old.formation)
        returned = replace(returned, quarantine=name, cluster_id=cluster_id)
        self._waiting = None
        failpoints.hit("wipe.before_identity")
        self._write(replace(latest, epoch=0, formation=Empty(returned=returned)))
        failpoints.hit("wipe.after_identity")
        self._complete_parts()
        forget_starts(self._disk, self._path)
        if isinstance(latest.formation, Formed):
            self._write(latest)

    @property
    def identity(self) -> Identity:
        return self._identity

    @property
    def path(self) -> str:
        return self._path

    def part(self, name: str) -> str:
        """The path of ``journal``, ``catalog`` or ``blobs``."""
        assert name in PARTS
        return os.path.join(self._path, name)

    def wiped_parts(self) -> tuple[str, ...]:
        """The parts that are missing or of another incarnation. Any: this incarnation must never vote again."""
        expected = self._mark()
        return tuple(name for name in PARTS if self._read_mark(name) != expected)

    def has_content(self, name: str) -> bool:
        """Whether more than a mark lies in this part. Raises: OSError."""
        part = self.part(name)
        names = self._disk.listing(part) if self._disk.exists(part) else []
        return any(not one.startswith(MARK_NAME) for one in names)

    def rotten_marks(self) -> list[str]:
        """Paths of marks that are there and name no other incarnation: none at all, or this one but for one digit."""
        own, found = self._mark(), []
        for name in self.wiped_parts():
            mark = self._read_mark(name)
            if _is_rotten(mark, own):
                found.append(os.path.join(self.part(name), MARK_NAME))
        return found

    def finish_renewal(self) -> None:
        """Go on with a ``renew`` that was cut short, if there is one. Raises: StartRefused (no space), FatalStop."""
        formation = self._identity.formation
        is_renewed = isinstance(formation, Empty) and formation.returned is not None
        if is_renewed and PARTS[-1] in self.wiped_parts():  # it ends with that one
            self._complete_parts()

    def write_moved(self) -> None:
        """A person says that nothing newer than this directory ever ran: it is no copy, and not left behind."""
        self._write(replace(self._identity, left_behind=0, knows_more=False))

    def write_knows_more(self) -> None:
        """A majority forgot acknowledged entries that are here: no start may use this directory until a person decides."""
        self._write(replace(self._identity, knows_more=True))

    def write_recovered(self, *, epoch: int, members: bytes, repaired: int = 0) -> None:
        """Begin a new epoch with the members of this list (protocols.md 3.7). ``repaired``: see ``Identity``."""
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
        """Follow others into their epoch: this node has nothing that they lack."""
        assert epoch > self._identity.epoch
        self._write(replace(self._identity, epoch=epoch))

    def write_left_behind(self, epoch: int) -> None:
        """Others went on in ``epoch`` without this node: no start may serve or vote on this directory any more.

        A successor, which then never takes its place, says so of the directory that is there.
        """
        if self.old is not None:
            DataDirectory(self._disk, self._path, self.old).write_left_behind(epoch)
            return
        assert epoch > self._identity.epoch
        self._write(replace(self._identity, left_behind=epoch))

    def raise_boot(self) -> None:
        """Count this start; before the first connection, for peers remember the highest they saw."""
        self._write(replace(self._identity, boot=self._identity.boot + 1))

    def write_prepared(self, *, round_number: int, cluster_id: bytes, record: bytes) -> None:
        """Promise to form this cluster; only a higher round may replace the promise."""
        formation = self._identity.formation
        assert not isinstance(formation, Formed), "formed is never left"
        if isinstance(formation, Prepared):
            assert round_number > formation.round_number, "a promise is kept within its round"
        prepared = Prepared(round_number=round_number, cluster_id=cluster_id, record=record)
        self._write(replace(self._identity, formation=prepared))

    def write_formed(self, *, cluster_id: bytes, record: bytes, epoch: int = 0) -> None:
        """Become a node of this cluster, which is in ``epoch``; before the first vote or acknowledgement."""
        formed = Formed(cluster_id=cluster_id, record=record)
        if self._identity.formation == formed:
            return
        assert not isinstance(self._identity.formation, Formed), "formed is never left"
        if _cluster_of(self._identity.formation) not in (b"", cluster_id):
            try:  # this one names none of the blobs that were kept, and would sweep them
                quarantine.mark_only_copies(self._disk, self._path)
            except OSError as error:
                raise _io_error(self._path, error) from error
        self._write(replace(self._identity, formation=formed, epoch=epoch))

    def begin_part_anew(self, part: str, *, wall_ms: int, why: str) -> None:
        """An empty ``journal`` or ``catalog`` of this incarnation; what was there goes into quarantine.

        Raises: StartRefused (no space), FatalStop.
        """
        name = quarantine.quarantine_name(wall_ms, self._identity.incarnation)
        try:
            if self._disk.exists(self.part(part)):
                quarantine.put_aside(self._disk, self._path, name=name, part=part, why=why)
            self._empty_part(part)
            write_file(self._disk, self.part(part), MARK_NAME, self._mark())
        except OSError as error:
            raise _io_error(self._path, error) from error

    # --- helpers ------------------------------------------------------------------------------
    def _write(self, identity: Identity) -> None:
        """Replace the file by one that knows its own inode and birth time, which a copy has not."""
        if self._waiting is not None:
            self._identity = identity
            return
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
        """What a new incarnation still has to do: each part empty and marked, what was there put aside or kept."""
        formation = self._identity.formation
        assert isinstance(formation, Empty)
        try:
            for name in PARTS:
                if self._read_mark(name) == self._mark():
                    continue
                if formation.returned is None or not self._keep(name, formation.returned):
                    self._refuse_content(name)
                    self._empty_part(name)
                write_file(self._disk, self.part(name), MARK_NAME, self._mark())
                failpoints.hit("wipe.after_part")
        except OSError as error:
            raise _io_error(self._path, error) from error

    def _keep(self, name: str, returned: Returned) -> bool:
        """Put an old part aside. Returns: True for ``blobs`` of the old incarnation, which stay."""
        old = f"{returned.incarnation}\n".encode()
        if not self._disk.exists(self.part(name)):
            return False
        mark = self._read_mark(name)
        is_rotten = _is_rotten(mark, old) or _is_rotten(mark, self._mark())
        if name == "blobs" and (mark == old or is_rotten):
            return True
        quarantine.put_aside(
            self._disk, self._path, name=returned.quarantine, part=name, why=returned.why
        )
        return False

    def _refuse_content(self, name: str) -> None:
        """A start that was cut short leaves half a mark at most; more is what a person put there. Raises: StartRefused."""
        if self.has_content(name):
            raise StartRefused(
                f"{self.part(name)} is not empty, and not marked as that of {self._identity.node}, which is an empty node: "
                "move it away. To start an old directory, put all of it in this place, with its `identity`"
            )

    def _empty_part(self, name: str) -> None:
        disk, part = self._disk, self.part(name)
        if disk.exists(part):
            remove_content(disk, part)
        else:
            disk.mkdir(part)
        disk.fsync_directory(self._path)
        disk.fsync_directory(part)


def left_behind_words(path: str) -> str:
    """Why a node ends that stayed behind a `sos recover`, and what to do."""
    return (
        f"{path} stayed behind a `sos recover`, and its cluster goes on without it: if that command names this node, run "
        f"it here, too; else `sos rejoin {path}` makes it an empty member (if the recovery was a mistake: "
        'docs/operations.md, "A lost majority")'
    )


def knows_more_words(path: str) -> str:
    """Why a node ends that has what a majority forgot, and what to do."""
    return f"{path} has acknowledged writes that a majority forgot: {KEEP_ADVICE}"


def damaged_words(why: str) -> str:
    """What a node waits for whose directory is damaged."""
    return (
        f"its data directory is damaged ({why}) and stays as it is: this node takes no part until a majority of the "
        "members runs without it, and comes back as an empty member then, by itself"
    )


def lock_directory(disk: Disk, path: str) -> Lock:
    """Keep every other process out of ``path``. Raises: StartRefused, in one line."""
    try:
        return disk.lock(os.path.join(path, LOCK_NAME))
    except OSError as error:
        unusable = StartRefused(f"data directory {path} cannot be used: {error.strerror}")
        if isinstance(error, IsADirectoryError):  # the reverse is a wrong ``path``
            unusable = misplaced(error) or unusable
        raise start_refusal(path, error) or unusable from error


def lock_stopped(disk: Disk, path: str) -> Lock:
    """The same for a command on a stopped node: what is no data directory is left as it is. Raises: StartRefused."""
    if disk.is_directory(path or "."):
        try:
            names = disk.listing(path or ".")
        except OSError as error:
            raise StartRefused(f"data directory {path} cannot be read: {error.strerror}") from error
        if IDENTITY_NAME not in names and LOCK_NAME not in names:
            raise StartRefused(f"{path!r} is no data directory of a node: it has no identity")
    return lock_directory(disk, path)


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundIdentity:
    """``is_copy``: the file is not where the identity was written, so perhaps something newer runs elsewhere."""

    identity: Identity
    is_copy: bool


def check_name(name: str) -> None:
    """Raises: StartRefused for what no node may be called."""
    if NAME_PATTERN.fullmatch(name) is None:
        raise StartRefused(f"node name {name!r} must be 1 to 32 of a-z, 0-9 and '-'")


def read_identity(disk: Disk, path: str) -> FoundIdentity | None:
    """What the identity file of ``path`` says, None if there is none and nothing else either.

    Raises: StartRefused (``EXIT_DAMAGE``: damaged, or lost beside parts that are there), FatalStop.
    """
    file_path = os.path.join(path, IDENTITY_NAME)
    if not disk.exists(file_path):
        _refuse_foreign_content(disk, path)
        return None
    try:
        file = disk.open(file_path)
        try:
            data, own = file.pread(file.size(), 0), file.identity()
        finally:
            file.close()
        disk.fsync_directory(path)  # a name that a crash left unsynced counts from now on
    except OSError as error:
        raise _io_error(path, error) from error
    parsed = parse_identity(data)
    if parsed is None:
        raise StartRefused(f"{file_path} is damaged: {REJOIN_ADVICE}", exit_code=EXIT_DAMAGE)
    identity, recorded = parsed
    return FoundIdentity(identity=identity, is_copy=not recorded.matches(own))


def _refuse_foreign_content(disk: Disk, path: str) -> None:
    """A lost identity file is no reason to delete a journal: a person decides."""
    left = [part for part in PARTS if _read_mark(disk, path, part) is not None]
    if left:
        raise StartRefused(
            f"{path} has {', '.join(left)} but no identity file: put it back, or choose another --data; "
            f"{REJOIN_ADVICE}",
            exit_code=EXIT_DAMAGE,
        )


def _refuse_others_files(disk: Disk, path: str) -> None:
    """A first start empties the parts. None of ours is there before its identity is."""
    for part in (os.path.join(path, name) for name in PARTS):
        if disk.exists(part) and (not disk.is_directory(part) or disk.listing(part)):
            raise StartRefused(
                f"{part} is not empty, and {path} is no data directory of a node: remove it, or choose another --data"
            )


def _read_mark(disk: Disk, path: str, part: str) -> bytes | None:
    try:
        return read_file(disk, os.path.join(path, part, MARK_NAME))
    except OSError as error:
        raise _io_error(path, error) from error


def _is_rotten(mark: bytes | None, own: bytes) -> bool:
    return mark is not None and (not _MARK.fullmatch(mark) or sum(map(ne, mark, own)) == 1)


def any_mark(disk: Disk, path: str) -> str:
    """The incarnation that the parts belong to; "" if they do not say."""
    marks = [_read_mark(disk, path, part) for part in reversed(PARTS)]
    return next((m.decode().strip() for m in marks if m is not None and _MARK.fullmatch(m)), "")


def _was_formed(formation: Formation) -> bool:
    """Whether a node that comes back from there was a member, so that it must not form a cluster."""
    if isinstance(formation, Empty):
        return formation.returned is not None and formation.returned.was_formed
    return isinstance(formation, Formed)


def _cluster_of(formation: Formation) -> bytes:
    """The id of the cluster whose blobs such a node has; empty if there is none, or nobody can tell."""
    if isinstance(formation, Empty) and formation.returned is not None:
        return formation.returned.cluster_id
    return formation.cluster_id if isinstance(formation, Formed) else b""


def _io_error(path: str, error: OSError) -> Exception:
    if isinstance(error, DiskFull):
        return StartRefused(f"no space left in data directory {path}", exit_code=EXIT_DISK)
    return FatalStop(f"data directory {path}: {error}", exit_code=EXIT_DISK)
