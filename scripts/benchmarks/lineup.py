"""Runs the stores of a comparison side by side, in a private network namespace."""

import asyncio
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import uvloop
from _environment import say

from benchmarks import launchers
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore, StartFailed
from benchmarks.network import enter_private_network
from sos.admin.client import AdminUnreachable
from sos.host.memory.allocator import reuse_large_buffers
from sos.tools.checkers.bench.client import RequestFailed, WrongResponse
from sos.tools.checkers.prove.processes import free_ports
from tests.support.ports import REFUSED_BY_MINIO

_NAMES: Final = {
    "sos": "SOS",
    "sos-no-tls": "SOS without node TLS",
    "sos-single-process": "SOS in one process",
    "minio": "MinIO",
    "garage": "Garage",
    "seaweedfs": "SeaweedFS",
}
_PORTS_PER_NODE: Final = 4
# SeaweedFS also listens 10,000 above each of its ports, which must stay below the ephemeral ports.
_PORT_FIRST, _PORT_LAST = 12_000, 22_000
_START_S: Final = 120.0


@contextmanager
def created(kinds: Sequence[str], parent: Path, layout: Layout) -> Iterator[dict[str, LocalStore]]:
    """Yield an unstarted store of each kind. Afterwards, stop the stores and remove their files."""
    if enter_private_network() is None:
        say("cannot create a network namespace, so the stores run on this machine's loopback")
    reuse_large_buffers()
    ports = iter(
        free_ports(
            _PORTS_PER_NODE * layout.nodes * len(kinds),
            in_a_row=3 * layout.drives,
            beside=(REFUSED_BY_MINIO,),
            first=_PORT_FIRST,
            last=_PORT_LAST,
        )
    )
    with ExitStack() as stack:
        # The children of a killed node can still create files for a moment.
        home = stack.enter_context(
            tempfile.TemporaryDirectory(dir=parent, ignore_cleanup_errors=True)
        )
        stores = {}
        for number, kind in enumerate(dict.fromkeys(kinds)):
            name = _NAMES.get(kind) or f"SOS at {kind.removeprefix('commit:')}"
            stores[kind] = LocalStore(name, Path(home).resolve() / str(number), ports, layout)
            stack.callback(stores[kind].stop)
        yield stores


async def start_all(stores: Mapping[str, LocalStore], peers: Path) -> dict[str, str]:
    """Start the stores concurrently, and return the reason for each that did not start."""
    left_out, start_s = {}, time.monotonic()

    async def start(kind: str, store: LocalStore) -> None:
        try:
            async with asyncio.timeout(_START_S):
                await launchers.start(kind, store, peers, enter_private_network() or "127.0.0.1")
                await store.wait_ready()
        except TimeoutError:
            left_out[store.name] = f"not ready in {_START_S:.0f} s: {store.last_error}"
        except (StartFailed, WrongResponse, OSError, subprocess.TimeoutExpired) as error:
            left_out[store.name] = str(error)
        if store.name in left_out:
            store.stop()
            say(f"  {store.name} is left out: {left_out[store.name]}")
        else:
            say(f"  {store.name} is ready after {time.monotonic() - start_s:.0f} s")

    say(f"starting {', '.join(store.name for store in stores.values())}")
    await asyncio.gather(*(start(kind, store) for kind, store in stores.items()))
    return left_out


@contextmanager
def running(
    figures: Figures, options: Options, layout: Layout, default: Sequence[str] = ("sos", "minio")
) -> Iterator[list[LocalStore]]:
    """Yield the stores that started. A failed request ends the block, and becomes a problem."""
    if not (options.stores or default):
        yield []
        return
    with created(options.stores or default, options.directory, layout) as stores:
        left_out = uvloop.run(start_all(stores, options.peers_directory))
        figures.problems += [
            f"{layout}: {name} was left out: {why}" for name, why in left_out.items()
        ]
        try:
            yield [store for store in stores.values() if store.name not in left_out]
        except (RequestFailed, WrongResponse, StartFailed, AdminUnreachable) as error:
            figures.problems.append(f"the figures for {layout} are incomplete: {error}")


def in_turn[T](stores: Sequence[T], run: int) -> list[T]:
    """Return the order of a round. Each round begins with another store."""
    return [stores[(run + turn) % len(stores)] for turn in range(len(stores))]
