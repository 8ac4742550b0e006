"""Changes, wipes and kills members at random times, while clients verify their writes.

At most one member at a time is without its data, which is what SOS promises to survive
(docs/internals/raft.md). Every step waits until all members are in sync, as
docs/operating/membership.md instructs operators to do.
"""

import random
import shutil
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.cluster.membership import (
    Load,
    address_of,
    join,
    member_done,
    move,
    remove,
    replace,
)
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import check_all, check_disk, make_bucket

Say = Callable[[str], None]


class Operator:
    """Grows a cluster from 1 to 3 to 5 members and shrinks it to 1, with faults in between."""

    def __init__(self, directory: Path, *, seed: int, say: Say, faults: bool) -> None:
        self.done: Counter[str] = Counter()
        self._random = random.Random(seed)
        self._say = say
        self._faults = faults
        self._names = iter(f"n{number}" for number in range(2, 10_000))
        # A wiped member rejoins after its old incarnation has been absent for this long. The
        # production value is ten seconds.
        self._cluster = Cluster(
            directory, count=1, environment={"SOS_TEST_WIPED_AWAY_S": "2", "SOS_TEST_ALONE_S": "3"}
        )

    def run(self, seconds: float) -> Load:
        """Run at least one round, and more until the time is over.

        Raises: AssertionError if a promise is violated.
        """
        end = time.monotonic() + seconds
        with self._cluster as cluster:
            cluster.start()
            make_bucket(cluster.nodes[0])
            with Load(cluster.nodes, is_patient=self._faults) as load:
                while True:
                    self._round(load)
                    assert not load.failures, load.failures
                    if time.monotonic() > end:
                        break
            assert not load.failures, load.failures
            check_all(cluster, load.stored)
            check_disk(cluster.nodes[0])
        return load

    def _round(self, load: Load) -> None:
        for size in (3, 5):
            while len(self._cluster.nodes) < size:
                self._step("join", lambda: join(self._cluster, next(self._names)), load)
            for _ in range(3):
                self._change(load)
        while len(self._cluster.nodes) > 1:
            victim = self._random.choice(self._cluster.nodes)
            asked = self._random.choice(self._cluster.nodes)
            load.use([node for node in self._cluster.nodes if node is not victim])
            self._step("remove", lambda v=victim, a=asked: remove(self._cluster, v, asked=a), load)  # type: ignore[misc]

    def _change(self, load: Load) -> None:
        victim = self._random.choice(self._cluster.nodes)
        steps: dict[str, Callable[[], object]] = {
            "replace": lambda: replace(self._cluster, victim, next(self._names)),
            "move": lambda: move(self._cluster, victim),
        }
        if self._faults:
            steps |= {
                "wipe": lambda: self._wipe(victim),
                "kill": lambda: self._kill(victim),
                "pause": lambda: self._pause(victim),
                "replace while another is paused": lambda: self._replace_while(victim, self._pause),
                "replace while another dies": lambda: self._replace_while(victim, self._kill),
                "replace while another is wiped": lambda: self._replace_while(victim, self._wipe),
                "replace a lost node": lambda: self._replace_lost(victim),
            }
        name = self._random.choice(sorted(steps))
        self._step(name, steps[name], load)

    def _step(self, name: str, act: Callable[[], object], load: Load) -> None:
        started = time.monotonic()
        act()
        load.use(self._cluster.nodes)
        self._cluster.wait_in_sync(deadline_s=120.0)
        self.done[name] += 1
        members = ", ".join(node.name for node in self._cluster.nodes)
        self._say(
            f"{name}: {time.monotonic() - started:.1f} s; members {members}; "
            f"{len(load.stored)} objects"
        )

    # --- faults -----------------------------------------------------------------------------------
    def _restart(self, node: TestNode) -> None:
        self._cluster.start_node(node)
        self._cluster.wait_ready([node], deadline_s=60.0)

    def _kill(self, node: TestNode) -> None:
        node.kill()
        self._restart(node)

    def _pause(self, node: TestNode) -> None:
        with self._cluster.paused(node):
            time.sleep(self._random.uniform(0.5, 4.0))

    def _wipe(self, node: TestNode) -> None:
        node.kill()
        shutil.rmtree(node.data)
        self._restart(node)

    def _replace_while(self, old: TestNode, inject: Callable[[TestNode], None]) -> None:
        """Replace ``old``, and at a random time inject a temporary fault into another member."""
        # The fault may hit the node that received the command, which then continues when that node
        # is back.
        other = self._random.choice([node for node in self._cluster.nodes if node is not old])
        delay_s = self._random.uniform(0.0, 3.0)

        def later() -> None:
            time.sleep(delay_s)
            inject(other)

        with ThreadPoolExecutor() as pool:
            injected = pool.submit(later)
            replace(self._cluster, old, next(self._names))
            injected.result()

    def _replace_lost(self, old: TestNode) -> None:
        """Replace a member whose machine is lost, so that it serves no replicas and gets no
        notice.
        """
        cluster = self._cluster
        old.kill()
        shutil.rmtree(old.data)
        cluster.nodes.remove(old)
        new = cluster.new_node(next(self._names), join=cluster.nodes)
        cluster.start_node(new)
        asked = cluster.nodes[0]
        said = member_done(asked, "replace", old.name, f"{new.name}={address_of(new)}")
        assert said.startswith("done: "), said
        cluster.wait_ready([new])
