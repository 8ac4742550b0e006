"""`sos restore`: builds a node's data directory from a backup, or brings one bucket back."""

from __future__ import annotations

import json
import os
import shlex
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from sos.base.bucket_names import check_bucket_name
from sos.base.key_wrapping import MASTER_KEY_SETTING
from sos.base.limits import KEY_BYTES_MAX
from sos.cli.backup_options import destination_options, read_passphrase
from sos.cli.credentials import root_secret
from sos.cli.options import DIRECTORY, TRIMMED, UserPath, admin_option, fail, require_linux
from sos.cli.progress import TransferProgress
from sos.cli.tool_runner import run_tool
from sos.config.master_key import MasterKeys, read_master_keys
from sos.net.address import Address
from sos.tools.backup.manifest import Manifest
from sos.tools.backup.repository import Repository
from sos.tools.restore.bucket import BucketRequest, RestoredBucket, restore_bucket
from sos.tools.restore.staging import DamagedBackup, Omission
from sos.tools.transfer.locations import open_destination
from sos.tools.transfer.locks import LockKind, hold_lock
from sos.tools.transfer.meter import format_bytes

if TYPE_CHECKING:
    from sos.tools.restore.node import RestoredNode

_INTERRUPTED: Final = "interrupted: run the same command again to continue"
_Restore = Callable[..., Awaitable["RestoredNode | RestoredBucket"]]


@click.command(short_help="Restore a whole cluster, or one bucket, from a backup.")
@click.argument("source", metavar="SRC", type=TRIMMED)
@click.option(
    "--data",
    metavar="DIR",
    type=DIRECTORY,
    help="The new or empty directory to fill. With --bucket, a running node's directory, from "
    "which to read the root keys instead of SOS_ROOT_SECRET_KEY.",
)
@click.option("--name", metavar="NAME", type=TRIMMED, help="The new node's name. [default: n1]")
@click.option(
    "--master-key-file",
    metavar="FILE",
    type=UserPath(readable=False),
    help="The backup's master keys, instead of SOS_MASTER_KEY. They are checked, and used only to "
    "write the new node's root-keys.",
)
@click.option(
    "--backup",
    "backup_id",
    metavar="ID",
    type=TRIMMED,
    help="A backup that `sos backup list` shows. [default: the latest]",
)
@click.option("--bucket", metavar="NAME", type=TRIMMED, help="Restore only this bucket.")
@click.option("--into", metavar="NEW", type=TRIMMED, help="The bucket that receives --bucket.")
@click.option("--prefix", metavar="TEXT", help="Restore only the keys that start with this text.")
@admin_option
@click.option(
    "--skip-damaged",
    is_flag=True,
    help="Restore everything else if some objects are damaged in the backup.",
)
@destination_options
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
def restore(
    source: str,
    *,
    data: str | None,
    name: str | None,
    master_key_file: str | None,
    backup_id: str | None,
    bucket: str | None,
    into: str | None,
    prefix: str | None,
    admin: Address,
    skip_damaged: bool,
    endpoint: str | None,
    passphrase_file: str | None,
    as_json: bool,
) -> None:
    """Restore a backup from SRC, which is a directory or s3://BUCKET/PREFIX.

    With --data, build the directory of a single node, which `sos serve DIR` starts. It is a new
    cluster with the backup's keys, accounts and version ids, and it grows by --join.

    With --bucket and --into, copy one bucket into the running cluster at --admin. The versions get
    new ids. Nothing that a client wrote is replaced.

    Lifecycle rules stay paused until `sos lifecycle resume`. An interrupted restore continues when
    it is run again. The exit code is 1 if something was not restored, except for the damaged
    objects that --skip-damaged leaves out.
    """
    work: _Restore
    if bucket is None:
        _refuse_bucket_options()
        if not data:
            raise click.UsageError("give --data DIR, or --bucket NAME with --into NEW")
        require_linux("sos restore --data")
        from sos.tools.restore.node import restore_node

        name = "n1" if name is None else name
        keys = _load_master_keys(master_key_file)
        work = partial(
            restore_node, data=data, name=name, master_keys=keys, skips_damaged=skip_damaged
        )
    else:
        if name is not None:
            raise click.UsageError("--name names a new node, and does not apply to --bucket")
        if master_key_file is not None:
            raise click.UsageError(
                "--master-key-file does not apply to --bucket, which uses the cluster's own keys"
            )
        if into is None:
            raise click.UsageError("--bucket needs --into NEW, the bucket that receives it")
        _check_names(bucket, into, prefix or "")
        request = BucketRequest(
            bucket=bucket,
            into=into,
            prefix=prefix or "",
            skips_damaged=skip_damaged,
            admin=admin,
            root_secret=root_secret(data),
        )
        work = partial(restore_bucket, request=request)
    passphrase = read_passphrase(passphrase_file)

    async def run(report: _Report) -> None:
        async with (
            open_destination(source, endpoint=endpoint) as destination,
            hold_lock(destination, LockKind.READ, on_wait=partial(click.echo, err=True)),
        ):
            repository = await Repository.open(destination, passphrase)
            report.manifest = manifest = await repository.manifest(backup_id)
            with TransferProgress() as meter:
                report.result = await work(
                    repository, manifest, meter=meter, on_omission=report.add
                )

    with tempfile.TemporaryFile("w+", encoding="ascii") as spool:
        report = _Report(spool, as_json=as_json)
        try:
            run_tool(run(report), interrupted=_INTERRUPTED)
        except DamagedBackup:
            report.show()
            raise
        except OSError as error:
            where = f"{error.filename}: " if error.filename else ""
            fail(f"the restore is unfinished: {where}{error.strerror or error}; run it again")
        report.show()
    if report.has_damage and not skip_damaged:
        fail("the backup is damaged: try another --backup, or add --skip-damaged")
    if report.has_others:
        fail("not everything was restored: see the list above")


