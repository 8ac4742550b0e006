"""Prints the outcome of `sos restore`, as text or JSON."""

import json
from collections.abc import Iterator
from typing import IO, Any

import click
from msgspec.structs import asdict

from sos.base.errors import SosError
from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_SNAPSHOTS
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.names.snapshot_names import history_note
from sos.base.reporting.log_text import printable
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes, format_count
from sos.catalog.schema.replicas.placement import FULL_REPLICATION
from sos.cli.target.s3_port import s3_settings_beside_admin
from sos.host.shell import join_words, with_variables
from sos.shared.differences import ProtectionDifference
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.restore.bucket import RestoredBucket
from sos.tools.movers.restore.missing import RestoredBlobs
from sos.tools.movers.restore.staging import Omission
lazy from sos.tools.movers.restore.node import RestoredNode


class RestoreReport:
    """The outcome of a restore. Omissions wait in a file, because there can be millions."""

    def __init__(self, spool: IO[str], *, as_json: bool, minio_user: str | None = None) -> None:
        """``minio_user`` is MINIO_ROOT_USER, or None if the shell is not set up for MinIO mode."""
        self._minio_user = minio_user
        self._spool = spool
        self._as_json = as_json
        self.manifest: Manifest | None = None
        self.result: RestoredNode | RestoredBucket | RestoredBlobs | None = None
        self.has_damage = self.has_others = False
        self.unscrubbed: list[str] = []  # The members whose files may still be corrupt.

    @property
    def differences(self) -> tuple[ProtectionDifference, ...]:
        if self.result is None or isinstance(self.result, RestoredBlobs):
            return ()
        return self.result.protection_differences

    def add(self, omission: Omission) -> None:
        self.has_damage |= omission.is_damaged
        self.has_others |= not omission.is_damaged
        self._spool.write(f"{json.dumps(asdict(omission))}\n")

    def show(self) -> None:
        manifest = self.manifest
        result = self.result
        assert manifest is not None
        self._spool.seek(0)
        if self._as_json:
            self._show_json(manifest)
            return
        for line in self._spool:
            click.echo(_describe_omission(Omission(**json.loads(line))))
        if isinstance(result, RestoredBucket):
            click.echo("\n".join(_describe_bucket(manifest, result)))
        elif isinstance(result, RestoredBlobs):
            click.echo("\n".join(_describe_blobs(result)))
        elif result is not None:
            click.echo("\n".join(_describe_node(manifest, result, self._minio_user)))

    def _show_json(self, manifest: Manifest) -> None:
        fields: dict[str, Any] = {
            "backup": manifest.backup_id,
            "backup_index": manifest.index,
            "backup_created_ms": manifest.created_ms,
            "master_key_ids": manifest.master_key_ids,
            "is_finished": self.result is not None,
        }
        if isinstance(self.result, RestoredBlobs):  # Its blobs come from any backup.
            fields = {"is_finished": True, **asdict(self.result)}
        elif self.result is not None:
            fields |= {**asdict(self.result), "is_lifecycle_paused": True}
        if isinstance(self.result, RestoredBucket):
            fields["grant_commands"] = _grant_commands(self.result)
        fields["protection_differences"] = [difference.as_json() for difference in self.differences]
        head = json.dumps(fields, indent=2).removesuffix("\n}")
        click.echo(f'{head},\n  "omitted": [', nl=False)
        for number, line in enumerate(self._spool):
            click.echo(f"{',' if number else ''}\n    {line.rstrip()}", nl=False)
        click.echo("\n  ]\n}")


def _describe_omission(omission: Omission) -> str:
    """Quote the names, which come from clients and may contain control characters."""
    path = f"{omission.bucket}/{omission.key}" if omission.key else omission.bucket
    version = f" (version {omission.version_id})" if omission.version_id else ""
    version = history_note(omission.snapshots) or version
    effect = "; the key has gone back to an older version" if omission.has_gone_back else ""
    return f"not restored: {path!r}{version}: {omission.reason}{effect}"


