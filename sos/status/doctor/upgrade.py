"""The reminder to raise the feature level after an upgrade."""

from collections.abc import Iterator

from sos.base.features import LIMITS_BELOW
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus


def check_level(status: ClusterStatus) -> Iterator[Finding]:
    """Report a feature level that can be raised.

    The note passes `--strict`, because an operator may keep the option to downgrade on purpose.
    """
    if status.level is None or status.raisable_level is None:
        return
    limits = [
        text
        for level, text in LIMITS_BELOW.items()
        if status.level < level <= status.raisable_level
    ]
    meanwhile = f". These limits apply meanwhile: {' '.join(limits)}" if limits else ""
    yield Finding(
        severity=Severity.NOTE,
        runbook=Runbook.UPGRADE_UNFINISHED,
        what=status.describe_level() + meanwhile.removesuffix("."),
        do="run `sos cluster raise-level` once you no longer need to downgrade",
    )
