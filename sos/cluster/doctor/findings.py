"""What a diagnosis consists of."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from sos.cluster.doctor.runbooks import Runbook


class Severity(Enum):
    """How urgent a finding is, the most urgent first."""

    BROKEN = "broken"  # Requests are failing now.
    AT_RISK = "at risk"  # The next failure may cause an outage or data loss.
    NOTE = "note"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem (``what``), the recommended action (``do``), and the runbook for it."""

    severity: Severity
    what: str
    do: str
    runbook: Runbook

    def as_json(self) -> dict[str, str]:
        """Return the object that `sos doctor --json` prints."""
        return {
            "severity": self.severity.value,
            "what": self.what,
            "do": self.do,
            "runbook": self.runbook.location,
            "code": self.runbook.value,
        }
