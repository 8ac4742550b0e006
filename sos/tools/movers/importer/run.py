"""Runs an import: checks both ends, and imports one bucket after another."""

import asyncio
import shlex
import sqlite3
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from copy import replace

from sos.admin.client import AdminUnreachable, Answer, perform
from sos.admin.messages import JsonObject
from sos.admin.operations.buckets import LIST_BUCKETS
from sos.admin.operations.declaration import Operation, Page
from sos.base.errors import SosError, StartRefused
from sos.base.names.bucket_names import NAMING_RULE, is_bucket_name
from sos.net.address import Address
from sos.shared.differences import Consequence
from sos.tools.movers.importer.bucket import BucketImport, Job
from sos.tools.movers.importer.minio.minio_identities import IdentityImport, import_quota
from sos.tools.movers.importer.minio.minio_keys import AccountKeys, Key, report_difference
from sos.tools.movers.importer.minio.minio_source import Export
from sos.tools.movers.importer.objects.copier import SourceDown
from sos.tools.movers.importer.objects.version_map import VersionMap
from sos.tools.movers.importer.options import Options
from sos.tools.movers.importer.report import BucketReport, Kind, Problem, Report, Sample
from sos.tools.movers.importer.sources.folder_tree import FolderTree
from sos.tools.movers.importer.sources.listing import SourceBuckets
from sos.tools.movers.importer.sources.local_store import LocalStore
from sos.tools.movers.importer.sources.source import SourceStore
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_replies import CredentialsExpired, S3Unreachable


async def run_import(
    store: AbstractAsyncContextManager[SourceStore],
    admin: Address,
    root_secret: str,
    accounts: Sequence[JsonObject],
    options: Options,
    report: Report,
    meter: Meter,
) -> None:
    """Import into the cluster at ``admin``, whose ``accounts`` start with the root account.

    Raises: SosError, only before anything was changed. Later failures go to ``report``.
    """
    owner = _find_owner(accounts, options.account)
    async with store as source, BulkClient(admin, root_secret) as bulk, AsyncExitStack() as stack:

        async def request[Body, Reply](operation: Operation[Body, Reply], body: Body) -> Reply:
            async def attempt() -> Answer[Reply]:
                try:
                    return await asyncio.to_thread(perform, admin, root_secret, operation, body)
                except AdminUnreachable as error:
                    raise BulkInterrupted(str(error)) from error

            return (await bulk.retrying(attempt)).reply

        found = await source.buckets(are_named=bool(options.buckets))
        if any(account["canonical_id"] == found.owner_id for account in accounts):
            raise StartRefused(
                f"{source.name} is the cluster at {admin}, or one of them was restored from"
                " the other: give --from the endpoint of another store"
            )
        if options.verify and not (options.buckets or found.created_ms):
            raise SosError(
                "nothing was compared, because the source lists no bucket for these keys: use the"
                " keys of the buckets' owner, or name the buckets with --bucket"
            )
        ingest = IngestClient(bulk)
        kms_key = await ingest.kms_key()
        version_map = None
        if options.version_map is not None:
            version_map = stack.enter_context(closing(VersionMap(options.version_map, ingest)))
            await version_map.load()
        job = Job(
            source=source,
            ingest=ingest,
            admin=request,
            meter=meter,
            options=options,
            owner=owner,
            version_map=version_map,
            kms_key=kms_key,
        )
        if options.delete:
            await _refuse_converted(job, found)
        if options.delete and not options.allow_empty:
            await _refuse_emptied_folders(job, found, report)
        wider: list[Key] = []
        if options.identities:
            wider = await _import_identities(job, found, report, root_secret)
        elif options.command:  # A conversion imports the identities in a step of its own.
            wider = await _compare_keys(job, found, report, root_secret)
        if wider and not _accepts_wider_keys(options, wider, report):
            return
        is_complete = not (report.problem_count or report.differences)
        if options.identities and is_complete:  # Each of MinIO's users is here, with its secret.
            job = replace(job, options=replace(options, allow_namesakes=True))
        await _import_buckets(job, found, report)
        _conclude(job, report)


