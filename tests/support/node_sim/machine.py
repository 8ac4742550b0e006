"""One simulated machine: its disk, its sockets, and the processes that `sos serve` would run."""

import asyncio
import os
import shutil
import signal
import socket
import weakref
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn, Protocol, cast
from unittest.mock import patch

from sos.base.errors import EXIT_DISK
from sos.blob.store.layout import BEGUN, FAN_OUT, PINS, QUARANTINE, TEMPORARY, blob_path
from sos.catalog.schema.model import BlobId, FormationRecord
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.writing.apply import Entry
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.local_member import LocalMember
from sos.config.model import Config
from sos.host.memory.memory_file import new_memory_file
from sos.link.disk_waits import new_waits_memory
from sos.link.position import new_page
from sos.node.core import startup
from sos.node.startup.inheritance import Inheritance
from sos.raft.api import NodeId
from sos.raft.log.journal import FileJournal
from tests.support.faults.simdisk import Inode, PlannedFault, SimDisk
from tests.support.node_sim.catalog import NodeCatalog, ObservedStore
from tests.support.node_sim.devices import Device
from tests.support.node_sim.disk import ProcessDisk
from tests.support.node_sim.loop import Death, SimLoop
from tests.support.node_sim.processes import TOKEN, SimCore, SimGateway
from tests.support.node_sim.streams import Listener, Streams
from tests.support.raft_sim.workers import DiskThreads
from tests.support.raft_sim.world import SimClock, SimIds, World

SYNC_S: Final = (0.0001, 0.001)
_RESTART_S: Final = (0.05, 1.0)  # The delay before the supervisor restarts a gateway.


class Watcher(Protocol):
    """Receives the events that the safety checks need."""

    def opened(self, machine: Machine) -> None:
        """A core has opened its journal and catalog, and is about to start Raft."""

    def applied(
        self, machine: Machine, entry: Entry, results: list[bytes] | None, chain: bytes
    ) -> None:
        """An entry was applied in an open transaction. ``chain`` is the digest after it."""

    def stopped(self, machine: Machine, code: int, why: str) -> None:
        """A process has exited by itself."""

    def dropped(self, machine: Machine, name: str) -> None:
        """A blob file is about to be unlinked."""

    def sent(self, machine: Machine, peer: str, frame: bytes) -> None:
        """A core sends a Raft frame."""


