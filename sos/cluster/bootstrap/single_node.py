"""A node whose command line names nobody else: a new cluster, or the first node of one that grew, without its disk.

Started before the others with an empty directory it cannot tell which; if it begins a cluster, its clients see an
empty store. So it listens first for members that know it, and is warned of while it still has its disk.
"""

from __future__ import annotations

from sos.config.loader import Config, NodeConfig
from sos.config.model import is_loopback
from sos.raft.members import MemberList


def listens_s(config: Config) -> float:
    """For how long an empty one listens before it begins a cluster. Without a cluster key it never let anybody in."""
    return config.test.alone_s if config.secrets.cluster_key else 0.0


def warnings(config: NodeConfig, members: MemberList) -> list[str]:
    """What a member of a grown cluster would do without its disk, and the flags that keep it from that."""
    others = ",".join(member.address for member in members.members if member.name != config.name)
    if not others or config.join or len(config.seeds) > 1:
        return []
    listen = str(config.listen)
    if is_loopback(listen):  # the default, where its --seeds were forgotten
        listen = next((one.address for one in members.members if one.name == config.name), listen)
    return [
        f"the command line of {config.name} names nobody else: without its disk, and started before the others, it "
        f"would begin a new, empty cluster; start it with `--join {others} --listen {listen}`"
    ]
