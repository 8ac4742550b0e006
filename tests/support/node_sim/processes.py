"""The simulated core and gateways, built as in ``sos.node`` but without ports and signals."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn, cast
from unittest.mock import AsyncMock, patch

from sos.base.errors import (
    EXIT_BUG,
    EXIT_DAMAGE,
    EXIT_DISK,
    Corruption,
    FatalStop,
    NewerFormat,
    StartRefused,
    Unavailable,
)
from sos.base.reporting.metrics import Metrics
from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.slowdown import Slowdown
from sos.catalog.store.catalog_store import check_sum, verify_snapshot
from sos.cluster.local_member import LocalMember
from sos.cluster.node_tls.local import LocalTls
from sos.cluster.recovery.directory_checks import check_parts
from sos.host.storage.io_errors import is_disk_fault, start_refusal
from sos.link import CoreLink
from sos.link.disk_waits import DiskWaits
from sos.node.core import startup
from sos.node.core.lifecycle import CoreProcess
from sos.node.core.state import CoreState
from sos.node.gateway import _watch_disk
from sos.node.gateway_wiring.components import Gateway, GatewayPlatform, open_gateway
from sos.node.gateway_wiring.jobs import open_jobs
from sos.node.gateway_wiring.services import open_services
from sos.node.supervision.device_probe import DeviceProbe
from sos.raft.api import NodeId
from sos.service.services import Services
from tests.support.node_sim.catalog import SharedReader
from tests.support.node_sim.checks import EXIT_GATEWAY
from tests.support.node_sim.disk import ProcessDisk
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.streams import Listener

if TYPE_CHECKING:
    from tests.support.node_sim.machine import Machine

TOKEN: Final = "token"


class LinkSocket:
    """A machine's simulated Unix socket (``sos.link.address.Address``), as one process sees it."""

    def __init__(self, machine: Machine, loop: SimLoop) -> None:
        self._machine = machine
        self._loop = loop

    def listen(self) -> socket.socket:
        listener = self._machine.link_listener = Listener(
            self._machine.streams, self._machine.name, f"link/{self._machine.name}"
        )
        return cast(socket.socket, listener)

    def connect(self) -> socket.socket:
        listener = self._machine.link_listener
        if listener is None or not listener.is_open:
            raise ConnectionRefusedError("no core is listening")
        return cast(socket.socket, self._machine.streams.pair(self._machine.name, listener))

    def remove(self) -> None:
        """Do nothing, because there is no socket file."""

    def close(self) -> None:
        """Do nothing, because there is no file descriptor."""


class SimCore(CoreProcess):
    """A core without signal handlers and without an admin port."""

    loop: SimLoop
    disk: ProcessDisk
    machine: Machine

    @classmethod
    def start(cls, machine: Machine) -> SimCore:
        """Start a core process, which may have exited again by the time this returns."""
        self = cls.__new__(cls)
        self._state = CoreState()
        self.machine = machine
        self.loop = machine.new_loop()
        self.disk = ProcessDisk(machine.disk, self.loop, machine, machine.waits_memory)
        self.loop.set_exception_handler(self._on_loop_error)
        self.loop.call_soon(lambda: self.loop.create_task(self._main()))
        return self

    async def _main(self) -> None:
        """Start as ``sos.node.core_main`` does, but without probing the catalog in a child
        process.
        """
        machine, config = self.machine, self.machine.config
        try:
            opened = startup.open_directory(
                config, disk=self.disk, ids=machine.ids, clock=machine.clock
            )
            check_parts(opened.directory)
            CoreProcess.__init__(
                self,
                machine.inheritance(-1),
                opened,
                clock=machine.clock,
                ids=machine.ids,
                disk=self.disk,
                open_catalog=machine.open_catalog,
            )
            self._tls = LocalTls(config, disk=self.disk, clock=machine.clock, ids=machine.ids)
            await self._start_link(LinkSocket(machine, self.loop), TOKEN)
            self._make_transport()
            self._make_admin_backend()
            self._watch_sends()
            await self._become_member()
        except (StartRefused, FatalStop, NewerFormat) as error:
            self.stop_now(error)
        except OSError as error:
            refused = start_refusal(config.node.data, error)
            if refused is None:
                raise
            self.stop_now(refused)

    async def stop(self) -> None:
        """Shut down cleanly, but leave the catalog and the journal for the machine to close."""
        with patch.object(self._state.replica, "close"):
            await self._shut_down(AsyncMock())

    @property
    def member(self) -> LocalMember | None:
        return self._state.member

    @property
    def disks(self):
        return self._state.disks

    async def status(self):
        """Return the JSON that the admin port would serve."""
        return await self._admin_backend.status()

    async def may_stop(self, name: str) -> list[str]:
        """Return the reasons with which `sos member may-stop` would refuse."""
        return await self._admin_backend.reasons_not_to_stop(name)

    def access_keys(self):
        return self._admin_backend.stores().keys

    async def rotate_master_key(self) -> bool:
        return await self._admin_backend.stores().master_key.rotate()

    def connection_warnings(self):
        return self._admin_backend.connection_warnings()

    def _watch_sends(self) -> None:
        send = self._transport.send

        def watched(peer: NodeId, frame: bytes, /) -> bool:
            self.machine._watcher.sent(self.machine, peer, frame)
            return send(peer, frame)

        self._transport.send = watched  # type: ignore[method-assign]

    def stop_now(self, error: BaseException) -> NoReturn:
        code = EXIT_BUG
        if isinstance(error, FatalStop | StartRefused):
            code = error.exit_code
        elif is_disk_fault(error):
            code = EXIT_DISK
        elif isinstance(error, Corruption):
            code = EXIT_DAMAGE
        if code == EXIT_DAMAGE and hasattr(self, "_directory"):
            self._note_damage(str(error))
        self.machine.exits(self.loop, code, f"{type(error).__name__}: {error}")