def _conclude(job: Job, report: Report) -> None:
    try:
        if job.version_map is not None:
            job.version_map.save()
            report.has_saved_map = True
        job.source.report_uncovered(report, are_named=bool(job.options.buckets))
    except SosError as error:
        report.add(Problem(Kind.LISTING, "", None, None, str(error)))


async def _import_identities(
    job: Job, found: SourceBuckets, report: Report, root_secret: str
) -> list[Key]:
    """Return the keys that may allow more in SOS than in MinIO."""
    export, source_key = await job.source.identities()
    if job.options.account is None:
        await _refuse_other_buckets(job, found)
    identities = IdentityImport(job, export, report, source_key=source_key, root_secret=root_secret)
    try:
        await identities.run()
    except SosError as error:
        report.is_unfinished = True
        message = f"the import of identities did not finish: {error}"
        report.add(Problem(Kind.IDENTITY, "", None, None, message))
    return identities.wider_keys


async def _compare_keys(
    job: Job, found: SourceBuckets, report: Report, root_secret: str
) -> list[Key]:
    """Like ``_import_identities``, for the buckets' accounts and without importing anything."""
    names = list(filter(is_bucket_name, job.options.buckets or sorted(found.created_ms)))
    if not names or job.options.has_into:
        return []
    buckets = [(await job.ingest.find_bucket(name)).bucket for name in names]
    export = None
    wider = []
    for owner in sorted({job.owner if bucket is None else bucket.owner for bucket in buckets}):
        account = AccountKeys(job, owner, report, root_secret)
        keys = await account.read()
        if not any(key.is_usable for key in keys):
            continue
        try:
            export = export or await _export_if_minio(job, names[0])
        except SosError as error:
            # A user from MinIO has a key with its own name.
            if any(key.is_usable and key.name == key.user for key in keys):
                message = f"The keys that came from MinIO were not compared: {error}"
                report_difference(report, Consequence.OTHER, message)
            continue
        if export is None:
            break
        if any(export.has_key(key.name) for key in keys):
            account.note_others(keys, export)
        found_keys = await account.find_wider(keys, export)
        if not await account.correct(found_keys):
            wider += found_keys
    return wider


async def _export_if_minio(job: Job, bucket: str) -> Export | None:
    """Another store gets no request of MinIO's admin API, whose path names a bucket there."""
    with closing(Report()) as discarded:
        settings, _ = await job.source.configuration(bucket, BucketReport(discarded, bucket))
    return (await job.source.identities())[0] if settings.is_minio else None


def _accepts_wider_keys(options: Options, keys: list[Key], report: Report) -> bool:
    """Report the keys, and return whether the run continues."""
    sample = Sample(key.name for key in keys)
    cause = f"{sample.describe('access key')} may allow more in SOS than in MinIO"
    buckets = "".join(f" --bucket {name}" for name in options.buckets)
    flag = " --identities" if options.identities else ""
    remedy = (
        "--replace identities deactivates such keys. To correct it:"
        f" {options.command}{buckets}{flag} --replace identities"
    )
    if options.verify or options.allow_more_open:
        report_difference(report, Consequence.MORE_OPEN, f"{cause}. {remedy}")
        return True
    message = (
        f"no object {'would be' if options.dry_run else 'was'} copied, because {cause}."
        f" --allow-more-open accepts that, and {remedy}"
    )
    report.add(Problem(Kind.BUCKET, "", None, None, message))
    return False


async def _refuse_other_buckets(job: Job, found: SourceBuckets) -> None:
    others = Sample()
    after = ""
    while rows := (await job.admin(LIST_BUCKETS, Page(after))).buckets:
        for row in rows:
            if row.account == "root" and row.name not in found.created_ms:
                others.add(row.name)
        after = rows[-1].name
    if others.count:
        raise StartRefused(
            f"the root account has {others.describe('bucket')} that MinIO does not list, and"
            " policies such as readwrite cover every bucket of an account: import into a new"
            " account with --account NAME, or accept this with --account root"
        )


