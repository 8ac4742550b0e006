"""The ``large_store`` scenario: the cost of each operation that walks four filled drives.

Loads run in the order of ``walks.LOADS``. From ``expiry`` on they change the store, and
``--filled-dir`` then does not keep it.
"""

import shutil
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import product
from typing import Final, NamedTuple

from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.filled_store import FilledStore
from benchmarks.local_store import StartFailed
from benchmarks.network import enter_private_network
from benchmarks.slow_store import enter_mount_namespace
from benchmarks.tables import number
from benchmarks.walk_costs import CostMeter
from benchmarks.walks import LOADS, Walks
from sos.admin.client import AdminRefused, AdminUnreachable
from sos.tools.checkers.bench.client import RequestFailed
from tests.support.faults.slow_disks import slow_volume_supply


class _Shape(NamedTuple):
    count: int
    size_bytes: int = 2048  # The bytes then add little to the cost of an object.
    default_loads: Sequence[str] = tuple(LOADS)


_SHAPES: Final = {
    "100k": _Shape(100_000),
    "1m": _Shape(1_000_000),
    "photos": _Shape(2000, 2_000_000, default_loads=("scrub",)),
    "hard-disks": _Shape(20_000, default_loads=("start", "crash")),
}


def measure(figures: Figures, options: Options) -> None:
    if "hard-disks" in options.layouts:
        enter_mount_namespace()
    if enter_private_network() is None:
        say("cannot create a network namespace, so the stores run on this machine's loopback")
    layouts = options.layouts or ("100k", "1m")
    for _, layout, kind in product(range(options.runs), layouts, options.stores or ("sos",)):
        try:
            _measure_store(figures, options, layout, kind)
        except (StartFailed, RequestFailed, AdminRefused, AdminUnreachable, OSError) as error:
            figures.problems.append(f"the figures of {kind} for {layout} are incomplete: {error}")


def _measure_store(figures: Figures, options: Options, layout: str, kind: str) -> None:
    shape = _SHAPES[layout]
    count = max(round(shape.count * options.scale), 1)
    is_modelled = layout == "hard-disks"
    kept = None if is_modelled else options.filled_directory
    name = f"{kind.replace(':', '-').replace('/', '-')}-{count}x{shape.size_bytes}"
    directory = (kept or options.directory).resolve() / name
    store = FilledStore(kind, directory, count, shape.size_bytes)

    def report(load: str, values: Mapping[str, float]) -> None:
        figures.add_for_store(f"{kind}, {layout}", load, values)
        say(f"  {load}: " + "; ".join(f"{unit} {number(value)}" for unit, value in values.items()))

    def remove_unless_kept() -> None:
        if not (kept and store.is_reusable):
            shutil.rmtree(directory)

    say(f"{kind}, {count:,} objects of {shape.size_bytes:,} bytes")
    remove_unless_kept()
    directory.mkdir(exist_ok=True)
    with ExitStack() as stack:
        stack.callback(remove_unless_kept)
        volumes = []
        if is_modelled:
            new_volume = stack.enter_context(slow_volume_supply(directory / "images"))
            volumes = [new_volume(drive) for drive in store.drives]
        stack.callback(store.stop)
        if not store.is_reusable:
            store.fill()
        walks = Walks(store, volumes, CostMeter(store, volumes, report), options)
        for load, run in LOADS.items():
            if load in (options.loads or shape.default_loads):
                run(walks)
