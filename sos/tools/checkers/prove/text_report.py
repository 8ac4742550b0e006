"""The sentences that summarize a run, shared by the terminal output and the HTML report."""

from collections import Counter

from sos.tools.checkers.prove.extensions.evidence import EXTENSION_TEXTS, ExtensionResult
from sos.tools.checkers.prove.properties import PROPERTY_TEXTS, Property
from sos.tools.checkers.prove.run import Report
from sos.tools.checkers.prove.verdict import PropertyResult, Verdict


def headline(report: Report) -> str:
    """Return the overall verdict as one line."""
    broken = [
        PROPERTY_TEXTS[ruling.property].failure
        for ruling in report.rulings
        if is_breach(report, ruling)
    ]
    broken += [
        EXTENSION_TEXTS[result.extension].failure
        for result in report.extensions
        if result.verdict is Verdict.VIOLATED
    ]
    if broken:
        return f"Consistency violated: {', '.join(broken)}"
    if report.verdict is Verdict.INCONCLUSIVE:
        return "No violation was found, but not everything could be checked"
    return "No violation was found"


def title_of(report: Report, prop: Property) -> str:
    """Return the title of a property, marked as an extra if it does not affect the verdict."""
    return (
        f"Extra: {PROPERTY_TEXTS[prop].title}"
        if prop in report.extras
        else PROPERTY_TEXTS[prop].title
    )


def extension_cells(result: ExtensionResult) -> tuple[str, str, str]:
    """Return the title, the count and the explanation for the table row of an extension."""
    text = EXTENSION_TEXTS[result.extension]
    count = f"{result.answers:,} answers" if result.answers else ""
    if result.verdict is Verdict.VIOLATED:
        count = f"{result.times:,} times"
    return f"Extension: {text.title}", count, result.reason or text.claim


def is_breach(report: Report, ruling: PropertyResult) -> bool:
    """Whether the property is violated, and S3 promises it."""
    return ruling.verdict is Verdict.VIOLATED and ruling.property not in report.extras


def verdict_on(report: Report, ruling: PropertyResult) -> str:
    """Return the verdict's label. A property that S3 does not promise is never called violated."""
    if ruling.verdict is Verdict.VIOLATED and not is_breach(report, ruling):
        return "not met, and not promised by S3"
    return ruling.verdict.value


def basis(report: Report) -> str:
    """Describe the amount of work that the verdict is based on."""
    endpoints = ", ".join(report.endpoints)
    return (
        f"{report.operations:,} operations on {report.keys:,} keys by {report.clients} clients "
        f"in {report.seconds:.0f} s, through {endpoints}"
    )


def faults_line(report: Report) -> str:
    """List the faults that took effect during the run, or return "" if there were none."""
    counts = ", ".join(f"{name} {count}" for name, count in sorted(report.faults.items()))
    return f"Faults injected: {counts}" if counts else ""


def limits(report: Report) -> list[str]:
    """Explain what the verdicts mean and what was not tested, followed by the run's notes."""
    found = [
        "Held: no response in this run contradicts the property. That is not a proof: another "
        "load, another fault or a longer run may find a violation."
    ]
    if report.verdict is Verdict.VIOLATED:
        found.append(
            "Violated: no order of the operations explains the responses. That is a proof, "
            "as long as the clients' clock did not go back."
        )
    if report.extras:
        found.append(
            "Extra: S3 does not promise atomicity across keys, or across an upload and its key. "
            "An extra changes neither the verdict nor the exit code."
        )
    if report.extensions:
        found.append(
            "Extension: SOS adds this to S3. A store need not have it, but a violation counts."
        )
    if len(report.endpoints) == 1:
        found.append("Only one endpoint was used: the store's other nodes were not tested.")
    if not report.faults:
        found.append(
            "No faults were injected: the store's behaviour when nodes or links fail was not "
            "tested."
        )
    if report.undecided:
        found.append(
            f"{report.undecided} histories were too complex to check; their properties are not "
            "reported as held."
        )
    found += [f"Insufficient coverage: {doubt}." for doubt in report.doubts]
    return found + [f"Note: {note}" for note in report.notes]


def reason_rows(report: Report) -> list[tuple[str, int]]:
    """Return the most frequent responses other than success, 404 and a failed condition."""
    reasons: Counter[str] = Counter()
    for (_, _, reason), count in report.tally.reasons.items():
        reasons[reason] += count
    return reasons.most_common(8)


def not_served(report: Report) -> list[str]:
    """Return a line for each endpoint with failed requests, which the verdicts do not cover."""
    return [
        f"Not served by {name}: "
        + ", ".join(f"{why} ({count:,})" for why, count in reasons.most_common(3))
        for name, reasons in sorted(report.tally.troubles.items())
        if reasons
    ]
