"""The findings about TLS between nodes. All are notes, because none makes a restart unsafe."""

from __future__ import annotations

from collections.abc import Iterator

from sos.cluster.doctor.findings import Finding, Severity
from sos.cluster.doctor.runbooks import Runbook
from sos.cluster.health.status_types import ClusterStatus


def check_node_tls(status: ClusterStatus) -> Iterator[Finding]:
    """Report plain connections, an unfinished key rotation, and settings with a former key."""
    if (tls := status.node_tls) is None:
        return
    if tls.state != "required" and tls.waiting_for and len(status.members) > 1:
        do = (
            "on a trusted network, nothing; otherwise restart those nodes without the setting"
            if tls.state == "off"
            else "upgrade or start those members; the cluster then requires TLS by itself"
        )
        yield Finding(severity=Severity.NOTE, runbook=Runbook.NODE_TLS, what=tls.describe(), do=do)
    if tls.key_rotation is not None:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.KEY_ROTATION,
            what=tls.describe(),
            do="start the members that are down, and run `sos cluster rotate-key` again with the "
            "same key file; the old key works until the rotation ends",
        )
    elif tls.outdated_key:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.KEY_ROTATION,
            what=f"started with a former cluster key: {', '.join(tls.outdated_key)}",
            do="put the new key into their SOS_CLUSTER_KEY or --cluster-key-file, and restart "
            "them one at a time; until then, they use the copy in their data directories",
        )
