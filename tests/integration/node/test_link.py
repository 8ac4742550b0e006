"""The gateway's end of the link against a scripted core that drops, splits and delays frames."""

import asyncio
import errno
import os
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest
import uvloop

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.timing.clock import SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import encode_result
from sos.catalog.schema.commands import CreateBucket
from sos.catalog.schema.model import AccessKeyId, BlobId
from sos.catalog.schema.results import Done, Rejection
from sos.link import CoreLink, NodeState
from sos.link import protocol as m
from sos.link.address import LinkAddress
from sos.link.key_filter import FILTER_BYTES, filter_of
from sos.link.protocol import Answer, FrameBuffer, encode_frame
from sos.link.server import GatewayConnection, LinkHandler, LinkServer

COMMAND = CreateBucket(access_key=AccessKeyId("a"), bucket="bucket", created_ms=1)
OK = encode_result(Done())


class ScriptedCore(asyncio.Protocol):
    """Records every frame from its gateway and answers as the test directs."""

    connections: list[ScriptedCore]

    def __init__(self, core: Script) -> None:
        self.core = core
        self.buffer = FrameBuffer()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.core.current = self

    def data_received(self, data: bytes) -> None:
        for frame in self.buffer.feed(data):
            if type(frame) is m.Hello:
                self.transport.write(
                    encode_frame(m.State(NodeState(is_formed=True, applied_index=41)))
                )
            else:
                self.core.frames.put_nowait(frame)

    def send(self, message: m.Message) -> None:
        self.transport.write(encode_frame(message))


class Script:
    """A core whose answers are all written by the test."""

    def __init__(self, directory: Path) -> None:
        self.frames: asyncio.Queue[m.Message] = asyncio.Queue()
        self.current: ScriptedCore | None = None
        self.address = LinkAddress(str(directory))

    async def start(self) -> None:
        loop = asyncio.get_running_loop()
        self.server = await loop.create_server(
            lambda: ScriptedCore(self), sock=self.address.listen()
        )

    async def next(self, kind: type) -> Any:
        async with asyncio.timeout(5):
            while True:
                frame = await self.frames.get()
                if type(frame) is kind:
                    return frame

    @property
    def connection(self) -> ScriptedCore:
        assert self.current is not None
        return self.current

    def close(self) -> None:
        self.server.close()
        if self.current is not None:
            self.current.transport.abort()
        self.address.close()


def _run(directory: Path, test: Callable[[Script, CoreLink], Awaitable[None]]) -> None:
    async def body() -> None:
        script = Script(directory)
        await script.start()
        link = CoreLink(
            address=LinkAddress(str(directory)),
            gateway=0,
            token="t",
            clock=SystemClock(),
            slowdown=Slowdown(),
            ids=SystemIds(),
        )
        link.start()
        try:
            async with asyncio.timeout(20):
                await link.wait_formed()
                await test(script, link)
        finally:
            await link.close()
            script.close()

    asyncio.run(body())


def test_the_link_works_with_a_long_data_path(tmp_path: Path) -> None:
    """The link socket works for a data path of any length, although AF_UNIX allows 107 bytes."""
    deep = tmp_path / ("d" * 120) / ("e" * 120)
    deep.mkdir(parents=True)

    async def test(script: Script, link: CoreLink) -> None:
        assert link.applied_index == 41
        assert (deep / "link.sock").stat().st_mode & 0o777 == 0o600

    _run(deep, test)


def test_an_idle_gateway_sends_heartbeats(tmp_path: Path) -> None:
    """Without heartbeats, the core would consider the gateway hung and kill it."""

    async def test(script: Script, link: CoreLink) -> None:
        for _ in range(2):
            assert await script.next(m.Heartbeat) == m.Heartbeat(False, 0.0)

    _run(tmp_path, test)