async def _refuse_converted(job: Job, found: SourceBuckets) -> None:
    """Refuse --delete for buckets that were converted from a MinIO volume.

    After a cleanup, MinIO looks as if its clients had deleted every converted object. The import
    would then delete the only remaining copies.
    """
    danger = "a cleanup may have removed objects that only SOS has now. Leave out --delete"
    if isinstance(job.source, LocalStore) and (drive := job.source.converted_drive):
        raise SosError(f"nothing was changed: {drive} was converted, and {danger}")
    converted = Sample()
    for name in filter(is_bucket_name, job.options.buckets or found.created_ms):
        if await job.ingest.is_converted(name):
            converted.add(name)
    if converted.count:
        raise SosError(
            f"nothing was changed: SOS has converted {converted.describe('bucket')} from a volume"
            f" of MinIO, where {danger}, or name other buckets with --bucket"
        )


def _folders(job: Job) -> FolderTree | None:
    return job.source.folders if isinstance(job.source, LocalStore) else None


async def _refuse_emptied_folders(job: Job, found: SourceBuckets, report: Report) -> None:
    """Refuse --delete if a folder is empty, although files were imported from it before.

    A folder whose disk is not mounted looks as if all its files had been deleted.
    """
    if (tree := _folders(job)) is None:
        return
    emptied = [
        repr(str(tree.folder_of(name)))
        for name in filter(is_bucket_name, job.options.buckets or found.created_ms)
        if await asyncio.to_thread(tree.is_empty, name) and await _has_imported_file(job, name)
    ]
    if not emptied:
        return
    message = (
        f"the source has become empty in {', '.join(emptied)}, so --delete would delete every"
        " object that was imported from there. If a disk is not mounted, mount it. To delete"
        " those objects, add --allow-empty"
    )
    if not job.options.dry_run:
        raise SosError(f"nothing was changed: {message}")
    report.notes.append(f"Without --dry-run, the command stops: {message}.")


async def _has_imported_file(job: Job, bucket: str) -> bool:
    if (await job.ingest.find_bucket(bucket)).bucket is not None:
        async for version in job.ingest.list_versions(bucket):
            if version.origin is not None and not version.key.endswith("/"):
                return True
    return False


def _name_refusal(job: Job, name: str) -> str:
    remedy = "At the source, copy its objects into a bucket with such a name"
    if (tree := _folders(job)) is not None and tree.system_files is None:
        folder = shlex.quote(str(tree.folder_of(name)))
        remedy = f"Rename the folder, or run `sos import --from {folder} --into BUCKET`"
    return f"SOS does not accept this bucket name: {NAMING_RULE}. {remedy}"


def _find_owner(accounts: Sequence[JsonObject], name: str | None) -> str:
    if name is None:
        return ""
    for at, account in enumerate(accounts):
        if name in (account["name"], account["number"], account["canonical_id"]):
            return str(account["canonical_id"]) if at else ""
    raise StartRefused(f"there is no account {name!r}: create it with `sos account create`")


async def _import_buckets(job: Job, found: SourceBuckets, report: Report) -> None:
    has_stopped = False
    work, done = ("comparison", "compared") if job.options.verify else ("import", "imported")
    for name in dict.fromkeys(job.options.buckets or sorted(found.created_ms)):
        part = BucketReport(report, name)
        if has_stopped:
            part.problem(Kind.BUCKET, f"not {done}, because the {work} stopped earlier")
            continue
        if not is_bucket_name(name):
            part.problem(Kind.BUCKET, f"not {done}, because {_name_refusal(job, name)}")
            continue
        try:
            bucket = BucketImport(job, name, found.created_ms.get(name), part)
            await bucket.run()
            if job.options.identities and not bucket.is_held_back:
                await import_quota(job, name, report)
        except SosError as error:
            part.problem(Kind.BUCKET, f"the {work} of the bucket did not finish: {error}")
            report.is_unfinished = True
            has_stopped = isinstance(
                error, SourceDown | CredentialsExpired | S3Unreachable | BulkInterrupted
            )
        except sqlite3.OperationalError as error:
            report.is_unfinished = True
            message = f"cannot keep the listings in a temporary file: {error}; free space in TMPDIR"
            part.problem(Kind.BUCKET, message)
