"""The directory, ports, keys and settings of the nodes of `sos demo`."""

import json
import os
import random
import secrets
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import replace
from typing import Final

from msgspec import Struct, to_builtins

from sos.base.errors import StartRefused
from sos.cli.target.directories import DEMO_STATE_FILE
from sos.config.data_path import check_data_path
from sos.config.loader import load
from sos.config.model import Config
from sos.host.filesystem.lookup import name_exists
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import SystemDisk
from sos.node.startup.launcher import prepare_directory

# Node ports are stored in the data directory, so another directory gets other ports.
PORT_FLAGS: Final = {
    "s3": "--s3-port",
    "admin": "--admin-port",
    "node": "--data",
    "blob": "--data",
}

_NODE_PORTS: Final = range(10000, 32760, 2)  # Below the ephemeral port range.
# The variables that demo nodes inherit. The demo chooses directories, names and ports itself.
_PASSED_ENV: Final = ("SOS_ROOT_", "SOS_LOG_LEVEL", "SOS_REGION", "SOS_TEST_", "SOS_FAILPOINTS")


@contextmanager
def preparing(directory: str, count: int) -> Iterator[None]:
    """Create the demo's directory. If the block raises StartRefused, remove what is new."""
    state_path = os.path.join(directory, DEMO_STATE_FILE)
    is_first = not name_exists(state_path)
    problems, _ = check_data_path(os.path.abspath(directory), ())
    if is_first and problems:
        raise StartRefused("; ".join(problems))
    is_new = prepare_directory(directory)
    try:
        yield
    except StartRefused:
        if is_first:
            with suppress(OSError):
                os.unlink(state_path)
            created = [os.path.join(directory, name) for name in _names(count)]
            if is_new:
                created.append(directory)
            for path in created:
                with suppress(OSError):  # The directory is not empty, or belongs to another user.
                    os.rmdir(path)
        raise


def _names(count: int) -> list[str]:
    return [f"n{number}" for number in range(1, count + 1)]


def demo_variables(
    count: int, directory: str, s3_port: int, admin_port: int
) -> list[dict[str, str]]:
    """The settings of each node. The node ports and the keys are stored in ``directory``."""
    state = _load_or_create_state(count, directory)
    names = _names(count)
    seeds = ",".join(
        f"{name}=127.0.0.1:{port}" for name, port in zip(names, state.ports, strict=True)
    )
    environment = {k: v for k, v in os.environ.items() if k.startswith(_PASSED_ENV)}
    environment |= {"SOS_CLUSTER_KEY": state.cluster_key, "SOS_MASTER_KEY": state.master_key}
    return [
        {
            **environment,
            "SOS_DATA": os.path.join(directory, name),
            "SOS_NAME": name,
            "SOS_SEEDS": seeds,
            "SOS_GATEWAYS": "1",
            "SOS_S3": f"127.0.0.1:{s3_port + offset}",
            "SOS_ADMIN": f"127.0.0.1:{admin_port + offset}",
        }
        for offset, name in enumerate(names)
    ]


def demo_configs(count: int, directory: str, s3_port: int, admin_port: int) -> list[Config]:
    """The configurations of nodes that the web console can kill and restart."""
    return [
        replace(load({}, environment=variables), demo_directory=os.path.abspath(directory))
        for variables in demo_variables(count, directory, s3_port, admin_port)
    ]


class _SavedState(Struct, frozen=True, kw_only=True):
    """The state that a demo with ``--data`` needs at its next start."""

    cluster_key: str
    master_key: str
    ports: list[int]


def _load_or_create_state(count: int, directory: str) -> _SavedState:
    path = os.path.join(directory, DEMO_STATE_FILE)
    if name_exists(path):
        try:
            with open(path, encoding="utf-8") as stream:
                document = json.load(stream)
            state = _SavedState(
                cluster_key=str(document["cluster_key"]),
                master_key=str(document.get("master_key", "")),  # An old demo has none.
                ports=[int(port) for port in document["ports"]],
            )
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise StartRefused(
                f"{path} cannot be read, and the demo's nodes need the keys and ports "
                "in it: restore the file, or choose another --data"
            ) from error
        if len(state.ports) != count:
            raise StartRefused(
                f"{directory} holds a demo of {len(state.ports)} nodes: start it with "
                f"--nodes {len(state.ports)}, or choose another --data"
            )
    else:
        state = _SavedState(
            cluster_key=secrets.token_hex(32), master_key="", ports=_free_ports(count)
        )
    if not state.master_key:
        state = replace(state, master_key=secrets.token_hex(32))
        write_file(
            SystemDisk(), directory, DEMO_STATE_FILE, json.dumps(to_builtins(state)).encode()
        )
    return state


def _free_ports(count: int) -> list[int]:
    """Find free pairs of node and blob ports. A random start keeps concurrent demos apart."""
    start = random.randrange(len(_NODE_PORTS))  # noqa: S311 - no secret
    found: list[int] = []
    for step in range(len(_NODE_PORTS)):
        port = _NODE_PORTS[(start + step) % len(_NODE_PORTS)]
        if _is_free(port) and _is_free(port + 1):
            found.append(port)
            if len(found) == count:
                return found
    raise StartRefused("no free ports between 10000 and 32767 for the traffic between nodes")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
