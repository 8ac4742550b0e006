"""``Cluster``: real SOS nodes on loopback, with the faults that a test can inject."""

import secrets
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Literal, Self
from weakref import WeakSet

lazy from botocore.config import Config

from sos.admin.operations.buckets import (
    DELETE_BUCKET,
    DISABLE_FEED,
    ENABLE_FEED,
    Deletion,
    ExistingBucket,
    NewFeed,
)
from sos.admin.operations.declaration import Operation
from sos.admin.operations.keys import CREATE_KEY, REVOKE_KEY, ExistingKey, NewKey
from sos.host.platform import can_supervise, needs_linux
from sos.testing import _clients
from sos.testing._keeper import Keeper, KeptProcess, borrow_keeper
from sos.testing._local_keeper import LocalKeeper
from sos.testing._node import HOST, ClusterError, Node
from sos.tools.checkers.prove.processes import reserve_ports
lazy from sos.testing._admin import post  # It imports aiohttp, which is slow.

__all__ = ["AccessKey", "Cluster", "ClusterError"]

_DEFAULT_REGION: Final = "us-east-1"
_NODES_MAX: Final = 9
_READY_S: Final = 60.0
# The settings that ``Cluster`` chooses, or that would make its addresses and keys wrong.
_OWN_SETTINGS: Final = frozenset(
    {"config", "data", "name", "seeds", "join"}
    | {"listen", "blob-listen", "s3", "admin", "dial", "blob-dial", "s3-tls-cert", "s3-tls-key"}
    | {"root-access-key", "root-secret-key", "cluster-key", "cluster-key-file"}
)
# Settings with these prefixes need separate processes, so their node keeps the supervisor.
_PROCESS_VARIABLES: Final = ("SOS_GATEWAYS", "SOS_FAILPOINTS", "SOS_TEST_")


@dataclass(frozen=True)
class AccessKey:
    """A key pair from ``Cluster.create_key``."""

    access_key: str
    secret_key: str = field(repr=False)


