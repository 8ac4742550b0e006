"""The first process of `sos serve` with several drives. It runs a node's supervisor for each."""

import mmap
import os
import secrets
import socket
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Final

from msgspec import Struct, field

from sos.base.errors import EXIT_DISK, EXIT_REMOVED, FatalStop, StartRefused
from sos.base.names.node_id import name_of
from sos.base.reporting.priorities import write_error
from sos.base.reporting.telemetry import log, make_lossy
from sos.base.timing.backoff import Backoff
from sos.cluster.bootstrap.formation_rules import Phase
from sos.config.drive_paths import create_inner_store
from sos.config.model import Config
from sos.host.memory.memory_file import new_memory_file
from sos.host.process.fork import Process, fork_call, share_heap
from sos.host.process.progress import written_bytes
from sos.host.process.running import child_pids
from sos.net.binding import open_listener
from sos.net.local_ports import LocalPorts
from sos.node.drives import layout as rules
from sos.node.drives import returning
from sos.node.drives.files import Inspector, update_record, write_record
from sos.node.drives.growth import grow
from sos.node.drives.health import TICK_S, DriveHealth
from sos.node.drives.layout import Drive, DriveOfOtherStore, Finding, Layout, Record, UnusableDrive
from sos.node.drives.report import DriveReport
from sos.node.drives.returning import Placement, StoredNode
from sos.node.drives.settings import (
    absolute_paths,
    check_settings,
    drive_config,
    drive_ports,
    with_recorded_listen,
)
from sos.node.startup.inheritance import new_keys_file
from sos.node.startup.launcher import PORT_FLAGS, SharedPorts, preload_processes, prepare_directory
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.stop_deadline import stop_deadline
from sos.node.supervisor import preload_node_tls, serve
from sos.status.drive_plan import voter_count
from sos.status.drive_types import DriveState

assert sys.platform == "linux"

_INSPECT_S: Final = 2.0
_SERVING_S: Final = 5.0  # A majority serves if a drive has passed a health check this recently.
_RESTART_S_MAX: Final = 60.0
_REVIEW_S_MAX: Final = 600.0


def serve_drives(
    arguments: Sequence[str],
    load: Callable[[str], Config],
    flags: Mapping[str, str],
    prepare: Callable[[str], None],
) -> int:
    """Serve until a signal arrives, and return the exit code.

    ``load`` returns the settings of a single node in a directory. Each node's process first calls
    ``prepare`` with its directory. Raises: StartRefused.
    """
    inspector = Inspector()
    config, findings, layout = check_drives(arguments, load, inspector)
    make_lossy()
    log.set_format(config.log.format)
    log.configure(level=config.log.level, node="drives", process="supervisor")
    listen = partial(open_listener, patience_s=_INSPECT_S, dual_stack_ports=config.dual_stack_ports)
    ports = SharedPorts(
        s3=listen(config.s3.listen, purpose="S3", flag=flags["s3"]),
        admin=listen(config.admin.listen, purpose="administration", flag=flags["admin"]),
        health_file=new_memory_file("sos-drives"),
        local=LocalPorts(new_memory_file("sos-ports")),
        keys_file=new_keys_file(config),
    )
    if website := config.s3.website:
        ports = replace(ports, website=listen(website, purpose="websites", flag="--website"))
    os.ftruncate(ports.health_file, mmap.PAGESIZE)
    first = None if layout else rules.single_node(findings)
    if layout is None:
        findings = inspector.inspect(findings, prepare_directory)
        rules.check_new_store(findings)
        findings = dict(sorted(findings.items(), key=lambda item: item[0] != first))
        layout = Layout(
            store_id=secrets.token_hex(16),
            cluster_key="" if config.secrets.cluster_key else secrets.token_hex(32),
            listen=str(config.node.listen),
            founders=voter_count(len(findings)),
            drives=tuple(Drive(path=path, mount=found.mount) for path, found in findings.items()),
        )
    for warning in (*config.warnings, *rules.redundancy_warnings(findings)):
        log.warning("config.warning", text=warning)
    authority = b""
    if config.node.https:
        from sos.node.startup import https  # Imported late: only --https needs it in memory.

        authority = https.common_authority(config, [found.authority for found in findings.values()])
    if first is not None:
        layout = replace(layout, is_formed=True, first_name=findings[first].node_name)
        grow(config, layout)
        findings = inspector.inspect(findings)
    preload_processes()
    preload_node_tls()
    share_heap()
    return _Supervisor(config, layout, ports, inspector, authority, prepare).run(findings)


