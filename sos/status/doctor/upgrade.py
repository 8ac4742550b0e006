"""The reminder to raise the feature level after an upgrade."""

from collections.abc import Iterator

from sos.base.features import LEVEL, LIMITS_BELOW_LEVEL
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus


def check_level(status: ClusterStatus) -> Iterator[Finding]:
    """Report a feature level that can be raised.

    The note passes `--strict`, because an operator may keep the option to downgrade on purpose.
    """
    if status.raisable_level is None:
        return
    what = status.describe_level()
    if status.raisable_level == LEVEL:  # The node may run another release than this command.
        what += f". These limits apply meanwhile: {' '.join(LIMITS_BELOW_LEVEL)}".removesuffix(".")
    yield Finding(
        severity=Severity.NOTE,
        runbook=Runbook.UPGRADE_UNFINISHED,
        what=what,
        do="run `sos cluster raise-level` once you no longer need to downgrade",
    )
