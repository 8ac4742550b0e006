"""The choices that each seed draws for its run.

A new feature adds one field to ``Configuration``. Its flag in ``scripts/simulate.py``, its part of
the replay command and its line in the summary follow from that field.

- ``--crashes on``: Crashes, power cuts, pauses, partitions, wrong clocks, and slow, full or failing
  disks.
- ``--changes on``: Joins, removals, promotions, demotions and changes of the number of replicas.
- ``--destroys disks``: Lost machines, data directories and blob disks, damaged journals and forced
  recoveries.
- ``--destroys replicas``: Corrupt and deleted replicas and fragments.
- ``--erasure 2+1``: Changes of the scheme, also to ``off``. Blobs are encoded from 17 kB and an age
  of 1 s.
- ``--arrival on``: Uploads are encoded on arrival, and some pause before their commit. The summary
  counts ``encoded_on_arrival`` and ``arrival_fallback``.
- ``--lifecycle on``: Rules expire objects, versions and uploads, and must remove nothing else. A
  day lasts one second.
- ``--rotation on``: Up to two rotations. The old key is destroyed once a node reports it as
  removable, and all nodes must then restart and read.
- ``--threads on``: The journal and apply mostly use threads, whose calls take random times. With
  ``--crashes on``, disks also hang.
- ``--checkpoints on``: Fast disks use catalog checkpoints too.
- ``--outage hung``: At the end, any number of disks hang, and an operator acts on the reports. The
  other outages are ``emptied``, ``asleep``, ``clocks`` and ``mixed``. See ``outages.py``.
- ``--nodes 1``: A single node, which no seed draws by itself.

Any seed can compact catalogs. Except in an outage, a fault is skipped if it would destroy more than
SOS promises to survive.
"""

import random
from copy import replace
from dataclasses import dataclass, field, fields
from typing import Any, Final

from sos.shared.redundancy import Scheme

VOTERS_MIN: Final = 3
_DRAWS_MAX: Final = 1000
# These choices depend on others. The values here fit every configuration.
_DRAWN_LAST: Final = {"erasure": "off", "arrival": False, "rotation": False, "checkpoints": False}
_HALF: Final = {False: 1, True: 1}


def _choice(help_text: str, weights: dict[Any, float]) -> Any:
    """Declare a choice with the weight of each value. The first value is that of a plain run."""
    return field(default=next(iter(weights)), metadata={"help": help_text, "weights": weights})


