"""What a scenario is given, and where it records its results."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Options:
    directory: Path  # Empty at the start, and removed afterwards.
    runs: int
    scale: float  # The share of the scenario's full counts.
    filled_directory: Path | None = None  # Keeps filled data directories for later runs.
    peers_directory: Path = Path()  # The conda environment of the other stores.


@dataclass(slots=True)
class Figures:
    """Samples of each figure, one per run."""

    samples: dict[str, list[float]] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)

    def add(self, name: str, value: float, unit: str) -> None:
        self.samples.setdefault(name, []).append(value)
        self.units[name] = unit
