"""A cluster of simulated nodes on one virtual clock, with the operations that tests use."""

import shutil
import tempfile
from collections.abc import Callable, Collection, Coroutine
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from sos.base.errors import SosError
from sos.cluster.reporting.member_status import member_views
from sos.config.loader import load
from sos.config.model import Config, TestConfig
from sos.service.services import Services
from tests.support.node_sim.checks import Watch
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.processes import SimGateway
from tests.support.node_sim.streams import Streams
from tests.support.raft_sim.catalog_machine import _memory_directory
from tests.support.raft_sim.world import World

ACCESS_KEY: Final = "AKROOT"
_LOOK_S: Final = 0.1
_ASK_S: Final = 0.5
_ANSWER_S: Final = 4.0
_SMALL: Final = TestConfig(
    enabled=True,
    orphan_age_s=20.0,
    sweep_period_s=2.0,
    unlink_delay_s=3.0,
    journal_kept_bytes=8 * 1024,
    journal_segment_bytes=8 * 1024,
    disk_reserve_bytes=1024 * 1024,
    wiped_away_s=3.0,
)


def node_config(
    data: str,
    name: str,
    *,
    nodes: int = 3,
    gateways: int = 1,
    joins_at: str = "",
    has_master_key: bool = False,
) -> Config:
    """Return a node's configuration, with a journal so small that members need catalog snapshots.

    ``joins_at`` is the host of a node that is not a seed, or that has moved from its seed address.
    """
    hosts = {f"n{i}": f"10.0.0.{i}" for i in range(1, nodes + 1)}
    host = joins_at or hosts[name]
    flags = {
        "data": data,
        "name": name,
        "gateways": str(gateways),
        "s3": f"{host}:9000",
        "admin": f"{host}:9400",
    }
    if joins_at:
        flags["join"] = ",".join(f"{at}:9300" for one, at in hosts.items() if one != name)
        flags |= {"listen": f"{host}:9300", "membership-admit": "manual"}
    else:
        flags["seeds"] = ",".join(f"{one}={at}:9300" for one, at in hosts.items())
    secrets = {
        "SOS_ROOT_ACCESS_KEY": ACCESS_KEY,
        "SOS_ROOT_SECRET_KEY": "secret" * 4,
        "SOS_CLUSTER_KEY": "key" * 12,
    }
    if has_master_key:
        secrets["SOS_MASTER_KEY"] = "5e" * 32
    return replace(load(flags, environment=secrets), test=_SMALL)


