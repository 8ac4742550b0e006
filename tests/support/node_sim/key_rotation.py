"""An operator who rotates the master key, as docs/operating/security.md describes it (P37).

The operator destroys the old key as soon as any node reports it as removable. Every process that
starts later lacks that key, and so do all processes after the final power cut.
"""

from contextlib import suppress
from copy import replace
from random import Random
from typing import TYPE_CHECKING, Final

from sos.base.crypto.key_wrapping import MASTER_KEY_BYTES, MasterKey
from sos.base.errors import Conflict, OutcomeUnknown, Unavailable
from sos.catalog.schema import keys
from sos.catalog.schema.tables import MASTER_KEYS
from sos.cluster.master_keys.status import master_key_status
from sos.config.model import Config
from tests.support.node_sim.faults import Fault

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.configuration import Configuration
    from tests.support.node_sim.machine import Machine

_ASK_S: Final = 0.25
_FINISH_S: Final = 60.0
_INTERRUPTIONS: Final = ("power_cut", "kill_core", "isolate", "pause_core", "hand_over", "blackout")
# These rows name a retired key, but no node needs the key to use them.
_HISTORICAL_ROWS: Final = (MASTER_KEYS.row_key(None), keys.FORMATION_KEY)


def draw_rotations(seed: int, configuration: Configuration) -> list[Fault]:
    """Draw two rotations. The first is early, because it begins only while all members run."""
    if not configuration.rotation:
        return []
    draw, faults = Random(f"{seed}/rotations"), []
    for at in (draw.uniform(0.02, 0.1), draw.uniform(0.5, 0.9) * configuration.seconds):
        faults.append(Fault(round(at, 3), "rotate_key", "n1"))
        if configuration.crashes and draw.random() < 0.6:
            kind = draw.choice(_INTERRUPTIONS)
            faults.append(Fault(round(at, 3), "interrupt_rotation", "n1", kind, 2.0))
    return faults


class KeyRotation:
    """The key file that all nodes share, and the rotation that is under way."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._draw = Random(f"{seed}/keys")
        self._keys = [self._draw.randbytes(MASTER_KEY_BYTES)]  # The newest is last.
        self._destroyed: list[str] = []  # The ids of the keys.
        self._is_running = False

    def configured(self, config: Config) -> Config:
        """Write the key file, and return ``config`` as the loader would complete it from there."""
        path, text = self._cluster.home / "master.key", "\n".join(map(bytes.hex, self._keys))
        path.write_text(text)
        secrets = replace(config.secrets, master_key=text, master_key_file=str(path))
        return replace(config, secrets=secrets)

    def add_key(self) -> None:
        """Append a new key to the file, unless it has one."""
        if len(self._keys) == 1:
            self._set_keys([*self._keys, self._draw.randbytes(MASTER_KEY_BYTES)])

    def begin(self) -> None:
        """Begin a rotation, unless the last one is still under way."""
        if not self._is_running:
            self._is_running = True
            self.add_key()
            self._ask()

    def finish(self) -> None:
        """Wait until the old key is destroyed, and check every catalog. The faults have ended."""
        cluster = self._cluster
        if not cluster.world.wait_for(lambda: not self._is_running, _FINISH_S, step_s=_ASK_S):
            cluster.watch.fail("P37", f"the rotation does not end: {cluster.describe_state()}")
        for machine in cluster.machines.values():
            self._check_rows(machine)
        cluster.watch.check()

    def _set_keys(self, master_keys: list[bytes]) -> None:
        self._keys = master_keys
        for machine in self._cluster.machines.values():
            machine.config = self.configured(machine.config)

    def _ask(self) -> None:
        """Repeat `sos master-key rotate` at any node, until the old key can be removed."""
        world, old = self._cluster.world, MasterKey(self._keys[0]).key_id
        machine = self._draw.choice(list(self._cluster.machines.values()))
        core = machine.core

        async def rotate() -> None:
            with suppress(Conflict, Unavailable, OutcomeUnknown):
                await core.rotate_master_key()

        if machine.member is not None and core.loop.runs:
            if old in master_key_status(machine.member).removable:
                self._is_running = False
                self._destroyed.append(old)
                self._set_keys(self._keys[1:])
                self._check_rows(machine)
                world.count("master_key_destroyed")
                return
            core.loop.call_soon(lambda: core.loop.create_task(rotate()))
        world.at(_ASK_S, self._ask)

    def _check_rows(self, machine: Machine) -> None:
        """Search all rows for a destroyed key's id, without the product's list of tables."""
        with machine.store.view() as view:
            for row_key, stored in view.transaction.cursor():
                is_stale = any(key_id.encode() in bytes(stored) for key_id in self._destroyed)
                if is_stale and row_key not in _HISTORICAL_ROWS:
                    what = f"row {bytes(row_key)!r} of {machine.name} needs a retired master key"
                    self._cluster.watch.fail("P37", what)
