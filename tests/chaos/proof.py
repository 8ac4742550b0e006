"""Runs `sos prove` against the nodes during a chaos run.

It adds multipart uploads, large objects, and an independent load and checker.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from sos.tools.prove.explanation import explain_finding
from sos.tools.prove.properties import Property
from sos.tools.prove.run import Plan, Report, Run
from sos.tools.prove.s3 import Endpoint
from sos.tools.prove.verdict import Finding, Verdict
from tests.support.cluster.nodes import TestNode
from tests.support.s3.load_client import Credentials

_REQUESTS_S: Final = 50.0  # low, because the mixed load is the main workload


class BackgroundProve:
    """Starts `sos prove` immediately and runs it until ``end`` is called."""

    def __init__(self, nodes: Sequence[TestNode], credentials: Credentials) -> None:
        endpoints = [
            Endpoint(name=node.name, host=node.host, port=node.s3_port, refuses_by_503=True)
            for node in nodes
        ]
        self._run = Run(
            Plan(
                endpoints=tuple(endpoints), credentials=credentials, seconds=0.0,
                clients=2 * len(endpoints), requests_s=_REQUESTS_S, is_absent_ok=False,
            )
        )  # fmt: skip
        self._run.may_end.clear()
        self._report: asyncio.Task[Report] = asyncio.create_task(self._run.run())
        self.operations = 0

    async def end(self) -> list[str]:
        """Stop, and return each violation with its minimal history, and each gap in coverage."""
        self._run.may_end.set()
        report = await self._report
        self.operations = report.operations
        problems = []
        for ruling in report.rulings:
            if ruling.verdict is Verdict.VIOLATED:
                story = "" if ruling.finding is None else _describe(ruling.finding)
                problems.append(f"proof: {ruling.property.name}: {ruling.reason}\n{story}")
        if report.undecided:
            problems.append(f"proof: {report.undecided} histories are too complex to check")
        if not self._run.judge.answers[Property.MULTIPART]:
            problems.append(f"proof: no multipart upload was checked: {report.notes}")
        return problems


def _describe(finding: Finding) -> str:
    story = explain_finding(finding)
    lines = [
        f"{line.start:.3f}..{'unknown' if line.stop is None else f'{line.stop:.3f}'} {line.who} "
        f"{line.through}: {line.what} -> {line.answer}{'  <--' if line.is_culprit else ''}"
        for line in story.lines
    ]
    return "\n".join([story.summary, *lines])
