"""Checks during a run that no drop or removal takes a blob below a write quorum of R.

The check compares successive states of the catalog. A dropped row outlives the interval between two
samples, unless faults keep every node claimed, so nearly every drop is seen.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from sos.base.errors import SosError
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.replicas.drop_tables import DROPPED
from tests.support.chaos.cluster import ChaosCluster
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import catalog_view

_SAMPLE_S: Final = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The replica locations at one log index."""

    index: int
    quorum: int
    members: frozenset[str]
    decommissioned: frozenset[str]
    holders: Mapping[bytes, frozenset[str]]
    dropped_at: Mapping[bytes, int]  # The index of each blob's latest drop that is still recorded.


def read_sample(node: TestNode) -> Sample:
    with catalog_view(node) as view:
        members = frozenset(member.node for member in view.members())
        blobs = view.blobs(limit=1_000_000)
        holders = {row.blob: frozenset(row.holders) for row in blobs if row.is_replicated}
        dropped_at = {
            blob: max(row.index for row in rows)
            for blob, listed in holders.items()
            if (rows := [r for one in members - listed if (r := view.get(DROPPED, (one, blob)))])
        }
        return Sample(
            index=view.applied_index,
            quorum=(placement_policy(view).replicas or len(members)) // 2 + 1,
            members=members,
            decommissioned=frozenset(row.node for row in view.removals() if row.leaving),
            holders=holders,
            dropped_at=dropped_at,
        )


def reductions(before: Sample, after: Sample) -> Iterator[tuple[str, bytes, int]]:
    """Yield the cause, the blob and its remaining replicas for each drop and removal.

    The replica of a node that was wiped meanwhile still counts, because SOS did not give it up.
    """
    gone = before.members - after.members
    removed, wiped = gone & after.decommissioned, gone - after.decommissioned
    for blob, holders in after.holders.items():
        earlier = before.holders.get(blob, holders)
        remaining = len(holders & after.members | (earlier | holders) & wiped)
        if after.dropped_at.get(blob, 0) > before.index:
            yield "drop", blob, remaining
        elif earlier & removed:
            yield "removal", blob, remaining


class QuorumWatch:
    """Samples the catalogs until cancelled. ``checked`` counts the reductions by cause."""

    def __init__(self, bed: ChaosCluster) -> None:
        self._bed = bed
        self._last: Sample | None = None
        self.checked = {"drop": 0, "removal": 0}

    async def run(self) -> None:
        while True:
            # The claim keeps faults from unmounting or wiping the disk while the catalog is open.
            async with self._bed.claimed("any") as node:
                with suppress(OSError, SosError):  # The node is still fetching its catalog.
                    self._check(read_sample(node))
            await asyncio.sleep(_SAMPLE_S)

    def _check(self, sample: Sample) -> None:
        before = self._last or sample
        if sample.index < before.index:
            return
        self._last = sample
        quorum = min(before.quorum, sample.quorum)
        for cause, blob, remaining in reductions(before, sample):
            self.checked[cause] += 1
            if remaining < quorum:
                self._bed.problems.append(
                    f"quorum: a {cause} between entries {before.index} and {sample.index} left "
                    f"blob {blob.hex()} with {remaining} replicas, and the quorum is {quorum}"
                )