def test_operations_of_one_loop_iteration_share_a_frame(tmp_path: Path) -> None:
    """Many callers share one frame, and each gets its own answer."""

    async def test(script: Script, link: CoreLink) -> None:
        calls = [asyncio.create_task(link.propose(COMMAND)) for _ in range(20)]
        rows = (await script.next(m.Propose)).rows
        assert len(rows) == 20
        assert {row[1] for row in rows} == {41}
        script.connection.send(m.Results(42, [[row[0], Answer.RESULT, OK] for row in rows[::-1]]))
        assert await asyncio.gather(*calls) == [Done()] * 20
        assert link.applied_index == 42

    _run(tmp_path, test)


@pytest.mark.parametrize("half_frame", [False, True])
def test_an_unanswered_proposal_is_resent_with_the_same_request_id(
    tmp_path: Path, half_frame: bool
) -> None:
    """P4: after a reset, partial frame or lost answer, the resend has the same id and first
    index.
    """

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.propose(COMMAND))
        first = (await script.next(m.Propose)).rows
        if half_frame:
            answer = encode_frame(m.Results(99, [[first[0][0], Answer.RESULT, OK]]))
            script.connection.transport.write(answer[:-3])
        script.connection.transport.close()
        again = (await script.next(m.Propose)).rows
        assert again == first
        assert not call.done()
        script.connection.send(m.Results(42, [[again[0][0], Answer.RESULT, OK]]))
        assert await call == Done()

    _run(tmp_path, test)


def test_once_unknown_no_refusal_makes_it_definite(tmp_path: Path) -> None:
    """P3: after an unknown attempt, only a result or the deadline ends the request, never a 503."""

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.propose(COMMAND, deadline_s=0.5))
        answers = [Answer.UNKNOWN, Answer.NO_LEADER, Answer.QUEUE_FULL]
        while not call.done():
            waiter = asyncio.create_task(script.next(m.Propose))
            await asyncio.wait({waiter, call}, return_when=asyncio.FIRST_COMPLETED)
            if not waiter.done():
                waiter.cancel()
                break
            answer = answers.pop(0) if len(answers) > 1 else answers[0]
            script.connection.send(m.Results(0, [[waiter.result().rows[0][0], answer, b""]]))
        [outcome] = await asyncio.gather(call, return_exceptions=True)
        assert isinstance(outcome, OutcomeUnknown)

    _run(tmp_path, test)


def test_a_full_queue_is_definite(tmp_path: Path) -> None:
    """A full queue on the only attempt raises Unavailable at once."""

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.propose(COMMAND))
        row = (await script.next(m.Propose)).rows[0]
        script.connection.send(m.Results(0, [[row[0], Answer.QUEUE_FULL, b""]]))
        with pytest.raises(Unavailable):
            await call

    _run(tmp_path, test)


def test_no_leader_is_retried_then_definite(tmp_path: Path) -> None:
    """Without a leader, the request fails with 503 within 3 s. It succeeds if a leader appears."""

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.propose(COMMAND, deadline_s=5))
        lucky = (await script.next(m.Propose)).rows[0][0]
        script.connection.send(m.Results(0, [[lucky, Answer.NO_LEADER, b""]]))
        assert (await script.next(m.Propose)).rows[0][0] == lucky
        script.connection.send(m.Results(0, [[lucky, Answer.RESULT, OK]]))
        assert await call == Done()

    _run(tmp_path, test)


def test_forgotten_results_are_unknown(tmp_path: Path) -> None:
    """A request that is too old for the catalog to remember has an unknown outcome."""

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.propose(COMMAND))
        row = (await script.next(m.Propose)).rows[0]
        result = encode_result(Rejection.TOO_OLD_TO_REMEMBER)
        script.connection.send(m.Results(0, [[row[0], Answer.RESULT, result]]))
        with pytest.raises(OutcomeUnknown):
            await call

    _run(tmp_path, test)


def test_a_caller_during_a_round_waits_for_the_next(tmp_path: Path) -> None:
    """P8: a barrier counts only if its round started after the request arrived."""

    async def test(script: Script, link: CoreLink) -> None:
        early = [asyncio.create_task(link.barrier()) for _ in range(3)]
        first = await script.next(m.BarrierRequest)
        late = asyncio.create_task(link.barrier())
        script.connection.send(m.BarrierPassed(first.round_number, 1, 50))
        assert {(await call).index for call in early} == {50}
        second = await script.next(m.BarrierRequest)
        assert second.round_number != first.round_number
        assert not late.done()
        script.connection.send(m.BarrierPassed(second.round_number, 2, 60))
        barrier = await late
        assert (barrier.generation, barrier.index) == (2, 60)

    _run(tmp_path, test)


