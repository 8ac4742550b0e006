"""The finding about a node that refuses uploads."""

from collections.abc import Iterator, Sequence
from typing import Final

from sos.base.reporting.status_warnings import WarningCode
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.members import own_name
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus
from sos.status.terms import Terms

# If one of these findings is present, uploads fail on every node, and that finding's advice already
# gives the remedy.
_OUTAGES: Final = {Runbook.NO_LEADER, Runbook.WRITES_STALL}


def check_uploads(status: ClusterStatus, others: Sequence[Finding]) -> Iterator[Finding]:
    """Report each node that refuses uploads, unless one of ``others`` names the cause."""
    if any(finding.runbook in _OUTAGES for finding in others):
        return
    terms = Terms(status.drives)
    reports = {row.name: row.storage for row in status.members} | {own_name(status): status.storage}
    is_short = any(row.is_short_of_space or row.has_no_blob_disk for row in status.members)
    for warning in status.coded_warnings:
        if warning.code != WarningCode.UPLOADS_REFUSED:
            continue
        storage = reports.get(warning.peer)
        refused = None if storage is None else storage.refused_uploads
        if refused is not None and refused.is_nearly_full:
            grow = "add a drive" if status.drives else "enlarge the disks"
            yield Finding(
                severity=Severity.BROKEN,
                runbook=Runbook.DISK_LOW,
                what=warning.text,
                do=f"delete objects or {grow}; with the root key, `sos doctor` also lists what "
                "holds the space",
            )
            continue
        lacks_space = refused is not None and refused.lacks_space
        if lacks_space and is_short:
            continue
        # The gateway notices free space only at the next upload, or at its own next test.
        first = "if space was just freed, check again in 20 s; otherwise " if lacks_space else ""
        has_other_node = not status.drives and len(status.members) > 1
        meanwhile = "; clients can use another node" if has_other_node else ""
        restarted = "the store" if status.drives else terms.name(warning.peer)
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.UPLOADS_REFUSED,
            what=warning.text,
            do=f"{first}correct the cause that this or another finding names; if there is none, "
            f"restart {restarted} and report it with its log{meanwhile}",
            member=warning.peer,
        )
