"""The ``commands`` scenario: the CPU time of commands that only talk to a running store.

Each build runs its own commands, from compiled bytecode, against its own node.
"""

import resource
import sys
from collections.abc import Sequence
from itertools import product
from typing import Final

import uvloop

from benchmarks import launchers, lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import BUCKET, Layout, LocalStore

_STORES: Final = ("sos", "commit:c99c1826")  # Release 0.9.0 is the baseline.
_USER: Final = "bench-user"
_SNAPSHOT: Final = "bench-snapshot"
# Each command, and a text that its output must contain.
_COMMANDS: Final = {
    "status": "n0",
    "bucket list": BUCKET,
    f"bucket show {BUCKET}": BUCKET,
    "user list": _USER,
    f"snapshot list {BUCKET}": _SNAPSHOT,
}


def measure(figures: Figures, options: Options) -> None:
    kinds = list(dict.fromkeys(options.stores or _STORES))
    with lineup.running(figures, options, Layout(1), kinds) as stores:
        if len(stores) == len(kinds):
            uvloop.run(_measure(figures, options.runs, list(zip(kinds, stores, strict=True))))


async def _measure(figures: Figures, runs: int, stores: Sequence[tuple[str, LocalStore]]) -> None:
    builds = []
    for kind, store in stores:
        source = {"PYTHONPATH": str(await launchers.prepare_source(store, kind))}
        ways = {way: source | variables for way, variables in _ways_to_connect(store).items()}
        for command in (f"user create {_USER}", f"snapshot create {BUCKET} {_SNAPSHOT}"):
            await _sos(store, command, ways["SOS_DATA"])
        builds.append((store, ways))
    for run, way, command in product(range(runs), builds[0][1], _COMMANDS):
        for store, ways in lineup.in_turn(builds, run):
            start_s = _ended_children_cpu_s()
            output = await _sos(store, command, ways[way])
            cpu_ms = (_ended_children_cpu_s() - start_s) * 1000
            if _COMMANDS[command] not in output:
                figures.problems.append(f"{store.name}: `sos {command}` printed {output!r}")
            figures.add_for_store(store.name, f"{command}, {way}", {"CPU ms": cpu_ms})


def _ways_to_connect(store: LocalStore) -> dict[str, dict[str, str]]:
    """Return the variables of a shell on the node's machine, and of a shell on another one."""
    return {
        "SOS_DATA": {"SOS_DATA": str(store.data_directory(0))},
        "SOS_ADMIN and AWS keys": {
            "SOS_ADMIN": str(store.admin_address()),
            "AWS_ENDPOINT_URL": store.as_store().endpoints[0].name,
            "AWS_ACCESS_KEY_ID": store.keys.access_key,
            "AWS_SECRET_ACCESS_KEY": store.keys.secret_key,
        },
    }


async def _sos(store: LocalStore, command: str, variables: dict[str, str]) -> str:
    return await store.run(sys.executable, "-m", "sos", *command.split(), variables=variables)


def _ended_children_cpu_s() -> float:
    """The nodes still run, so only commands add to this."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
