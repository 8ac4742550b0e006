"""The findings about master keys."""

from __future__ import annotations

from collections.abc import Iterator

from sos.base.key_wrapping import MASTER_KEY_SETTING
from sos.cluster.doctor.findings import Finding, Severity
from sos.cluster.doctor.runbooks import Runbook
from sos.cluster.health.status_types import MasterKeyStatus


def check_master_keys(keys: MasterKeyStatus | None) -> Iterator[Finding]:
    """Report a key that is not adopted or is missing on a member, and unfinished steps."""
    if keys is None:
        return
    if keys.current is None:
        do = f"start every member with the same {MASTER_KEY_SETTING}"
        yield _finding(Severity.AT_RISK, keys.describe(), do)
        return
    for row in keys.members:
        for key_id in (*keys.previous, keys.current):
            if row.keys is not None and key_id not in row.keys:
                what = f"{row.name} is not configured with master key {key_id}, which is in use"
                yield _finding(Severity.AT_RISK, what, f"add the key to its {MASTER_KEY_SETTING}")
    if keys.is_rewrapping:
        do = "wait, and keep all keys; `sos master-key status` shows the progress"
        yield _finding(Severity.NOTE, keys.describe(), do)
    for key_id in keys.removable:
        do = "remove it from every node, and keep a copy for older backups"
        yield _finding(Severity.NOTE, f"master key {key_id} is retired, but still configured", do)
    if keys.is_root_secret_in_identity:
        what = "the root secret predates the master key, and stays readable in each data directory"
        yield _finding(Severity.NOTE, what, "replace it with `sos key rotate-root`")


def _finding(severity: Severity, what: str, do: str) -> Finding:
    return Finding(severity=severity, runbook=Runbook.MASTER_KEY, what=what, do=do)
