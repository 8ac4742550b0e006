"""Verifies replicas for scrub, on whichever disk they are."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress

from sos.blob.store.disk_threads import DiskLost
from sos.blob.store.files import BlobFiles
from sos.blob.store.reader import DamagedInode
from sos.blob.store.verify import Checked, Expected, ReplicaChecker, ReplicaState


class AllDisksChecker:
    """A ``Checker`` that asks the data directory, and then the other disks for what is missing."""

    def __init__(self, home: ReplicaChecker, files: BlobFiles) -> None:
        self._home = home
        self._files = files

    async def _after_a_miss(self) -> AsyncIterator[ReplicaChecker]:
        """Yield every disk twice, because a blob may move between two of them meanwhile."""
        for _ in range(2):
            if await self._files.should_ask_again():
                for disk in self._files.disks():
                    yield disk.checker or self._home

    async def check(self, group: Sequence[Expected]) -> list[Checked]:
        results = {checked.expected: checked for checked in await self._home.check(group)}

        def missing() -> list[Expected]:
            return [expected for expected in group if results[expected].is_absent]

        if missing():
            async for checker in self._after_a_miss():
                if rest := missing():
                    with suppress(DiskLost):
                        for checked in await checker.check(rest):
                            if checked.state is not ReplicaState.MISSING:
                                results[checked.expected] = checked
        return [results[expected] for expected in group]

    async def slices(self, expected: Expected) -> AsyncGenerator[int]:
        others = self._after_a_miss()
        checker: ReplicaChecker | None = self._home
        failure = FileNotFoundError(f"blob {expected.blob_id.hex()}: no disk has the file")
        while checker is not None:
            try:
                async with aclosing(checker.slices(expected)) as slices:
                    async for count in slices:
                        yield count
                return
            except (FileNotFoundError, DiskLost) as error:
                failure = error if isinstance(error, DamagedInode) else failure
            checker = await anext(others, None)
        raise failure
