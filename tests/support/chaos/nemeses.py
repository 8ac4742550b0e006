"""The table of chaos faults, with the scenarios that each covers and its requirements."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Final

from tests.support.chaos import disks, erasure, networks, processes, replication
from tests.support.chaos.cluster import ChaosCluster, FaultRecord
from tests.support.faults.plan import Kind

Act = Callable[[ChaosCluster, FaultRecord], AbstractAsyncContextManager[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Nemesis:
    """One kind of fault.

    ``act`` is a context manager that injects the fault, keeps it active while its body runs,
    removes it, and counts its hits in the ``FaultRecord``.

    ``scenarios`` lists the numbers of the scenarios that every injection covers, and may be empty.
    An injection adds those that depend on its random choices to ``FaultRecord.scenarios``.

    ``recovery_s`` is set for a fault that stops all writes, and is the time in which writes must
    resume after it. None means that writes continue during the fault.
    """

    kind: Kind
    act: Act
    scenarios: tuple[int, ...]
    needs: tuple[str, ...] = ()
    nodes_min: int = 3
    needs_replicas: bool = False
    needs_disks: bool = False
    needs_erasure: bool = False
    needs_spare_node: bool = False  # With erasure coding, more nodes than fragments.
    recovery_s: float | None = None


def _nemesis(
    name: str,
    act: Act,
    *scenarios: int,
    target: str = "any",
    hold_s: tuple[float, float] = (0.8, 2.5),
    needs: tuple[str, ...] = (),
    nodes_min: int = 3,
    needs_replicas: bool = False,
    needs_disks: bool = False,
    needs_erasure: bool = False,
    needs_spare_node: bool = False,
    recovery_s: float | None = None,
) -> Nemesis:
    return Nemesis(
        kind=Kind(name=name, target=target, hold_s=hold_s),
        act=act,
        scenarios=scenarios,
        needs=needs,
        nodes_min=nodes_min,
        needs_replicas=needs_replicas,
        needs_disks=needs_disks,
        needs_erasure=needs_erasure,
        needs_spare_node=needs_spare_node,
        recovery_s=recovery_s,
    )


_LONG: Final = (3.0, 6.0)
_ALL: Final = (
    # processes and machines
    _nemesis("kill", processes.killed, 46),
    _nemesis("kill-leader", processes.killed, 16, target="leader"),
    _nemesis("kill-all", processes.all_killed, recovery_s=10.0),
    _nemesis("kill-core", processes.core_killed, 91),
    _nemesis("kill-gateway", processes.gateway_killed, 90),
    _nemesis("crash-point", processes.crashed_at_a_point),
    _nemesis("pause", processes.paused, 31, target="follower", hold_s=_LONG),
    _nemesis("pause-leader", processes.paused, 30, target="leader", hold_s=_LONG),
    _nemesis("pause-core", processes.core_paused, 92, hold_s=_LONG),
    _nemesis("pause-gateway", processes.gateway_paused, hold_s=_LONG),
    _nemesis("slow-cpu", processes.throttled, 36, target="leader", hold_s=_LONG),
    _nemesis("descriptors", processes.out_of_descriptors, 44),
    _nemesis("hand-over", processes.stopped, 17, target="leader"),
    _nemesis("roll", processes.rolled, 59, hold_s=(0.0, 0.1)),
    _nemesis("clock", processes.clock_jumped),
    _nemesis("boot-clock", processes.monotonic_clock_shifted, 33, needs=("clock",)),
    _nemesis("wipe", processes.wiped, 54, hold_s=(0.0, 0.5)),
    _nemesis("power", processes.power_loss, needs=("power",)),
    _nemesis("power-again", processes.repeated_power_loss, needs=("power",)),
    _nemesis("wipe-power", processes.wipe_then_power_loss, 54, needs=("power",)),
    _nemesis("blackout", processes.blackout, 10, needs=("power",), recovery_s=10.0),
    # networks
    _nemesis("cut-follower", networks.cut_off, 18, target="follower", hold_s=_LONG),
    _nemesis("cut-leader", networks.cut_off, 19, target="leader", hold_s=_LONG),
    _nemesis("split", networks.split, 20, hold_s=_LONG, recovery_s=3.0),
    _nemesis("leader-unheard", networks.leader_outbound_cut, 21, hold_s=_LONG),
    _nemesis("leader-deaf", networks.leader_inbound_cut, 22, hold_s=_LONG),
    _nemesis("ring", networks.ringed, 23, hold_s=_LONG, nodes_min=5),
    _nemesis("bridge", networks.bridged, 24, hold_s=_LONG),
    _nemesis("flap", networks.flapping, 25, hold_s=_LONG),
    _nemesis("far", networks.high_latency, 26, hold_s=_LONG),
    _nemesis("reset", networks.connections_reset, 29, hold_s=_LONG),
    _nemesis("narrow", networks.narrow, hold_s=_LONG),
    # disks
    _nemesis("slow-disk", disks.slow, 34, target="follower", hold_s=_LONG, needs=("strace",)),
    _nemesis("slow-leader-disk", disks.slow, 35, target="leader", hold_s=_LONG, needs=("strace",)),
    _nemesis("full", disks.full, 37, target="follower", hold_s=_LONG, needs=("power",)),
    _nemesis("full-leader", disks.full, 38, target="leader", hold_s=_LONG, needs=("power",)),
    _nemesis("full-all", disks.all_full, 38, needs=("power",), recovery_s=5.0),
    _nemesis("failed-sync", disks.unsynced, 40, needs=("strace",)),
    _nemesis("failed-read", disks.unreadable, 41, hold_s=_LONG, needs=("strace",)),
    _nemesis("read-only", disks.read_only, 42, needs=("power",)),
    _nemesis("interrupt", disks.interrupted, 43, needs=("strace",)),
    _nemesis("rot", disks.corrupt, 47, 48),
    _nemesis("lose-disk", disks.lost, needs=("power",), needs_disks=True),
    # moving data
    _nemesis("set-replicas", replication.replicas_changed, nodes_min=5, needs_replicas=True),
    _nemesis("long-outage", replication.long_outage, nodes_min=5, needs_replicas=True),
    _nemesis("remove", replication.removed, nodes_min=4, needs_spare_node=True),
    _nemesis("compact", replication.compacted, hold_s=(0.0, 0.1)),
    # erasure coding
    _nemesis("set-erasure", erasure.scheme_changed, needs_erasure=True),
    _nemesis("crash-encoder", erasure.encoder_crashed, needs_erasure=True),
    _nemesis("rebuild", erasure.rebuilt_elsewhere, needs_erasure=True, needs_spare_node=True),
)
NEMESES: Final = {nemesis.kind.name: nemesis for nemesis in _ALL}
