"""The findings about encryption: master keys, and TLS between nodes."""

from collections.abc import Iterator

from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus, MasterKeyStatus


def check_master_keys(keys: MasterKeyStatus | None) -> Iterator[Finding]:
    """Report a key that is not adopted or is missing on a member, and unfinished steps."""
    if keys is None:
        return
    if keys.current is None:
        do = f"start every member with the same {MASTER_KEY_SETTING}"
        yield _about_key(Severity.AT_RISK, keys.describe(), do)
        return
    for row in keys.members:
        for key_id in (*keys.previous, keys.current):
            if row.keys is not None and key_id not in row.keys:
                what = f"{row.name} is not configured with master key {key_id}, which is in use"
                yield _about_key(Severity.AT_RISK, what, f"add the key to its {MASTER_KEY_SETTING}")
    if keys.is_rewrapping:
        do = "wait, and keep all keys; `sos master-key show` shows the progress"
        yield _about_key(Severity.NOTE, keys.describe(), do)
    for key_id in keys.removable:
        do = "remove it from every node, and keep a copy for older backups"
        yield _about_key(Severity.NOTE, f"master key {key_id} is retired, but still configured", do)
    if keys.is_root_secret_in_identity:
        what = "the root secret predates the master key, and stays readable in each data directory"
        yield _about_key(Severity.NOTE, what, "replace it with `sos key rotate-root`")


def _about_key(severity: Severity, what: str, do: str) -> Finding:
    return Finding(severity=severity, runbook=Runbook.MASTER_KEY, what=what, do=do)


def check_node_tls(status: ClusterStatus) -> Iterator[Finding]:
    """Report plain connections, an unfinished key rotation, and settings with a former key.

    All are notes, because none makes a restart unsafe.
    """
    if (tls := status.node_tls) is None:
        return
    if tls.state != "required" and tls.waiting_for and len(status.members) > 1:
        do = (
            "on a trusted network, nothing; otherwise restart those nodes without the setting"
            if tls.state == "off"
            else "start those members; the cluster then requires TLS by itself"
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
