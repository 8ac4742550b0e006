"""`sos import`: copies buckets from another S3 store, and prints the report."""

from __future__ import annotations

import os
from contextlib import closing
from typing import Final

import click

from sos.base.bucket_names import is_bucket_name
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, list_as_root, root_secret
from sos.cli.options import TRIMMED, CommandFailed
from sos.cli.progress import TransferProgress
from sos.cli.protection import namesakes_option, report_differences, strict_option
from sos.cli.target.flags import admin_option
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.import_report import print_json, print_text
from sos.net.address import Address
from sos.tools.importer.bucket import Options
from sos.tools.importer.report import Report
from sos.tools.importer.run import run_import
from sos.tools.transfer.s3_settings import settings_from_environment

_IMPORT_INTERRUPTED: Final = "the import was interrupted: run it again to continue"
_COMPARISON_INTERRUPTED: Final = "the comparison was interrupted"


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
@click.option("--account", type=TRIMMED, help="The owner of new buckets and users. [default: root]")
@click.option(
    "--identities",
    is_flag=True,
    help="Also carry over a MinIO's users, groups, policies, service accounts and bucket quotas.",
)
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
    "--verify",
    is_flag=True,
    help="Only compare the source with SOS: name every difference, and exit with 1 on any.",
)
@click.option(
    "--deep", is_flag=True, help="In the comparison, also read and compare the bytes of both sides."
)
@click.option(
    "--parallel",
    metavar="N",
    type=click.IntRange(1, 256),
    default=32,
    show_default=True,
    help="The number of objects that are read from the source at once.",
)
@namesakes_option
@strict_option
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print the report as a JSON object.")
@yes_option
def import_buckets(
    *,
    url: str,
    buckets: tuple[str, ...],
    account: str | None,
    identities: bool,
    decrypt: bool,
    delete: bool,
    recheck: bool,
    dry_run: bool,
    verify: bool,
    deep: bool,
    parallel: int,
    allow_namesakes: bool,
    strict: bool,
    admin: Address,
    data: str | None,
    as_json: bool,
) -> None:
    """Copy buckets from another S3 store, with their versions and settings.

    The source's keys are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A second run copies
    only the difference, and never overwrites what clients wrote to SOS. The command ends with a
    comparison of both sides and a report, and exits with 1 if anything was not carried over. See
    docs/operating/migration.md.
    """
    if not url:
        raise click.UsageError("--from is empty: give the source's endpoint, as http://HOST:PORT")
    if verify and (account is not None or decrypt or delete or dry_run):
        raise click.UsageError(
            "--verify only compares: leave out --account, --decrypt, --delete and --dry-run"
        )
    if verify and identities:
        raise click.UsageError("--verify compares only objects: use --identities with --dry-run")
    if deep and dry_run:
        raise click.UsageError("--dry-run makes no comparison: use --verify --deep")
    if strict and dry_run:
        raise click.UsageError("--dry-run makes no comparison: use --verify --strict")
    if verify and allow_namesakes:
        raise click.UsageError("--verify only compares: leave out --allow-namesakes")
    for name in buckets:
        if not is_bucket_name(name):
            raise click.UsageError(f"--bucket {name!r} is not a valid bucket name")
    settings = settings_from_environment(url, os.environ)
    options = Options(
        buckets=buckets,
        account=account,
        allow_namesakes=allow_namesakes,
        decrypt=decrypt,
        delete=delete,
        dry_run=dry_run,
        identities=identities,
        recheck=recheck,
        verify=verify,
        deep=deep,
        parallel=parallel,
    )
    secret = root_secret(data)
    accounts = list_as_root(admin, data, "accounts", by="number")
    if delete and not dry_run:
        confirm(
            f"Permanently delete each imported version in {', '.join(buckets) or 'any bucket'} "
            f"that {settings.endpoint} no longer has (--dry-run counts them)?"
        )
    show = print_json if as_json else print_text
    with closing(Report()) as report:
        try:
            with TransferProgress() as meter:
                run_tool(
                    run_import(settings, admin, secret, accounts, options, report, meter),
                    interrupted=_COMPARISON_INTERRUPTED if verify else _IMPORT_INTERRUPTED,
                )
        except CommandFailed:
            # The next run skips the copied versions, and would not report their lost attributes.
            show(report, options, is_finished=False)
            report_differences(report.differences, as_json=as_json)
            raise
        show(report, options, is_finished=True)
        report_differences(report.differences, strict=strict, as_json=as_json)
        if report.problem_count:
            raise SystemExit(1)