def _describe_backup(manifest: Manifest) -> str:
    try:
        taken = format_time(manifest.created_ms)
    except ValueError, OverflowError, OSError:
        taken = "an unknown time"
    return f"backup {manifest.backup_id} of {taken}"


def _describe_node(manifest: Manifest, node: RestoredNode, minio_user: str | None) -> Iterator[str]:
    part = "the metadata of " if node.missing_count else ""
    yield (
        f"Restored {part}{_describe_backup(manifest)}: "
        f"{format_count(manifest.bucket_count, 'bucket')}, "
        f"{format_count(manifest.object_count, 'object')}, {format_bytes(manifest.size_bytes)}."
    )
    if node.drives:
        scheme = "two replicas" if node.erasure == "off" else f"erasure {node.erasure}"
        yield f"This is a new store on {len(node.drives)} drives, with {scheme}. Start it with:"
    else:
        yield f"This is node {node.node} of the new cluster {node.cluster_id}. Start it with:"
    if minio_user is None:
        flags = [word for path in node.blob_dirs for word in ("--blob-dir", path)]
        flags += ["--listen", node.listen] if node.listen else []
        flags += ["--s3-compat", "minio"] if manifest.is_minio_mode else []
        yield f"\n  sos serve {join_words([*(node.drives or [node.data]), *flags])}\n"
        # A backup does not record the command that served the original.
        yield "If `sos minio server` ran the original, set its MINIO_* variables and instead run:"
    yield from _describe_minio_start(node, minio_user)
    if node.drives:
        ports = "--address and --console-address"
        if minio_user is None:
            ports = f"--s3 and --admin, or in MinIO mode {ports}"
        yield f"While the original runs on this machine, also give other ports with {ports}."
    if manifest.master_key_ids:
        needed = " and ".join(manifest.master_key_ids)
        setting = MASTER_KEY_SETTING if minio_user is None else "MINIO_KMS_SECRET_KEY"
        yield f"The node starts only with master key {needed} in {setting}."
        if manifest.feature_level < LEVEL_SAFE_DEFAULTS and not manifest.is_minio_mode:
            yield (
                "MinIO mode would serve the aws:kms objects of public buckets to anonymous "
                "clients. If the original refused them, first start the store in AWS mode and run "
                "`sos cluster raise-level`."
            )
    if node.has_root_keys_file:
        yield f"The keys are those of the backup. The root keys are in {node.data}/root-keys."
    else:
        yield f"The keys are those of the backup. The running node has {node.data}/root-keys."
    yield "Keys that were revoked or rotated after the backup are valid again: revoke them again."
    yield "Users and policies are as in the backup too. Temporary credentials must be renewed."
    yield from _describe_pause(node)
    if not node.drives:
        yield "Before you add nodes with --join, choose another cluster key than the old cluster's."
        yield from _describe_replicas(node)
    if node.missing_count:
        yield (
            f"The node still lacks {format_count(node.missing_count, 'blob')} "
            f"({format_bytes(node.missing_bytes)}), whose objects cannot be read. Keep the backup. "
            "Once the nodes have joined and `replicas` is set, run `sos restore SRC --missing`."
        )
    if node.lost_count:
        yield "The objects listed above still exist, but cannot be read: delete or replace them."
        if manifest.feature_level >= LEVEL_SNAPSHOTS:
            yield (
                "For an object that is listed with snapshots, keep the key. Those snapshots may "
                "hold the only copy of other objects."
            )
    yield from (f"warning: {warning}" for warning in node.warnings)


def _describe_pause(node: RestoredNode) -> Iterator[str]:
    resume = f"sos lifecycle resume --data {join_words([node.data])}"
    if node.has_lifecycle_rules:
        yield f"Lifecycle rules are paused. Check them, then run `{resume}`."
    else:
        yield f"No bucket has lifecycle rules. New ones delete nothing until you run `{resume}`."
    yield "Until then, snapshot schedules and history windows delete nothing either."
    if node.expires_history:
        yield (
            "A history window counts back from now. To use or keep the backup's older states, "
            "lengthen it with `sos bucket history BUCKET --keep` before you resume."
        )


