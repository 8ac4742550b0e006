"""`sos restore`: builds a node's data directory, or brings a bucket or missing blobs back."""

import os
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import click
from click.core import ParameterSource

from sos.base.errors import ConfigProblems
from sos.base.text.units import format_count
from sos.cli.buckets.arguments import KEY_TEXT, Bucket
from sos.cli.credentials import from_environment, root_secret
from sos.cli.minio.kms_keys import master_keys
from sos.cli.minio_variables import Variables, root_login
from sos.cli.operations.scrub import scrub_reachable
from sos.cli.options import DIRECTORY, TRIMMED, UserPath, fail
from sos.cli.progress import TransferProgress
from sos.cli.protection import (
    denied_readers_option,
    namesakes_option,
    report_differences,
    strict_option,
)
from sos.cli.repetition import one_value_option
from sos.cli.target.directories import container_directory, default_directory
from sos.cli.target.flags import restore_admin_option
from sos.cli.target.profile import profile_flag
from sos.cli.target.resolver import current_target
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_options import destination_options, read_passphrase
from sos.cli.transfer.restore_report import RestoreReport
from sos.config.drive_paths import expand_paths
from sos.config.master_key import MasterKeys, read_key_source
from sos.config.parsers import DIRECTORY_LIST
from sos.config.root_keys_file import SECRET_VARIABLE
from sos.host.cpu.event_loop import new_event_loop
from sos.host.platform import require_linux
from sos.net.address import Address
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.bucket import BucketRequest, RestoredBucket, restore_bucket
from sos.tools.movers.restore.choice import choose_backup, cluster_id_at
from sos.tools.movers.restore.missing import RestoredBlobs, restore_missing
from sos.tools.movers.restore.staging import DamagedBackup, OnOmission
from sos.tools.transfer.locations import open_destination
from sos.tools.transfer.locks import LockKind, hold_lock
lazy from sos.node.drives.settings import absolute_paths
lazy from sos.tools.movers.restore.drive_targets import read_plan
lazy from sos.tools.movers.restore.drives import restore_drives
lazy from sos.tools.movers.restore.node import NodeRequest, RestoredNode, restore_node

_INTERRUPTED: Final = "interrupted: run the same command again to continue"
type _Result = RestoredNode | RestoredBucket | RestoredBlobs
_Restore = Callable[..., Awaitable[_Result]]
_Choice = Callable[[Repository], Awaitable[Manifest]]
_NODE: Final = "a new node in --data DIR"
_DRIVES: Final = "several drives"
_BUCKET: Final = "--bucket NAME"
_MISSING: Final = "--missing"
# The options that only some kinds of restore use.
_KINDS_OF_OPTION: Final = {
    "name": (_NODE,),
    "listen": (_DRIVES,),
    "master_key_file": (_NODE, _DRIVES),
    "master_key_command": (_NODE, _DRIVES),
    "blob_dirs": (_NODE,),
    "reuse_disks": (_NODE,),
    "metadata_only": (_NODE,),
    "into": (_BUCKET,),
    "prefix": (_BUCKET,),
    "snapshot": (_BUCKET,),
    "allow_namesakes": (_BUCKET,),
    "allow_denied_readers": (_BUCKET,),
    "strict": (_NODE, _DRIVES, _BUCKET),
    "admin": (_BUCKET, _MISSING),
    "backup_id": (_NODE, _DRIVES, _BUCKET),
    "skip_damaged": (_NODE, _DRIVES, _BUCKET),
}


def _keep_all(context: click.Context, _: click.Parameter, given: tuple[str, ...]) -> str | None:
    """Pass every --data as ``data_flags``. One of them is enough to find a running cluster."""
    context.params["data_flags"] = given if len(set(given)) > 1 else given[:1]
    return given[-1] if given else None


