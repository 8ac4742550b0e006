"""Prints the result of `sos minio plan` as text or as JSON."""

import json
import os
import sys
from collections.abc import Iterator
from typing import assert_never

import click
from msgspec import Struct

from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes, format_count
from sos.node.startup.objections import Objections
from sos.tools.movers.conversion.findings import Fate, Findings
from sos.tools.movers.conversion.start import Action, Route
from sos.tools.movers.conversion.survey import Survey

assert sys.platform == "linux"


class Plan(Struct, frozen=True, kw_only=True):
    route: Route | None  # None if the drives are unknown.
    host_count: int  # 0 unless URLs name several hosts.
    objections: Objections
    conversion_obstacles: list[str]
    findings: Findings  # The survey's findings, and the settings that the start ignores.
    survey: Survey | None  # None without a readable volume of MinIO.
    is_estimate: bool
    wait_s: int  # The longest that a conversion waits for a sign of MinIO.

    @property
    def refusals_and_waits(self) -> list[str]:
        waits = (f"the node would wait, and not serve: {why}" for why in self.objections.waits)
        return [*self.objections.refusals, *waits]

    @property
    def is_converted(self) -> bool:
        route = self.route
        return route is not None and route.is_inner and route.action is not Action.CONVERT


def print_text(plan: Plan) -> None:
    for line in _lines(plan):
        click.echo(printable(line))


def _lines(plan: Plan) -> Iterator[str]:
    for fate in Fate:
        yield from (finding.describe() for finding in plan.findings.of(fate))
    objections = plan.objections
    yield from (
        f"[warning] {text}" for text in objections.warnings if text not in objections.ignored
    )
    yield from (f"[refused] {text}" for text in plan.refusals_and_waits)
    yield ""
    counts = plan.findings.counts
    survey = plan.survey
    if survey is None:
        yield f"Lost: {counts[Fate.LOST]:,}."
    else:
        yield (
            f"Carried: {format_count(survey.version_count, 'version')} "
            f"({format_bytes(survey.size_bytes)}) in "
            f"{format_count(len(survey.buckets), 'bucket')}. "
            f"Changed: {counts[Fate.CHANGED]:,}. Lost: {counts[Fate.LOST]:,}. "
            f"Not MinIO's, and left alone: {counts[Fate.IGNORED]:,}."
        )
        for need in survey.disk_needs:
            yield (
                f"Space on the disk of {os.path.dirname(need.path)}: "
                f"{format_bytes(need.needed_bytes)} needed, {format_bytes(need.free_bytes)} free."
            )
    if plan.is_estimate:
        yield "MinIO is running or has just stopped, so this is an estimate."
    if plan.wait_s:
        yield (
            f"After its copy, the conversion would wait up to {plan.wait_s} s to make sure that "
            "MinIO has stopped."
        )
    if plan.is_converted and survey:
        yield (
            "The volume is already converted. This list shows what a new conversion would do; "
            "`sos minio cleanup --dry-run` shows what was not carried."
        )
    if plan.host_count and (plan.route is None or plan.route.action is Action.CREATE):
        yield (
            "On several hosts, SOS starts empty and converts nothing. Copy MinIO's data with "
            "`sos import --from URL --identities` (see `sos help import`)."
        )
    yield from plan.conversion_obstacles
    yield _verdict(plan)


def _verdict(plan: Plan) -> str:
    if stops := plan.refusals_and_waits + plan.conversion_obstacles:
        return f"A start would not serve, for {format_count(len(stops), 'reason')} given above."
    assert plan.route is not None
    match plan.route.action:
        case Action.CONVERT:
            verb = "go on converting" if plan.route.record.revision else "convert"
            return f"A start would {verb} this volume, unless the copy finds a damaged object."
        case Action.CREATE if plan.host_count:
            return (
                f"A start would begin an empty node, which serves together with the other hosts of "
                f"the {plan.host_count}. Plan on each of them too."
            )
        case Action.CREATE:
            return (
                "A start would create a new, EMPTY store, because no volume of MinIO is here. If "
                "you expected one, check the paths and their mounts."
            )
        case Action.REVIEW | Action.SERVE:
            return "A start would serve the existing store."
        case unknown:
            assert_never(unknown)


def print_json(plan: Plan) -> None:
    """Print the findings one by one, because there may be millions."""
    survey = plan.survey
    disk_needs = survey.disk_needs if survey else []
    summary = {
        "action": plan.route.action if plan.route else None,
        "estimate": plan.is_estimate,
        "wait_seconds": plan.wait_s,
        "converted": plan.is_converted,
        "versions": survey.version_count if survey else 0,
        "bytes": survey.size_bytes if survey else 0,
        "space": [
            {
                "path": os.path.dirname(need.path),
                "needed_bytes": need.needed_bytes,
                "free_bytes": need.free_bytes,
            }
            for need in disk_needs
        ],
        "obstacles": plan.refusals_and_waits + plan.conversion_obstacles,
        "warnings": plan.objections.warnings,
    }
    click.echo(json.dumps(summary, indent=2).removesuffix("\n}") + ',\n  "findings": [', nl=False)
    findings = (finding for fate in Fate for finding in plan.findings.of(fate))
    for at, finding in enumerate(findings):
        row = finding._asdict()
        row["needs_acceptance"] = row.pop("problem") is not None
        click.echo(f"{',' if at else ''}\n    {json.dumps(row)}", nl=False)
    click.echo("\n  ]\n}")