@dataclass(frozen=True, kw_only=True)
class Configuration:
    """The cluster, load and faults of one run. Values that cost much CPU have low weights."""

    nodes: int = _choice("members at the start", {3: 20, 4: 4, 5: 1.5, 6: 1.5, 7: 0.7, 1: 0})
    storage_nodes: int = _choice("members that do not vote", {0: 3, 1: 2, 2: 2})
    gateways: int = _choice("gateways of each node", {1: 7, 2: 1})
    replicas: int | str = _choice("replicas of each blob", {"all": 4, 1: 1, 2: 5, 3: 3, 4: 1})
    repair_after: int = _choice("seconds until an absent node is repaired", {600: 2, 2: 2, 5: 1})
    zones: int = _choice("zones over which the nodes are spread", {0: 3, 2: 2, 3: 1})
    disks: int = _choice("blob disks of each node", {0: 8, 2: 3, 3: 0.5})
    tls: bool = _choice("TLS between the nodes", {False: 60, True: 1})
    encryption: bool = _choice("a master key, and SSE-S3 for most writes", _HALF)
    versioning: bool = _choice("versioned buckets", {False: 2, True: 1})
    transactions: bool = _choice("bank transfers", {False: 3, True: 1})
    feed: bool = _choice("consumers of the change feeds", {False: 2, True: 1})
    identities: bool = _choice(
        "users and sessions whose access changes",
        {False: 4, True: 1},
    )
    snapshots: bool = _choice(
        "bucket snapshots, forks and rollbacks",
        {False: 3, True: 1},
    )
    level: str = _choice(
        "the newest feature level, or that of the last release, raised mid-run or kept",
        {"newest": 3, "raised": 2, "kept": 1},
    )
    load: str = _choice("the rate of requests", {"medium": 3, "light": 120, "heavy": 1})
    timers: str = _choice("`short` collects garbage early and ticks less", {"long": 1, "short": 50})
    seconds: float = _choice("the duration of the faults", {4.0: 36, 8.0: 6, 15.0: 1})
    settled: bool = _choice("the first rebalancing ends before the faults", {True: 2, False: 1})
    crashes: bool = _choice("faults of processes, networks and clocks", {True: 6, False: 1})
    changes: bool = _choice("an operator changes members, roles and replicas", _HALF)
    destroys: str = _choice("what faults may destroy", {"replicas": 2, "disks": 4, "nothing": 1})
    erasure: str = _choice(
        "the first erasure scheme, which the operator may change during the faults",
        {"off": 3, "2+1": 2, "2+2": 2, "3+1": 1, "3+2": 2, "4+2": 15},
    )
    arrival: bool = _choice("encode on arrival, and in the background only after a fallback", _HALF)
    lifecycle: bool = _choice("lifecycle rules, with days of one second", {False: 2, True: 1})
    rotation: bool = _choice("an operator rotates the master key", {False: 2, True: 3})
    threads: bool = _choice("the journal and apply use threads, as in a real core", _HALF)
    checkpoints: bool = _choice("catalogs use checkpoints on any disk", _HALF)
    outage: str = _choice(
        "the long fault at the end, in which an operator acts on the reports",
        {"none": 45, "hung": 1, "emptied": 1, "asleep": 1, "clocks": 1, "mixed": 1},
    )

    @property
    def scheme(self) -> Scheme | None:
        return scheme_of(self.erasure)

    @property
    def replica_count(self) -> int | None:
        return None if self.replicas == "all" else int(self.replicas)

    def conflict(self) -> str:
        """Say why these choices do not fit together, or return an empty string."""
        if self.nodes == 1 and (self.storage_nodes or self.changes):
            return "a single node stays the only member"
        if self.nodes > 1 and self.nodes - self.storage_nodes < VOTERS_MIN:
            return f"a run needs {VOTERS_MIN} voters"
        if (self.replica_count or 0) > self.nodes:
            return "there are more replicas than nodes"
        if self.replicas == 1 and self.destroys != "nothing":
            return "a single replica must not be destroyed"
        if self.scheme and self.scheme.total > self.nodes:
            return "there are more fragments than nodes"
        if self.arrival and not self.scheme:
            return "encoding on arrival needs a scheme"
        if self.rotation and not self.encryption:
            return "a rotation needs encryption"
        if self.checkpoints and not self.threads:
            return "checkpoints need threads"
        return ""


CHOICES: Final = {choice.name: choice.metadata for choice in fields(Configuration)}


def draw_configuration(seed: int, **pinned: Any) -> Configuration:
    """Draw the choices that are not ``pinned``. Raises: ValueError if the pinned ones conflict.

    Each choice has its own random stream, so a new choice does not change the others. For the
    same reason, a choice that depends on others is drawn last, from the values that fit.
    """
    streams = {name: random.Random(f"{seed}/choice/{name}") for name in CHOICES}
    conflicts = []
    undrawn = _DRAWN_LAST | ({"erasure": "2+1"} if pinned.get("arrival") else {})
    for _ in range(_DRAWS_MAX):
        drawn = {}
        for name, stream in streams.items():
            weights = CHOICES[name]["weights"]
            (drawn[name],) = stream.choices(list(weights), list(weights.values()))
        configuration = Configuration(**drawn | undrawn | pinned)
        if not configuration.conflict():
            for name in [name for name in _DRAWN_LAST if name not in pinned]:
                configuration = _with_fitting(configuration, name, streams[name])
            return configuration
        conflicts.append(configuration.conflict())
    raise ValueError(max(conflicts, key=conflicts.count))


def _with_fitting(plain: Configuration, name: str, stream: random.Random) -> Configuration:
    weights = CHOICES[name]["weights"]
    fitting = [one for value in weights if not (one := replace(plain, **{name: value})).conflict()]
    return stream.choices(fitting, [weights[getattr(one, name)] for one in fitting])[0]


def scheme_of(text: str) -> Scheme | None:
    return None if text == "off" else Scheme(*map(int, text.split("+")))


def flag_of(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def text_of(value: object) -> str:
    """Return a value as the command line spells it."""
    if isinstance(value, bool):
        return "on" if value else "off"
    return f"{value:g}" if isinstance(value, float) else str(value)