@click.command(short_help="Restore a cluster, one bucket or missing blobs from a backup.")
@click.argument("source", metavar="SRC", type=TRIMMED)
@click.option(
    "--data",
    metavar="DIR",
    type=DIRECTORY,
    multiple=True,
    callback=_keep_all,
    help="The new or empty directory to fill. For several drives, repeat the flag or give a range "
    "such as '/mnt/d{1...4}'. With --bucket or --missing, a running node's directory, which has "
    "its address and the root keys. SOS_DATA does not replace this flag.",
)
@click.option(
    "--listen",
    metavar="HOST:PORT",
    type=TRIMMED,
    help="Where the loopback ports of several drives begin. If those are in use, the restore "
    "takes higher ones. [default: SOS_LISTEN, else 127.0.0.1:9300]",
)
@click.option("--name", metavar="NAME", type=TRIMMED, help="The new node's name. [default: n1]")
@click.option(
    "--blob-dir",
    "blob_dirs",
    metavar="DIR",
    multiple=True,
    help="A new or empty directory for the new node's blobs. Repeat the flag for each disk.",
)
@click.option(
    "--reuse-disks",
    is_flag=True,
    help="Take over each --blob-dir of a node whose data directory is lost, and keep its blobs.",
)
@click.option(
    "--metadata-only",
    is_flag=True,
    help="Leave out the blobs. Add nodes, and then restore the blobs with --missing.",
)
@click.option(
    "--missing",
    is_flag=True,
    help="Restore the blobs that the running cluster at --admin lacks, from any backup in SRC.",
)
@click.option(
    "--master-key-file",
    metavar="FILE",
    type=UserPath(readable=False),
    help="The backup's master keys, instead of SOS_MASTER_KEY or MINIO_KMS_SECRET_KEY. Several "
    "drives need them. A single node only checks them.",
)
@click.option(
    "--master-key-command",
    metavar="COMMAND",
    help="A program, with its arguments, that prints those keys. It runs without a shell. "
    "[default: SOS_MASTER_KEY_COMMAND]",
)
@click.option(
    "--backup",
    "backup_id",
    metavar="ID",
    type=TRIMMED,
    help="A backup that `sos backup list` shows. If SRC has backups of several clusters, only "
    "those of the cluster at --admin need no ID. [default: the latest]",
)
@one_value_option(
    "--bucket",
    advice="run the command once for each bucket",
    metavar="NAME",
    type=Bucket(None),
    help="Restore only this bucket.",
)
@one_value_option(
    "--into",
    metavar="NEW",
    type=Bucket(has_prefix=False),
    help="The bucket that receives --bucket.",
)
@one_value_option(
    "--prefix",
    advice="run the command once for each prefix",
    metavar="TEXT",
    type=KEY_TEXT,
    help="Restore only the keys that start with this text.",
)
@click.option("--snapshot", metavar="NAME", type=TRIMMED, help="Restore this snapshot of --bucket.")
@restore_admin_option
@click.option(
    "--skip-damaged",
    is_flag=True,
    help="Restore everything else if some objects are damaged in the backup.",
)
@namesakes_option
@denied_readers_option
@strict_option
@destination_options
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
def restore(
    source: str,
    *,
    data: str | None,
    data_flags: tuple[str, ...],
    listen: str | None,
    name: str | None,
    blob_dirs: tuple[str, ...],
    reuse_disks: bool,
    metadata_only: bool,
    missing: bool,
    master_key_file: str | None,
    master_key_command: str | None,
    backup_id: str | None,
    bucket: str | None,
    into: str | None,
    prefix: str | None,
    snapshot: str | None,
    admin: Address,
    skip_damaged: bool,
    allow_namesakes: bool,
    allow_denied_readers: bool,
    strict: bool,
    endpoint: str | None,
    passphrase_file: str | None,
    as_json: bool,
) -> None:
    """Restore a backup from SRC, which is a directory or s3://BUCKET/PREFIX.

    With --data, build the directory of a single node, which `sos serve DIR` starts. It is a new
    cluster with the backup's keys, accounts and version ids, and it grows by --join. If the
    backup is too large for one node, add --metadata-only.

    With a --data on each of several drives, build a complete, redundant store on them.

    With --missing, send the running cluster at --admin the blobs that it has lost, or that
    --metadata-only left out. Then scrub the cluster, and replace the corrupt blobs too. No key,
    version id or time changes.

    With --bucket and --into, copy one bucket into the running cluster at --admin. The versions get
    new ids. Nothing that a client wrote is replaced. If the original still exists, the new bucket
    grants no more than the original does now.

    Except with --missing, lifecycle rules are paused until `sos lifecycle resume`. An interrupted
    restore continues when it is run again. The exit code is 1 if something was not restored, except
    for the damaged objects that --skip-damaged leaves out.

    With --snapshot, each object gets one version and a private ACL, and the bucket's settings come
    from the backup, not from the snapshot.
    """
    work: _Restore
    minio_user = None
    scrub = None
    choose: _Choice = partial(choose_backup, backup_id=backup_id)
    if missing:
        if bucket is not None:
            raise click.UsageError("--missing covers all buckets: leave out --bucket")
        _refuse_other_options(_MISSING)
        secret = _target_secret(data)
        work = partial(restore_missing, admin=admin, root_secret=secret)
        scrub = partial(scrub_reachable, admin, secret)
        choose = Repository.manifest  # The blobs come from all backups.
    elif bucket is None:
        paths = expand_paths(data_flags)
        _refuse_other_options(_DRIVES if len(paths) > 1 else _NODE)
        if not data:
            raise click.UsageError("give --data DIR, --missing, or --bucket NAME with --into NEW")
        if reuse_disks and not blob_dirs:
            raise click.UsageError("--reuse-disks needs a --blob-dir for each disk")
        minio = Variables(os.environ)
        minio_user = _minio_root_user(minio)
        master_key = _read_master_keys(master_key_file, master_key_command, minio)
        node = NodeRequest(
            data=paths[0],
            name="n1" if name is None else name,
            blob_dirs=_parse_blob_dirs(blob_dirs),
            reuses_disks=reuse_disks,
            is_metadata_only=metadata_only,
            skips_damaged=skip_damaged,
            master_keys=MasterKeys(master_key),
        )
        work = partial(restore_node, request=node)
        if len(paths) > 1:
            work, unfinished_id = _onto_drives(paths, node, listen, master_key)
            if backup_id is None:
                choose = partial(choose_backup, backup_id=unfinished_id)
    else:
        _refuse_other_options(_BUCKET)
        if into is None:
            raise click.UsageError("--bucket needs --into NEW, the bucket that receives it")
        request = BucketRequest(
            bucket=bucket,
            into=into,
            prefix=prefix or "",
            snapshot=snapshot,
            allows_namesakes=allow_namesakes,
            allows_denied_readers=allow_denied_readers,
            skips_damaged=skip_damaged,
            admin=admin,
            root_secret=_target_secret(data),
        )
        work = partial(restore_bucket, request=request)
        target = partial(cluster_id_at, admin, request.root_secret)
        choose = partial(choose_backup, backup_id=backup_id, find_target=target)
    passphrase = read_passphrase(passphrase_file)
    report = _run_restore(
        work,
        source,
        endpoint=endpoint,
        passphrase=passphrase,
        choose=choose,
        scrub=scrub,
        minio_user=minio_user,
        as_json=as_json,
    )
    _conclude(report, skips_damaged=skip_damaged, strict=strict, as_json=as_json)


