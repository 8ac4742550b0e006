"""Term and vote on disk: durable before any message that tells of them leaves (Raft, figure 2).

A vote must not need free space: whether there is some can only be asked before, and a foreign process takes it
meanwhile. So the next vote's block is there already, in a spare file that is written in place and renamed; the block
that the old vote gives back becomes the next spare, unless that process takes it, too. There are two spares, for room is
asked for before a message or a turn, and a term may be followed at once by a vote in it.
"""

from __future__ import annotations

import os
from typing import Final

from sos.base import failpoints
from sos.base.errors import EXIT_DISK, DiskFull, FatalStop, is_shortage
from sos.host.disk import Disk
from sos.raft.log.format import Vote, encode_vote, parse_vote
from sos.raft.log.load import TEMPORARY_SUFFIX, damaged, stopped

VOTE_NAME: Final = "vote"
SPARE_NAMES: Final = ("vote.spare", "vote.spare2")
_SPARE_BYTES: Final = 4096  # a block of every common file system; a vote is far shorter


class VoteFile:
    """The vote of one incarnation. There is always one: a missing file is damage, not "no vote yet"."""

    def __init__(self, disk: Disk, directory: str, *, incarnation: str, vote: Vote) -> None:
        self._disk = disk
        self._directory = directory
        self._spares = [os.path.join(directory, name) for name in SPARE_NAMES]
        self._incarnation = incarnation
        self._failed = False
        self.vote = vote

    @classmethod
    def load(cls, disk: Disk, directory: str, *, incarnation: str) -> VoteFile | None:
        """The stored vote, None if there is no file. Raises: JournalDamaged, OSError."""
        path = os.path.join(directory, VOTE_NAME)
        if not disk.exists(path):
            return None
        file = disk.open(path)
        try:
            vote = parse_vote(file.pread(file.size(), 0), incarnation)
        finally:
            file.close()
        if vote is None:
            raise damaged(directory, "vote file")
        return cls(disk, directory, incarnation=incarnation, vote=vote)

    @classmethod
    def create(cls, disk: Disk, directory: str, *, incarnation: str) -> VoteFile:
        """A durable "term 0, nobody". Raises: FatalStop."""
        made = cls(disk, directory, incarnation=incarnation, vote=Vote(term=0, voted_for=None))
        made.save(made.vote)
        return made

    def save(self, vote: Vote) -> None:
        """Replace the vote; it survives power loss when this returns. Raises: FatalStop."""
        if self._failed:
            raise FatalStop(f"vote in {self._directory} failed before", exit_code=EXIT_DISK)
        self._failed = True
        try:
            self._replace(vote)
        except OSError as error:
            raise stopped(self._directory, "vote", error) from error
        self.keep_spares()
        self._failed = False

    def _replace(self, vote: Vote) -> None:
        failpoints.hit("vote.before_save")
        path = os.path.join(self._directory, VOTE_NAME)
        data = encode_vote(vote, self._incarnation)
        spare = next(filter(self._has_block, self._spares), None)
        if spare is None:
            self._make_spare(spare := self._spares[0])
        file = self._disk.open(spare, writable=True)
        try:
            file.pwrite(data, 0)
            file.truncate(len(data))
            file.fsync()
        finally:
            file.close()
        self._disk.rename(spare, path)
        self._disk.fsync_directory(self._directory)
        self.vote = vote
        failpoints.hit("vote.after_save")

    def keep_spares(self) -> None:
        """Have blocks for the next votes, as soon as there is space for them. Raises: FatalStop."""
        for path in self._spares:
            try:
                if self._needs_block(path):
                    self._make_spare(path)
            except DiskFull:
                if self._disk.exists(path + TEMPORARY_SUFFIX):
                    self._disk.unlink(path + TEMPORARY_SUFFIX)
                return
            except OSError as error:
                raise stopped(self._directory, "vote", error) from error

    def _needs_block(self, spare: str) -> bool:
        """Without memory to look, the next look tells: a vote that finds no spare makes one."""
        try:
            return not self._has_block(spare)
        except OSError as error:
            if is_shortage(error):
                return False
            raise

    def _has_block(self, spare: str) -> bool:
        """An empty file has none: a vote that found no space left one before a spare was named last."""
        return self._disk.exists(spare) and self._disk.size(spare) > 0

    def _make_spare(self, path: str) -> None:
        """A spare has its name only once it has its block. Raises: DiskFull, OSError, FatalStop."""
        temporary = path + TEMPORARY_SUFFIX
        file = self._disk.create(temporary)
        try:
            file.pwrite(bytes(_SPARE_BYTES), 0)
            file.fsync()
        finally:
            file.close()
        self._disk.rename(temporary, path)  # lost in a crash, it is made again