class Cluster:
    """A set of ``nodes`` machines that form a cluster when they are started."""

    machine_type: type[Machine] = Machine
    watch_type: type[Watch] = Watch
    uses_threads = False  # Whether the journal and apply of each core have workers.
    probes_devices = False

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 3,
        gateways: int = 1,
        home: Path | None = None,
        has_master_key: bool = False,
    ) -> None:
        self.has_master_key = has_master_key
        self.world = World(seed)
        self.streams = Streams(self.world)
        self.home = home or Path(tempfile.mkdtemp(prefix="sos-sim-", dir=_memory_directory()))
        self.watch = self.watch_type(self.world)
        self._starting: set[str] = set()
        self.kept_down: set[str] = set()  # The machines that ``keep_up`` does not restart.
        self.machines = {
            name: self.machine_type(
                world=self.world,
                streams=self.streams,
                config=self.configured(
                    node_config(
                        str(self.home / name),
                        name,
                        nodes=nodes,
                        gateways=gateways,
                        has_master_key=has_master_key,
                    )
                ),
                watcher=self.watch,
                uses_threads=self.uses_threads,
                probes_device=self.probes_devices,
            )
            for name in (f"n{i}" for i in range(1, nodes + 1))
        }
        self.watch.machines = self.machines
        self._founders = nodes

    def configured(self, config: Config) -> Config:
        """Return a node's configuration with the settings that a subclass adds."""
        return config

    def config_at(self, name: str, host: str) -> Config:
        """Return the configuration of a node at ``host`` that uses `--join` and manual
        admission.
        """
        config = node_config(
            str(self.home / name),
            name,
            nodes=self._founders,
            joins_at=host,
            has_master_key=self.has_master_key,
        )
        return self.configured(config)

    def add(self, name: str, host: str) -> Machine:
        """Add a machine without starting it."""
        self.watch.is_static = False
        machine = self.machines[name] = self.machine_type(
            world=self.world,
            streams=self.streams,
            config=self.config_at(name, host),
            watcher=self.watch,
            uses_threads=self.uses_threads,
            probes_device=self.probes_devices,
        )
        return machine

    def retire(self, machine: Machine) -> None:
        """Switch a machine off for good, so that nothing restarts it or waits for it."""
        self.watch.is_static = False
        machine.kill()
        machine.catalog.close()
        del self.machines[machine.name]

    # Operations for tests and fault schedules.
    def start(self) -> None:
        for machine in self.machines.values():
            machine.start()

    def call(
        self,
        ask: Callable[[Services], Coroutine[Any, Any, Any]],
        gateway: SimGateway | None = None,
    ) -> list[Any]:
        """Call a service on ``gateway``, or a random one. The returned list receives the answer."""
        answers: list[Any] = []
        gateway = gateway or self.world.load.choice(self.serving())
        cases = gateway.cases
        assert cases is not None

        async def run() -> None:
            try:
                answers.append(await ask(cases))
            except SosError as error:
                answers.append(error)

        gateway.loop.call_soon(lambda: gateway.loop.create_task(run()))
        return answers

    def ask_change(self, document: dict[str, Any]) -> list[dict[str, Any]]:
        """Send the leader one membership request. The returned list receives the answer."""
        answers: list[dict[str, Any]] = []
        leader = self.leader()
        if leader is None or leader.core is None or leader.member is None:
            return answers
        loop, requests = leader.core.loop, leader.member.membership.change_requests

        async def run() -> None:
            answers.append(await requests.ask(document, ACCESS_KEY))

        loop.call_soon(lambda: loop.create_task(run()))
        return answers

    def change(self, document: dict[str, Any], seconds: float = 180.0) -> dict[str, Any]:
        """Poll as `sos member` does until the change ends or time runs out. Return the last
        answer.
        """
        said: dict[str, Any] = {"state": "unknown"}
        end = self.world.now + seconds
        while said["state"] in ("unknown", "working") and self.world.now < end:
            answers = self.ask_change(document)
            self.world.run_for(_ASK_S)
            self.world.wait_for(partial(bool, answers), _ANSWER_S)
            said = answers[0] if answers else said
        return said

    def listed(self) -> set[str]:
        """Return the names in the leader's member list, or none if there is no leader."""
        leader = self.leader()
        if leader is None or leader.member is None:
            return set()
        return {member.name for member in leader.member.raft.members.members}

    def keep_up(self, pause_s: Callable[[], float]) -> None:
        """Restart every node that exits, as systemd or an operator would."""

        def look() -> None:
            self.world.at(_LOOK_S, look)
            for machine in self.machines.values():
                if (
                    not machine.is_up
                    and not machine.gateways
                    and machine.name not in self._starting
                ):
                    self._starting.add(machine.name)
                    self.world.at(pause_s(), lambda machine=machine: self._restart(machine))
                member = machine.member
                if member is not None and member.raft.is_leader:
                    self.watch.leads(machine.node_id, member.raft.term)

        look()

    def _restart(self, machine: Machine) -> None:
        self._starting.discard(machine.name)
        is_wanted = machine.name in self.machines and machine.name not in self.kept_down
        if is_wanted and not machine.is_up and not machine.gateways:
            machine.start()

    def heal(self, names: Collection[str] | None = None) -> None:
        """End all faults. With ``names``, heal only those machines and partition them from the
        rest.
        """
        healed = set(self.machines if names is None else names)
        self.streams.heal(healed)
        others = self.machines.keys() - healed
        self.streams.cut |= {(a, b) for a in others for b in healed}
        self.streams.cut |= {(a, b) for a in healed for b in others}
        for name in sorted(healed):
            machine = self.machines[name]
            machine.heal()

    def is_serving(self) -> bool:
        """Return whether every gateway is serving and there is a leader."""
        wanted = sum(machine.config.node.gateways for machine in self.machines.values())
        return len(self.serving()) == wanted and self.leader() is not None

    def is_complete(self) -> bool:
        """Return whether the leader knows every node to be a member with no missing replicas."""
        leader = self.leader()
        if leader is None or leader.member is None or not self.is_serving():
            return False
        listed = {member.node for member in leader.member.raft.members.members}
        if listed != {machine.node_id for machine in self.machines.values()}:
            return False
        views = member_views(leader.member)
        compared = map(leader.member.replication.resync_scheduler.is_compared, views)
        return all(compared) and not any(view.blobs_missing for view in views)

    def is_whole(self) -> bool:
        """Return whether the cluster is complete and in sync, and has applied all committed
        entries.
        """
        leader = self.leader()
        if leader is None or leader.member is None or not self.is_complete():
            return False
        stores = [machine.store for machine in self.machines.values()]
        applied = {store.applied()[0] for store in stores if store is not None}
        views = member_views(leader.member)
        return applied == {leader.member.raft.commit_index} and all(
            map(leader.member.replication.resync_scheduler.is_in_sync, views)
        )

    def describe_state(self) -> str:
        """Describe the progress of every node, for a failure report."""
        lines = []
        for machine in self.machines.values():
            member = machine.member
            if member is None or machine.store is None:
                lines.append(f"{machine.name} has no member")
                continue
            serving = sum(gateway.cases is not None for gateway in machine.gateways.values())
            lines.append(
                f"{machine.name} applied {machine.store.applied()} of {member.raft.commit_index}, "
                f"leader {member.raft.leader}, {serving} gateways"
            )
            if member.raft.is_leader:
                lines += [str(view) for view in member_views(member)]
        return "; ".join(lines)

    def loops(self) -> list[tuple[str, SimLoop]]:
        return [
            (machine.name, loop) for machine in self.machines.values() for loop in machine.loops()
        ]

    def serving(self) -> list[SimGateway]:
        return [
            gateway
            for machine in self.machines.values()
            for gateway in machine.gateways.values()
            if gateway.cases is not None
        ]

    def leader(self) -> Machine | None:
        """Return the running leader with the highest term."""
        leaders = []
        for machine in self.machines.values():
            member = machine.member
            if member is not None and member.raft.is_leader and machine.loops()[0].runs:
                leaders.append((member.raft.term, machine.name))
        return self.machines[max(leaders)[1]] if leaders else None

    def close(self) -> None:
        """Kill all nodes and delete their files."""
        for machine in self.machines.values():
            if machine.is_up or machine.gateways:
                machine.kill()
            machine.catalog.close()
        shutil.rmtree(self.home)
