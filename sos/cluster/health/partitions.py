"""Ways between members that do not work although both run. Each member tells the leader, which warns on all (docs/decisions/0118).

Pure. The leader's own connections say nothing of those between the others, and those are needed when it dies.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sos.base.clock import Clock
from sos.base.values import value
from sos.catalog.schema.model import NodeId
from sos.raft.members import Member

# A member that comes back is with the leader a moment before it is with the others, and their word is seconds old.
_APART_S: Final = 10.0


@value()
class Unreached:
    """What one member does not reach: members without a connection, and blob ports of those that run, with why.

    Those by address: a member that is behind may ask one that is out of date.

    ``tried``: members whose blob port has answered since they were last connected; None from an older release.
    """

    cores: tuple[NodeId, ...]
    blob_ports: Mapping[str, str]
    tried: tuple[NodeId, ...] | None = None


class Cuts:
    """The leader's part."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._apart_since: dict[tuple[str, str], float] = {}  # by names
        self.warnings: list[str] = []
        # For each member, the names of the others of whom it is not known yet that it reaches them.
        self.untried: dict[str, list[str]] = {}

    def reset(self) -> None:
        """This node leads no longer, or only now."""
        self._apart_since, self.warnings, self.untried = {}, [], {}

    def update(self, running: Sequence[Member], told: Mapping[NodeId, Unreached]) -> None:
        """``running``: members that the leader hears, itself too. ``told``: their fresh words; older releases have none."""
        now = self._clock.monotonic()
        words = [(one, told[NodeId(one.node)]) for one in running if one.node in told]
        self.untried = {
            one.node: [m.name for m in running if m.node != one.node and m.node not in its.tried]
            for one, its in words
            if its.tried is not None
        }
        apart = {
            (min(one.name, other.name), max(one.name, other.name))
            for one, unreached in words
            for other in running
            if other.node in unreached.cores
        }
        self._apart_since = {pair: self._apart_since.get(pair, now) for pair in sorted(apart)}
        self.warnings = [
            f"{one} and {other} have had no connection for {now - since:.0f} s, though both run, and an election may need "
            "it (of three members the next one does): open the way between their node ports; `sos status` on either says what it meets"
            for (one, other), since in self._apart_since.items()
            if now - since >= _APART_S
        ]
        for target in running:
            port = target.blob_address
            whys = {one.name: its.blob_ports[port] for one, its in words if port in its.blob_ports}
            if whys:
                self.warnings.append(_closed_port(target, whys))


def _closed_port(target: Member, whys: Mapping[str, str]) -> str:
    """``whys``: by name of who does not reach it."""
    names = ", ".join(sorted(whys))
    return (
        f"{names} cannot reach the blob port of {target.name}, {target.blob_address} ({whys[min(whys)]}): open that port, "
        f"or restart {target.name} if its machine got another address, unless descriptors or memory are short on {names}; "
        "until then no body above 16 KiB goes that way"
    )
