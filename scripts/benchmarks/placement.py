"""Simulates placement and repair for 64 nodes and a billion blobs, from a random sample.

Targets come from the product's placement function. The catalog's cost for each blob is measured by
applying real commands, and then extrapolated. No node runs, and no blob is copied.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from copy import replace
from math import sqrt
from pathlib import Path
from random import Random
from typing import Final

from _environment import say

from benchmarks.figures import Figures, Options
from sos.base.limits import MIB, RESYNC_BATCH_BLOBS, RESYNC_BLOB_BYTES, RESYNC_BYTES_S
from sos.catalog.placement import Placement
from sos.catalog.schema.commands import Command, ReportHolders
from sos.catalog.schema.model import BlobBody, BlobId, Member, NodeId
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy, SetReplicas
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples import catalog as samples

_NODES: Final = 64
_ZONES: Final = 5
_REPLICAS: Final = 3
_BLOBS: Final = 10**9
_BLOB_BYTES: Final = MIB
_SAMPLE: Final = 100_000
_COMMANDS_PER_ENTRY: Final = 64

Targets = list[tuple[NodeId, ...]]


def measure(figures: Figures, options: Options) -> None:
    """Each round draws a new sample."""
    for run in range(options.runs):
        say(f"  round {run + 1} of {options.runs}")
        random = Random(run)
        count = max(_NODES * 100, int(_SAMPLE * options.scale))
        blobs = [BlobId(index.to_bytes(8, "big") + random.randbytes(8)) for index in range(count)]
        _simulate(figures, "unequal nodes in zones", _unequal_nodes(), blobs, random)
        targets = _simulate(figures, "equal nodes", _equal_nodes(), blobs, random)
        _measure_catalog(figures, options.directory / str(run), blobs, targets)


def _equal_nodes() -> list[NodePlacement]:
    """Return the cluster's nodes, and one more that joins."""
    return [NodePlacement(name=f"n{number}", weight=1) for number in range(1, _NODES + 2)]


def _unequal_nodes() -> list[NodePlacement]:
    """Every zone has equally many nodes of the capacities 1, 2, 3 and 4."""
    return [
        replace(node, zone=f"z{number % _ZONES}", weight=1 + number // _ZONES % 4)
        for number, node in enumerate(_equal_nodes())
    ]


def _node_id(node: NodePlacement) -> NodeId:
    return NodeId(f"{node.name}@{0:016x}")


def _members(nodes: Iterable[NodePlacement]) -> tuple[Member, ...]:
    return tuple(samples.member(node) for node in sorted(map(_node_id, nodes)))


def _placement(nodes: Sequence[NodePlacement]) -> Placement:
    return Placement(PlacementPolicy(replicas=_REPLICAS, nodes=tuple(nodes)), _members(nodes))


def _simulate(
    figures: Figures, name: str, nodes: list[NodePlacement], blobs: list[BlobId], random: Random
) -> Targets:
    """Place the blobs on all nodes but the last. Then add that one, or lose the largest."""
    present, joining = nodes[:-1], nodes[-1]
    targets = list(map(_placement(present).targets, blobs))
    replicas = Counter(node for each in targets for node in each)
    replicas_per_weight = _REPLICAS * len(blobs) / sum(node.weight for node in present)
    fills = [replicas[_node_id(node)] / node.weight / replicas_per_weight for node in present]
    smallest = replicas_per_weight * min(node.weight for node in present)
    figures.add(f"{name}: fullest node against its share", max(fills), "times")
    figures.add(f"{name}: emptiest node against its share", min(fills), "times")
    figures.add(f"{name}: standard error of the smallest node", 100 / sqrt(smallest), "%")

    after = map(_placement(nodes).targets, blobs)
    moved = sum(len(set(new) - set(old)) for old, new in zip(targets, after, strict=True))
    share = _REPLICAS * len(blobs) * joining.weight / sum(node.weight for node in nodes)
    figures.add(f"{name}: moved by a join, against the new node's share", moved / share, "times")

    _simulate_repair(figures, name, present, zip(blobs, targets, strict=True), random)
    return targets


def _simulate_repair(
    figures: Figures,
    name: str,
    nodes: list[NodePlacement],
    placed: Iterable[tuple[BlobId, tuple[NodeId, ...]]],
    random: Random,
) -> None:
    """Repair lasts until the busiest survivor has moved its bytes at the default rate limit."""
    lost = max(nodes, key=lambda node: node.weight)
    lost_id = _node_id(lost)
    survivors = _placement([node for node in nodes if node is not lost])
    charged_bytes: Counter[NodeId] = Counter()
    sampled = affected = 0
    for blob, holders in placed:
        sampled += 1
        if lost_id in holders:
            affected += 1
            sources = [node for node in holders if node != lost_id]
            charged_bytes[random.choice(sources)] += _BLOB_BYTES
            target = survivors.rank(blob, holders=sources)[0]
            charged_bytes[target] += _BLOB_BYTES + RESYNC_BLOB_BYTES
    factor = _BLOBS / sampled
    hours = max(charged_bytes.values()) * factor / RESYNC_BYTES_S / 3600
    figures.add(f"{name}: blobs to repair after a loss", affected * factor / 1e6, "million")
    figures.add(f"{name}: survivors that take part", len(charged_bytes), "nodes")
    figures.add(f"{name}: repair time at the rate limit", hours, "h")


def _measure_catalog(figures: Figures, path: Path, blobs: list[BlobId], targets: Targets) -> None:
    """Measure what every node pays for each blob of the cluster, whatever the number of nodes."""
    members = _members(_equal_nodes()[:-1])
    store = CatalogStore.create(path, replace(samples.formation(), members=members))
    log = samples.Log()
    samples.run(store, log, samples.create_bucket(), SetReplicas(replicas=_REPLICAS))
    puts: list[Command] = []
    gained: defaultdict[NodeId, list[BlobId]] = defaultdict(list)
    for blob, (late, *holders) in zip(blobs, targets, strict=True):
        body = BlobBody(blob=blob, size_bytes=_BLOB_BYTES, crc64=bytes(8), holders=tuple(holders))
        puts.append(samples.put(f"objects/{blob.hex()}", body))
        gained[late].append(blob)
    reports = [
        ReportHolders(node=node, sequence=1 + at, gained=batch, lost=())
        for node, ids in gained.items()
        for at in range(0, len(ids), RESYNC_BATCH_BLOBS)
        for batch in [tuple(ids[at : at + RESYNC_BATCH_BLOBS])]
    ]
    puts_per_s = len(blobs) / _apply(store, log, puts, _COMMANDS_PER_ENTRY)
    repairs_per_s = len(blobs) / _apply(store, log, reports, 1)
    with store.view() as view:
        assert view.counters().blob_count == len(blobs), "the catalog rejected some PUTs"
    bytes_per_blob = store.space().live_bytes / len(blobs)
    store.close()

    figures.add("catalog: PUTs applied in a second of CPU", puts_per_s, "/s")
    figures.add("catalog: repaired replicas applied in a second of CPU", repairs_per_s, "/s")
    figures.add("catalog: size on every node", bytes_per_blob * _BLOBS / 2**30, "GiB")


def _apply(
    store: CatalogStore, log: samples.Log, commands: Sequence[Command], per_entry: int
) -> float:
    """Apply the commands, and return the CPU seconds that this took."""
    entries = [
        log.entry(*commands[at : at + per_entry]) for at in range(0, len(commands), per_entry)
    ]
    start_s = time.process_time()
    for entry in entries:
        store.apply([entry])
    return time.process_time() - start_s
