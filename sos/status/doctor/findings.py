"""The types of the findings of `sos doctor`."""

from enum import Enum

from msgspec import Struct

from sos.status.doctor.runbooks import Runbook


class Severity(Enum):
    """How urgent a finding is, the most urgent first."""

    BROKEN = "broken"  # Requests are failing now.
    AT_RISK = "at risk"  # The next failure may cause an outage or data loss.
    NOTE = "note"


class FindingRow(Struct, frozen=True):
    """A finding in a node's reply."""

    severity: Severity
    what: str
    do: str
    code: str
    fails_strict: bool


class Finding(Struct, frozen=True, kw_only=True):
    """One problem (``what``), the recommended action (``do``), and the runbook for it."""

    severity: Severity
    what: str
    do: str
    runbook: Runbook
    # The member that the finding is about, if a failure of that member's drive would explain it.
    member: str = ""
    fails_strict: bool = False  # Whether this note fails `sos doctor --strict`.

    @classmethod
    def from_row(cls, item: FindingRow) -> Finding:
        """Invert ``as_json``. A later release may name a runbook that this one lacks."""
        known = (runbook for runbook in Runbook if runbook.value == item.code)
        return cls(
            severity=item.severity,
            what=item.what,
            do=item.do,
            runbook=next(known, Runbook.OTHER_WARNINGS),
            fails_strict=item.fails_strict,
        )

    def as_json(self) -> dict[str, str | bool]:
        """Return the object that `sos doctor --json` prints."""
        return {
            "severity": self.severity.value,
            "what": self.what,
            "do": self.do,
            "runbook": self.runbook.location,
            "code": self.runbook.value,
            "fails_strict": self.fails_strict or self.severity is not Severity.NOTE,
        }


def strict_note(runbook: Runbook, what: str, do: str) -> Finding:
    """Return a note about data protection. It fails `--strict`, but makes no restart unsafe."""
    return Finding(severity=Severity.NOTE, runbook=runbook, what=what, do=do, fails_strict=True)
