"""`sos verify DIR`: checks the data directory of a stopped node for corruption."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from sos.base.errors import EXIT_USAGE
from sos.cli.live_display import LiveLine
from sos.cli.options import UserPath, fail
from sos.config.drive_paths import expand_paths, store_or_failed_drive
from sos.tools.checkers.verify.directory import NotVerifiable, VerifyReport, verify_directory
from sos.tools.checkers.verify.findings import Finding, Progress
from sos.tools.checkers.verify.supply import count_unavailable

_MIB = 1024 * 1024
_EXIT_INCOMPLETE = 3
_ADVICE = (
    "delete nothing, and start the node: it repairs itself from its peers or prints the next "
    "step; then run `sos scrub --now`"
)


@click.command(short_help="Check the directory of a stopped node.")
@click.argument("directories", metavar="DIRECTORY...", nargs=-1, required=True, type=UserPath())
@click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
def verify(directories: tuple[str, ...], as_json: bool) -> None:
    """Check every record and blob in the DIRECTORY of a stopped node, without changing it.

    Prints one line for each finding. The exit code is 1 if something is damaged, and 2 if a
    directory cannot be checked.

    The exit code is 3 if the directory is intact but no complete copy of the store: it cannot
    supply some blobs alone, as with erasure coding. Several directories or drives of one store,
    such as '/mnt/d{1...4}', are counted together.
    """
    given = (str(Path(path)) for path in expand_paths(directories))
    paths = list(dict.fromkeys(map(store_or_failed_drive, given)))
    console = Console(stderr=as_json, width=None if Console().is_terminal else 140)

    def say(text: str) -> None:
        if not as_json:
            console.print(text, soft_wrap=True, markup=False, highlight=False)

    reports: dict[str, VerifyReport] = {}
    documents = []
    errors = []
    unavailable = None
    for path in paths:
        report, document = _verify_one(path, console, say, prefix=f"{path}: " if paths[1:] else "")
        documents.append(document)
        if report is None:
            errors.append(document["error"])
        else:
            reports[path] = report
    try:
        unavailable = count_unavailable(reports)
    except NotVerifiable as error:
        errors.append(str(error))
    is_clean = all(report.is_clean for report in reports.values())
    if unavailable or paths[1:]:
        say(_describe_supply(unavailable, len(reports)))
    if not is_clean:
        say(_ADVICE)
    together = {"clean": None if errors else is_clean, "directories": documents}
    document = together if paths[1:] else documents[0]
    if as_json and (reports or paths[1:] or document["findings"]):
        click.echo(json.dumps(document | {"unavailable_blobs": unavailable}, indent=2))
    if errors:
        fail("; ".join(errors), EXIT_USAGE)
    if not is_clean:
        raise SystemExit(1)
    if unavailable:
        raise SystemExit(_EXIT_INCOMPLETE)


def _verify_one(
    path: str, console: Console, say: Callable[[str], None], *, prefix: str
) -> tuple[VerifyReport | None, dict[str, Any]]:
    """Return the report, or None if the directory cannot be checked, and its part of the JSON."""
    document: dict[str, Any] = {"directory": path, "clean": None, "findings": []}

    def on_finding(finding: Finding) -> None:
        document["findings"].append(finding.plain())
        say(prefix + finding.line())

    try:
        with LiveLine(console) as line:
            report = verify_directory(
                Path(path),
                on_progress=lambda progress: line.show(_describe(progress)),
                on_finding=on_finding,
            )
    except NotVerifiable as error:
        return None, document | {"error": str(error)}
    facts = report.facts
    damage = sum(finding.is_damage for finding in report.findings)
    read = (
        f"journal {facts.get('journal_first', '?')} to {facts.get('journal_last', '?')}, "
        f"{facts.get('records', '?')} catalog records, {facts.get('replicas', '?')} replicas"
    )
    verdict = f"{damage} damaged" if damage else "clean"
    say(f"{prefix}{report.node or path}: {verdict} ({read})")
    return report, document | {"node": report.node, "clean": report.is_clean, "checked": facts}


def _describe_supply(unavailable: int | None, count: int) -> str:
    who = "this directory alone" if count == 1 else f"these {count} directories together"
    if unavailable is None:
        return "it is unknown whether these directories can supply every object"
    if not unavailable:
        return f"{who} can supply every object"
    return (
        f"NOT A COMPLETE COPY: {who} cannot supply {unavailable} of the store's blobs. Their "
        "objects need the replicas or fragments of other members, or a backup"
    )


def _describe(progress: Progress) -> str:
    if progress.unit == "bytes":
        done = progress.done // _MIB
        total = progress.total // _MIB
        return f"{progress.part}: {done} of {total} MiB"
    return f"{progress.part}: {progress.done} of {progress.total} {progress.unit}"