class Cluster:
    """A cluster of real nodes with free ports, a temporary directory and generated keys.

    Entering the ``with`` block starts the nodes and waits until each serves S3. Leaving it, or the
    death of this process, kills them and removes their files. Nodes are numbered from 0.

    ``settings`` go to every node. A key is a flag of `sos serve` without the leading dashes, as in
    ``{"s3-compat": "minio"}``. The nodes get a generated master key unless a setting gives one.

    Several nodes, and faults other than ``kill``, need Linux.

    Raises: ValueError for a bad argument; on entry, ClusterError with the log of a failed node.
    """

    def __init__(
        self, nodes: int = 3, *, settings: Mapping[str, str | int | float | bool] | None = None
    ) -> None:
        if type(nodes) is not int or not 1 <= nodes <= _NODES_MAX:
            raise ValueError(f"nodes must be a whole number from 1 to {_NODES_MAX}, not {nodes!r}")
        self._count = nodes
        self._access_key = "SOS" + secrets.token_hex(8).upper()
        self._secret_key = secrets.token_hex(20)
        given = _as_variables(settings or {})
        self._variables = {"SOS_GATEWAYS": "1", **given}
        if nodes == 1 and not any(name.startswith(_PROCESS_VARIABLES) for name in given):
            self._variables.setdefault("SOS_SINGLE_PROCESS", "true")
        if self._variables.keys().isdisjoint(("SOS_MASTER_KEY_FILE", "SOS_MASTER_KEY_COMMAND")):
            self._variables.setdefault("SOS_MASTER_KEY", secrets.token_hex(32))
        self._nodes: list[Node] = []
        self._endpoint_ports: list[int] = []
        self._paused: set[int] = set()
        self._groups = [list(range(nodes))]
        self._keeper: Keeper | LocalKeeper | None = None
        self._clients: WeakSet[Any] = WeakSet()
        self._resources = ExitStack()
        self._keys: dict[AccessKey, NewKey] = {}  # The valid ones, with their limits.

    def __enter__(self) -> Self:
        if self._count > 1:
            _require_linux("a cluster of several nodes")
        if self._keeper is not None:
            raise ClusterError("cannot start the cluster: it is already running")
        with self._resources:  # Releases everything if the start fails.
            self._resources.callback(self._reset_state)
            if can_supervise():
                self._keeper = self._resources.enter_context(borrow_keeper())
            else:
                self._keeper = self._resources.enter_context(closing(LocalKeeper()))
            _clients.preload()  # Meanwhile a new keeper imports the server.
            with suppress(FileNotFoundError):  # The working directory may have been removed.
                self._request("change_directory", str(Path.cwd()))
            self._create_nodes()
            for index in range(self._count):
                self._launch(index)
            for node in self._nodes:
                self._wait(node.serves_s3, f"{node.name} is ready", _READY_S)
            resources = self._resources.pop_all()
        self._resources = resources
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with self._resources:
            for client in self._clients:
                client.close()

    # --- addresses, keys and clients --------------------------------------------------------------
    @property
    def endpoints(self) -> list[str]:
        """The S3 URL of each node, such as ``http://127.0.0.1:20000``. Restarts keep it."""
        self._require_running()
        return [f"http://{HOST}:{port}" for port in self._endpoint_ports]

    @property
    def admin_addresses(self) -> list[str]:
        """The admin address of each node as ``HOST:PORT``, which is what ``--admin`` takes."""
        self._require_running()
        return [f"{node.host}:{node.admin_port}" for node in self._nodes]

    @property
    def access_key(self) -> str:
        """The root access key."""
        return self._access_key

    @property
    def secret_key(self) -> str:
        """The root secret key."""
        return self._secret_key

    @property
    def region(self) -> str:
        """The region that requests are signed for."""
        return self._variables.get("SOS_REGION", _DEFAULT_REGION)

    def client(
        self, node: int = 0, *, config: Config | None = None, key: AccessKey | None = None
    ) -> Any:  # noqa: ANN401 - boto3
        """Return a new boto3 S3 client of ``node`` that signs with ``key``, or else the root keys.

        The client ignores AWS_* variables, ~/.aws and proxies. ``config`` is a
        ``botocore.config.Config`` that overrides the defaults. Raises: ImportError without boto3.
        """
        self._node(node)
        signer = self if key is None else _checked(key)
        client = _clients.new_client(
            self.endpoints[node],
            access_key=signer.access_key,
            secret_key=signer.secret_key,
            region=self.region,
            config=config,
        )
        self._clients.add(client)
        return client

    def leader(self, *, timeout_s: float = 30.0) -> int:
        """Wait until a majority confirms a leader, and return its number.

        Raises: ClusterError at the timeout, or at once if the current faults leave no majority.
        """
        candidates = self._require_majority()
        # The number is wrapped in a list, because ``_wait`` would take node 0 for a false value.
        return self._wait(
            lambda: next(([n] for n in candidates if self._nodes[n].is_leader()), None),
            "there is a leader",
            timeout_s,
        )[0]

    # --- access keys and change feeds -------------------------------------------------------------
    def create_key(
        self,
        *,
        access: Literal["read", "write", "admin"] = "admin",
        buckets: Iterable[str] = (),
        prefixes: Iterable[str] = (),
    ) -> AccessKey:
        """Create an access key with the limits of `sos key create`. Raises: ValueError."""
        if isinstance(buckets, str) or isinstance(prefixes, str):
            raise TypeError('buckets and prefixes must be lists, as in buckets=["photos"]')
        limits = NewKey(access=access, buckets=tuple(buckets), prefixes=tuple(prefixes))
        pair = self._post("create a key", CREATE_KEY, limits)
        key = AccessKey(pair["access_key"], pair["secret_key"])
        self._keys[key] = limits
        return key

    def revoke_key(self, key: AccessKey) -> None:
        """Make every node refuse ``key``."""
        self._post("revoke the key", REVOKE_KEY, ExistingKey(_checked(key).access_key))
        self._keys.pop(key, None)

    def enable_changes(self, bucket: str, *, keep_s: int | None = None) -> None:
        """Turn on the change feed of an existing bucket. Raises: ValueError."""
        body = NewFeed(name=bucket, keep_s=keep_s)
        self._post("enable the change feed", ENABLE_FEED, body)

    def disable_changes(self, bucket: str) -> None:
        """Turn off the change feed of a bucket. Raises: ValueError."""
        self._post("disable the change feed", DISABLE_FEED, ExistingBucket(name=bucket))

    def _post[Body](self, what: str, operation: Operation[Body, Any], body: Body) -> dict[str, Any]:
        """Send an admin request to a node of the majority, and retry during an election."""
        node = self._nodes[self._require_majority()[0]]
        return self._wait(
            lambda: post(node, self.secret_key, what, operation, body), what, _READY_S
        )

    # --- faults -----------------------------------------------------------------------------------
    def kill(self, node: int) -> None:
        """SIGKILL the node if it runs, and wait until it is gone. Its data is kept."""
        target = self._node(node)
        if can_supervise():
            self._request("close_endpoint", target.name)
        if target.process is not None:
            target.kill()
        self._paused.discard(node)

    def start(self, node: int) -> None:
        """Start the node unless it runs, and wait until it serves S3.

        If the node cannot reach a majority, this waits only until its admin port responds.

        Raises: ClusterError, if the node is paused or fails to start.
        """
        target = self._node(node)
        if node in self._paused:
            raise ClusterError(f"cannot start node {node}: it is paused; call resume({node})")
        if not target.is_running():
            self._launch(node)
        condition = target.serves_s3 if node in self._majority() else target.answers_admin
        self._wait(condition, f"{target.name} is ready", _READY_S)

    def pause(self, node: int) -> None:
        """Suspend the node with SIGSTOP. Its connections stay open, and requests to it hang.

        Raises: ClusterError if the node is down.
        """
        self._running_node_for_fault(node, "pause").signal_children(signal.Signals["SIGSTOP"])
        self._paused.add(node)

    def resume(self, node: int) -> None:
        """Let a paused node continue. This does not wait for it to catch up.

        Raises: ClusterError if the node is down.
        """
        self._running_node_for_fault(node, "resume").signal_children(signal.Signals["SIGCONT"])
        self._paused.discard(node)

    def partition(self, *groups: Iterable[int]) -> None:
        """Block all traffic between nodes of different groups, replacing any earlier partition.

        The nodes that no group names form one more group. Clients still reach every node.

        Raises: ValueError if a node is unknown or named twice, or if all nodes are on one side.
        """
        _require_linux("fault injection")
        if not all(isinstance(group, Iterable) for group in groups):
            raise TypeError("each group must be a list of nodes, as in partition([0], [1, 2])")
        sides = [list(group) for group in groups]
        named = [index for side in sides for index in side]
        for index in named:
            self._node(index)
        if len(set(named)) < len(named):
            raise ValueError(f"a partition may name each node only once: {sides}")
        sides.append([index for index in range(self._count) if index not in named])
        if sum(map(bool, sides)) < 2:
            raise ValueError("a partition needs nodes on two sides, as in partition([0], [1, 2])")
        self._set_groups(sides)

    def heal(self) -> None:
        """End the partition, if any. Killed and paused nodes stay as they are."""
        self._set_groups([list(range(self._count))])

    def drop_next_response(self, node: int) -> None:
        """Close the client's connection in place of the node's next S3 response.

        The node carries out the request. Each call drops one more response.

        Raises: ClusterError if the node is down.
        """
        target = self._running_node_for_fault(node, "drop a response of")
        self._request("drop_next_response", target.name)

    # --- starting and waiting; the harness in tests/support builds on these -----------------------
    def _create_nodes(self) -> None:
        directory = Path(self._request("create_directory", tempfile.gettempdir()))
        for index in range(self._count):
            # The node, blob, S3 and admin ports, and on Linux the proxy in front of the S3 port.
            port = self._reserve_ports(5)
            name = f"n{index}"
            self._nodes.append(
                Node(
                    name=name,
                    data=directory / name,
                    node_port=port,
                    s3_port=port + 2,
                    admin_port=port + 3,
                )
            )
            self._endpoint_ports.append(port + 4 if can_supervise() else port + 2)
        # A single node with a cluster key would wait for peers to dial it.
        if self._count > 1:
            self._variables |= {"SOS_CLUSTER_KEY": secrets.token_hex(32), "SOS_TEST_MODE": "1"}
            self._variables["SOS_TEST_ALONE_S"] = "0.01"  # A new key has no former peers.
            node_ports = {node.name: node.node_port for node in self._nodes}
            for node in self._nodes:
                node.environment = self._request("proxy_links", node.name, node_ports)

    def _reserve_ports(self, count: int) -> int:
        try:
            if isinstance(self._keeper, LocalKeeper):
                return self._keeper.reserve_ports(count)
            return self._resources.enter_context(reserve_ports(count))
        except OSError as error:
            raise ClusterError(f"cannot start a cluster: {error}") from error

    def _arguments(self, node: Node, origin: Iterable[str]) -> list[str]:
        """Return the arguments of `sos` for ``node``. The flags in ``origin`` select a cluster."""
        return [
            *("serve", "--data", str(node.data), "--name", node.name, *origin),
            *("--s3", f"{node.host}:{node.s3_port}", "--admin", f"{node.host}:{node.admin_port}"),
        ]

    def _launch(self, index: int) -> None:
        """Start a node without waiting for it."""
        node = self._nodes[index]
        arguments = self._arguments(node, ("--seeds", seed_list(self._nodes)))
        keys = {"SOS_ROOT_ACCESS_KEY": self.access_key, "SOS_ROOT_SECRET_KEY": self.secret_key}
        variables = {**self._variables, **keys, **node.environment}
        pid = self._request("start_node", arguments, variables, str(node.log_path))
        assert self._keeper is not None
        node.process = KeptProcess(self._keeper.request, pid)
        if can_supervise():
            self._request("open_endpoint", node.name, self._endpoint_ports[index], node.s3_port)

    def _replace_single_node(self) -> None:
        """Replace the only node by an empty one with the same addresses and keys."""
        (node,) = self._nodes
        if isinstance(self._keeper, LocalKeeper):
            self._keeper.release_catalog()
        self.kill(0)
        shutil.rmtree(node.data)
        self.start(0)
        for key, limits in self._keys.items():
            imported = replace(limits, access_key=key.access_key, secret_key=key.secret_key)
            self._post("restore a key", CREATE_KEY, imported)

    def _resume_or_start_single_node(self) -> None:
        if self._paused:
            self.resume(0)
        if not self._nodes[0].is_running():
            self.start(0)

    def _delete_bucket(self, name: str) -> None:
        """Delete a bucket with all its contents. Raises: ClusterError if a version is locked."""
        progress: dict[str, Any] = {}
        while progress.get("state") != "deleted":
            body = Deletion(name, force=True, position=progress.get("position"))
            progress = self._post(f"delete the bucket {name}", DELETE_BUCKET, body)

    def _wait[Found](
        self, condition: Callable[[], Found | None], what: str, timeout_s: float
    ) -> Found:
        """Poll ``condition`` and return its first true value.

        Raises: ClusterError with the logs, if a node exits or the timeout passes.
        """
        end = time.monotonic() + timeout_s
        intervals = poll_intervals_s()
        while not (value := condition()):
            for node in self._nodes:
                if node.process is not None and (code := node.process.poll()) is not None:
                    raise ClusterError(f"{node.name} ended with {code}\n{node.log_tail()}")
            if time.monotonic() >= end:
                raise ClusterError(f"not within {timeout_s} s: {what}\n{self._describe()}")
            time.sleep(next(intervals))
        return value

    def _describe(self) -> str:
        """Return the tail of each node's log."""
        return "".join(f"--- {node.name}\n{node.log_tail()}\n" for node in self._nodes)

    # --- state and argument checks ----------------------------------------------------------------
    def _majority(self) -> list[int]:
        """Return the nodes that can elect a leader under the current faults, if any can."""
        for group in self._groups:
            active = [n for n in group if self._nodes[n].is_running() and n not in self._paused]
            if len(active) > self._count // 2:
                return active
        return []

    def _require_majority(self) -> list[int]:
        self._require_running()
        candidates = self._majority()
        if not candidates:
            raise ClusterError(
                "no leader can be elected: a majority of the nodes must be running, not paused, "
                "and on one side of the partition"
            )
        return candidates

    def _set_groups(self, groups: list[list[int]]) -> None:
        self._require_running()
        if self._count > 1:
            self._request("partition", [[self._nodes[n].name for n in group] for group in groups])
        self._groups = groups

    def _reset_state(self) -> None:
        self._keeper = None
        self._nodes = []
        self._endpoint_ports = []
        self._paused = set()
        self._groups = [list(range(self._count))]
        self._keys.clear()

    def _require_running(self) -> None:
        if not self._nodes:
            raise ClusterError("the cluster is not running: use it in `with Cluster() as cluster:`")

    def _request(self, operation: str, *arguments: object) -> Any:  # noqa: ANN401 - JSON
        if self._keeper is None:
            raise ClusterError(f"cannot {operation.replace('_', ' ')}: the cluster has no keeper")
        return self._keeper.request(operation, *arguments)

    def _node(self, index: int) -> Node:
        self._require_running()
        if type(index) is not int or not 0 <= index < self._count:
            raise ValueError(f"no node {index!r}: the nodes are numbered 0 to {self._count - 1}")
        return self._nodes[index]

    def _running_node_for_fault(self, index: int, action: str) -> Node:
        _require_linux("fault injection")
        node = self._node(index)
        if not node.is_running():
            raise ClusterError(f"cannot {action} node {index}: it is down; call start({index})")
        return node