class SimGateway:
    """A gateway without an S3 port. Simulated clients call its services directly."""

    def __init__(self, machine: Machine, number: int) -> None:
        self.machine = machine
        self.number = number
        self.loop = machine.new_loop()
        self.disk = ProcessDisk(machine.disk, self.loop, machine)
        self.parts: Gateway | None = None
        self.cases: Services | None = None

    @classmethod
    def start(cls, machine: Machine, number: int) -> SimGateway:
        self = cls(machine, number)
        self.loop.call_soon(lambda: self.loop.create_task(self._main()))
        return self

    async def _main(self) -> None:
        """Start as ``sos.node.gateway`` does."""
        machine = self.machine
        waits = DiskWaits(machine.clock, machine.waits_memory)
        link = CoreLink(
            address=LinkSocket(machine, self.loop),
            gateway=self.number,
            token=TOKEN,
            clock=machine.clock,
            slowdown=Slowdown(CpuWaits(machine.clock), waits.assumed_s, waits.shared_s),
            ids=machine.ids,
            waits=waits,
        )
        link.start()
        state = await link.wait_formed()
        edges = GatewayPlatform(
            clock=machine.clock,
            ids=machine.ids,
            disk=self.disk,
            open_reader=lambda _: SharedReader(machine.catalog),
            verify_copy=_verify,
            scan_catalog=self._scan,
            die=self._die,
        )
        stack = self._stack = AsyncExitStack()
        stack.push_async_callback(link.close)
        try:
            gateway = await open_gateway(
                machine.inheritance(self.number), link, state, stack, edges, Metrics()
            )
        except FatalStop as error:
            self._die(error)
        except OSError as error:  # The supervisor starts another gateway.
            machine.exits(self.loop, EXIT_GATEWAY, str(error))
        serving = self.loop.create_future()
        if self.number == 0:
            open_jobs(gateway, stack, Metrics(), serving)
        await link.wait_migrated()
        self.cases = open_services(gateway, stack, ThreadPoolExecutor(2))
        serving.set_result(self.cases)
        self.parts = gateway
        self.loop.death_callbacks[id(gateway)] = gateway.siblings.close
        link.set_serving()
        if machine.probes_device:
            probe = DeviceProbe(machine.config, machine.clock, link.slowdown.cpu, self._die)
            _watch_disk(gateway, probe, link, None, stack)
        machine.world.note(f"{machine.name} gateway {self.number} serves")

    async def stop(self) -> None:
        self.cases = None
        await self._stack.aclose()

    async def _scan(self, directory: Path) -> None:
        """Replace ``scan_running`` with a scan in this process."""
        with SharedReader(self.machine.catalog).view() as view:
            check_sum(view, directory)

    def _die(self, error: FatalStop) -> NoReturn:
        self.machine.exits(self.loop, error.exit_code, str(error))


async def _verify(path: Path, _on_progress: object) -> None:
    """Replace ``verify_in_child`` with a check in this process."""
    try:
        verify_snapshot(path)
    except Corruption as error:
        raise Unavailable(f"the copy is damaged: {error}") from error
