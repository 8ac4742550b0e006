"""Selects the largest and the fastest-growing of the buckets that a caller may list."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from msgspec import Struct

from sos.admin.operations.bucket_usage import BucketRanking, RankedBucket
from sos.base.errors import Refusal

RANKED_MAX: Final = 10


class NotListable(Refusal):
    """The caller may not list all of the bucket."""

    status = 403

    def __init__(self, name: str) -> None:
        super().__init__(f"The usage of {name} needs the right to list all of that bucket.")


class Candidates(Struct, frozen=True):
    """The buckets that are not empty, before the caller's rights are checked."""

    since_ms: int
    buckets: list[RankedBucket]


async def rank(candidates: Candidates, may_list: Callable[[str], Awaitable[bool]]) -> BucketRanking:
    """Rank the buckets that pass ``may_list``. It is called only until both lists are full."""
    decisions: dict[str, bool] = {}

    async def first_listable(rows: Iterable[RankedBucket]) -> list[RankedBucket]:
        chosen: list[RankedBucket] = []
        for row in rows:
            if len(chosen) == RANKED_MAX:
                break
            if row.name not in decisions:
                decisions[row.name] = await may_list(row.name)
            if decisions[row.name]:
                chosen.append(row)
        return chosen

    by_size = sorted(candidates.buckets, key=lambda row: (-row.bytes, row.name))
    grown = [row for row in by_size if (row.growth_bytes or 0) > 0]
    grown.sort(key=lambda row: -(row.growth_bytes or 0))
    return BucketRanking(
        since_ms=candidates.since_ms,
        largest=await first_listable(by_size),
        growing=await first_listable(grown),
    )