class Machine:
    """The machine of one node. It reports its events to ``watcher``."""

    def __init__(
        self,
        *,
        world: World,
        streams: Streams,
        config: Config,
        watcher: Watcher,
        uses_threads: bool = False,
        probes_device: bool = False,
    ) -> None:
        self.world = world
        self.streams = streams
        self.config = config
        self.name = config.node.name
        self.clock = SimClock(world)
        self.ids = SimIds(world.process)
        self.sync_range_s = SYNC_S
        self.uses_threads = uses_threads
        self.threads = DiskThreads(world, self.clock, self.name, lambda: self.sync_range_s[1])
        # The data directory's device comes first.
        self.devices = [Device(world, path) for path in (config.node.data, *config.node.blob_dirs)]
        self.threads.is_device_stalled = partial(self.devices[0].delays, is_write=True)
        self.threads.block_loop = self._block_core
        self.probes_device = probes_device  # Whether the gateways run their idle probe.
        self.crash_in: int | None = None  # The number of disk changes until a process crashes.
        self._durable_index = 0
        self.crash_takes_power: bool | None = None  # None means that it is chosen at random.
        self.life = 0  # Incremented whenever the node starts or stops.
        self.link_listener: Listener | None = None
        self.position_page = new_page()
        self.waits_memory = new_waits_memory()
        self._siblings = None  # The file of the locks that several gateways share.
        if config.node.gateways > 1:
            self._siblings = new_memory_file("sos-siblings")
            weakref.finalize(self, os.close, self._siblings)
        self.core: SimCore | None = None
        self.gateways: dict[int, SimGateway] = {}
        self.node_id = NodeId("")
        self.may_be_damaged = False
        self.is_leaving = False  # An operator has requested the node's removal.
        # When the wall clock was last set, and its previous offset in ms.
        self.former_clock = (0.0, 0)
        self.was_full = False  # The disk has been full, which may explain a process's exit.
        # The injected sync errors whose process has not exited yet.
        self.io_errors: list[PlannedFault] = []
        # Kept after the core dies, to show what is on its disk.
        self.journal: FileJournal | None = None
        self._watcher = watcher
        self.place(config)
        self._make_disk()
        self.catalog = NodeCatalog(Path(config.node.data) / "catalog")
        self.write_back()

    def place(self, config: Config) -> None:
        """Give the stopped node the addresses for its next start."""
        self.config = config
        self._listeners = [
            self.streams.listen(self.name, str(config.node.listen)),
            self.streams.listen(self.name, str(config.node.blob_listen)),
        ]

    def _make_disk(self) -> None:
        """Create an empty simulated disk. LMDB, pins and catalog snapshots use real files beside
        it.
        """
        data = self.config.node.data
        self.disk = SimDisk()
        parents = [str(path) for path in reversed(Path(data).parents) if str(path) != "/"]
        for path in (*parents, data):
            self.disk.mkdir(path)
            self.disk.fsync_directory(path.rpartition("/")[0] or "/")
        shutil.rmtree(data, ignore_errors=True)
        for part in ("catalog", "blobs/pins"):
            (Path(data) / part).mkdir(parents=True)

    def write_back(self) -> None:
        """Flush dirty data, as a file system does periodically."""
        self.disk.write_back()
        self.world.at(self.world.disk.uniform(0.2, 5.0), self.write_back)

    # The supervisor's part.
    @property
    def is_up(self) -> bool:
        return self.core is not None

    def start(self) -> None:
        """Start the node, as `sos serve` does."""
        assert self.core is None
        self._open_ports()
        self.waits_memory = new_waits_memory()
        self.core = SimCore.start(self)
        for number in range(self.config.node.gateways):
            self.gateways[number] = SimGateway.start(self, number)

    def _open_ports(self) -> None:
        self.life += 1
        self.world.note(f"{self.name} starts")
        self.streams.power_on(self.name)
        for listener in self._listeners:
            listener.is_open = True

    def _close_ports(self) -> None:
        for listener in self._listeners:
            listener.close()

    def kill(self, *, power: bool = False) -> None:
        """Kill all processes of the node. With ``power``, also lose the unsynced data."""
        self.life += 1
        self.crash_in = None
        if power:
            self.streams.power_off(self.name)
        self.stop_gateways()
        if self.core is not None:
            self._end_core()
        self._close_ports()
        if power:
            self.disk.power_loss(self.world.disk)
            self.catalog.lose_power(self.world.disk)
        self.world.note(f"{self.name} is down {power=}")
        self.world.count("power_loss" if power else "crash")

    def stop_gateways(self) -> None:
        """Kill the gateways, which return only with the next start of the node."""
        for number in list(self.gateways):
            self._end_gateway(number)

    def kill_core(self) -> None:
        """Kill the core. The supervisor stops the node shortly after, and does not restart it."""
        if self.core is None:
            return
        self._end_core()
        life = self.life

        def stop() -> None:
            if life == self.life:
                self.kill()

        self.world.at(self.world.process.uniform(0.0, 0.3), stop)

    def _end_core(self) -> None:
        core, self.core = self.core, None
        assert core is not None
        with patch.object(self, "crash_in", None):
            self.threads.die(self.disk)
        self._end(core.loop, core.disk)
        if self.link_listener is not None:
            self.link_listener.close()
        assert self.durable_index >= 0  # Read the index as of the core's exit.
        self.catalog.core_died()

    def kill_gateway(self, number: int) -> None:
        """Kill a gateway, which the supervisor then replaces."""
        if number not in self.gateways:
            return
        self.world.note(f"{self.name} gateway {number} dies")
        self.world.count("gateway_crash")
        self._end_gateway(number)
        life = self.life

        def restart() -> None:
            if life == self.life and self.core is not None:
                self.gateways[number] = SimGateway.start(self, number)

        self.world.at(self.world.process.uniform(*_RESTART_S), restart)

    def process_ends(self, loop: SimLoop, code: int) -> None:
        """Handle the exit of any process. ``code`` is negative for a signal."""
        if code == EXIT_DISK and self.devices[0].returns_errors:
            self.kill()  # As the real supervisor does. After a single error, a run goes on instead.
            return
        if self.core is not None and self.core.loop is loop:
            self.kill_core()
        for number, gateway in list(self.gateways.items()):
            if gateway.loop is loop:
                self.kill_gateway(number)

    def _end_gateway(self, number: int) -> None:
        gateway = self.gateways.pop(number)
        self._end(gateway.loop, gateway.disk)

    def _end(self, loop: SimLoop, disk: ProcessDisk) -> None:
        for transport in list(loop.transports):
            transport.die()
        loop.die()
        for lock in disk.locks:
            lock.close()

    def loops(self) -> list[SimLoop]:
        """Return the event loops of the running processes."""
        cores = [] if self.core is None else [self.core.loop]
        return cores + [gateway.loop for gateway in self.gateways.values()]

    def set_wall_clock(self, offset_ms: int) -> None:
        """Set the wall clock's offset from the true time."""
        if offset_ms != self.clock.wall_offset_ms:
            self.former_clock = (self.world.now, self.clock.wall_offset_ms)
            self.clock.wall_offset_ms = offset_ms

    def heal(self) -> None:
        """End all faults on this machine, and make sure that its node runs."""
        self.crash_in = None
        self.sync_range_s = SYNC_S
        self.threads.hang(0.0)
        for device in self.devices:
            device.repair()
        self.disk.planned.clear()
        self.disk.is_full = False
        self.clock.set_rate(1.0)
        self.set_wall_clock(0)
        for loop in self.loops():
            loop.resume()
        if self.gateways and not self.is_up:
            self.kill()  # The core is gone, and the supervisor was about to notice.
        if not self.is_up:
            self.start()

    def wipe(self, *, keeps_blob_disks: bool = False) -> None:
        """Erase the data directory and, unless they are kept, the blob disks."""
        if self.is_up or self.gateways:
            self.kill(power=True)
        self.catalog.close()
        self.node_id = NodeId("")  # The next start chooses the new incarnation.
        self.journal, self._durable_index = None, 0
        former = self.disk
        self._make_disk()
        self.catalog = NodeCatalog(Path(self.config.node.data) / "catalog")
        if keeps_blob_disks:
            self.disk = former
            former.lose_tree(self.config.node.data)
        else:
            for path in self.config.node.blob_dirs:
                self.erase_blob_disk(path)

    def erase_blob_disk(self, path: str) -> None:
        self.disk.lose_tree(path)
        shutil.rmtree(path, ignore_errors=True)

    def prepare_blob_disk(self, path: str) -> None:
        names = (TEMPORARY, QUARANTINE, PINS, BEGUN, *FAN_OUT)
        self.disk.add_directories([path, *(f"{path}/{name}" for name in names)])

    # How a process exits by itself.
    def exits(self, loop: SimLoop, code: int, why: str) -> NoReturn:
        """Simulate ``os._exit`` in the process that runs ``loop``."""
        why = why.replace(self.config.node.data, self.name)  # The path differs from run to run.
        self.world.note(f"{self.name} exits {code}: {why}")
        if loop in self.loops():
            self._watcher.stopped(self, code, why)
            self.process_ends(loop, code)
        raise Death

    # The methods of ``Owner``, through which processes change the disk.
    def is_gone(self) -> NoReturn:
        raise Death

    def sync_s(self) -> float:
        # The processes share a clock, so a hang in a gateway would make the core's time jump.
        is_core = self.core is not None and asyncio._get_running_loop() is self.core.loop
        hang_s = self.threads.hang_left_s if is_core else 0.0
        return hang_s + self.world.disk.uniform(*self.sync_range_s)

    def device_of(self, path: str) -> Device:
        for device in self.devices[1:]:
            if f"{path}/".startswith(f"{device.path}/"):
                return device
        return self.devices[0]

    def _block_core(self) -> None:
        """Make the core's loop wait for a call of a worker, which reports any error itself."""
        with suppress(OSError):
            self.core.disk.reach_device(self.config.node.data, is_write=True)

    def moves(self, old: str, new: str) -> None:
        data = self.config.node.data
        if old == f"{data}/catalog":  # A rebuilding node is quarantining its catalog.
            self.catalog.close()
            shutil.rmtree(old)
            Path(old).mkdir()
        elif new.split("/")[-3] == TEMPORARY and old.split("/")[-2] in FAN_OUT:
            self._watcher.dropped(self, old.rpartition("/")[2])

    def changed(self, loop: SimLoop) -> None:
        if self.crash_in is None:
            return
        self.crash_in -= 1
        if self.crash_in > 0:
            return
        self.crash_in = None
        self.world.count("crash_inside")
        takes_power = self.crash_takes_power
        if takes_power is None:
            takes_power = self.world.process.random() < 0.5
        if takes_power:
            self.kill(power=True)
        else:
            self.process_ends(loop, -signal.SIGKILL)
        raise Death

    # The parts from which processes are built.
    def new_loop(self) -> SimLoop:
        """Create the event loop of a process. It implements only what SOS uses."""
        return SimLoop(self.world, self.clock, self.streams, self.name)  # type: ignore[abstract]

    def inheritance(self, gateway: int) -> Inheritance:
        node, blob = self._listeners
        return Inheritance(
            config=self.config,
            gateway=gateway,
            link_token=TOKEN,
            siblings=self._siblings,
            position_page=self.position_page,
            sockets={"node": cast(socket.socket, node), "blob": cast(socket.socket, blob)},
        )

    def open_catalog(
        self,
        directory: DataDirectory,
        record: FormationRecord,
        journal: FileJournal,
        dedupe_entries: int,
    ) -> CatalogStore:
        self.catalog.core_opens()
        store = startup.open_catalog(directory, record, journal, dedupe_entries)
        observed = self.catalog.core_opened(
            store,
            lambda entry, results, chain: self._watcher.applied(self, entry, results, chain),
            self.threads,
        )
        self.journal = journal
        delete = journal.deleteEntriesFrom

        def delete_counted(position: int) -> None:
            self.world.count("log_truncated", position < len(journal))
            delete(position)

        journal.deleteEntriesFrom = delete_counted  # type: ignore[method-assign, assignment]
        if journal.recovered.torn_tail:
            self.world.count("torn_tail")
        self.node_id = directory.identity.node
        self._watcher.opened(self)
        return cast(CatalogStore, observed)

    @property
    def store(self) -> ObservedStore | None:
        return self.catalog.store

    @property
    def member(self) -> LocalMember | None:
        """The core's components, once the node belongs to a cluster."""
        return None if self.core is None else self.core.member

    @property
    def blobs(self) -> str:
        return f"{self.config.node.data}/blobs"

    @property
    def blob_directories(self) -> tuple[str, ...]:
        return (self.blobs, *self.config.node.blob_dirs)

    def durable_files(self, blob: BlobId) -> dict[str, Inode]:
        """Return the files of ``blob`` whose names would survive a power cut, by path."""
        paths = (blob_path(directory, blob) for directory in self.blob_directories)
        names = self.disk.durable_names
        return {path: names[path] for path in paths if path in names}

    @property
    def durable_index(self) -> int:
        """The applied index that the catalog would keep after a crash."""
        if self.catalog.store is not None:
            self._durable_index = self.catalog.store.inner.durable_index
        return self._durable_index
