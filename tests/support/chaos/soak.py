"""Soak test: under a long fault-free load, memory, descriptors, threads and disk must not grow."""

import asyncio
import math
import statistics
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Final

from tests.support.chaos import final_checks
from tests.support.chaos.driver import ChaosRun
from tests.support.progress import Progress

_SAMPLE_S: Final = 5.0
_WARM_UP: Final = 0.25  # share of the run in which caches and pools fill up
# The slowest cache to fill is the log tail in each core: its 8 MiB take six minutes of this load.
_WARM_UP_S: Final = 420.0
_DRIFT_MAX: Final = 0.05
_SLACK: Final = {
    "memory_bytes": 4 << 20,
    "mapped_bytes": math.inf,  # reported, but never a failure
    "descriptors": 4,
    "threads": 2,
    "disk_bytes": 16 << 20,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Drift:
    """The medians of one resource in the first and the last third of the run after the warm-up."""

    what: str
    before: float
    after: float

    @property
    def share(self) -> float:
        return (self.after - self.before) / self.before if self.before else 0.0

    @property
    def is_growth(self) -> bool:
        """Whether the growth exceeds both the relative limit and the absolute allowance.

        The allowance keeps one more thread, connection or a few pages from failing the run.
        """
        grown = self.after - self.before
        return self.share > _DRIFT_MAX and grown > _SLACK[self.what.rsplit(" ", 1)[1]]

    def __str__(self) -> str:
        return f"{self.what}: {self.before:,.0f} -> {self.after:,.0f} ({self.share:+.1%})"


class Soak(ChaosRun):
    """Runs the load without faults for ``seconds``, and leaves the results in ``drifts``."""

    drifts: list[Drift]

    def __init__(
        self,
        directory: Path,
        *,
        nodes: int,
        seconds: float,
        seed: int,
        clients: int,
        encrypts: bool,
    ) -> None:
        super().__init__(
            directory,
            nodes=nodes,
            seconds=seconds,
            kinds=(),
            seed=seed,
            clients=clients,
            tidy=True,
            encrypts=encrypts,
        )
        self.drifts = []

    async def _inject_faults(self) -> None:
        samples: list[dict[str, final_checks.Usage]] = []
        end, progress = time.monotonic() + self._seconds, Progress()
        while time.monotonic() < end:
            await asyncio.sleep(_SAMPLE_S)
            samples.append(await asyncio.to_thread(final_checks.usage, self._bed.nodes))
            progress.report(lambda: f"{len(samples)} samples")
        self.drifts = list(drifts(samples))
        self._report.problems += [f"bounded: {drift}" for drift in self.drifts if drift.is_growth]


def drifts(samples: Sequence[dict[str, final_checks.Usage]]) -> Iterator[Drift]:
    """Yield the drift of each resource of every process and disk that is in all samples."""
    warm_up = min(int(_WARM_UP_S / _SAMPLE_S), len(samples) // 2)
    kept = samples[max(int(len(samples) * _WARM_UP), warm_up) :]
    third = max(1, len(kept) // 3)
    for name in sorted(set.intersection(*(set(sample) for sample in kept))):
        for field in fields(final_checks.Usage):
            values = [getattr(sample[name], field.name) for sample in kept]
            if any(values):
                yield Drift(
                    what=f"{name} {field.name}",
                    before=statistics.median(values[:third]),
                    after=statistics.median(values[-third:]),
                )
