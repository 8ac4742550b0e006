"""`sos import`: copies buckets from another S3 store, and prints the report."""

from __future__ import annotations

import json
import os
from contextlib import closing
from dataclasses import asdict, fields

import click

from sos.base.bucket_names import is_bucket_name
from sos.base.log_text import printable
from sos.cli.credentials import data_option, list_as_root, root_secret
from sos.cli.options import TRIMMED, CommandFailed, admin_option
from sos.cli.progress import TransferProgress
from sos.cli.tool_runner import run_tool
from sos.net.address import Address
from sos.tools.importer.bucket import Options
from sos.tools.importer.report import Counts, Problem, Report
from sos.tools.importer.run import run_import
from sos.tools.transfer.meter import format_bytes
from sos.tools.transfer.s3_settings import settings_from_environment


@click.command("import")
@click.option(
    "--from", "url", metavar="URL", required=True, type=TRIMMED, help="The source's S3 endpoint."
)
@click.option(
    "--bucket",
    "buckets",
    metavar="NAME",
    multiple=True,
    type=TRIMMED,
    help="Import this bucket. Repeat the flag for several. [default: all buckets]",
)
@click.option("--account", type=TRIMMED, help="The owner of new buckets. [default: root]")
@click.option(
    "--decrypt",
    is_flag=True,
    help="Do not carry over the source's encryption at rest. SOS's own default still applies.",
)
@click.option("--delete", is_flag=True, help="Delete imported versions that the source deleted.")
@click.option(
    "--recheck",
    is_flag=True,
    help="Also compare the tags, retention and legal hold of each version that was copied before.",
)
@click.option("--dry-run", is_flag=True, help="Print counts and sizes, and change nothing.")
@click.option(
    "--parallel",
    metavar="N",
    type=click.IntRange(1, 256),
    default=32,
    show_default=True,
    help="The number of objects that are read from the source at once.",
)
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print the report as a JSON object.")
def import_buckets(
    *,
    url: str,
    buckets: tuple[str, ...],
    account: str | None,
    decrypt: bool,
    delete: bool,
    recheck: bool,
    dry_run: bool,
    parallel: int,
    admin: Address,
    data: str | None,
    as_json: bool,
) -> None:
    """Copy buckets from another S3 store, with their versions and settings.

    The source's keys are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A second run copies
    only the difference, and never overwrites what clients wrote to SOS. The command ends with a
    report, and exits with 1 if anything was not carried over. See docs/operating/migration.md.
    """
    if not url:
        raise click.UsageError("--from is empty: give the source's endpoint, as http://HOST:PORT")
    for name in buckets:
        if not is_bucket_name(name):
            raise click.UsageError(f"--bucket {name!r} is not a valid bucket name")
    settings = settings_from_environment(url, os.environ)
    options = Options(
        buckets=buckets,
        account=account,
        decrypt=decrypt,
        delete=delete,
        dry_run=dry_run,
        recheck=recheck,
        parallel=parallel,
    )
    secret = root_secret(data)
    accounts = list_as_root(admin, data, "accounts", by="number")
    show = _print_json if as_json else _print_text
    with closing(Report()) as report:
        try:
            with TransferProgress() as meter:
                run_tool(
                    run_import(settings, admin, secret, accounts, options, report, meter),
                    interrupted="the import was interrupted: run it again to continue",
                )
        except CommandFailed:
            # The next run skips the copied versions, and would not report their lost attributes.
            show(report, options, is_finished=False)
            raise
        show(report, options, is_finished=True)
        if report.problem_count:
            raise SystemExit(1)


def _totals(report: Report) -> Counts:
    names = [field.name for field in fields(Counts)]
    rows = report.buckets.values()
    return Counts(**{name: sum(getattr(row, name) for row in rows) for name in names})


def _notes(report: Report, options: Options) -> list[str]:
    """Return the information that is no failure."""
    totals, notes = _totals(report), list(report.notes)
    if totals.copied:
        notes.append("Version ids change: SOS gives each version an id of its own.")
    if totals.deletions_not_applied:
        notes.append(
            f"SOS keeps {totals.deletions_not_applied:,} versions that the source has deleted."
            " --delete deletes them."
        )
    if totals.unchanged and not options.recheck:
        notes.append(
            "Listings do not show changed tags, retention or legal holds of versions that were"
            " copied before. --recheck compares them."
        )
    if totals.verified_by_size_only:
        notes.append(
            f"Only the size of {totals.verified_by_size_only:,} versions was verified, because they"
            " have no checksum and their ETags cannot be computed."
        )
    if options.dry_run:
        notes.append(
            "This was a dry run. It does not find unreadable objects or documents that SOS refuses."
        )
    return notes


def _print_json(report: Report, options: Options, *, is_finished: bool) -> None:
    """Print the problems one by one, because there may be millions."""
    summary = {
        "dry_run": options.dry_run,
        "finished": is_finished,
        "totals": asdict(_totals(report)),
        "buckets": {name: asdict(counts) for name, counts in report.buckets.items()},
        "notes": _notes(report, options),
    }
    click.echo(json.dumps(summary, indent=2).removesuffix("\n}") + ',\n  "problems": [', nl=False)
    for at, problem in enumerate(report.problems()):
        click.echo(f"{',' if at else ''}\n    {json.dumps(problem._asdict())}", nl=False)
    click.echo("\n  ]\n}")


def _print_text(report: Report, options: Options, *, is_finished: bool) -> None:
    for problem in report.problems():
        click.echo(printable(_describe_problem(problem)))
    for name, counts in report.buckets.items():
        click.echo(printable(f"{name}: {_describe_counts(counts, options.dry_run)}"))
    if len(report.buckets) != 1:
        totals = _describe_counts(_totals(report), options.dry_run)
        click.echo(f"{len(report.buckets)} buckets: {totals}")
    for note in _notes(report, options):
        click.echo(printable(f"note: {note}"))
    if report.problem_count:
        verb = "that would not be" if options.dry_run else "not"
        click.echo(f"Items {verb} carried over, as listed above: {report.problem_count:,}.")
    elif is_finished and not options.dry_run:
        click.echo("Everything was carried over.")


def _describe_problem(problem: Problem) -> str:
    subject = problem.bucket
    if problem.key is not None:
        subject += f" {problem.key!r}"
    if problem.version_id not in (None, "null"):
        subject += f" version {problem.version_id}"
    return f"[{problem.kind}] {subject}: {problem.message}"


def _describe_counts(counts: Counts, is_dry_run: bool) -> str:
    verb = "would copy" if is_dry_run else "copied"
    text = f"{verb} {counts.copied:,} versions ({format_bytes(counts.copied_bytes)})"
    more = {
        "of them delete markers": counts.delete_markers,
        "unchanged": counts.unchanged,
        "to update" if is_dry_run else "updated": counts.updated,
        "to delete" if is_dry_run else "deleted": counts.deleted,
    }
    return ", ".join([text, *(f"{count:,} {label}" for label, count in more.items() if count)])