def test_only_a_read_of_a_skipped_key_waits_for_apply(tmp_path: Path) -> None:
    """P8: key barriers have their own rounds, which also survive a failure and a core restart."""

    async def test(script: Script, link: CoreLink) -> None:
        listing = asyncio.create_task(link.barrier())
        await script.next(m.BarrierRequest)
        written = asyncio.create_task(link.barrier(("bucket", "written")))
        other = asyncio.create_task(link.barrier(("bucket", "other")))
        assert (await script.next(m.BarrierRequest)).is_for_keys
        script.connection.transport.abort()
        full = await script.next(m.BarrierRequest)
        failed = await script.next(m.BarrierRequest)
        script.connection.send(m.BarrierFailed(failed.round_number, is_for_keys=True))
        again = await script.next(m.BarrierRequest)
        keys = filter_of(("bucket", "written")).to_bytes(FILTER_BYTES)
        script.connection.send(m.KeyBarrierPassed(again.round_number, 1, 50, 60, keys))

        barrier = await other
        assert (barrier.index, barrier.read_index, link.applied_index) == (50, 60, 50)
        assert not listing.done()
        script.connection.send(m.BarrierPassed(full.round_number, 1, 55))
        assert (await listing).index == 55
        last = await script.next(m.BarrierRequest)
        assert not written.done()
        script.connection.send(m.BarrierPassed(last.round_number, 1, 60))
        assert (await written).index == 60

    _run(tmp_path, test)


def test_a_barrier_survives_a_core_restart(tmp_path: Path) -> None:
    """No read is answered without a barrier, and a restarted core's round serves earlier
    waiters.
    """

    async def test(script: Script, link: CoreLink) -> None:
        call = asyncio.create_task(link.barrier())
        await script.next(m.BarrierRequest)
        script.connection.transport.abort()
        again = await script.next(m.BarrierRequest)
        script.connection.send(m.BarrierFailed(again.round_number))
        third = await script.next(m.BarrierRequest)
        script.connection.send(m.BarrierPassed(third.round_number, 1, 7))
        assert (await call).index == 7

    _run(tmp_path, test)


def test_jobs_report_progress_and_end(tmp_path: Path) -> None:
    """A job reports progress and sends one final reply, and it can be cancelled."""

    async def test(script: Script, link: CoreLink) -> None:
        async def handler(kind, arguments, report):
            report(b"half")
            if kind == "wait":
                await asyncio.Event().wait()
            if kind == "fail":
                raise OSError("disk")
            return arguments

        link.on_job(handler)
        script.connection.send(m.StartJob(1, "resync", b"n2"))
        assert await script.next(m.JobReport) == m.JobReport(1, b"half")
        assert await script.next(m.JobDone) == m.JobDone(1, b"n2")
        script.connection.send(m.StartJob(2, "fail", b"n2"))
        assert await script.next(m.JobDone) == m.JobDone(2, error="OSError: disk")
        script.connection.send(m.StartJob(3, "wait", b"n2"))
        await script.next(m.JobReport)
        script.connection.send(m.CancelJob(3))
        assert await script.next(m.JobDone) == m.JobDone(3, error="cancelled")

    _run(tmp_path, test)


def test_a_gateway_that_closes_runs_no_job(tmp_path: Path) -> None:
    """A job that arrives during shutdown would otherwise run on the closed catalog."""

    async def test(script: Script, link: CoreLink) -> None:
        running = []

        async def handler(kind, arguments, report):
            running.append(kind)
            report(b"half")
            try:
                return await asyncio.Future()
            finally:
                running.remove(kind)

        link.on_job(handler)
        script.connection.send(m.StartJob(1, "wait", b"n2"))
        await script.next(m.JobReport)

        await link.end_jobs()

        assert running == []
        link.received(m.StartJob(2, "wait", b"n2"))
        await asyncio.sleep(0)  # The job would start in this loop iteration.
        link.set_serving()
        frames = [await script.frames.get()]
        while type(frames[-1]) is not m.Serving:
            frames.append(await script.frames.get())
        assert {type(frame) for frame in frames} <= {m.Heartbeat, m.Serving}

    _run(tmp_path, test)


