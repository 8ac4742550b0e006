"""`sos minio plan`, which shows what the conversion of a volume would do."""

from __future__ import annotations

import json
import os
import secrets
import sys
import tempfile
from contextlib import closing
from copy import deepcopy
from pathlib import Path

import click

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes, format_count
from sos.cli.minio.translation import ServerFlags, translate
from sos.cli.minio.variables import Variables, root_login
from sos.config.model import Config
from sos.tools.conversion import state
from sos.tools.conversion.findings import Fate, temporary_files
from sos.tools.conversion.obstacles import lack_of_space, unaccepted_losses
from sos.tools.conversion.request import Request
from sos.tools.conversion.source import MinioWatch, Source
from sos.tools.conversion.start import check_drives, needs_conversion
from sos.tools.conversion.survey import Survey

assert sys.platform == "linux"


def show_plan(request: Request, *, as_json: bool) -> bool:
    """Print the survey, and return whether nothing would stop a start."""
    states = {volume: state.read_state(volume) for volume in request.volumes}
    is_converted = not needs_conversion(states)
    if not is_converted:
        check_drives(request)
    elif not any(map(state.last_activity_ns, request.sources)):
        raise StartRefused("the volume is already converted, and has no .minio.sys to survey")
    source = Source(request, is_converted=is_converted)
    config = _server_config(request)
    with (
        temporary_files(),
        tempfile.TemporaryDirectory(prefix="sos-plan-") as scratch,
        closing(Survey(request, source, state.Record())) as survey,
    ):
        is_estimate = _may_be_running(request)
        survey.run(config, Path(scratch, "trial"))
        is_estimate |= _may_be_running(request)
        obstacles: list[str] = []
        if is_converted:
            survey.disk_needs.clear()
        else:
            obstacles += unaccepted_losses(request, survey.findings)
            obstacles += lack_of_space(request, survey.disk_needs)
        show = _print_json if as_json else _print_text
        show(survey, obstacles, is_estimate=is_estimate, is_converted=is_converted)
    return not obstacles


def _server_config(request: Request) -> Config:
    """Return the settings that a start would have. A plan needs no root password."""
    variables = Variables(os.environ)
    if not root_login(deepcopy(variables))[1]:
        variables.unused["ROOT_USER"] = request.root_user or secrets.token_hex(8)
        variables.unused["ROOT_PASSWORD"] = secrets.token_hex(16)
    return translate(ServerFlags(directories=(request.stores[0],)), variables)


def _may_be_running(request: Request) -> bool:
    try:
        return MinioWatch(request.sources).doubt_s() > 0
    except StartRefused:
        return True


def _print_text(
    survey: Survey, obstacles: list[str], *, is_estimate: bool, is_converted: bool
) -> None:
    for fate in Fate:
        for finding in survey.findings.of(fate):
            click.echo(printable(finding.describe()))
    counts = survey.findings.counts
    lines = [
        "",
        f"Carried: {format_count(survey.version_count, 'version')} "
        f"({format_bytes(survey.size_bytes)}) in {format_count(len(survey.buckets), 'bucket')}. "
        f"Changed: {counts[Fate.CHANGED]:,}. Lost: {counts[Fate.LOST]:,}. "
        f"Not MinIO's, and left alone: {counts[Fate.IGNORED]:,}.",
    ]
    lines.extend(
        f"Space on the disk of {os.path.dirname(need.path)}: "
        f"{format_bytes(need.needed_bytes)} needed, {format_bytes(need.free_bytes)} free."
        for need in survey.disk_needs
    )
    if is_estimate:
        lines.append("MinIO is running or has just stopped, so this is an estimate.")
    if is_converted:
        lines.append(
            "The volume is already converted. This list shows what a new conversion would do; "
            "`sos minio cleanup --dry-run` shows what was not carried."
        )
    elif not obstacles:
        lines.append("A start would convert this volume, unless the copy finds a damaged object.")
    for line in (*lines, *obstacles):
        click.echo(printable(line))


def _print_json(
    survey: Survey, obstacles: list[str], *, is_estimate: bool, is_converted: bool
) -> None:
    """Print the findings one by one, because there may be millions."""
    summary = {
        "estimate": is_estimate,
        "converted": is_converted,
        "versions": survey.version_count,
        "bytes": survey.size_bytes,
        "space": [
            {
                "path": os.path.dirname(need.path),
                "needed_bytes": need.needed_bytes,
                "free_bytes": need.free_bytes,
            }
            for need in survey.disk_needs
        ],
        "obstacles": obstacles,
    }
    click.echo(json.dumps(summary, indent=2).removesuffix("\n}") + ',\n  "findings": [', nl=False)
    findings = (finding for fate in Fate for finding in survey.findings.of(fate))
    for at, finding in enumerate(findings):
        row = finding._asdict()
        row["needs_acceptance"] = row.pop("problem") is not None
        click.echo(f"{',' if at else ''}\n    {json.dumps(row)}", nl=False)
    click.echo("\n  ]\n}")
