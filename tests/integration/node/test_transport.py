"""Node connections over real sockets: one per peer, ordered, quickly restored and bounded."""

import asyncio
import os
import resource
import select
import socket
import struct
from collections.abc import Callable, Coroutine, Iterator
from random import Random
from typing import Any

import pytest
import uvloop

from sos.base.errors import FatalStop
from sos.peer.refusals import Refusal, RefusalCode
from sos.raft.epochs import next_epoch
from sos.raft.messages import MessageRefused
from sos.raft.transport import dialer as dialing
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.interface import TransportSettings
from tests.support.clock import ManualClock
from tests.support.cluster.node_ports import (
    CLUSTER,
    KEY,
    Node,
    address_of,
    close_all,
    connected,
    listening_socket,
    make_node,
    node_id,
    start_all,
    until,
)
from tests.support.faults.names import NAME, stall_dns
from tests.support.faults.simdisk import SimDisk

Run = Callable[[Coroutine[None, None, None]], None]


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    """Run a test on both event loops. Production uses uvloop."""
    runner: Run = asyncio.run if request.param == "asyncio" else uvloop.run
    return runner


async def _pair(**settings: float) -> tuple[Node, Node]:
    made = TransportSettings(**settings)  # type: ignore[arg-type]
    one, two = make_node("n1", settings=made), make_node("n2", settings=made)
    await start_all(one, two)
    await connected(one, two)
    return one, two


def test_three_nodes_connect_and_frames_keep_their_order(run: Run) -> None:
    """Each peer has one connection, on which frames arrive once, whole and in order."""

    async def scenario() -> None:
        nodes = [make_node(name) for name in ("n1", "n2", "n3")]
        await start_all(*nodes)
        await connected(*nodes)
        sent = [os.urandom(size) for size in (1, 100_000, 0, 3_000_000, 17, 5000) * 20]
        for frame in sent[:100]:
            await until(lambda: nodes[0].transport.send(nodes[1].id, frame), "sent")  # noqa: B023
        nodes[2].transport.send(nodes[1].id, b"from n3")
        received = nodes[1].handler.frames
        await until(lambda: len(received) == 101, "all frames")
        assert [frame for peer, frame in received if peer == nodes[0].id] == sent[:100]
        assert (nodes[2].id, b"from n3") in received
        await close_all(*nodes)

    run(scenario())


def test_both_dialing_at_once_ends_in_one_connection_that_both_know(run: Run) -> None:
    """When both sides dial at once, both keep the same connection."""

    async def scenario() -> None:
        for _ in range(25):
            await _both_ways()

    run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_frames_stay_in_order_across_resets(seed: int) -> None:
    """Under random resets on either side, frames stay in order and connections are restored."""

    async def scenario() -> None:
        random = Random(seed)
        nodes = [make_node(name) for name in ("n1", "n2", "n3")]
        await start_all(*nodes)
        await connected(*nodes)
        count = 0
        for _ in range(300):
            sender = random.choice(nodes)
            for peer in sender.transport.connected():
                count += 1
                sender.transport.send(peer, count.to_bytes(4, "big") * random.choice((1, 5000)))
            if random.random() < 0.15:
                links = [
                    *sender.transport.connections.links.values(),
                    *sender.transport.connections.pending,
                ]
                link = random.choice(links) if links else None
                if link is not None and link.transport is not None:
                    random.choice((link.transport.abort, link.transport.close))()
            await asyncio.sleep(random.choice((0, 0, 0.001, 0.01)))
        await connected(*nodes)
        for node in nodes:
            for peer in {peer for peer, _ in node.handler.frames}:
                numbers = [frame[:4] for one, frame in node.handler.frames if one == peer]
                assert numbers == sorted(set(numbers))
            assert len([sign for sign, _ in node.handler.events if sign == "-"]) > 0
        await close_all(*nodes)

    uvloop.run(scenario())


async def _both_ways() -> None:
    one, two = await _pair()
    assert one.transport.send(two.id, b"ping")
    assert two.transport.send(one.id, b"pong")
    await until(lambda: bool(one.handler.frames and two.handler.frames), "both ways")
    await close_all(one, two)