def test_a_job_that_never_began_is_answered(tmp_path: Path) -> None:
    """P17: a job and its cancellation can arrive in one read, and the core still needs an
    answer.
    """

    async def test(script: Script, link: CoreLink) -> None:
        async def handler(kind, arguments, report):
            raise AssertionError("it was cancelled before")

        link.on_job(handler)
        script.connection.send(m.StartJob(1, "resync", b"n2"))
        script.connection.send(m.CancelJob(1))
        assert await script.next(m.JobDone) == m.JobDone(1, error="cancelled")

    _run(tmp_path, test)


def test_each_replica_report_gets_its_own_answer(tmp_path: Path) -> None:
    """The end of one report does not discard the answer to another."""

    async def test(script: Script, link: CoreLink) -> None:
        blobs = [BlobId(bytes([number]) * 16) for number in range(3)]
        calls = [asyncio.create_task(link.report_holders([blob], [])) for blob in blobs]
        reports = [(await script.next(m.Holders)).report for _ in blobs]
        assert len(set(reports)) == 3
        script.connection.send(m.HoldersAnswer(reports[0], True))
        await calls[0]
        script.connection.send(m.HoldersAnswer(reports[2], True))
        await calls[2]
        script.connection.send(m.HoldersAnswer(reports[1], False))
        with pytest.raises(Unavailable):
            await calls[1]

    _run(tmp_path, test)


def test_a_link_that_closes_before_its_hello_reconnects(tmp_path: Path) -> None:
    """P17: on uvloop, the first socket must not close the descriptor that the second one reuses."""

    class HangsUpOnce(LinkAddress):
        has_hung_up = False

        def connect(self) -> socket.socket:
            if self.has_hung_up:
                return super().connect()
            self.has_hung_up = True
            near, far = socket.socketpair()
            far.close()
            return near

    async def scenario() -> None:
        script = Script(tmp_path)
        await script.start()
        address = HangsUpOnce(str(tmp_path))
        link = CoreLink(
            address=address,
            gateway=0,
            token="t",
            clock=SystemClock(),
            slowdown=Slowdown(),
            ids=SystemIds(),
        )
        link.start()
        try:
            assert (await asyncio.wait_for(link.wait_formed(), 5)).applied_index == 41
        finally:
            await link.close()
            script.close()

    uvloop.run(scenario())


class Porter:
    """A minimal core for a gateway that only sends its hello."""

    def on_gateway(self, connection: GatewayConnection) -> None: ...

    def on_gateway_lost(self, connection: GatewayConnection) -> None: ...


def test_a_gateway_reconnects_if_its_pid_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the core left that connection open and unread, the node would never serve again."""

    real = socket.socket.getsockopt

    def fail_once(sock: socket.socket, level: int, option: int, *size: int) -> object:
        if option != socket.SO_PEERCRED:
            return real(sock, level, option, *size)
        monkeypatch.undo()
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    async def scenario() -> None:
        address = LinkAddress(str(tmp_path))
        server = LinkServer(address=address, token="t", handler=cast(LinkHandler, Porter()))
        await server.start()
        server.push_state(NodeState(is_formed=True))
        link = CoreLink(
            address=address,
            gateway=0,
            token="t",
            clock=SystemClock(),
            slowdown=Slowdown(),
            ids=SystemIds(),
        )
        monkeypatch.setattr(socket.socket, "getsockopt", fail_once)
        link.start()
        try:
            await asyncio.wait_for(link.wait_formed(), 5)
            assert [connection.pid for connection in server.connections] == [os.getpid()]
        finally:
            await link.close()
            await server.close()

    uvloop.run(scenario())