def check_drives(
    arguments: Sequence[str], load: Callable[[str], Config], inspector: Inspector
) -> tuple[Config, dict[str, Finding], Layout | None]:
    """Read the drives and the settings, and write nothing. Raises: ConfigProblems."""
    findings = inspector.inspect(absolute_paths(arguments))
    if (layout := rules.recorded_layout(findings)) is None:
        rules.check_new_store(findings)
    config = with_recorded_listen(load(rules.most_intact(findings, layout)), layout)
    check_settings(config, findings, layout)
    return config, findings, layout


class _Slot(Struct):
    """The state of one path."""

    process: Process | None = None
    index: int | None = None  # The drive that last ran here.
    started_at: float = 0.0
    due_at: float = 0.0  # When to inspect the path again, while no node runs.
    delay_s: float = _INSPECT_S
    exit_code: int = 0
    problem: UnusableDrive | None = None  # The last problem that was logged.
    retired: str = ""  # The id of the node at this path, once it is known to be retired.
    situation: object = None  # The inputs of the last decision, apart from the catalogs.
    review: Backoff = field(default_factory=lambda: Backoff(_INSPECT_S, _REVIEW_S_MAX))


class _Supervisor:
    """Starts a node on each usable path, and inspects the other paths until they are usable."""

    def __init__(
        self,
        config: Config,
        layout: Layout,
        ports: SharedPorts,
        inspector: Inspector,
        authority: bytes,
        prepare: Callable[[str], None],
    ) -> None:
        self._prepare = prepare
        self._config = config
        self._layout = layout
        self._ports = ports
        self._inspector = inspector
        self._authority = authority
        self._health = DriveHealth(ports.health_file)
        self._report = DriveReport(self._health, may_sleep=config.node.let_disks_sleep)
        self._slots: dict[str, _Slot] = {}
        self._has_served = False
        # The names of retired drives that no member has taken since.
        self._retired: set[str] = set()

    def run(self, findings: Mapping[str, Finding]) -> int:
        loop = SupervisorLoop([])
        loop.listen()
        loop.relay_readiness(self._config)
        self._slots = {path: _Slot() for path in findings}
        self._start_usable(findings)
        for index, drive in enumerate(self._layout.drives):
            if drive.path not in findings and not self._is_retired(drive.path):
                given = self._layout.given(drive.path)
                log.warning("drive.omitted", drive=self._layout.name_of(index), path=given)
        loop.run(partial(self._check, loop))
        self._stop()
        return self._start_failure()

    def _check(self, loop: SupervisorLoop) -> float:
        """Run one tick, and return the time until the next. A child's exit causes one sooner."""
        # This is read first, so that the report shows every recovery before the ticks slow down.
        tick_s = self._health.tick_s(self._running())
        try:
            if not loop.is_finishing:
                self._tick()
        except OSError as error:  # A shortage of processes must not stop the running drives.
            log.error("drive.supervision.failed", why=str(error))
            time.sleep(_INSPECT_S)
        if self._start_failure():
            loop.finish()
        return tick_s

    def _start_failure(self) -> int:
        """Return the exit code if the start has failed, and otherwise 0.

        It has failed if every node exited before any served, as with a wrong key. It has also
        failed if no node runs and most paths hold another store. That happens if SOS created a
        store on the bare mount points, and the real drives were mounted afterwards.
        """
        foreign = sum(isinstance(slot.problem, DriveOfOtherStore) for slot in self._slots.values())
        if not self._running() and 2 * foreign > len(self._slots):
            return EXIT_DISK
        codes = [slot.exit_code for slot in self._slots.values() if slot.index is not None]
        return 0 if self._has_served else min(codes, default=EXIT_DISK)

    def _running(self) -> list[int]:
        return [
            slot.index for slot in self._slots.values() if slot.process and slot.index is not None
        ]

    def _is_retired(self, path: str) -> bool:
        index = self._layout.index_of(path)
        return index is not None and self._layout.name_of(index) in self._retired

    def _tick(self) -> None:
        self._has_served |= any(self._health.healthy_at)
        now = time.monotonic()
        for path, slot in self._slots.items():
            self._reap(path, slot, now)
        self._reap_orphan()
        self._health.choose_admin(self._running())
        due = [
            path for path, slot in self._slots.items() if not slot.process and slot.due_at <= now
        ]
        findings = self._inspector.inspect(due, create_inner_store)
        reviews = [self._needs_review(path, found) for path, found in findings.items()]
        self._start_usable(findings if any(reviews) else {})

    def _needs_review(self, path: str, found: Finding) -> bool:
        """Return whether to decide again about a path on which no node runs.

        A decision may read the catalog of every drive. So an unusable path is reviewed with a
        growing back-off, which any change of the situation resets.
        """
        slot = self._slots[path]
        now = time.monotonic()
        slot.due_at = now + _INSPECT_S
        situation = found, self._running(), self._is_serving(), self._layout
        if situation != slot.situation or not slot.problem:
            slot.situation = situation
            slot.review.reset()
        elif not slot.review.is_due(now):
            return False
        slot.review.fail(now)
        return True

    def _is_serving(self) -> bool:
        return time.monotonic() - max(self._health.healthy_at) < _SERVING_S

    def _reap(self, path: str, slot: _Slot, now: float) -> None:
        if slot.process is None or slot.index is None or (code := slot.process.poll()) is None:
            return
        slot.process = None
        slot.exit_code = code if code >= 0 else 128 - code
        for port in drive_ports(self._config, slot.index):
            self._ports.local.withdraw(port)
        if code == EXIT_REMOVED:
            self._ask_nodes([path])
        is_retired = code == EXIT_REMOVED and self._is_retired(path)
        if not is_retired:
            name = self._layout.name_of(slot.index)
            given = self._layout.given(path)
            log.error("drive.stopped", drive=name, path=given, exit_code=slot.exit_code)
        was_stable = now - slot.started_at > _RESTART_S_MAX
        slot.delay_s = _INSPECT_S if was_stable else min(2 * slot.delay_s, _RESTART_S_MAX)
        slot.due_at = now if is_retired else now + slot.delay_s
        self._health.healthy_at[slot.index] = 0
        self._report.stopped(path, slot.exit_code)

    def _reap_orphan(self) -> None:
        """Reap one exited child that this process has not started.

        As the first process of a container, it inherits the connection guards of stopped gateways.
        """
        own = {slot.process.pid for slot in self._slots.values() if slot.process}
        own |= self._inspector.running_ids()
        with suppress(ChildProcessError):
            ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            if ended is not None and ended.si_pid not in own:
                os.waitpid(ended.si_pid, 0)

    def _start_usable(self, findings: Mapping[str, Finding]) -> None:
        """Start a node on each usable path, after recording any change of the layout."""
        layout = self._layout
        usable = dict[str, Placement]()
        for record in (found.record for found in findings.values() if found.record):
            if record.layout.store_id == layout.store_id:
                layout = max(layout, record.layout, key=lambda candidate: candidate.revision)
        nodes = self._read_nodes(findings)
        is_first_start = not any(slot.started_at for slot in self._slots.values())
        if is_first_start:
            returning.check_not_copies(nodes)
            returning.check_not_divided(nodes)
        members = returning.newest_roster(nodes.values()).members

        def precedence(path: str) -> tuple[bool, bool, bool]:
            """Prefer drives with a record, then members, then paths that the layout lists."""
            found = findings[path]
            return not found.record, found.node not in members, layout.index_of(path) is None

        for path in sorted(findings, key=precedence):
            slot = self._slots[path]
            found = findings[path]
            slot.due_at = time.monotonic() + _INSPECT_S
            if found.node and found.node == slot.retired:
                continue
            slot.retired = ""
            try:
                placed = self._place(layout, path, found, nodes, starting=usable.values())
            except UnusableDrive as error:
                if str(slot.problem) != str(error):
                    self._log_unusable(path, error)
                slot.problem = error.with_traceback(None)
                self._report.unusable(path, found, error)
                if error.state is DriveState.RETIRED:
                    slot.retired = found.node
            else:
                usable[path] = placed
                layout = layout.with_drive(placed.index, Drive(path=path, mount=found.mount))
        if self._has_served or any(found.phase is Phase.FORMED for found in findings.values()):
            layout = replace(layout, is_formed=True)
        if layout != self._layout:
            self._layout = replace(layout, revision=layout.revision + 1)
            self._inspector.inspect(self._slots, partial(update_record, self._layout))
        for path, placed in usable.items():
            self._start(placed, path, findings[path])
            self._retired.discard(layout.name_of(placed.index))
            self._report.running(path, findings[path])
        self._report.publish(self._layout)

    def _log_unusable(self, path: str, error: UnusableDrive) -> None:
        why = f"{self._layout.given(path)} {error}"
        if error.state is not DriveState.WAITING and self._is_retired(path):
            log.info("drive.retired", why=why)
        else:
            log.error("drive.unusable", why=why)

    def _read_nodes(self, findings: Mapping[str, Finding]) -> dict[str, StoredNode]:
        """Read the nodes of all usable drives, if a drive with data is about to start."""
        paths = [
            path
            for path, found in findings.items()
            if found.node not in ("", self._slots[path].retired)
            and found.record
            and found.record.layout.store_id == self._layout.store_id
        ]
        may_start = any(findings[path].state is DriveState.OK for path in paths)
        return self._ask_nodes(paths) if may_start else {}

    def _ask_nodes(self, paths: Sequence[str]) -> dict[str, StoredNode]:
        """Read the nodes at ``paths`` and those that run, and note which drives are retired."""
        running = (path for path, slot in self._slots.items() if slot.process)
        nodes = self._inspector.ask([*paths, *running], returning.read_node, StoredNode())
        roster = returning.newest_roster(nodes.values())
        self._retired = set(map(name_of, roster.retired)) - set(map(name_of, roster.members))
        return nodes

    def _place(
        self,
        layout: Layout,
        path: str,
        found: Finding,
        nodes: Mapping[str, StoredNode],
        starting: Iterable[Placement],
    ) -> Placement:
        """Decide how the drive at ``path`` starts now. Raises: UnusableDrive."""
        index = rules.identify(layout, path, found, may_grow=self._has_majority())
        taken = [*self._running(), *(placement.index for placement in starting)]
        is_serving = self._is_serving()
        placed = returning.place(layout, path, index, nodes, taken=taken, is_serving=is_serving)
        if placed.displaces:
            if process := self._slots[placed.displaces].process:
                process.terminate()
            why = f"takes its name back from {layout.given(placed.displaces)}"
            raise UnusableDrive(why, DriveState.WAITING, "keep both mounted")
        return placed

    def _has_majority(self) -> bool:
        """Whether the store has served, or most of its drives run.

        Running is enough, because full drives may never serve, and then a new drive is needed most.
        """
        count = sum(not self._is_retired(drive.path) for drive in self._layout.drives)
        return self._has_served or 2 * len(self._running()) > count

    def _start(self, placed: Placement, path: str, found: Finding) -> None:
        index = placed.index
        superseded = found.node if placed.is_renewed else ""
        log.info(
            "drive.starting",
            drive=self._layout.name_of(index),
            path=self._layout.given(path),
            is_empty=not found.content,
        )
        is_first = not (self._has_served or self._running())
        count = len(self._slots)
        layout = self._layout
        ports = self._ports
        config = drive_config(
            self._config,
            layout,
            index,
            found.phase,
            count=count,
            has_banner=is_first,
            retired=self._retired,
        )
        slot = self._slots[path]
        record = Record(index=index, layout=layout)
        slot.process = fork_call(
            partial(_run_node, config, record, ports, self._authority, superseded, self._prepare),
            name=f"sos.{layout.name_of(index)}",
            descriptors=(
                *(listener.fileno() for listener in ports.listeners.values()),
                ports.local.descriptor,
                ports.health_file,
                *([] if ports.keys_file is None else [ports.keys_file]),
            ),
        )
        slot.index = index
        slot.started_at = time.monotonic()
        slot.problem = None

    def _stop(self) -> None:
        processes = [slot.process for slot in self._slots.values() if slot.process]
        for process in processes:
            process.terminate()
        children = {process.pid: child_pids(process.pid) for process in processes}
        may_sleep = self._config.node.let_disks_sleep
        stopping = [
            (process, stop_deadline(time.monotonic(), may_sleep=may_sleep)) for process in processes
        ]
        while stopping := [
            (process, deadline)
            for process, deadline in stopping
            if process.poll() is None
            and deadline.left_s(time.monotonic(), sum(map(written_bytes, children[process.pid])))
            > 0
        ]:
            time.sleep(TICK_S)
        # This frees the ports even if a process on a hung drive cannot exit.
        for listener in self._ports.listeners.values():
            listener.shutdown(socket.SHUT_RDWR)


def _run_node(
    config: Config,
    record: Record,
    ports: SharedPorts,
    authority: bytes,
    superseded: str,
    prepare: Callable[[str], None],
) -> int:
    """Run one drive's node. ``superseded`` is the node to renew first, or empty."""
    path = config.node.data
    try:
        if superseded:
            returning.renew(path, old=superseded, name=config.node.name)
            log.info("drive.returned", drive=config.node.name, path=path, was=superseded)
        write_record(record, path)
        prepare(path)
        if authority:
            from sos.node.startup import https

            https.install_authority(config, authority)
        return serve(config, dict.fromkeys(PORT_FLAGS, "--listen (SOS_LISTEN)"), ports)
    except (StartRefused, FatalStop, OSError) as error:
        write_error(f"sos: {path}: {error}\n")
        return EXIT_DISK if isinstance(error, OSError) else error.exit_code