def test_one_side_that_can_dial_is_enough(run: Run) -> None:
    """A connection opens whichever side can reach the other."""

    async def scenario() -> None:
        for dialing_name, other_name in (("n1", "n2"), ("n2", "n1")):
            dialing_node, other = make_node(dialing_name), make_node(other_name)
            dialing_node.transport.set_peers({other_name: other.address})
            await other.transport.start()
            await dialing_node.transport.start()
            await connected(dialing_node, other)
            await close_all(dialing_node, other)

    run(scenario())


def test_a_lost_connection_is_back_at_once(run: Run) -> None:
    """Failover within a second needs connections that are restored much sooner."""

    async def scenario() -> None:
        one, two = await _pair()
        loop = asyncio.get_running_loop()
        for _ in range(10):
            before = len(two.handler.events)
            next(iter(one.transport.connections.links.values())).transport.abort()  # type: ignore[union-attr]
            start = loop.time()
            await until(lambda: len(two.handler.events) >= before + 2, "down and up again", 2)  # noqa: B023
            await connected(one, two)
            assert loop.time() - start < 1
        assert one.handler.is_connected(two.id)
        await close_all(one, two)

    run(scenario())


def test_a_later_start_of_a_peer_waits_until_the_earlier_one_is_gone(run: Run) -> None:
    """The later start may be a disk image of the running node, which must not look rolled back."""

    async def scenario() -> None:
        boots = PeerBoots.load(SimDisk(), "/")
        one, two = make_node("n1", boots=boots), make_node("n2")
        await start_all(one, two)
        await connected(one, two)
        again = make_node("n2", boot=2)
        again.transport.set_peers({"n1": one.address})
        await again.transport.start()
        await until(lambda: _refused(again, RefusalCode.DUPLICATE_IDENTITY), "refused")
        assert (two.transport.connected(), boots.highest) == ((one.id,), {two.id: 1})

        await two.close()

        await connected(one, again)
        assert boots.highest == {two.id: 2}
        await close_all(one, again)

    run(scenario())


@pytest.mark.parametrize("is_member", [False, True])
def test_a_rolled_back_peer_is_refused_even_after_a_restart(run: Run, is_member) -> None:
    """A peer's highest boot number is durable before its connection is accepted."""

    async def scenario() -> None:
        disk = SimDisk()
        one = make_node("n1", boots=PeerBoots.load(disk, "/"))
        one.transport.is_member = is_member
        two = make_node("n2", boot=5)
        await start_all(one, two)
        await connected(one, two)
        await close_all(one, two)

        disk.power_loss(Random(1))
        one = make_node("n1", boot=2, boots=PeerBoots.load(disk, "/"))
        two = make_node("n2", boot=4)
        await start_all(one, two)
        await until(
            lambda: _refused(one, RefusalCode.OLD_BOOT) and _refused(two, RefusalCode.OLD_BOOT),
            "both report the refusal",
        )
        assert not one.transport.connected()
        (status,) = one.transport.status()
        assert status.trouble is not None
        assert "rolled back to an older state" in status.trouble
        await two.close()

        again = make_node("n2", boot=6)
        again.transport.set_peers({"n1": one.address})
        await again.transport.start()
        await connected(one, again)
        await close_all(one, again)

    run(scenario())


@pytest.mark.parametrize("is_member", [False, True])
def test_a_boot_number_that_cannot_be_written_stops_the_process(run: Run, is_member) -> None:
    """P19: an I/O error in the data directory is reported, and the peer is not accepted."""

    async def scenario() -> None:
        heard: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: heard.append(context.get("exception")))
        disk = SimDisk()
        for attempt in range(1, 20):
            disk.fail("fsync", attempt, "eio")
        one = make_node("n1", boots=PeerBoots.load(disk, "/"))
        one.transport.is_member = is_member
        two = make_node("n2")
        two.transport.set_peers({"n1": one.address})
        await one.transport.start()
        await two.transport.start()
        await until(lambda: bool(heard), "heard")
        assert isinstance(heard[0], FatalStop)
        assert not two.transport.connected()
        await close_all(one, two)

    run(scenario())


