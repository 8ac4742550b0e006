"""The term and vote on disk, durable before any message reports them (Raft paper, figure 2).

Saving a vote must not need free space, because another process can fill the disk right after a
check. A vote is therefore written into a preallocated spare file, which is then renamed. The block
that the old vote frees becomes the next spare, unless another process takes it first. There are two
spares, because free space is checked once per message or tick, and a new term can be followed at
once by a vote.
"""

import os
from typing import Final

from sos.base import failpoints
from sos.base.errors import EXIT_DISK, DiskFull, FatalStop, is_shortage
from sos.host.storage.disk_interface import Disk
from sos.raft.log.format import StoredVote, encode_vote, parse_vote
from sos.raft.log.load import TEMPORARY_SUFFIX, damaged, stopped

VOTE_NAME: Final = "vote"
SPARE_NAMES: Final = ("vote.spare", "vote.spare2")
_SPARE_BYTES: Final = 4096  # One block on every common file system. A vote is much shorter.


class VoteFile:
    """The vote file of one incarnation. It always exists, so a missing file means corruption."""

    def __init__(self, disk: Disk, directory: str, *, incarnation: str, vote: StoredVote) -> None:
        self._disk = disk
        self._directory = directory
        self._spares = [os.path.join(directory, name) for name in SPARE_NAMES]
        self._incarnation = incarnation
        self._failed = False
        self.vote = vote

    @classmethod
    def load(cls, disk: Disk, directory: str, *, incarnation: str) -> VoteFile | None:
        """Load the vote, or return None if there is no file. Raises: JournalDamaged, OSError."""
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
        """Durably create the file with term 0 and no vote. Raises: FatalStop."""
        made = cls(
            disk, directory, incarnation=incarnation, vote=StoredVote(term=0, voted_for=None)
        )
        made.save(made.vote)
        return made

    def save(self, vote: StoredVote) -> None:
        """Replace the vote durably. Raises: FatalStop."""
        if self._failed:
            raise FatalStop(f"vote in {self._directory} failed before", exit_code=EXIT_DISK)
        self._failed = True
        try:
            self._replace(vote)
        except OSError as error:
            raise stopped(self._directory, "vote", error) from error
        self.keep_spares()
        self._failed = False

    def _replace(self, vote: StoredVote) -> None:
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
        # The journal's thread syncs the same directory when it creates a segment.
        with self._disk.syncing_directory(self._directory):
            self._disk.rename(spare, path)
        self.vote = vote
        failpoints.hit("vote.after_save")

    def keep_spares(self) -> None:
        """Create the missing spare files if there is space. Raises: FatalStop."""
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
        """Whether to create ``spare`` now. A resource shortage defers it to the next check."""
        try:
            return not self._has_block(spare)
        except OSError as error:
            if is_shortage(error):
                return False
            raise

    def _has_block(self, spare: str) -> bool:
        """Whether ``spare`` exists and is not empty. Older releases could leave an empty spare."""
        return self._disk.exists(spare) and self._disk.size(spare) > 0

    def _make_spare(self, path: str) -> None:
        """Allocate a spare file and then give it its name. Raises: DiskFull, OSError, FatalStop."""
        temporary = path + TEMPORARY_SUFFIX
        file = self._disk.create(temporary)
        try:
            file.pwrite(bytes(_SPARE_BYTES), 0)
            file.fsync()
        finally:
            file.close()
        # The rename is not synced, because a lost spare is recreated.
        self._disk.rename(temporary, path)
