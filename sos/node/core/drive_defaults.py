"""Gives a store on several drives or hosts its first number of replicas and erasure scheme."""

import asyncio
from contextlib import suppress
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.replication import ReplicationSettings
from sos.base import failpoints
from sos.base.errors import Conflict, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.rules.replicas.placement import placement_policy
from sos.cluster.local_member import LocalMember
from sos.status.drive_plan import REPLICAS, default_scheme

_RETRY_S: Final = 0.5


async def apply_drive_defaults(member: LocalMember, drive_count: int) -> None:
    """Set the replicas and the scheme once enough drives have joined, unless the operator has.

    Only the leader proposes. The change takes two commits, so every node keeps running this until
    the second is applied, and a new leader completes an interrupted change.
    """
    settings = ReplicationSettings(member)
    scheme = default_scheme(drive_count)
    while drive_count >= REPLICAS:
        with suppress(Unavailable, OutcomeUnknown):
            with await OperatorCatalog(member).view() as view:
                policy = placement_policy(view)
                joined = len(view.members())
            if policy.may_have_fragments or (policy.revision and policy.replicas != REPLICAS):
                return
            if member.raft.is_leader and joined >= scheme.total:
                try:
                    await settings.set_replicas(REPLICAS, may_lower=True, is_dry_run=False)
                    failpoints.hit("grow.replicas_set")
                    await settings.set_erasure(scheme, may_lower=True, is_dry_run=False)
                    return
                except Conflict as error:
                    # The data of a former single node may fit only once all drives have joined.
                    if joined >= drive_count:
                        log.warning("config.warning", text=f"erasure {scheme} is not set: {error}")
                        return
        await asyncio.sleep(_RETRY_S)
