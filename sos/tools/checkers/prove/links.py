"""Injects network faults without root, through one TCP proxy per directed link between nodes.

Each node is configured to dial its peers through its own proxies. A proxy can block either
direction, add delay, limit bandwidth, or reset connections. It counts the traffic that each fault
affected, because a fault without hits tests nothing. Like TCP, it cannot lose or reorder bytes
within a connection.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec import Struct, field

_CHUNK: Final = 256 * 1024


@dataclass(slots=True, eq=False, kw_only=True)
class LinkFault:
    """A fault that applies to some valves until it is healed."""

    valves: list[_Valve]
    is_silent: bool = False
    delay_s: float = 0.0
    bytes_s: float = 0.0
    touched: int = 0

    def __post_init__(self) -> None:
        for valve in self.valves:
            valve.add(self)

    def hits(self) -> int:
        return self.touched

    def heal(self) -> None:
        """End the fault. Blocked bytes are delivered late, as TCP does after a short outage."""
        for valve in self.valves:
            valve.remove(self)
        self.valves = []


class _Valve:
    """Applies the active faults to one direction of a proxy."""

    def __init__(self) -> None:
        self._faults: list[LinkFault] = []
        self._open = asyncio.Event()
        self._open.set()

    def add(self, fault: LinkFault) -> None:
        self._faults.append(fault)
        self._settle()

    def remove(self, fault: LinkFault) -> None:
        self._faults.remove(fault)
        self._settle()

    def _settle(self) -> None:
        if any(fault.is_silent for fault in self._faults):
            self._open.clear()
        else:
            self._open.set()

    def clear(self) -> None:
        for fault in list(self._faults):
            fault.heal()

    async def wait_for_bandwidth(self, size_bytes: int) -> None:
        """Wait until ``size_bytes`` may be forwarded."""
        for fault in self._faults:
            fault.touched += 1
        await self._open.wait()
        pause_s = sum(fault.delay_s for fault in self._faults)
        pause_s += sum(size_bytes / fault.bytes_s for fault in self._faults if fault.bytes_s)
        if pause_s:
            await asyncio.sleep(pause_s)


class LinkProxy(Struct):
    """Forwards a port to ``target_port`` on loopback. ``onward`` is from dialer to target."""

    target_port: int
    port: int = 0
    onward: _Valve = field(default_factory=_Valve)
    back: _Valve = field(default_factory=_Valve)
    _server: asyncio.Server | None = None
    _open: set[asyncio.StreamWriter] = set()
    _tasks: set[asyncio.Task[None]] = set()
    _is_closed: bool = False

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            self._accept, "127.0.0.1", self.port, limit=_CHUNK
        )
        self.port = self._server.sockets[0].getsockname()[1]

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handle a connection in a tracked task, which ``close`` can cancel while it connects."""
        own = asyncio.current_task()
        assert own is not None
        self._tasks.add(own)
        try:
            await self._join(reader, writer)
        finally:
            self._tasks.discard(own)

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_closed:
            self._drop(writer)
            return
        self._open.add(writer)
        await self.onward.wait_for_bandwidth(0)
        try:
            target_reader, target_writer = await asyncio.open_connection(
                "127.0.0.1", self.target_port, limit=_CHUNK
            )
        except OSError:
            self._drop(writer)
            return
        self._open.add(target_writer)
        pair = (writer, target_writer)
        for pump in (
            self._pump(reader, target_writer, self.onward, pair),
            self._pump(target_reader, writer, self.back, pair),
        ):
            task = asyncio.create_task(pump)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _pump(
        self,
        source: asyncio.StreamReader,
        sink: asyncio.StreamWriter,
        valve: _Valve,
        pair: tuple[asyncio.StreamWriter, asyncio.StreamWriter],
    ) -> None:
        try:
            while data := await source.read(_CHUNK):
                await valve.wait_for_bandwidth(len(data))
                sink.write(data)
                await sink.drain()
        except OSError:
            pass  # one side has closed, so both are closed below
        finally:
            await valve.wait_for_bandwidth(0)  # a partition also hides the end of a connection
            for writer in pair:
                self._drop(writer)

    def _drop(self, writer: asyncio.StreamWriter) -> None:
        self._open.discard(writer)
        with contextlib.suppress(OSError, RuntimeError):
            writer.transport.abort()

    def reset(self) -> int:
        """Reset every connection with RST, and return the number of sockets."""
        count = len(self._open)
        for writer in list(self._open):
            raw = writer.get_extra_info("socket")
            if raw is not None:
                with contextlib.suppress(OSError):
                    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._drop(writer)
        return count

    async def close(self) -> None:
        self.onward.clear()
        self.back.clear()
        self._is_closed = True
        if self._server is not None:
            self._server.close()
        while self._tasks:  # a connecting task may have started two more
            tasks = list(self._tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            # ``gather`` does not yield if all tasks have ended, and their callbacks then wait.
            self._tasks.difference_update(tasks)
        for writer in list(self._open):
            self._drop(writer)


class Links(Struct, kw_only=True):
    """All directed links of a cluster, keyed by (source, target, "raft" or "blob").

    Faults are independent: they may overlap, and healing one twice is harmless.
    """

    proxies: dict[tuple[str, str, str], LinkProxy] = {}
    _faults: list[LinkFault] = []

    async def add(self, source: str, target: str, service: str, target_port: int) -> int:
        """Start a proxy, and return the port that ``source`` dials for ``target``'s ``service``."""
        proxy = LinkProxy(target_port=target_port)
        await proxy.start()
        self.proxies[source, target, service] = proxy
        return proxy.port

    async def lay(self, source: str, node_ports: Mapping[str, int]) -> dict[str, str]:
        """Start proxies from ``source`` to all peers, and return the variables that select them."""
        dials = {"SOS_DIAL": ("raft", 0), "SOS_BLOB_DIAL": ("blob", 1)}
        found = {}
        for name, (service, offset) in dials.items():
            ports = {
                target: await self.add(source, target, service, port + offset)
                for target, port in node_ports.items()
                if target != source
            }
            found[name] = ",".join(f"{target}=127.0.0.1:{port}" for target, port in ports.items())
        return found

    def _fault(
        self,
        directions: Iterable[tuple[str, str]],
        *,
        is_silent: bool = False,
        delay_s: float = 0.0,
        bytes_s: float = 0.0,
    ) -> LinkFault:
        """Add a fault to the traffic in these directions, whichever side opened the connection."""
        wanted = set(directions)
        valves = []
        for (source, target, _), proxy in self.proxies.items():
            if (source, target) in wanted:
                valves.append(proxy.onward)
            if (target, source) in wanted:
                valves.append(proxy.back)
        fault = LinkFault(valves=valves, is_silent=is_silent, delay_s=delay_s, bytes_s=bytes_s)
        self._faults.append(fault)
        return fault

    def cut(self, directions: Iterable[tuple[str, str]]) -> LinkFault:
        """Block traffic without closing connections, as a pulled cable does."""
        return self._fault(directions, is_silent=True)

    def cut_one_way(self, source: str, target: str) -> LinkFault:
        """Block all traffic from ``source`` to ``target``. The opposite direction still works."""
        return self.cut([(source, target)])

    def isolate(self, name: str) -> LinkFault:
        """Block all traffic to and from ``name``."""
        ends = {(source, target) for source, target, _ in self.proxies if name in (source, target)}
        return self.cut(ends | {(target, source) for source, target in ends})

    def delay(
        self, directions: Iterable[tuple[str, str]], *, delay_s: float, jitter_s: float
    ) -> LinkFault:
        """Delay all traffic. A stream cannot be reordered, so jitter only adds its mean."""
        return self._fault(directions, delay_s=delay_s + jitter_s / 2)

    def narrow(self, name: str, *, bytes_s: int) -> LinkFault:
        """Limit the bandwidth of what ``name`` sends."""
        ends = {(source, target) for source, target, _ in self.proxies if source == name}
        return self._fault(ends, bytes_s=bytes_s)

    def reset(self, first: str, second: str) -> int:
        """Reset every connection between two nodes, and return the number of sockets."""
        ways = ((first, second), (second, first))
        return sum(
            proxy.reset()
            for (source, target, _), proxy in self.proxies.items()
            if (source, target) in ways
        )

    def heal(self) -> None:
        for fault in self._faults:
            fault.heal()

    def hits(self) -> int:
        """Return the total hits of all faults so far."""
        return sum(fault.hits() for fault in self._faults)

    async def close(self) -> None:
        for proxy in self.proxies.values():
            await proxy.close()
