"""Safeguards for a node whose command line names no other node.

With an empty directory, such a node is either a new cluster or the first node of a grown cluster
that has lost its disk. If it wrongly forms a new cluster, its clients see an empty store. It
therefore first listens for former peers, and the status warns about the command line while the disk
is intact.
"""

from collections.abc import Collection

from sos.base.errors import StartRefused
from sos.catalog.schema.codec import decode_formation
from sos.cluster.bootstrap.formation_record import member_nodes
from sos.cluster.bootstrap.identity import DataDirectory, Prepared
from sos.config.model import Config, NodeConfig
from sos.host.platform import needs_supervisor
from sos.net.address import is_loopback
from sos.raft.member_list import MemberList


def listen_duration_s(config: Config) -> float:
    """Return how long an empty node listens for former peers.

    A node without a cluster key cannot have had peers, and does not listen.
    """
    if config.node.single_process:  # It has no node port.
        return 0.0
    return config.test.alone_s if config.secrets.cluster_key or config.hosts else 0.0


def check_directory(config: NodeConfig, directory: DataDirectory) -> None:
    """Raise StartRefused if a single-process node would need peers to be rebuilt or formed."""
    formation = directory.identity.formation
    if directory.damage is not None:
        check_members(config, directory, ())
    elif config.single_process and isinstance(formation, Prepared):
        check_members(config, directory, member_nodes(decode_formation(formation.record)))


def check_members(config: NodeConfig, directory: DataDirectory, nodes: Collection[str]) -> None:
    """Raise StartRefused if a single-process node is not the only member."""
    if config.single_process and set(nodes) != {directory.identity.node}:
        raise StartRefused(needs_supervisor(f"{config.data} belongs to a cluster, which"))


def warnings(config: NodeConfig, members: MemberList) -> list[str]:
    """Warn if this member would form a new cluster after losing its disk, and suggest flags."""
    others = ",".join(member.address for member in members.members if member.name != config.name)
    if not others or config.join or len(config.seeds) > 1:
        return []
    listen = str(config.listen)
    # Loopback is the default address, as when --seeds was left out, so suggest the listed address.
    if is_loopback(listen):
        listen = next(
            (member.address for member in members.members if member.name == config.name), listen
        )
    return [
        f"the command line of {config.name} names nobody else: if it lost its disk and started "
        f"before the others, it would begin a new, empty cluster; start it with `--join {others} "
        f"--listen {listen}`"
    ]