def _refused(node: Node, code: RefusalCode) -> bool:
    return any(link.refusal is code for link in node.transport.status())


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"cluster_id": b"d" * 16}, RefusalCode.OTHER_CLUSTER),
        ({"key": b"another"}, RefusalCode.OTHER_KEY),
        ({"name": "n1", "incarnation": 7}, RefusalCode.SAME_NAME),
        ({"name": "n1"}, RefusalCode.DUPLICATE_IDENTITY),
    ],
    ids=["cluster", "key", "name", "identity"],
)
def test_refusals_are_reported_on_both_sides(changes: dict[str, object], code: RefusalCode) -> None:
    """Both sides report a refusal clearly."""

    async def scenario() -> None:
        one = make_node("n1")
        other = make_node(**({"name": "n2"} | changes))  # type: ignore[arg-type]
        one.transport.set_peers({"n2": other.address})
        name = "n0" if changes.get("name") == "n1" else "n1"
        other.transport.set_peers({name: one.address})
        await one.transport.start()
        await other.transport.start()
        # Both sides dial, so the last reason changes between attempts. Each side must report it
        # once.
        await until(lambda: _refused(one, code), "one side reports the cause")
        await until(lambda: _refused(other, code), "the other side reports the cause")
        assert not one.transport.connected()
        assert all(link.trouble for link in one.transport.status())
        await close_all(one, other)

    asyncio.run(scenario())


@pytest.mark.parametrize("dials", ["behind", "recovered"])
def test_both_sides_name_the_node_that_missed_a_recovery(dials: str) -> None:
    """The advice is to wipe a node, so it must name the same node whichever side dialed."""

    async def scenario() -> None:
        nodes = {
            "behind": make_node("n1"),
            "recovered": make_node("n2", epoch=next_epoch(0, [node_id("n2")])),
        }
        for node in nodes.values():
            node.transport.set_membership(members=[one.id for one in nodes.values()], removed=[])
        dialer = nodes.pop(dials)
        (other,) = nodes.values()
        dialer.transport.set_peers({other.id.partition("@")[0]: other.address})
        await dialer.transport.start()
        await other.transport.start()
        await until(lambda: dialer.transport.status()[0].refusal is not None, "refused")
        code = RefusalCode.NEW_EPOCH if dials == "behind" else RefusalCode.OLD_EPOCH
        assert _refused(dialer, code)
        assert dialer.transport.status()[0].trouble == Refusal(code=code).text
        await close_all(dialer, other)

    asyncio.run(scenario())


@pytest.mark.parametrize("dials", ["behind", "other"])
@pytest.mark.parametrize(
    ("changes", "is_left"),
    [
        ({}, True),
        ({"cluster_id": b"d" * 16}, False),
        ({"key": b"another"}, False),
        ({"epoch": next_epoch(0, ["n2"])}, False),
        ({"epoch": 0}, False),
        ({"incarnation": 5}, False),
    ],
    ids=["later", "cluster", "key", "only", "earlier", "removed"],
)
def test_only_a_later_recovery_of_the_own_cluster_leaves_a_node_behind(
    changes: dict[str, object], is_left: bool, dials: str
) -> None:
    """Only an explicit recovery, proved by the cluster key, may stop a node permanently."""

    async def scenario() -> None:
        heard: list[tuple[int, str]] = []
        later = next_epoch(next_epoch(0, ["n1", "n2"]), ["n2"])
        behind = make_node(
            "n1",
            epoch=next_epoch(0, ["n1", "n2"]),
            left_behind=lambda epoch, by: heard.append((epoch, by)),
        )
        behind.transport.set_membership(members=[node_id("n1"), node_id("n2")], removed=[])
        other = make_node("n2", **({"epoch": later} | changes))  # type: ignore[arg-type]
        dialer, dialed = (behind, other) if dials == "behind" else (other, behind)
        dialer.transport.set_peers({dialed.id.partition("@")[0]: dialed.address})
        await behind.transport.start()
        await other.transport.start()
        await until(lambda: dialer.transport.status()[0].refusal is not None, "refused")
        await until(lambda: bool(behind.transport.refused_connections) or dials == "behind", "too")
        assert set(heard) == ({(later, other.id)} if is_left else set())
        # That refusal advises wiping this node.
        assert is_left or not _refused(behind, RefusalCode.NEW_EPOCH)
        await close_all(behind, other)

    asyncio.run(scenario())