def _describe_minio_start(node: RestoredNode, user: str | None) -> Iterator[str]:
    settings = {"SOS_BLOB_DIR": ",".join(node.blob_dirs), "SOS_LISTEN": node.listen}
    variables = {name: value for name, value in settings.items() if value}
    command = f"sos minio server {join_words(node.drives or [node.data])}"
    yield f"\n  {with_variables(variables, command)}\n"
    if user not in (None, node.root_access_key):
        yield f"MINIO_ROOT_USER will replace the backup's root user, {node.root_access_key}."
    yield (
        "For a rehearsal, unset MINIO_NOTIFY_WEBHOOK_* and every other MINIO_NOTIFY_ variable, or "
        "the original's receivers get events."
    )


def _describe_replicas(node: RestoredNode) -> Iterator[str]:
    replicas = node.backup_replicas
    if replicas == "all":
        yield "The backup's cluster had `replicas all`, and so has this one."
    else:
        yield (
            f"The backup's cluster had `replicas {replicas}`, but this one starts with `all`. Once "
            f"it has enough nodes, run `sos cluster set replicas {replicas}`."
        )
    if (delay_s := node.backup_repair_after_s) != FULL_REPLICATION.away_s:
        yield f"To keep its repair delay too, run `sos cluster set repair-after {delay_s}s`."
    if (scheme := node.backup_erasure) != "off":
        yield (
            f"The backup's cluster had `erasure {scheme}`, but this one stores whole blobs. Once "
            f"it has enough nodes, run `sos cluster set erasure {scheme}`."
        )
        if node.backup_has_erasure_after:
            age_s = node.backup_erasure_after_s
            yield f"To encode at the same age, run `sos cluster set erasure-after {age_s}s`."


def _describe_blobs(blobs: RestoredBlobs) -> Iterator[str]:
    restored = format_count(blobs.restored_count, "blob")
    yield f"Restored {restored} ({format_bytes(blobs.restored_bytes)})."
    checked = format_count(blobs.checked_count, "blob")
    if blobs.missing_count:
        yield f"The cluster lacks {blobs.missing_count:,} of its {checked}."
    else:
        yield f"Reachable members have the cluster's {checked}."


def _grant_commands(bucket: RestoredBucket) -> list[str]:
    if not bucket.grant_commands:
        return []
    try:
        endpoint = s3_settings_beside_admin().endpoint
    except SosError, click.ClickException:  # Without the flag, the AWS CLI would ask Amazon.
        endpoint = "URL"
    aws = ("aws", "--endpoint-url", endpoint, "s3api")
    return [join_words((*aws, *words)) for words in bucket.grant_commands]


def _describe_bucket(manifest: Manifest, bucket: RestoredBucket) -> Iterator[str]:
    snapshot = "" if bucket.snapshot is None else f"the snapshot {bucket.snapshot} of "
    yield (
        f"Restored {format_count(bucket.restored_count, 'version')} "
        f"({format_bytes(bucket.restored_bytes)}) of "
        f"{snapshot}{bucket.bucket} into {bucket.into}, from {_describe_backup(manifest)}."
    )
    if bucket.present_count:
        yield f"The bucket already had {format_count(bucket.present_count, 'version')}."
    if bucket.repaired_count:
        yield f"Restored {format_count(bucket.repaired_count, 'missing blob')} of stored versions."
    if bucket.present_count:
        yield "Stored files were not read. `sos restore SRC --missing` also replaces corrupt ones."
    yield from bucket.notes
    if commands := _grant_commands(bucket):
        yield f"{bucket.bucket} grants less than in the backup, and so does {bucket.into}."
        yield "To add the backup's grants, run this with a key of the bucket's account:"
        yield from (f"  {printable(command)}" for command in commands)
    yield "Restored versions have new version ids."
    resume = f"sos lifecycle resume {bucket.into}"
    if bucket.has_lifecycle_rules:
        yield f"Lifecycle rules are paused. Check them, then run `{resume}`."
    else:  # The pause also holds for later rules, which count from the versions' original times.
        yield f"The bucket has no lifecycle rules. If you add some, run `{resume}`."
