"""Checks that the mark of a clean stop was not restored with a snapshot of the whole disk.

Each start from a mark commits a replica report, whose sequence number contains the boot number.
A second start from the same mark finds that report in the catalog.
"""

from __future__ import annotations

import asyncio
from typing import Final

from sos.cluster.local_member import LocalMember

_RETRY_S: Final = 0.1


async def check_clean_start(member: LocalMember) -> None:
    inventory = member.replication.inventory
    reports = member.replication.replica_reports
    if member.storage.corrupt_bodies.exists():  # The disk has damaged other data.
        inventory.invalidate()
    while not await member.passes_barrier():  # noqa: ASYNC110 - waits for other nodes
        await asyncio.sleep(_RETRY_S)
    if reports.is_boot_in_catalog():
        inventory.invalidate()
    elif len(member.raft.members.members) > 1:  # An only member's catalog is rolled back too.
        reports.report_boot()
    inventory.may_be_rolled_back = False