def _require_linux(what: str) -> None:
    if not can_supervise():
        raise ClusterError(needs_linux(what))


def _checked(key: object) -> AccessKey:
    if not isinstance(key, AccessKey):
        raise TypeError(f"key must be an AccessKey from create_key, not {type(key).__name__}")
    return key


def seed_list(nodes: Iterable[Node]) -> str:
    """Return the value of ``--seeds`` for these founding members."""
    return ",".join(f"{node.name}={node.host}:{node.node_port}" for node in nodes)


def poll_intervals_s() -> Iterator[float]:
    """Yield growing intervals between polls. Fifty polls a second would use a third of a core."""
    interval_s = 0.01
    while True:
        yield interval_s
        interval_s = min(interval_s * 1.1, 0.1)


def _as_variables(settings: Mapping[str, object]) -> dict[str, str]:
    """Turn settings into SOS_* variables. The node checks their names and values.

    Raises: ValueError for a setting that ``Cluster`` chooses, or a value that is no scalar.
    """
    variables = {}
    for key, value in settings.items():
        name = str(key).removeprefix("--").lower().replace("_", "-")
        if name in _OWN_SETTINGS:
            raise ValueError(f"the setting {key!r} is chosen by Cluster and cannot be changed")
        if not isinstance(value, str | int | float):
            raise ValueError(f"the setting {key!r} must be text, a number or a boolean: {value!r}")
        text = str(value).lower() if isinstance(value, bool) else str(value)
        variables["SOS_" + name.upper().replace("-", "_")] = text
    return variables
