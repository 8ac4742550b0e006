"""Notices that an admin request has raised the feature level, whichever command did that."""

from sos.base.features import LEVEL
from sos.base.reporting.level_notice import encode_rise
from sos.cluster.local_member import LocalMember


def raisable_from(member: LocalMember) -> int | None:
    """Return the catalog's level, if the cluster was upgraded and a request could raise it."""
    gate = member.consensus.feature_gate
    level = gate.applied_level()
    return level if level < LEVEL else None


async def rise_since(member: LocalMember, before: int) -> str:
    """Return the ``encode_rise`` of the level. The barrier lets a follower apply the command."""
    await member.passes_barrier()
    return encode_rise(before, member.consensus.feature_gate.applied_level())
