"""Tells a plan which ports in use will be free once MinIO and the store have stopped."""

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from sos.cli.target.directories import is_listening
from sos.cluster.bootstrap.identity import LOCK_NAME
from sos.host.process.running import (
    Listener,
    Program,
    child_pids,
    name_and_parent,
    running_programs,
)
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.start import Route
from sos.tools.movers.conversion.watch import may_be_running
from sos.tools.movers.importer.sources.local_store import drives_in, minio_processes


def is_released(request: Request, route: Route, port: int) -> bool:
    """Whether ``port``, which is in use, belongs to the volume's MinIO or to the running store.

    The holder of a port may be invisible, for example because another user runs it. Such a port
    passes only if MinIO or the store may be that invisible process.
    """
    minio = _minio_pids(request, route)
    store = _store_pids(route.stores)
    listeners = _listeners()

    def held_by(pids: Iterable[int]) -> set[Listener]:
        return {found for pid in pids for found in listeners.get(pid) or () if found.port == port}

    if held := held_by(listeners):  # Processes can share a socket, so compare the sockets.
        return held <= held_by(minio | store)
    if any(listeners.get(pid) is None for pid in minio):
        return True
    if not store and any(map(is_listening, route.stores)):
        return True
    return route.is_inner and not minio and may_be_running(request)


# A plan asks about several ports, and one reading of all processes can take seconds.
@cache
def _listeners() -> dict[int, set[Listener] | None]:
    return {program.pid: program.listeners() for program in running_programs("")}


@cache
def _store_pids(stores: tuple[str, ...]) -> set[int]:
    return _with_descendants(
        {
            _supervisor(program.pid)
            for program in running_programs("")
            if any(program.has_open(Path(path, LOCK_NAME)) for path in stores)
        }
    )


def _minio_pids(request: Request, route: Route) -> set[int]:
    """Return the MinIO processes that the start replaces.

    These are the ones on the volume. If there are none, any MinIO counts. The exception is a MinIO
    that is known to serve other drives, while these drives hold a volume of their own.
    """
    own = {program.pid for program, _ in minio_processes([*map(Path, request.sources)])}
    return own or {
        program.pid
        for program in running_programs("minio")
        if not (route.is_inner and _names_drives(program))
    }


def _names_drives(minio: Program) -> bool:
    """Whether the command line of ``minio`` names a drive that this process can see.

    It does not if the drives are in a variable, or if MinIO runs as another user or in another
    network.
    """
    return minio.listeners() is not None and any(
        os.path.isdir(os.path.join(minio.path_of(drive), SYSTEM_BUCKET))
        for drive in drives_in(minio.arguments)
    )


def _supervisor(pid: int) -> int:
    """Return the first process of a server, whose descendants have names such as "sos.core"."""
    with suppress(OSError):
        name, parent = name_and_parent(pid)
        if name.startswith("sos.") and parent:
            return _supervisor(parent)
    return pid


def _with_descendants(pids: Iterable[int]) -> set[int]:
    return {found for pid in pids for found in (pid, *_with_descendants(child_pids(pid)))}