@pytest.mark.parametrize("dials", ["damaged", "recovered"])
def test_node_without_member_list_gets_advice_on_keeping_its_blobs(dials: str) -> None:
    """Without its catalog and journal, it cannot tell if it was left out, and may have last
    replicas.
    """

    async def scenario() -> None:
        damaged, recovered = make_node("n1"), make_node("n2", epoch=next_epoch(0, [node_id("n2")]))
        dialer, dialed = (damaged, recovered) if dials == "damaged" else (recovered, damaged)
        dialer.transport.set_peers({dialed.id.partition("@")[0]: dialed.address})
        await damaged.transport.start()
        await recovered.transport.start()
        await until(lambda: dialer.transport.status()[0].refusal is not None, "refused")
        trouble = dialer.transport.status()[0].trouble
        await close_all(damaged, recovered)
        assert "`sos rejoin DIR --force`" in str(trouble).partition("empty")[0]

    asyncio.run(scenario())


def test_a_wrong_address_is_noticed() -> None:
    """A seed address that leads to a different node is reported, and that node is not accepted."""

    async def scenario() -> None:
        one, three = make_node("n1"), make_node("n3")
        one.transport.set_peers({"n2": three.address})
        await one.transport.start()
        await three.transport.start()
        await until(lambda: _refused(one, RefusalCode.OTHER_NAME), "noticed")
        assert not one.transport.connected()
        await close_all(one, three)

    asyncio.run(scenario())


def test_a_join_address_accepts_any_node_name(run: Run) -> None:
    """A `--join` address has no name. It is dialed while no member is connected, and failures
    show.
    """

    async def scenario() -> None:
        one, four = make_node("n1"), make_node("n4")
        nobody = listening_socket()
        address = address_of(nobody)
        nobody.close()
        four.transport.set_membership(members=[one.id], removed=[])
        four.transport.set_joins([address])
        await four.transport.start()
        await until(lambda: bool(four.transport.status()[0].trouble), "the cause is reported")
        assert [(link.name, link.address) for link in four.transport.status()] == [("", address)]
        four.transport.set_joins([address, one.address])
        await one.transport.start()
        await until(lambda: four.transport.connected() == (one.id,), "connected")
        assert four.transport.status() == ()
        await one.transport.close()
        again = make_node("n1", incarnation=2, listener=one.listener)
        await again.transport.start()
        await until(lambda: four.transport.connected() == (again.id,), "dialed again")
        await close_all(four, again)

    run(scenario())


def test_joining_continues_after_reaching_an_unformed_node() -> None:
    """If one address leads to an unformed node, the other is dialed until a member answers."""

    async def scenario() -> None:
        lost, four = make_node("n8", cluster_id=None), make_node("n4", cluster_id=None)
        nobody = listening_socket()
        address = address_of(nobody)
        nobody.close()
        await lost.transport.start()
        four.transport.set_joins([lost.address, address])
        await four.transport.start()
        await until(lambda: len(four.transport.claims()) == 1, "the lost one answers")
        one = make_node("n1", listener=listening_socket(int(address.rpartition(":")[2])))
        await one.transport.start()
        await until(lambda: len(four.transport.claims()) == 2, "and then the cluster")
        assert len(lost.transport.claims()) == 1
        await close_all(lost, four, one)

    asyncio.run(scenario())


@pytest.mark.parametrize("cluster_id", [None, CLUSTER], ids=["empty", "formed"])
def test_two_joining_nodes_share_one_connection_and_keep_dialing(
    cluster_id: bytes | None,
) -> None:
    """Neither node is a member, and the member that both of them name starts last."""

    async def scenario() -> None:
        four, five = (make_node(name, cluster_id=cluster_id) for name in ("n4", "n5"))
        nobody = listening_socket()
        address = address_of(nobody)
        nobody.close()
        for node, other in ((four, five), (five, four)):
            node.transport.set_membership(members=[node_id("n1")], removed=[])
            node.transport.set_joins([other.address, address])
            await node.transport.start()
        await until(lambda: bool(four.transport.claims()), "the nodes are connected")
        links: set[object] = set()
        end = asyncio.get_running_loop().time() + 1.0

        def is_over() -> bool:
            links.update(four.transport.connections.links.values())
            return asyncio.get_running_loop().time() > end

        await until(is_over, "a second has passed")
        assert len(links) <= 3
        one = make_node("n1", listener=listening_socket(int(address.rpartition(":")[2])))
        await one.transport.start()
        await until(lambda: len(one.transport.claims()) == 2, "both find the member")
        await close_all(one, four, five)

    asyncio.run(scenario())