def _refuse_bucket_options() -> None:
    context = click.get_current_context()
    for option in ("into", "prefix", "admin"):
        if context.get_parameter_source(option) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{option} applies only to --bucket NAME")


def _load_master_keys(path: str | None) -> MasterKeys:
    try:
        if path is not None:
            return MasterKeys(",".join(read_master_keys(path)))
        return MasterKeys(os.environ.get("SOS_MASTER_KEY", "").strip())
    except ValueError as error:
        fail(f"{'SOS_MASTER_KEY' if path is None else f'--master-key-file {path}'}: {error}", 2)


def _check_names(bucket: str, into: str, prefix: str) -> None:
    try:
        check_bucket_name(bucket)
        check_bucket_name(into)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    encoded = prefix.encode(errors="replace")
    if encoded.decode() != prefix or len(encoded) > KEY_BYTES_MAX:
        raise click.UsageError(f"--prefix must be UTF-8 text of at most {KEY_BYTES_MAX} bytes")


class _Report:
    """The outcome of a restore. Omissions wait in a file, because there can be millions."""

    def __init__(self, spool: IO[str], *, as_json: bool) -> None:
        self._spool = spool
        self._as_json = as_json
        self.manifest: Manifest | None = None
        self.result: RestoredNode | RestoredBucket | None = None
        self.has_damage = self.has_others = False

    def add(self, omission: Omission) -> None:
        self.has_damage |= omission.is_damaged
        self.has_others |= not omission.is_damaged
        self._spool.write(f"{json.dumps(asdict(omission))}\n")

    def show(self) -> None:
        manifest, result = self.manifest, self.result
        assert manifest is not None
        self._spool.seek(0)
        if self._as_json:
            self._show_json(manifest)
            return
        for line in self._spool:
            click.echo(_describe_omission(Omission(**json.loads(line))))
        if isinstance(result, RestoredBucket):
            click.echo("\n".join(_describe_bucket(manifest, result)))
        elif result is not None:
            click.echo("\n".join(_describe_node(manifest, result)))

    def _show_json(self, manifest: Manifest) -> None:
        fields: dict[str, Any] = {
            "backup": manifest.backup_id,
            "backup_index": manifest.index,
            "backup_created_ms": manifest.created_ms,
            "master_key_ids": manifest.master_key_ids,
            "is_finished": self.result is not None,
        }
        if self.result is not None:
            fields |= {**asdict(self.result), "is_lifecycle_paused": True}
        head = json.dumps(fields, indent=2).removesuffix("\n}")
        click.echo(f'{head},\n  "omitted": [', nl=False)
        for number, line in enumerate(self._spool):
            click.echo(f"{',' if number else ''}\n    {line.rstrip()}", nl=False)
        click.echo("\n  ]\n}")


def _describe_omission(omission: Omission) -> str:
    """Quote the names, which come from clients and may contain control characters."""
    path = f"{omission.bucket}/{omission.key}" if omission.key else omission.bucket
    version = f" (version {omission.version_id})" if omission.version_id else ""
    return f"not restored: {path!r}{version}: {omission.reason}"


def _describe_backup(manifest: Manifest) -> str:
    try:
        taken = f"{datetime.fromtimestamp(manifest.created_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except (ValueError, OverflowError, OSError):
        taken = "an unknown time"
    return f"backup {manifest.backup_id} of {taken}"


def _describe_node(manifest: Manifest, node: RestoredNode) -> Iterator[str]:
    yield (
        f"Restored {_describe_backup(manifest)}: {manifest.bucket_count:,} buckets, "
        f"{manifest.object_count:,} objects, {format_bytes(manifest.size_bytes)}."
    )
    yield f"This is node {node.node} of the new cluster {node.cluster_id}. Start it with:"
    yield f"\n  sos serve {shlex.quote(node.data)}\n"
    if manifest.master_key_ids:
        needed = " and ".join(manifest.master_key_ids)
        yield f"The node starts only with master key {needed} in {MASTER_KEY_SETTING}."
    if node.has_root_keys_file:
        yield f"The keys are those of the backup. The root keys are in {node.data}/root-keys."
    else:
        yield "The keys are those of the backup. Without the master key, root-keys was not written."
    yield "Keys that were revoked or rotated after the backup are valid again: revoke them again."
    yield "Lifecycle rules are paused. Check them, then run `sos lifecycle resume`."
    yield "Before you add nodes with --join, choose another cluster key than the old cluster's."
    if node.lost_count:
        yield "The objects listed above still exist, but cannot be read: delete or replace them."
    yield from (f"warning: {warning}" for warning in node.warnings)


def _describe_bucket(manifest: Manifest, bucket: RestoredBucket) -> Iterator[str]:
    yield (
        f"Restored {bucket.restored_count:,} versions ({format_bytes(bucket.restored_bytes)}) of "
        f"{bucket.bucket} into {bucket.into}, from {_describe_backup(manifest)}."
    )
    if bucket.present_count:
        yield f"{bucket.present_count:,} versions were already there."
    yield from bucket.notes
    yield "Restored versions have new version ids."
    yield f"Lifecycle rules are paused. Check them, then run `sos lifecycle resume {bucket.into}`."
