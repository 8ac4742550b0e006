"""Starts a node in the mode that its settings choose, and imports only that mode."""

import sys
from collections.abc import Callable, Mapping, Sequence

from sos.base.errors import StartRefused
from sos.config.model import Config
from sos.host.imports import preload
from sos.host.platform import needs_supervisor
from sos.node.startup.launcher import PORT_FLAGS


def serve(config: Config, port_flags: Mapping[str, str] = PORT_FLAGS) -> int:
    """Run one node until it stops, and return its exit code. Raises: StartRefused."""
    if sys.platform == "linux" and not config.node.single_process:
        preload(["sos.node.supervisor"])
        from sos.node import supervisor

        return supervisor.serve(config, port_flags)
    preload(["sos.node.single_process"])
    from sos.node import single_process

    return single_process.serve(config, port_flags)


def serve_drives(
    paths: Sequence[str],
    load: Callable[[str], Config],
    port_flags: Mapping[str, str] = PORT_FLAGS,
    prepare: Callable[[str], None] = lambda _: None,
) -> int:
    """Run a node on each drive, and return the exit code. Raises: StartRefused."""
    if sys.platform == "linux":
        preload(["sos.node.drives.supervisor"])
        from sos.node.drives import supervisor

        return supervisor.serve_drives(paths, load, port_flags, prepare)
    raise StartRefused(needs_supervisor("a store on several drives"))


def check_drives(paths: Sequence[str], load: Callable[[str], Config]) -> Config:
    """Check the drives as a start does, and return their settings. Raises: StartRefused."""
    if sys.platform == "linux":
        from sos.node.drives import supervisor
        from sos.node.drives.files import Inspector

        config, _, _ = supervisor.check_drives(paths, load, Inspector())
        return config
    raise StartRefused(needs_supervisor("a store on several drives"))