def test_a_removed_incarnation_is_refused_and_an_unknown_one_is_not() -> None:
    """Only an incarnation that a committed list removed is refused."""

    async def scenario() -> None:
        one, two = await _pair()
        non_member = make_node("n9", incarnation=5)
        non_member.transport.set_peers({"n1": one.address})
        await non_member.transport.start()
        await until(
            lambda: non_member.id in one.transport.connected(), "the non-member is connected"
        )
        one.transport.set_membership(members=[one.id, two.id], removed=[non_member.id])
        await until(lambda: non_member.id not in one.transport.connected(), "it is disconnected")
        await until(lambda: _refused(non_member, RefusalCode.REMOVED), "the refusal arrives")
        assert two.id in one.transport.connected()
        await close_all(one, two, non_member)

    asyncio.run(scenario())


def test_a_reused_name_starts_without_the_old_nodes_errors() -> None:
    """Otherwise `sos member add` would report a new n2 as the removed one and advise stopping
    it.
    """

    async def scenario() -> None:
        one, two = await _pair()
        one.transport.set_peers({})
        one.transport.set_membership(members=[one.id], removed=[two.id])
        await until(lambda: _refused(two, RefusalCode.REMOVED), "the refusal arrives")
        await close_all(two)

        one.transport.set_peers({"n2": "127.0.0.1:1"})

        (link,) = one.transport.status()
        await close_all(one)
        assert link.trouble is None

    asyncio.run(scenario())


def test_a_refusal_from_a_removed_incarnation_is_ignored() -> None:
    """A removed node that was recovered says that its old cluster is behind. That must be
    ignored.
    """

    async def scenario() -> None:
        heard: list[str] = []
        one = make_node("n1", left_behind=lambda _, by: heard.append(by))
        old = make_node("n2", epoch=next_epoch(0, [node_id("n2")]))
        one.transport.set_membership(members=[one.id, node_id("n2", 5)], removed=[old.id])
        old.transport.set_membership(members=[old.id], removed=[one.id])
        one.transport.set_peers({"n2": old.address})
        await old.transport.start()
        await one.transport.start()
        await until(lambda: _refused(one, RefusalCode.REMOVED), "refused")
        (link,) = one.transport.status()
        assert not link.refused_by_peer
        assert "stop it" in (link.trouble or "")
        assert not heard
        await close_all(one, old)

    asyncio.run(scenario())


def test_formed_nodes_with_skewed_clocks_stay_connected_and_say_so() -> None:
    """Between formed nodes, a jump of the wall clock causes only a warning."""

    async def scenario() -> None:
        clock = ManualClock()
        one, two = make_node("n1", clock=clock), make_node("n2")
        await start_all(one, two)
        await connected(one, two)
        (status,) = two.transport.status()
        assert status.connected
        assert status.trouble is not None
        assert "clock" in status.trouble
        await close_all(one, two)

    asyncio.run(scenario())


def test_a_silent_peer_is_dropped_and_an_idle_one_is_not(run: Run) -> None:
    """Pings every half second keep an idle connection open, and silence closes it."""

    async def scenario() -> None:
        one, two = await _pair(ping_s=0.5, dead_s=0.6)
        loop = asyncio.get_running_loop()
        start = loop.time()
        await until(lambda: loop.time() - start > 1.3, "idle for a while")
        assert one.handler.events == [("+", two.id)]
        two.transport.connections.links[one.id].send = lambda *_: False  # No more pings.
        two.transport.set_peers({})
        await until(
            lambda: one.handler.events[1:2] == [("-", two.id)], "the silent peer is dropped"
        )
        assert "silent" in str(one.transport.status()[0].trouble)
        await close_all(one, two)

    run(scenario())


