"""Simulated stream connections, with partitions and resets.

A live connection never loses or reorders bytes. A partition holds bytes back until it heals, or
until one side times out and closes. Each side notices a broken connection at its own time, so bytes
in flight may still arrive, even after the first bytes of the next connection.
"""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, cast

from tests.support.raft_sim.world import World

if TYPE_CHECKING:
    from tests.support.node_sim.loop import SimLoop

_LOCAL_S: Final = (0.00001, 0.00005)
# Bytes that the two kernels buffer before the writer's own buffer grows.
_SOCKET_BYTES: Final = 256 * 1024
_HIGH_BYTES: Final = 64 * 1024
_SYN_AGAIN_S: Final = 1.0
_LATE_S: Final = 2.5  # how long the last bytes of a broken connection may be in flight


class End:
    """The kernel's end of a connection. A process uses it through a ``Transport``."""

    __slots__ = (
        "broken",
        "finished",
        "inbox",
        "is_open",
        "last_due",
        "machine",
        "owner",
        "peer",
        "segment",
        "segment_at",
        "unread",
    )

    def __init__(self, machine: str) -> None:
        self.machine = machine
        self.peer: End
        self.owner: Transport | None = None
        self.is_open = True  # this side may still send and receive
        self.finished = False  # the peer has closed; EOF follows the inbox
        self.broken = False
        self.inbox: deque[bytes] = deque()
        self.unread = 0  # bytes written here that the peer process has not read
        self.last_due = 0.0
        self.segment: list[bytes] | None = None  # collects the writes of one instant
        self.segment_at = -1.0

    # An accepted connection is passed around as a socket, so it has these methods.
    def setblocking(self, flag: bool) -> None:
        """Do nothing: this socket never blocks."""

    def close(self) -> None:
        """Do nothing: the transport closes the connection."""


class Listener:
    """A listening socket that the supervisor holds. Connections queue until a process accepts."""

    def __init__(self, streams: Streams, machine: str, address: str) -> None:
        self.machine = machine
        self.address = address
        self.is_open = True
        self.backlog: deque[End] = deque()
        self._streams = streams
        self._readers: dict[SimLoop, Callable[[], object]] = {}

    def setblocking(self, flag: bool) -> None:
        """Do nothing: this socket never blocks."""

    def accept(self) -> tuple[End, tuple[str, int]]:
        if not self.backlog:
            raise BlockingIOError
        return self.backlog.popleft(), ("0.0.0.0", 1)

    def add_reader(self, loop: SimLoop, callback: Callable[..., object], *args: Any) -> None:
        self._readers[loop] = lambda: callback(*args)
        self.ring()

    def remove_reader(self, loop: SimLoop) -> bool:
        return self._readers.pop(loop, None) is not None

    def ring(self) -> None:
        """Wake one of the listening processes."""
        self._readers = {loop: call for loop, call in self._readers.items() if not loop.is_dead}
        awake = [loop for loop in self._readers if loop.runs] or list(self._readers)
        if self.backlog and awake:
            loop = self._streams.world.network.choice(awake)
            loop.call_soon(self._readers[loop])

    def close(self) -> None:
        """Close the socket. Connections are refused until it is opened again."""
        self.is_open = False
        self._readers.clear()
        while self.backlog:
            self._streams.finish(self.backlog.popleft())


