"""`sos import`: copies buckets from another S3 store, and prints the report."""

import os
from contextlib import AbstractAsyncContextManager, closing
from copy import replace
from pathlib import Path
from typing import Final

import click

from sos.admin.operations.keys import LIST_ACCOUNTS
from sos.base.errors import StartRefused
from sos.base.text.text_input import trim
from sos.cli.buckets.arguments import BUCKET, Bucket
from sos.cli.buckets.snapshot_api import command_line
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, root_secret
from sos.cli.minio.kms_keys import kms_key
from sos.cli.minio_variables import Variables, root_login
from sos.cli.options import DIRECTORY, FILE, TRIMMED, CommandFailed
from sos.cli.progress import TransferProgress
from sos.cli.protection import namesakes_option, report_differences, strict_option
from sos.cli.quantities import Count
from sos.cli.repetition import one_value_option
from sos.cli.replies import list_all
from sos.cli.target.flags import admin_option
from sos.cli.target.profile import profile_flag
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.import_report import print_json, print_text
from sos.config.drive_paths import expand_paths
from sos.host.cpu.event_loop import new_event_loop
from sos.net.address import Address
from sos.tools.movers.importer.options import REPLACEABLE, Options
from sos.tools.movers.importer.report import Report
from sos.tools.movers.importer.run import run_import
from sos.tools.movers.importer.sources.local_store import open_directories, open_folder
from sos.tools.movers.importer.sources.s3_store import open_endpoint
from sos.tools.movers.importer.sources.source import SourceStore
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_settings import settings_from_environment

_IMPORT_INTERRUPTED: Final = "the import was interrupted: run it again to continue"
_COMPARISON_INTERRUPTED: Final = "the comparison was interrupted"


