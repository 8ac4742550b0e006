"""Runs `sos prove` against the nodes during a chaos run.

It adds multipart uploads, large objects, an independent load and checker, bank transfers, moves and
a consumer of the change feed.
"""

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from sos.tools.checkers.prove.explanation import explain_finding
from sos.tools.checkers.prove.extensions.evidence import Extension
from sos.tools.checkers.prove.properties import Property
from sos.tools.checkers.prove.run import Plan, Report, Run
from sos.tools.checkers.prove.s3 import Endpoint
from sos.tools.checkers.prove.verdict import Finding, Verdict
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.operator import run_json
from tests.support.s3.load_client import Credentials

_BUCKET: Final = "proof"
_REQUESTS_S: Final = 80.0  # low, because the mixed load is the main workload
_LIGHT_REQUESTS_S: Final = 10.0
_COVERAGE_S_MAX: Final = 150.0


def make_proof_bucket(node: TestNode) -> None:
    """Create the bucket with its feed enabled, so that no fault excuses a gap in the feed."""
    run_json(node, "bucket", "create", _BUCKET)
    run_json(node, "bucket", "changes", "enable", _BUCKET, "--keep", "5m")


class BackgroundProve:
    """Starts `sos prove` immediately and runs it until ``end`` is called."""

    def __init__(
        self, nodes: Sequence[TestNode], credentials: Credentials, *, is_light: bool = False
    ) -> None:
        endpoints = [
            Endpoint(name=node.name, host=node.host, port=node.s3_port, refuses_by_503=True)
            for node in nodes
        ]
        self._run = Run(
            Plan(
                endpoints=tuple(endpoints), credentials=credentials, seconds=0.0, bucket=_BUCKET,
                clients=2 * len(endpoints), is_absent_ok=False,
                requests_s=_LIGHT_REQUESTS_S if is_light else _REQUESTS_S,
            )
        )  # fmt: skip
        self._run.may_end.clear()
        self._report: asyncio.Task[Report] = asyncio.create_task(self._run.run())
        self.operations = 0
        self.extensions: dict[str, int] = {}  # the checked responses or events of each extension

    async def end(self) -> list[str]:
        """Stop, and return each violation with its minimal history, and each gap in coverage."""
        await self._wait_for_multipart()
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
        return problems + self._extension_problems()

    async def _wait_for_multipart(self) -> None:
        """Keep the load running, because a few hundred random requests may complete no upload."""
        deadline = time.monotonic() + _COVERAGE_S_MAX
        while not self._run.judge.answers[Property.MULTIPART] and time.monotonic() < deadline:
            finished, _ = await asyncio.wait([self._report], timeout=0.5)
            if finished:
                return

    def _extension_problems(self) -> list[str]:
        evidence = self._run.evidence
        self.extensions = {one.value: evidence.answers[one] for one in Extension}
        found = {**evidence.unsupported, **evidence.violations}
        found.pop(Extension.SNAPSHOT, None)  # A run in an existing bucket does not check them.
        problems = [f"proof: {one.value}: {reason}" for one, reason in found.items()]
        problems += [
            f"proof: the change feed had a gap: {reason}"
            for reason in evidence.interruptions
            if not reason.startswith("403")  # a node with a wrong clock rejects signatures
        ]
        if not evidence.answers[Extension.FEED]:
            problems.append(f"proof: no change feed was replayed: {evidence.last_failure}")
        return problems


def _describe(finding: Finding) -> str:
    story = explain_finding(finding)
    lines = [
        f"{line.start:.3f}..{'unknown' if line.stop is None else f'{line.stop:.3f}'} {line.who} "
        f"{line.through}: {line.what} -> {line.answer}{'  <--' if line.is_culprit else ''}"
        for line in story.lines
    ]
    return "\n".join([story.summary, *lines])
