"""`sos verify DIR`: checks the data directory of a stopped node for corruption."""

from __future__ import annotations

import json
from pathlib import Path

import click
from rich.console import Console

from sos.base.errors import EXIT_USAGE
from sos.cli.options import UserPath, fail
from sos.cli.progress import LiveLine
from sos.tools.verify.directory import NotVerifiable, verify_directory
from sos.tools.verify.findings import Finding, Progress

_MIB = 1024 * 1024
_ADVICE = (
    "delete nothing, and start the node: it repairs itself from its peers or prints the next "
    "step; then run `sos scrub --now`"
)


@click.command(short_help="Check the directory of a stopped node.")
@click.argument("directory", type=UserPath(path_type=Path))
@click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
def verify(directory: Path, as_json: bool) -> None:
    """Check every record and blob in the DIRECTORY of a stopped node, without changing it.

    Prints one line for each finding. The exit code is 1 if something is damaged, and 2 if the
    directory cannot be checked.
    """
    console = Console(stderr=as_json, width=None if Console().is_terminal else 140)
    found: list[Finding] = []
    try:
        with LiveLine(console) as line:

            def on_finding(finding: Finding) -> None:
                found.append(finding)
                if not as_json:
                    console.print(finding.line(), soft_wrap=True, markup=False, highlight=False)

            def on_progress(progress: Progress) -> None:
                line.show(_describe(progress))

            report = verify_directory(directory, on_progress=on_progress, on_finding=on_finding)
    except NotVerifiable as error:
        if as_json and found:
            so_far = {
                "directory": str(directory),
                "clean": None,
                "findings": [finding.plain() for finding in found],
                "error": str(error),
            }
            click.echo(json.dumps(so_far, indent=2))
        fail(str(error), EXIT_USAGE)
    damage = sum(finding.is_damage for finding in report.findings)
    if as_json:
        document = {
            "directory": str(directory),
            "node": report.node,
            "clean": report.is_clean,
            "findings": [finding.plain() for finding in report.findings],
            "checked": report.facts,
        }
        click.echo(json.dumps(document, indent=2))
    else:
        facts = report.facts
        read = (
            f"journal {facts.get('journal_first', '?')} to {facts.get('journal_last', '?')}, "
            f"{facts.get('records', '?')} catalog records, {facts.get('replicas', '?')} replicas"
        )
        verdict = f"{damage} damaged" if damage else "clean"
        console.print(
            f"{report.node or directory}: {verdict} ({read})", soft_wrap=True, markup=False
        )
        if damage:
            console.print(_ADVICE, soft_wrap=True, markup=False)
    if damage:
        raise SystemExit(1)


def _describe(progress: Progress) -> str:
    if progress.unit == "bytes":
        done, total = progress.done // _MIB, progress.total // _MIB
        return f"{progress.part}: {done} of {total} MiB"
    return f"{progress.part}: {progress.done} of {progress.total} {progress.unit}"