# The extra arguments are the further drives of `--from /mnt/drive*`.
@click.command("import", context_settings={"allow_extra_args": True})
@click.option(
    "--from",
    "sources",
    metavar="URL|DIR...",
    required=True,
    multiple=True,
    help="An S3 endpoint, all drives of a stopped MinIO, or a directory whose folders are buckets.",
)
@click.option(
    "--bucket",
    "buckets",
    metavar="NAME",
    multiple=True,
    type=Bucket(
        None,
        naming_advice=". To import a folder under another name, give --from FOLDER --into BUCKET",
    ),
    help="Import this bucket. Repeat the flag for several. [default: all buckets]",
)
@one_value_option(
    "--into", metavar="BUCKET", type=BUCKET, help="Import the directory itself into this bucket."
)
@one_value_option(
    "--account", type=TRIMMED, help="The owner of new buckets and users. [default: root]"
)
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
    "--allow-empty", is_flag=True, help="With --delete, accept a folder that has become empty."
)
@click.option(
    "--recheck",
    is_flag=True,
    help="Compare the tags of each version that was copied before, even if no rule or policy uses"
    " them.",
)
@click.option(
    "--replace",
    "replaced",
    metavar="SETTING",
    multiple=True,
    type=click.Choice(REPLACEABLE),
    help="Replace this setting in SOS with the source's. Repeat the flag for several. If clients"
    " wrote to the bucket, the setting only becomes stricter. `identities` deactivates the keys"
    " that may allow more than in MinIO.",
)
@click.option(
    "--allow-more-open",
    is_flag=True,
    help="Copy into a bucket that is more open than its source or expires more, and withhold no"
    " grant.",
)
@click.option("--dry-run", is_flag=True, help="Print counts and sizes, and change nothing.")
@click.option(
    "--verify",
    is_flag=True,
    help="Only compare the source with SOS, and exit with 1 if an object differs. A difference in "
    "settings or access is listed, and fails with --strict.",
)
@click.option("--deep", is_flag=True, help="Also compare the tags and the bytes of both sides.")
@click.option(
    "--parallel",
    metavar="N",
    type=Count(1, 256),
    default=32,
    show_default=True,
    help="The number of objects that are read from the source at once.",
)
@click.option(
    "--minio-policies",
    is_flag=True,
    help="Apply bucket policies only to anonymous callers, as MinIO does. Otherwise a Deny also"
    " stops users and root.",
)
@click.option(
    "--skip-unreadable",
    is_flag=True,
    help="Copy a key's newer versions without an unreadable older one, which is then given up.",
)
@click.option(
    "--version-map",
    metavar="FILE",
    type=FILE,
    help="Write the old and the new id of each version to this file, as lines of JSON.",
)
@namesakes_option
@strict_option
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print the report as a JSON object.")
@yes_option
def import_buckets(
    *,
    sources: tuple[str, ...],
    buckets: tuple[str, ...],
    into: str | None,
    account: str | None,
    identities: bool,
    decrypt: bool,
    delete: bool,
    allow_empty: bool,
    recheck: bool,
    replaced: tuple[str, ...],
    allow_more_open: bool,
    dry_run: bool,
    verify: bool,
    deep: bool,
    parallel: int,
    skip_unreadable: bool,
    version_map: str | None,
    minio_policies: bool,
    allow_namesakes: bool,
    strict: bool,
    admin: Address,
    data: str | None,
    as_json: bool,
) -> None:
    """Copy buckets from an S3 store or from disk, with their versions and settings.

    An endpoint's keys are read from the AWS variables or the profile. For MinIO's
    drives, MINIO_ROOT_USER names the root user, and MINIO_KMS_SECRET_KEY decrypts the files.
    A second run copies only the difference, and never overwrites what clients wrote to SOS.
    Nothing is copied into a bucket that is more open than its source. The
    command ends with a comparison of both sides and a report, and exits with 1 if anything was not
    carried over.

    The listings of one bucket at a time are kept in TMPDIR. Files in a folder tree are compared by
    size and time, unless --deep is given.
    """
    sources = _all_sources(sources, delete=delete)
    options = Options(
        buckets=buckets,
        account=account,
        allow_empty=allow_empty,
        allow_namesakes=allow_namesakes,
        decrypt=decrypt,
        delete=delete,
        dry_run=dry_run,
        identities=identities,
        minio_policies=minio_policies,
        recheck=recheck,
        replace=replaced,
        allow_more_open=allow_more_open,
        has_into=into is not None,
        verify=verify,
        deep=deep,
        parallel=parallel,
        skip_unreadable=skip_unreadable,
        version_map=None if version_map is None else Path(version_map),
    )
    _refuse_conflicting_flags(options, sources, into, strict=strict)
    options = replace(options, command=_repeatable_command(options, sources, into))
    store = _open_source(sources, into, has_identities=identities)
    secret = root_secret(data)
    accounts = list_all(admin, data, LIST_ACCOUNTS, by="number")
    if delete and not dry_run:
        scope = into or ", ".join(buckets) or "any bucket"
        confirm(
            f"Permanently delete each imported version in {scope} "
            f"that {' '.join(sources)} no longer has (--dry-run counts them)?"
        )
    show = print_json if as_json else print_text
    with closing(Report()) as report:
        try:
            with TransferProgress() as meter:
                run_tool(
                    run_import(store, admin, secret, accounts, options, report, meter),
                    interrupted=_COMPARISON_INTERRUPTED if verify else _IMPORT_INTERRUPTED,
                    loop_factory=new_event_loop,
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


def _all_sources(sources: tuple[str, ...], *, delete: bool) -> tuple[str, ...]:
    """Return the values of --from and the extra arguments. Raises: UsageError."""
    if "://" in sources[-1] and not any(map(os.path.isdir, sources)):
        if delete and len({trim(source).rstrip("/") for source in sources}) > 1:
            # The URLs are not shown, because they may hold a secret.
            raise click.UsageError(
                "--from is given different endpoints, and --delete would delete what the last one "
                "lacks: give only one"
            )
        sources = sources[-1:]  # As with other options, the last endpoint wins.
    sources += tuple(click.get_current_context().args)
    if not all(map(trim, sources)):
        raise click.UsageError(
            "--from is empty: give a directory, or an endpoint as http://HOST:PORT"
        )
    return sources


def _repeatable_command(options: Options, sources: tuple[str, ...], into: str | None) -> str:
    """Return the part of this command line that a suggested command repeats."""
    words = [word for source in sources for word in ("--from", source)]
    for flag, text in (("--into", into), ("--account", options.account)):
        if text is not None:
            words += [flag, text]
    switches = {
        "--decrypt": options.decrypt,
        "--minio-policies": options.minio_policies,
        "--allow-namesakes": options.allow_namesakes,
    }
    return command_line("import", *words, *(flag for flag, is_set in switches.items() if is_set))


def _refuse_conflicting_flags(
    options: Options, sources: tuple[str, ...], into: str | None, *, strict: bool
) -> None:
    if options.dry_run and options.version_map is not None:
        raise click.UsageError("--dry-run writes no map: use --verify --version-map FILE")
    if options.verify and options.skip_unreadable:
        raise click.UsageError("--verify only compares: leave out --skip-unreadable")
    if options.verify and (
        options.account is not None or options.decrypt or options.delete or options.dry_run
    ):
        raise click.UsageError(
            "--verify only compares: leave out --account, --decrypt, --delete and --dry-run"
        )
    if options.verify and options.identities:
        raise click.UsageError("--verify compares only objects: use --identities with --dry-run")
    if options.deep and options.dry_run:
        raise click.UsageError("--dry-run makes no comparison: use --verify --deep")
    if strict and options.dry_run:
        raise click.UsageError("--dry-run makes no comparison: use --verify --strict")
    if options.verify and options.replace:
        raise click.UsageError("--verify only compares: leave out --replace")
    if into is not None and set(options.replace) - {"lifecycle"}:
        raise click.UsageError("--into keeps the bucket's settings: --replace takes only lifecycle")
    if options.verify and options.allow_namesakes:
        raise click.UsageError("--verify only compares: leave out --allow-namesakes")
    if into is not None and options.buckets:
        raise click.UsageError("--into names the only bucket: leave out --bucket")
    if options.allow_empty and (not options.delete or "://" in sources[0]):
        raise click.UsageError("--allow-empty needs --delete, and a directory in --from")


def _open_source(
    sources: tuple[str, ...], into: str | None, *, has_identities: bool
) -> AbstractAsyncContextManager[SourceStore]:
    if into is not None and ("://" in sources[0] or len(expand_paths(sources)) > 1):
        raise click.UsageError("--into needs one directory in --from")
    if any("://" in source for source in sources):
        if len(sources) > 1:
            raise click.UsageError("--from takes one endpoint, or only directories")
        settings = settings_from_environment(
            trim(sources[0]), os.environ, transport=PooledTransport, profile_flag=profile_flag()
        )
        if has_identities:  # MinIO's admin API has no host name of its own.
            settings = replace(settings, is_virtual_hosted=False)
        return open_endpoint(settings)
    if profile_flag():
        raise click.UsageError("--profile has the source's keys, so it needs an endpoint in --from")
    paths = [Path(os.fsdecode(DIRECTORY(path))) for path in expand_paths(sources)]
    for path in paths:
        if not os.path.isdir(path) or not os.access(path, os.R_OK | os.X_OK):
            name = "--from" if "@" in str(path) else repr(str(path))  # It may hold a secret.
            raise StartRefused(
                f"{name} is not an S3 endpoint or a directory that this user may read: give an"
                " endpoint as http://HOST:PORT"
            )
    if into is not None:
        return open_folder(paths[0], into)
    # Without identities, a secret's file is not needed, and must not stop the import.
    direct = {name: text for name, text in os.environ.items() if not name.endswith("_FILE")}
    minio = Variables(os.environ if has_identities else direct)
    user, password = map(trim, root_login(minio))
    return open_directories(
        paths,
        root_key=user,
        kms_key=kms_key(minio),
        root_login=password and f"{user}:{password}",
        variables=minio.unused,
    )