def test_the_queue_to_a_peer_that_does_not_read_is_bounded(run: Run) -> None:
    """P18: the queue to a peer is bounded in bytes, and a frame that does not fit is refused."""

    async def scenario() -> None:
        one, two = await _pair(output_bytes_max=4 << 20, dead_s=30)
        link = next(iter(two.transport.connections.links.values()))
        assert link.transport is not None
        link.transport.pause_reading()
        frame = bytes(1 << 20)
        accepted = 0
        for _ in range(100):
            accepted += one.transport.send(two.id, frame)
            await asyncio.sleep(0)
        sender = one.transport.connections.links[two.id]
        assert sender.queued_bytes <= 4 << 20
        assert accepted < 100
        link.transport.resume_reading()
        await until(lambda: len(two.handler.frames) == accepted, "what was accepted arrives")
        assert one.transport.send(two.id, b"again")
        await close_all(one, two)

    run(scenario())


def test_a_frame_that_the_engine_refuses_ends_the_connection() -> None:
    """An authenticated node that sends an invalid frame loses its connection, and nothing more."""

    async def scenario() -> None:
        one, two = await _pair()

        def refuse(peer: str, frame: bytes) -> None:
            raise MessageRefused("nonsense")

        two.handler.on_frame = refuse  # type: ignore[method-assign]
        one.transport.send(two.id, b"?")
        await until(lambda: two.handler.events[:2] == [("+", one.id), ("-", one.id)], "closed")
        assert two.transport.refused_frames == 1
        await close_all(one, two)

    asyncio.run(scenario())


@pytest.mark.parametrize("method", ["on_connected", "on_frame", "on_disconnected"])
def test_a_fatal_stop_in_a_handler_reaches_the_loops_exception_handler(
    run: Run, method: str
) -> None:
    """P19: a FatalStop from any handler method stops the process."""

    async def scenario() -> None:
        heard: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: heard.append(context.get("exception")))
        one, two = make_node("n1"), make_node("n2")
        stop = FatalStop("the disk is gone", exit_code=74)

        def fail(*_: object) -> None:
            raise stop

        setattr(two.handler, method, fail)
        await start_all(one, two)
        # A failing ``on_connected`` closes each connection at once, so polling could miss them all.
        if method != "on_connected":
            await until(lambda: bool(one.transport.connected()), "connected")
            one.transport.send(two.id, b"x")
        if method == "on_disconnected":
            await until(lambda: bool(two.handler.frames), "a frame")
            await one.transport.close()
        await until(lambda: stop in heard, "heard")
        setattr(two.handler, method, lambda *_: None)
        await close_all(one, two)

    run(scenario())


def test_too_large_or_unknown_is_not_sent() -> None:
    """``send`` returns False for a frame that will not be sent."""

    async def scenario() -> None:
        one, two = await _pair()
        assert not one.transport.send(two.id, bytes(8 << 20))
        assert not one.transport.send(node_id("n7"), b"x")
        await close_all(one, two)
        assert not one.transport.send(two.id, b"x")

    asyncio.run(scenario())


@pytest.fixture
def few_descriptors() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.usefixtures("few_descriptors")
def test_running_out_of_descriptors_does_not_end_the_listening(run: Run, capfd) -> None:
    """The listener survives EMFILE, which closes PySyncObj's own listener permanently."""

    async def scenario() -> None:
        one, two = make_node("n1"), make_node("n2")
        await one.transport.start()
        await two.transport.start()
        held: list[socket.socket] = []
        client = socket.socket()
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        "".encode("idna")  # uvloop imports this codec when it first connects.
        # Afterwards, three sockets need a descriptor, and loading the TLS key needs three.
        highest = max(int(fd) for fd in os.listdir("/proc/self/fd")) + 8
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest, hard))
        try:
            while True:
                held.append(socket.socket())
        except OSError:
            pass
        client.setblocking(False)
        await asyncio.get_running_loop().sock_connect(client, one.listener.getsockname())
        await until(lambda: "transport.accept.paused" in capfd.readouterr().err, "accept fails")
        for sock in held:
            sock.close()
        two.transport.set_peers({"n1": one.address})
        await connected(one, two)
        client.close()
        await close_all(one, two)

    run(scenario())


