"""Gives a store on several drives its first number of replicas and erasure scheme."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.replication import ReplicationSettings
from sos.base.errors import Conflict, OutcomeUnknown, Unavailable
from sos.base.telemetry import log
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.model import Scheme
from sos.cluster.local_member import LocalMember

_REPLICAS: Final = 3
_RETRY_S: Final = 0.5


def default_scheme(drive_count: int) -> Scheme:
    """The parity equals the number of voters that may fail, which limits the catalog anyway."""
    return Scheme(2, 1) if drive_count < 5 else Scheme(min(drive_count - 2, 4), 2)


async def apply_drive_defaults(member: LocalMember, drive_count: int) -> None:
    """Set both on the leader once enough drives have joined, unless either was ever set."""
    settings, scheme = ReplicationSettings(member), default_scheme(drive_count)
    has_begun = False
    while drive_count >= _REPLICAS:
        with suppress(Unavailable, OutcomeUnknown):
            with await OperatorCatalog(member).view() as view:
                if placement_policy(view).revision and not has_begun:
                    return
                has_begun |= member.raft.is_leader and len(view.members()) >= scheme.total
            if has_begun:
                try:
                    await settings.set_replicas(_REPLICAS, may_lower=True, is_dry_run=False)
                    await settings.set_erasure(scheme, may_lower=True, is_dry_run=False)
                except Conflict as error:
                    log.warning("config.warning", text=f"erasure {scheme} is not set: {error}")
                return
        await asyncio.sleep(_RETRY_S)
