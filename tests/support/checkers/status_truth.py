"""P27: compares a node's status with the replicas and fragments that really exist.

The tolerance is found by trying every combination of failures. This module imports nothing from
``sos``, so that it cannot share a mistake with the product.

The status of each node must meet these conditions:

- It says ``healthy`` only if each blob has its replicas or fragments, in as many zones as possible.
- ``tolerance`` and ``survives_disk_loss`` promise no more than the files allow.
- Within two minutes, it says ``healthy`` and gives the exact tolerance.

A status may lag behind the files for 8 s in the simulation, and for 20 s in a chaos run.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Set
from dataclasses import dataclass
from itertools import combinations


@dataclass(frozen=True, kw_only=True)
class Facts:
    """The state of a cluster. Nodes are given by name."""

    files: Mapping[str, set[str]]  # For each live blob, the nodes that have an intact file.
    schemes: Mapping[str, tuple[int, int]]  # K and M of each blob whose files are fragments.
    zones: Mapping[str, str]  # The zone of every node, or "" if it has none.
    voters: set[str]
    replicas: int | None  # None means one on every node.
    down: Set[str] = frozenset()  # The nodes that are stopped, or whose data directory has failed.

    def zone_of(self, node: str) -> str:
        return self.zones[node] or f"node {node}"

    def shortfalls(self) -> Iterator[str]:
        """Describe each blob that has too few files, or has them in too few zones."""
        replicas = min(self.replicas or len(self.zones), len(self.zones))
        for blob, nodes in self.files.items():
            wanted = sum(self.schemes[blob]) if blob in self.schemes else replicas
            wanted_zones = min(wanted, len(set(map(self.zone_of, self.zones))))
            zones = set(map(self.zone_of, nodes))
            if len(nodes) < wanted:
                yield f"blob {blob} is only on {sorted(nodes)}, and needs {wanted} files"
            elif len(zones) < wanted_zones:
                yield f"blob {blob} is only in {sorted(zones)}, and needs {wanted_zones} zones"

    def tolerance(self) -> dict[str, int]:
        """Return the true values for the keys of ``tolerance`` in the status."""
        found = {
            "blobs": _failures_survived(self.zones, self._keeps_blobs),
            "catalog": _failures_survived(self.voters, self.keeps_majority),
        }
        if any(self.zones.values()):
            zones = set(map(self.zone_of, self.zones))
            found["zones"] = _failures_survived(zones, self._survives_zones)
        return found

    def can_serve(self) -> bool:
        return self.keeps_majority(set()) and not self.lost_blobs()

    def lost_blobs(self) -> set[str]:
        return {blob for blob, spare in self._spare_files(set()).items() if spare < 0}

    def worst_failures(self, count: int, leader: str | None) -> list[str]:
        """Return the ``count`` working nodes whose failure does most harm, voters first."""

        def harm(nodes: tuple[str, ...]) -> tuple[bool, int, int, bool]:
            failed = set(nodes)
            fewest = min(self._spare_files(failed).values(), default=0)
            breaks_majority = not self.keeps_majority(failed)
            return breaks_majority, -fewest, len(failed & self.voters), leader in failed

        working = sorted(self.zones.keys() - self.down)
        worst = max(combinations(working, min(count, len(working))), key=harm)
        return sorted(worst, key=lambda node: (node not in self.voters, node != leader))

    def _spare_files(self, failed: set[str]) -> dict[str, int]:
        needed = {blob: data for blob, (data, _) in self.schemes.items()}
        files = self.files.items()
        return {blob: len(nodes - failed) - needed.get(blob, 1) for blob, nodes in files}

    def _keeps_blobs(self, failed: set[str]) -> bool:
        return min(self._spare_files(failed).values(), default=0) >= 0

    def keeps_majority(self, failed: set[str]) -> bool:
        return 2 * len(self.voters - failed - self.down) > len(self.voters)

    def _survives_zones(self, zones: set[str]) -> bool:
        failed = {node for node in self.zones if self.zone_of(node) in zones}
        return self._keeps_blobs(failed) and self.keeps_majority(failed)


def _failures_survived(parts: Collection[str], survives: Callable[[set[str]], bool]) -> int:
    for count in range(1, len(parts) + 1):
        if not all(survives(set(failed)) for failed in combinations(parts, count)):
            return count - 1
    return len(parts)


def overstatements(status: Mapping, facts: Facts) -> Iterator[str]:
    """Describe each claim of ``status`` that is better than the facts."""
    node, true = status["node"], facts.tolerance()
    if status["health"] == "healthy" and (shortfall := next(facts.shortfalls(), None)):
        yield f"{node} says healthy, but {shortfall}"
    for scope, survived in true.items():
        if (stated := status["tolerance"][scope] or 0) > survived:
            yield f"{node} states a tolerance of {stated} for {scope}, but it is {survived}"
    if status["survives_disk_loss"] and not true["blobs"]:
        yield f"{node} says that any disk may be lost, but a blob has no file to spare"
    elif status["survives_disk_loss"] and facts.replicas == 1:  # Even if every blob is encoded.
        yield f"{node} says that any disk may be lost, but a small or new blob gets one replica"


def understatements(status: Mapping, facts: Facts) -> Iterator[str]:
    """Describe what ``status`` must still come to say, once repair has ended."""
    node, true = status["node"], facts.tolerance()
    if status["health"] != "healthy":
        behind = [row["name"] for row in status["members"] if not row["in_sync"]]
        details = f"{status['warnings']}, behind: {behind}, {status['replication']}"
        yield f"{node} is {status['health']}: {next(facts.shortfalls(), 'no shortfall')}, {details}"
    if not facts.files:
        return  # The status then gives the tolerance of future blobs.
    for scope, survived in true.items():
        if (stated := status["tolerance"][scope]) is None or stated < survived:
            yield f"{node} states a tolerance of {stated} for {scope}, but it is {survived}"
    if true["blobs"] and facts.replicas != 1 and not status["survives_disk_loss"]:
        yield f"{node} does not say that any disk may be lost"
