"""Renders the report as JSON, for scripts."""

import json

from sos.tools.checkers.prove.explanation import explain_finding
from sos.tools.checkers.prove.extensions.evidence import EXTENSION_TEXTS, ExtensionResult
from sos.tools.checkers.prove.properties import PROPERTY_TEXTS
from sos.tools.checkers.prove.run import Report
from sos.tools.checkers.prove.text_report import limits, reason_rows
from sos.tools.checkers.prove.verdict import PropertyResult


def to_document(report: Report) -> str:
    """Return one JSON object, with ``properties`` in the order of the printed table."""
    document = {
        "verdict": report.verdict.value,
        "endpoints": report.endpoints,
        "seconds": round(report.seconds, 1),
        "clients": report.clients,
        "operations": report.operations,
        "keys": report.keys,
        "requests": report.tally.requests,
        "bytes_sent": report.tally.bytes_sent,
        "bytes_received": report.tally.bytes_received,
        "undecided": report.undecided,
        "faults": report.faults,
        "properties": [
            {**_property(ruling), "is_extra": ruling.property in report.extras}
            for ruling in report.rulings
        ],
        "extensions": [_extension(result) for result in report.extensions],
        "limits": limits(report),
        "reasons": dict(reason_rows(report)),
    }
    return json.dumps(document, indent=2) + "\n"


def _extension(result: ExtensionResult) -> dict[str, object]:
    return {
        "extension": result.extension.value,
        "claim": EXTENSION_TEXTS[result.extension].claim,
        "verdict": result.verdict.value,
        "answers": result.answers,
        "reason": result.reason,
        "times": result.times,
    }


def _property(ruling: PropertyResult) -> dict[str, object]:
    row: dict[str, object] = {
        "property": ruling.property.value,
        "claim": PROPERTY_TEXTS[ruling.property].claim,
        "verdict": ruling.verdict.value,
        "answers": ruling.answers,
        "reason": ruling.reason,
        "times": ruling.times,
    }
    if ruling.finding is not None:
        story = explain_finding(ruling.finding)
        row["summary"] = story.summary
        row["history"] = [
            {
                "start_s": round(line.start, 6), "stop_s": line.stop and round(line.stop, 6),
                "client": line.who, "endpoint": line.through, "operation": line.what,
                "answer": line.answer, "is_wrong": line.is_culprit,
            }
            for line in story.lines
        ]  # fmt: skip
    return row