def test_a_name_is_resolved_off_the_loop(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A hung resolver must neither block the loop nor accumulate threads."""
    look_ups: list[str] = []

    def resolve(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        look_ups.append(host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]

    monkeypatch.setattr("socket.getaddrinfo", resolve)

    async def scenario() -> None:
        one, two = make_node("n1"), make_node("n2")
        port = two.listener.getsockname()[1]
        one.transport.set_peers({"n2": f"node-two.invalid:{port}"})
        await one.transport.start()
        await two.transport.start()
        await connected(one, two)
        assert look_ups[0] == "node-two.invalid"
        await close_all(one, two)

    run(scenario())


def test_an_address_that_came_too_late_serves_the_next_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise look-ups that take just over the connect timeout would never lead to a
    connection.
    """
    monkeypatch.setattr(dialing, "PEER_CONNECT_S_MAX", 0.5)
    turns = stall_dns(monkeypatch)

    async def scenario() -> None:
        one, two = make_node("n1"), make_node("n2")
        one.transport.set_peers({"n2": f"{NAME}:{two.listener.getsockname()[1]}"})
        await two.transport.start()
        await one.transport.start()
        await until(lambda: "no answer" in str(one.transport.status()[0].trouble), "too late")
        turns.release()
        await connected(one, two)
        await close_all(one, two)

    asyncio.run(scenario())


def test_dialing_resumes_when_threads_are_available(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process limit or a memory shortage is temporary."""

    def refuse(_: object) -> None:
        raise RuntimeError("can't start new thread")

    async def scenario() -> None:
        one, two = make_node("n1"), make_node("n2")
        one.transport.set_peers({"n2": f"localhost:{two.listener.getsockname()[1]}"})
        await two.transport.start()
        with monkeypatch.context() as patched:
            patched.setattr("threading.Thread.start", refuse)
            await one.transport.start()
            await until(
                lambda: "no thread" in str(one.transport.status()[0].trouble),
                "the error is reported",
            )
        await connected(one, two)
        await close_all(one, two)

    asyncio.run(scenario())


def test_an_unreachable_peer_is_reported() -> None:
    """The status names the peer, its address and the reason."""

    async def scenario() -> None:
        silent = listening_socket()
        closed = listening_socket()
        nowhere = f"127.0.0.1:{closed.getsockname()[1]}"
        closed.close()
        one = make_node("n1")
        one.transport.set_peers(
            {"n2": nowhere, "n3": f"127.0.0.1:{silent.getsockname()[1]}", "n4": "no-such.invalid:9"}
        )
        await one.transport.start()
        await until(
            lambda: all(link.trouble for link in one.transport.status()), "the error is reported"
        )
        troubles = {link.name: str(link.trouble) for link in one.transport.status()}
        assert troubles["n2"] == "not reachable: Connection refused"
        assert "handshake" in troubles["n3"]
        assert "no-such.invalid" in troubles["n4"]
        await close_all(one)
        silent.close()

    asyncio.run(scenario())


def test_the_key_is_not_in_any_repr() -> None:
    """P21: secrets do not reach logs by accident."""
    node = make_node("n1")
    assert KEY.decode() not in repr(node.transport.identity)
    node.listener.close()


def test_a_reset_before_the_hello_closes_no_other_descriptor(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P1: a second close of a descriptor hits another file, which may be the journal."""
    connect = dialing.connect

    async def scenario(peer: socket.socket) -> None:
        dialed: list[socket.socket] = []

        async def connect_and_be_reset(*where: Any) -> socket.socket:
            dialed.append(await connect(*where))
            with peer.accept()[0] as accepted:
                accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            select.select(dialed[-1:], [], [], 5.0)
            return dialed[-1]

        monkeypatch.setattr(dialing, "connect", connect_and_be_reset)
        one = make_node("n1")
        await start_all(one)
        one.transport.set_peers({"n2": address_of(peer)})
        await until(lambda: len(dialed) > 1, "it dials again")
        await one.close()
        assert dialed[0].fileno() == -1, "the socket will close a number that is free again"

    with listening_socket() as peer:
        run(scenario(peer))
