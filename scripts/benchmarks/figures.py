"""What a scenario is given, and where it records its results."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").resolve() / "sos"


@dataclass(frozen=True, slots=True)
class Options:
    directory: Path  # Empty at the start, and removed afterwards.
    runs: int
    scale: float  # The share of the scenario's full counts.
    filled_directory: Path | None = None  # Keeps filled data directories for later runs.
    peers_directory: Path = Path()  # The conda environment of the other stores.
    # The choices of the command line. An empty one leaves the choice to the scenario.
    stores: Sequence[str] = ()
    layouts: Sequence[str] = ()
    loads: Sequence[str] = ()
    seconds: float = 0.0  # The duration of a load on slow disks.


@dataclass(slots=True)
class Figures:
    """Samples of each figure, one per run."""

    samples: dict[str, list[float]] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    by_store: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)

    def add(self, name: str, value: float, unit: str) -> None:
        self.samples.setdefault(name, []).append(value)
        self.units[name] = unit

    def add_for_store(self, store: str, load: str, values: Mapping[str, float]) -> None:
        """Add samples to the table that has a column for each store. ``values`` is by unit."""
        for unit, value in values.items():
            self.by_store.setdefault(f"{load}, {unit}", {}).setdefault(store, []).append(value)
