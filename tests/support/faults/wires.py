"""Implements ``Links`` with a bridge and one veth pair per node, so faults act on real packets.

Every node has a network namespace with one address. The bridge is in another namespace, which the
test joins with ``entered``, so clients reach every node during any partition.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, Final

from tests.support.faults.links import Direction, NetworkFault, NodePlacement
from tests.support.faults.netns import NetworkNamespace
from tests.support.faults.packets import PacketHolder

_SUBNET: Final = "10.97.0"
_CLIENTS: Final = 254


class Wires:
    """A network for the nodes ``names``. Call ``close`` after they have exited."""

    def __init__(self, names: Sequence[str]) -> None:
        self._switch = NetworkNamespace()
        self._namespaces: dict[str, NetworkNamespace] = {}
        self._ports: dict[str, str] = {}
        self._addresses: dict[str, str] = {}
        self._serial = count(1)
        self._open: list[NetworkFault] = []
        run = self._switch.run
        run("ip", "link", "add", "br0", "type", "bridge")
        run("ip", "addr", "add", f"{_SUBNET}.{_CLIENTS}/24", "dev", "br0")
        run("ip", "link", "set", "br0", "up")
        for number, name in enumerate(names, start=1):
            namespace = self._namespaces[name] = NetworkNamespace()
            port, address = f"port{number}", f"{_SUBNET}.{number}"
            self._ports[name], self._addresses[name] = port, address
            run(
                "ip",
                "link",
                "add",
                port,
                "type",
                "veth",
                "peer",
                "name",
                "eth0",
                "netns",
                namespace.path,
            )
            run("ip", "link", "set", port, "master", "br0", "up")
            namespace.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
            namespace.run("ip", "link", "set", "eth0", "up")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread, and whatever it starts, into the clients' namespace for the block."""
        with self._switch.entered():
            yield

    def place(self, name: str) -> NodePlacement:
        return NodePlacement(host=self._addresses[name], prefix=self._namespaces[name].prefix)

    def namespace(self, name: str) -> NetworkNamespace:
        """The namespace of a node."""
        return self._namespaces[name]

    # --- faults -----------------------------------------------------------------------------------
    def cut(self, directions: Iterable[Direction]) -> NetworkFault:
        return self._rules(directions, "drop")

    def lose(self, directions: Iterable[Direction], *, percent: int) -> NetworkFault:
        return self._rules(directions, "drop", f"numgen random mod 100 < {percent}")

    def _rules(self, directions: Iterable[Direction], verdict: str, when: str = "") -> NetworkFault:
        rules = []
        for source, target in directions:
            way = f'iifname "{self._ports[source]}" oifname "{self._ports[target]}"'
            # Only IP packets count as hits, not the kernel's address and neighbour discovery.
            rules.append(f"{way} ether type ip {when} counter {verdict}")
            rules.append(f"{way} ether type != ip {when} {verdict}")
        chain = "type filter hook forward priority 0 ;"
        return self._track(
            _Table(self._switch, "bridge", f"fault{next(self._serial)}", chain, rules)
        )

    def delay(
        self, directions: Iterable[Direction], *, delay_s: float, jitter_s: float
    ) -> NetworkFault:
        sources: dict[str, list[str]] = {}
        for source, target in directions:
            sources.setdefault(target, []).append(self._addresses[source])
        held: list[NetworkFault] = []
        for target, addresses in sources.items():
            namespace, number = self._namespaces[target], next(self._serial)
            with namespace.entered():
                held.append(PacketHolder(number, delay_s=delay_s, jitter_s=jitter_s))
            held.append(_Queued(namespace, addresses, number))
        return self._track(_CombinedFault(held))

    def narrow(self, name: str, *, bytes_s: int) -> NetworkFault:
        return self._track(_BandwidthLimit(self._namespaces[name], bytes_s))

    def reset(self, one: str, other: str) -> int:
        output = self._namespaces[one].run("ss", "-K", "-H", "-t", "dst", self._addresses[other])
        return len(output.splitlines())

    def _track(self, fault: NetworkFault) -> NetworkFault:
        self._open.append(fault)
        return fault

    def close(self) -> None:
        for fault in self._open:
            fault.heal()
        for namespace in (*self._namespaces.values(), self._switch):
            namespace.close()


class _Table:
    """An nftables table. The rule counters give the fault's hits."""

    def __init__(
        self, where: NetworkNamespace, family: str, name: str, chain: str, rules: list[str]
    ) -> None:
        self._where = where
        self._id = (family, name)
        self._final: int | None = None
        script = [f"add table {family} {name}", f"add chain {family} {name} ways {{ {chain} }}"]
        script += [f"add rule {family} {name} ways {rule}" for rule in rules]
        where.run("nft", "-f", "-", stdin="\n".join(script))

    def hits(self) -> int:
        if self._final is not None:
            return self._final
        output = json.loads(self._where.run("nft", "-j", "list", "table", *self._id))
        return sum(packets for packets in _counters(output))

    def heal(self) -> None:
        if self._final is None:
            self._final = self.hits()
            self._where.run("nft", "delete", "table", *self._id)


def _counters(document: Any) -> Iterator[int]:
    if isinstance(document, list):
        for item in document:
            yield from _counters(item)
    elif isinstance(document, dict):
        for key, value in document.items():
            if key == "counter":
                yield int(value["packets"])
            else:
                yield from _counters(value)


class _BandwidthLimit:
    """A token bucket on a node's network interface."""

    def __init__(self, namespace: NetworkNamespace, bytes_s: int) -> None:
        self._namespace = namespace
        self._final: int | None = None
        rate = ("rate", f"{bytes_s}bps", "burst", "16kb", "latency", "400ms")
        namespace.run("tc", "qdisc", "add", "dev", "eth0", "root", "tbf", *rate)

    def hits(self) -> int:
        if self._final is not None:
            return self._final
        output = json.loads(self._namespace.run("tc", "-s", "-j", "qdisc", "show", "dev", "eth0"))
        return int(output[0]["overlimits"])

    def heal(self) -> None:
        if self._final is None:
            self._final = self.hits()
            self._namespace.run("tc", "qdisc", "del", "dev", "eth0", "root")


class _Queued:
    """Sends packets from the given addresses to a netfilter queue.

    This uses iptables, because some kernels support queues but lack the nftables rule for them.
    """

    def __init__(self, namespace: NetworkNamespace, addresses: list[str], queue: int) -> None:
        self._namespace = namespace
        target = ("-j", "NFQUEUE", "--queue-num", str(queue), "--queue-bypass")
        self._rules = [("INPUT", "-s", address, *target) for address in addresses]
        for rule in self._rules:
            namespace.run("iptables-legacy", "-w", "-A", *rule)

    def hits(self) -> int:
        return 0  # ``PacketHolder`` counts the hits.

    def heal(self) -> None:
        while self._rules:
            self._namespace.run("iptables-legacy", "-w", "-D", *self._rules.pop())


class _CombinedFault:
    """Several faults that are counted and healed as one."""

    def __init__(self, parts: list[NetworkFault]) -> None:
        self._parts = parts

    def hits(self) -> int:
        return sum(part.hits() for part in self._parts)

    def heal(self) -> None:
        for part in reversed(self._parts):
            part.heal()