def _run_restore(
    work: _Restore,
    source: str,
    *,
    endpoint: str | None,
    passphrase: str | None,
    choose: _Choice,
    scrub: Callable[[], list[str]] | None,
    minio_user: str | None,
    as_json: bool,
) -> RestoreReport:
    """Run ``work`` on the backup in ``source``, and print the report.

    With ``scrub``, which only --missing passes, ``work`` runs again after the scrub.
    """

    async def run(on_omission: OnOmission | None) -> _Result:
        async with (
            open_destination(source, endpoint=endpoint, profile=profile_flag()) as destination,
            hold_lock(destination, LockKind.READ, on_wait=partial(click.echo, err=True)),
        ):
            repository = await Repository.open(destination, passphrase)
            report.manifest = manifest = await choose(repository)
            with TransferProgress() as meter:
                return await work(repository, manifest, meter=meter, on_omission=on_omission)

    def run_once(on_omission: OnOmission | None) -> _Result:
        return run_tool(run(on_omission), interrupted=_INTERRUPTED, loop_factory=new_event_loop)

    with tempfile.TemporaryFile("w+", encoding="ascii") as spool:
        report = RestoreReport(spool, as_json=as_json, minio_user=minio_user)
        try:
            if scrub is not None:
                _restore_and_scrub(run_once, scrub, report)
            else:
                report.result = run_once(report.add)
        except DamagedBackup:
            report.show()
            raise
        except OSError as error:
            where = f"{error.filename}: " if error.filename else ""
            fail(f"the restore is unfinished: {where}{error.strerror or error}; run it again")
        report.show()
    return report


def _minio_root_user(minio: Variables) -> str | None:
    """Return the root user, which may be empty. Return None if MinIO's variables are not in use."""
    user = root_login(minio)[0]
    return user if user or any("KMS_SECRET_KEY" in name for name in minio.unused) else None