class Streams:
    """All connections of a cluster. ``cut`` holds the partitioned (from, to) machine pairs."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.cut: set[tuple[str, str]] = set()
        self.delay_s = (0.0002, 0.002)
        self.far_s: dict[str, float] = {}  # extra one-way delay, by machine
        self.late_share = 0.0  # share of broken connections whose last bytes still arrive
        self.listeners: dict[str, Listener] = {}
        self.off: set[str] = set()  # machines without power, which never respond
        self._held: list[tuple[End, list[bytes]]] = []
        self._given: dict[Any, End] = {}  # real sockets that stand for simulated ones
        self._ends: dict[End, None] = {}  # open ends, oldest first

    # --- opening ----------------------------------------------------------------------------------
    def listen(self, machine: str, address: str) -> Listener:
        listener = self.listeners[address] = Listener(self, machine, address)
        return listener

    async def connect(self, loop: SimLoop, address: str) -> End:
        """Connect to ``address``. Raises: OSError.

        If nothing responds, the call waits forever. The caller sets the deadline.
        """
        answer: asyncio.Future[End] = loop.create_future()

        def knock() -> None:
            if answer.done() or loop.is_dead:
                return
            listener = self.listeners.get(address)
            if listener is None:
                return  # no machine has that address
            target = listener.machine
            if self.cut & {(loop.machine, target), (target, loop.machine)} or target in self.off:
                self.world.at(_SYN_AGAIN_S, knock)
                return
            if not listener.is_open:
                answer.set_exception(ConnectionRefusedError(errno.ECONNREFUSED, "simulated"))
                return
            end = self.pair(loop.machine, listener)
            self.world.at(self._delay(loop.machine, target), lambda: arrive(end))

        def arrive(end: End) -> None:
            if answer.done() or loop.is_dead:
                self.finish(end)
            elif loop.runs:
                answer.set_result(end)
            else:
                self.world.at(0.05, lambda: arrive(end))

        self.world.at(self._delay(loop.machine, address), knock)
        return await answer

    def pair(self, machine: str, listener: Listener) -> End:
        """Connect ``machine`` to ``listener``, and return the connecting end."""
        near, far = End(machine), End(listener.machine)
        near.peer, far.peer = far, near
        self._ends[near] = self._ends[far] = None
        listener.backlog.append(far)
        listener.ring()
        return near

    def give(self, sock: Any, end: End) -> None:
        self._given[sock] = end

    def taken(self, sock: Any) -> End:
        """Return the end that ``sock`` stands for."""
        if isinstance(sock, End):
            return sock
        sock.close()
        return self._given.pop(sock)

    def attach(self, loop: SimLoop, end: End, protocol: asyncio.BaseProtocol) -> Transport:
        """Give ``end`` to a process. Its protocol is notified in the next loop iteration."""
        transport = Transport(self, loop, end, protocol)
        loop.call_soon(protocol.connection_made, transport)
        loop.call_soon(transport.begin)
        return transport

    # --- bytes ------------------------------------------------------------------------------------
    def send(self, end: End, data: bytes, spent_s: float) -> None:
        """Send bytes from ``end``. Writes at the same instant travel as one segment."""
        end.unread += len(data)
        now = self.world.now
        if end.segment is not None and end.segment_at == now:
            end.segment.append(data)
            return
        segment = end.segment = [data]
        end.segment_at = now
        due = max(now + spent_s + self._delay(end.machine, end.peer.machine), end.last_due)
        end.last_due = due
        self.world.at(due - now, lambda: self._arrive(end, segment))

    def _arrive(self, source: End, segment: list[bytes]) -> None:
        if source.segment is segment:
            source.segment = None
        route = (source.machine, source.peer.machine)
        is_blocked = source.owner is not None and source.owner.loop.is_blocked
        if route in self.cut or is_blocked or any(held is source for held, _ in self._held):
            self._held.append((source, segment))
        else:
            self._deliver(source, segment)

    def _deliver(self, source: End, segment: list[bytes]) -> None:
        target = source.peer
        if target.machine in self.off:
            return
        if not target.is_open:
            if segment and source.is_open:  # data for a closed end causes a reset
                self._break(source)
            return
        if segment:
            target.inbox.extend(segment)
        else:
            target.finished = True
        if target.owner is not None:
            target.owner.wake()

    def finish(self, end: End) -> None:
        """Close this side. The peer receives the written bytes and then EOF."""
        if not end.is_open:
            return
        end.is_open = False
        self._ends.pop(end, None)
        due = max(self.world.now + self._delay(end.machine, end.peer.machine), end.last_due)
        end.last_due = due
        end.segment = None
        self.world.at(due - self.world.now, lambda: self._arrive(end, []))

    def probe(self, end: End, every_s: float) -> None:
        """Simulate TCP keepalive: a machine that has lost the connection replies with a reset.

        Unanswered probes never close a connection here.
        """
        if not end.is_open or end.finished:
            return
        peer = end.peer
        routes = {(end.machine, peer.machine), (peer.machine, end.machine)}
        is_reached = peer.machine not in self.off and not routes & self.cut
        if is_reached and not peer.is_open and peer.last_due < self.world.now:
            self._break(end)
        else:
            self.world.at(every_s, lambda: self.probe(end, every_s))

    def _break(self, end: End) -> None:
        """Deliver a connection reset to ``end``."""
        if end.is_open:
            end.is_open = False
            end.broken = True
            self._ends.pop(end, None)
            if end.owner is not None:
                end.owner.wake()

    # --- faults -----------------------------------------------------------------------------------
    def reset(self, one: str, two: str) -> None:
        """Break every connection between two machines, or within one.

        Each side notices at its own time.
        """
        world = self.world
        for end in list(self._ends):
            if (end.machine, end.peer.machine) not in {(one, two), (two, one)}:
                continue
            late = world.network.random() < self.late_share
            world.count("connection_broken")
            if not late and end.inbox:  # only part of a frame may have arrived
                last = end.inbox.pop()
                end.inbox.append(last[: world.network.randrange(len(last) + 1)])
            delay_s = world.network.uniform(0.0, _LATE_S) if late else self._delay(one, two)
            world.at(delay_s, lambda end=end: self._break(end))

    def cut_off(self, end: End) -> None:
        """Break one connection at ``end``. Bytes already written there still arrive."""
        self.finish(end)
        end.broken = True
        if end.owner is not None:
            end.owner.wake()

    def heal(self, among: set[str]) -> None:
        """End the partitions between the machines in ``among``."""
        self.heal_pairs({pair for pair in self.cut if set(pair) <= among})

    def heal_pairs(self, pairs: set[tuple[str, str]]) -> None:
        """End these partitions, and deliver the bytes that they held back."""
        self.cut -= pairs
        self.release_held()

    def release_held(self) -> None:
        """Deliver the bytes that no partition and no blocked loop holds back any longer."""
        held, self._held = self._held, []
        for source, segment in held:
            self._arrive(source, segment)

    def power_off(self, machine: str) -> None:
        """Drop the machine's connections silently. Later senders get a reset once it is back."""
        self.off.add(machine)
        for end in list(self._ends):
            if end.machine == machine:
                end.is_open = False
                self._ends.pop(end)
        self._held = [(end, segment) for end, segment in self._held if end.machine != machine]

    def power_on(self, machine: str) -> None:
        self.off.discard(machine)

    def _delay(self, one: str, two: str) -> float:
        if one == two:
            return self.world.network.uniform(*_LOCAL_S)
        far_s = self.far_s.get(one, 0.0) + self.far_s.get(two, 0.0)
        return self.world.network.uniform(*self.delay_s) + far_s


