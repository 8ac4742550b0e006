"""Detects a disk that was rolled back to a snapshot which includes the mark of a clean stop.

The mark lets a start skip the comparison of its blob files with the catalog. After a rollback, the
mark is intact but newer files are gone. So each start from a mark commits a replica report, whose
sequence number contains the boot number. A rolled-back node reuses a boot number, finds that report
in the catalog, and compares its files after all.
"""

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
    elif len(member.raft.members.members) > 1:
        # The report would not help an only member, whose catalog is rolled back with its mark.
        reports.report_boot()
    inventory.may_be_rolled_back = False
