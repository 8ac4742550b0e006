"""What is said of a whole run, in the terminal and on the page alike: no more than was seen."""

from __future__ import annotations

from collections import Counter

from sos.tools.prove.properties import WORDS, Property
from sos.tools.prove.run import Report
from sos.tools.prove.verdict import Ruling, Verdict


def headline(report: Report) -> str:
    """The verdict in one line."""
    broken = [WORDS[one.property].lie for one in report.rulings if is_breach(report, one)]
    if broken:
        return f"This store broke its word: {', '.join(broken)}"
    if report.verdict is Verdict.INCONCLUSIVE:
        return "No lie was found, but not everything could be judged"
    return "No lie was found"


def title_of(report: Report, one: Property) -> str:
    """The name of a property, and whether it counts."""
    return f"Extra: {WORDS[one].title}" if one in report.extras else WORDS[one].title


def is_breach(report: Report, ruling: Ruling) -> bool:
    """Whether S3 promises what was violated."""
    return ruling.verdict is Verdict.VIOLATED and ruling.property not in report.extras


def verdict_on(report: Report, ruling: Ruling) -> str:
    """The verdict as it is told: where nothing was promised nothing is violated."""
    if ruling.verdict is Verdict.VIOLATED and not is_breach(report, ruling):
        return "not kept, and not promised by S3"
    return ruling.verdict.value


def basis(report: Report) -> str:
    """What the verdict rests on."""
    endpoints = ", ".join(report.endpoints)
    return (
        f"{report.operations:,} operations on {report.keys:,} keys by {report.clients} clients "
        f"in {report.seconds:.0f} s, through {endpoints}"
    )


def broken_meanwhile(report: Report) -> str:
    """The faults that took effect while the clients asked; empty without any."""
    told = ", ".join(f"{name} {count}" for name, count in sorted(report.faults.items()))
    return f"Broken meanwhile: {told}" if told else ""


def limits(report: Report) -> list[str]:
    """What the verdicts mean, what was not looked at, and what happened besides."""
    found = [
        "Held: no answer of this run contradicts it. That is no proof: another load, another fault or a longer run may."
    ]
    if report.verdict is Verdict.VIOLATED:
        found.append(
            "Violated: no order of the operations explains what the clients were told. That is a proof, "
            "as long as the clients' clock did not go back."
        )
    if report.extras:
        found.append(
            "Extra: S3 promises no single moment for several keys, or for an upload and its key. It changes neither the verdict "
            "nor the exit code."
        )
    if len(report.endpoints) == 1:
        found.append(
            "Only one endpoint was asked: what other nodes of the store answer was not seen."
        )
    if not report.faults:
        found.append(
            "Nothing was broken on purpose: how the store behaves when nodes or links fail was not seen."
        )
    if report.undecided:
        found.append(
            f"{report.undecided} histories were too tangled to judge; what they are about is not called held."
        )
    found += [f"Not tried as it should have been: {doubt}." for doubt in report.doubts]
    return found + [f"Note: {note}" for note in report.notes]


def reason_rows(report: Report) -> list[tuple[str, int]]:
    """Answers other than success, "not there" and "condition does not hold", the most frequent first."""
    reasons: Counter[str] = Counter()
    for (_, _, reason), count in report.tally.reasons.items():
        reasons[reason] += count
    return reasons.most_common(8)


def not_served(report: Report) -> list[str]:
    """A line for each endpoint that failed requests: the verdicts rest on the other answers."""
    return [
        f"Not served by {name}: "
        + ", ".join(f"{why} ({count:,})" for why, count in reasons.most_common(3))
        for name, reasons in sorted(report.tally.troubles.items())
        if reasons
    ]
