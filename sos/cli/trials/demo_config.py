"""The configuration of the nodes of `sos demo`."""

from __future__ import annotations

import json
import os
import random
import secrets
import socket
from dataclasses import asdict, dataclass, replace
from typing import Final

from sos.base.errors import StartRefused
from sos.config.loader import load
from sos.config.model import Config
from sos.host.atomic_file import write_file
from sos.host.disk import SystemDisk

STATE_FILE: Final = "demo.json"
_NODE_PORTS: Final = range(10000, 32760, 2)  # Below the ephemeral port range.
# The variables that demo nodes inherit. The demo chooses directories, names and ports itself.
_PASSED_ENV: Final = ("SOS_ROOT_", "SOS_LOG_LEVEL", "SOS_REGION", "SOS_TEST_", "SOS_FAILPOINTS")


def demo_configs(count: int, directory: str, s3_port: int, admin_port: int) -> list[Config]:
    """One configuration per node. The node ports and the keys are stored in ``directory``."""
    state = _load_or_create_state(count, directory)
    names = [f"n{number}" for number in range(1, count + 1)]
    seeds = ",".join(
        f"{name}=127.0.0.1:{port}" for name, port in zip(names, state.ports, strict=True)
    )
    environment = {k: v for k, v in os.environ.items() if k.startswith(_PASSED_ENV)}
    environment |= {"SOS_CLUSTER_KEY": state.cluster_key, "SOS_MASTER_KEY": state.master_key}
    configs = [
        load(
            {
                "data": os.path.join(directory, name),
                "name": name,
                "seeds": seeds,
                "gateways": "1",
                "s3": f"127.0.0.1:{s3_port + offset}",
                "admin": f"127.0.0.1:{admin_port + offset}",
            },
            environment=environment,
        )
        for offset, name in enumerate(names)
    ]
    return [replace(config, demo_directory=os.path.abspath(directory)) for config in configs]


@dataclass(frozen=True, slots=True, kw_only=True)
class _SavedState:
    """The state that a demo with ``--data`` needs at its next start."""

    cluster_key: str
    master_key: str
    ports: list[int]


def _load_or_create_state(count: int, directory: str) -> _SavedState:
    path = os.path.join(directory, STATE_FILE)
    if os.path.exists(path):
        try:
            with open(path, encoding="utf-8") as stream:
                document = json.load(stream)
            state = _SavedState(
                cluster_key=str(document["cluster_key"]),
                master_key=str(document.get("master_key", "")),  # 0.3.0 stored none.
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
        write_file(SystemDisk(), directory, STATE_FILE, json.dumps(asdict(state)).encode())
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