def _onto_drives(
    arguments: list[str], request: NodeRequest, listen: str | None, master_key: str
) -> tuple[_Restore, str | None]:
    """Return the work of a restore onto several drives.

    Also return the backup id of an unfinished restore, which may no longer be the latest backup.
    """
    require_linux("a store of several drives")
    paths = tuple(absolute_paths(arguments))
    plan = read_plan(paths[0])
    listen = listen or os.environ.get("SOS_LISTEN")
    work = partial(
        restore_drives, request=request, paths=paths, listen=listen, master_key=master_key
    )
    return work, None if plan is None else plan.backup_id


def _restore_and_scrub(
    run: Callable[[OnOmission | None], _Result],
    scrub: Callable[[], list[str]],
    report: RestoreReport,
) -> None:
    """Restore the known losses first, because the scrub that finds corrupt files can take hours."""
    known = run(None)
    assert isinstance(known, RestoredBlobs)
    restored = format_count(known.restored_count, "blob")
    click.echo(f"Restored {restored} so far. Looking for corrupt files.", err=True)
    report.unscrubbed = scrub()
    corrupt = run(report.add)
    assert isinstance(corrupt, RestoredBlobs)
    report.result = corrupt.after(known)


def _conclude(report: RestoreReport, *, skips_damaged: bool, strict: bool, as_json: bool) -> None:
    """Print the differences, and fail with the gravest reason."""
    is_damaged = report.has_damage and not skips_damaged
    is_complete = not is_damaged and not report.has_others
    report_differences(report.differences, strict=strict and is_complete, as_json=as_json)
    if isinstance(report.result, RestoredBlobs) and report.result.missing_count:
        fail(
            "some blobs are still missing: start any member that is down, try another SRC, or "
            "replace or delete the objects listed"
        )
    if names := ", ".join(report.unscrubbed):
        fail(f"not all files on {names} could be checked: `sos scrub --now` shows why")
    if is_damaged:
        fail("the backup is damaged: try another --backup, or add --skip-damaged")
    if report.has_others:
        fail("not everything was restored: see the list above")


def _target_secret(data: str | None) -> str:
    """Return the root secret of the running cluster that the restore writes to.

    SOS_DATA alone must not select that cluster. A restored copy has the root key of its original,
    so a forgotten variable could send the restore to the wrong one.
    """
    is_chosen = data or current_target().is_admin_given or from_environment(SECRET_VARIABLE)
    if not is_chosen and default_directory() != container_directory():
        raise click.UsageError(
            "SOS_DATA does not select the target of a restore: give --data DIR or --admin"
        )
    return root_secret(data)


def _refuse_other_options(kind: str) -> None:
    context = click.get_current_context()
    flags = {option.name: option.opts[0] for option in context.command.params}
    for name, kinds in _KINDS_OF_OPTION.items():
        if kind not in kinds and context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"{flags[name]} applies only to {' and to '.join(kinds)}, not to {kind}"
            )


def _parse_blob_dirs(texts: tuple[str, ...]) -> tuple[str, ...]:
    """Read the flags as `sos serve` does, which also accepts a list in one flag."""
    try:
        for text in texts:
            DIRECTORY_LIST.parse(text)
    except ValueError as error:
        raise click.UsageError(f"--blob-dir: {error}") from error
    return tuple(os.path.expanduser(path) for text in texts if text for path in text.split(","))


def _read_master_keys(path: str | None, command: str | None, minio: Variables) -> str:
    if path is not None and command is not None:
        raise click.UsageError("--master-key-file and --master-key-command: give one of them")
    text = ""
    if not (path or command):
        text = master_keys(minio) or from_environment("SOS_MASTER_KEY")
        if minio.problems:
            raise ConfigProblems(minio.problems)
        text = (text or minio.others.get("SOS_MASTER_KEY", "")).strip().rstrip(",")
        command = minio.others.get("SOS_MASTER_KEY_COMMAND", "").strip()
        if text and command:
            fail("SOS_MASTER_KEY_COMMAND and another variable both name master keys: unset one", 2)
        if not (text or command):
            return ""
    if command:
        minio.export_file()
    keys, problem, _ = read_key_source(text=text, path=path or "", command=command or "")
    if problem:
        fail(problem, 2)
    return ",".join(keys)