class Transport(asyncio.Transport):
    """The asyncio transport through which a process uses one ``End``."""

    def __init__(
        self, streams: Streams, loop: SimLoop, end: End, protocol: asyncio.BaseProtocol
    ) -> None:
        super().__init__()
        self._streams = streams
        self.loop = loop
        self._end = end
        self._protocol = protocol
        self._is_reading = True
        self._is_closing = False
        self._is_waking = False
        self._high = _HIGH_BYTES
        self._keep_idle_s = 7200  # tcp(7)
        self._is_paused = False  # ``pause_writing`` was called on the protocol
        loop.transports[self] = None

    def begin(self) -> None:
        """Start delivering bytes. The protocol has its transport by now."""
        self._end.owner = self
        self.wake()

    # --- reading ----------------------------------------------------------------------------------
    def wake(self) -> None:
        if not self._is_waking:
            self._is_waking = True
            self.loop.call_soon(self._read)

    def _read(self) -> None:
        self._is_waking = False
        end = self._end
        while end.inbox and self._is_reading and not self._is_closing:
            data = end.inbox.popleft()
            self._feed(data)
        if self._is_closing or (end.inbox and not self._is_reading):
            return
        if end.broken:
            self._lose(ConnectionResetError(errno.ECONNRESET, "simulated reset"))
        elif end.finished and not cast(asyncio.Protocol, self._protocol).eof_received():
            self.close()

    def _feed(self, data: bytes) -> None:
        protocol = self._protocol
        if isinstance(protocol, asyncio.BufferedProtocol):
            at = 0
            while at < len(data) and not self._is_closing:
                space = memoryview(protocol.get_buffer(-1))
                count = min(len(space), len(data) - at)
                space[:count] = data[at : at + count]
                at += count
                protocol.buffer_updated(count)
        else:
            cast(asyncio.Protocol, protocol).data_received(data)
        peer = self._end.peer
        peer.unread -= len(data)
        if peer.owner is not None:
            peer.owner.drained()

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self.wake()

    def is_reading(self) -> bool:
        return self._is_reading

    # --- writing ----------------------------------------------------------------------------------
    def write(self, data: Any) -> None:
        if self._is_closing or not self._end.is_open or not len(data):
            return
        self._streams.send(self._end, bytes(data), self.loop.clock.spent_s)
        if not self._is_paused and self.get_write_buffer_size() > self._high:
            self._is_paused = True
            self._protocol.pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def drained(self) -> None:
        """Resume writing if the peer has read enough."""
        if self._is_paused and self.get_write_buffer_size() <= self._high // 4:
            self._is_paused = False
            self.loop.call_soon(self._protocol.resume_writing)

    def get_write_buffer_size(self) -> int:
        return max(self._end.unread - _SOCKET_BYTES, 0)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = _HIGH_BYTES if high is None else high

    # --- closing ----------------------------------------------------------------------------------
    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._lose(None)

    def abort(self) -> None:
        self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        self.loop.transports.pop(self, None)
        self._end.owner = None
        self._streams.finish(self._end)
        self.loop.call_soon(self._protocol.connection_lost, error)

    def die(self) -> None:
        """Close the connection as the kernel does when its process dies."""
        self._is_closing = True
        self._end.owner = None
        self._streams.finish(self._end)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        is_tcp = self._end.machine != self._end.peer.machine
        return self if name == "socket" and is_tcp else default

    def setsockopt(self, level: int, option: int, value: int) -> None:
        if (level, option) == (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE):
            self._keep_idle_s = value
        elif (level, option) == (socket.SOL_SOCKET, socket.SO_KEEPALIVE) and value:
            self._streams.probe(self._end, self._keep_idle_s)
