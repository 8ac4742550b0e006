"""Describes how a restored cluster differs from the cluster in its backup."""

import shlex
from collections.abc import Iterator, Mapping, Set

from sos.catalog.rules.history.schedules import expires_history
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.rules.security.stored_policies import identity_policies
from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.feed.notifications import unpack_notifications, webhooks_of
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, WHOLE_CLUSTER
from sos.catalog.store.listing.changes import list_deliveries
from sos.catalog.store.reading.row_reader import RowReader
from sos.config.restored_settings import restrictions_in
from sos.s3.protection.comparison import compare
from sos.s3.protection.description import describe
from sos.s3.protection.mistyped_denies import mistyped_denies
from sos.shared.differences import (
    AspectDifference,
    Consequence,
    ProtectionDifference,
    in_bucket,
)
from sos.shared.mirrors import ALL_BUCKETS


class ClusterChanges:
    """Reads the copied rows before the restore changes them. ``dropped`` has table prefixes."""

    def __init__(self, rows: RowReader, dropped: Set[bytes]) -> None:
        self._dropped = [table.life for table in ALL_TABLES if table.prefix in dropped]
        self._before = {bucket.name: describe(rows, bucket) for bucket in rows.buckets()}
        self._was_paused = rows.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER) is not None
        self._mirrors = mirrors(rows)
        # These include the webhooks whose events have outlived their rule or their bucket.
        self._webhooks_in_use = {
            delivery.webhook
            for row in list_deliveries(rows, limit=None)
            for delivery in row.deliveries
        }

    def differences(self, rows: RowReader) -> list[ProtectionDifference]:
        """Compare the completed catalog with the backup."""
        found: list[ProtectionDifference] = []
        changes = [*self._of_cluster(), *in_bucket("", _mistakes_of_identities(rows))]
        for bucket in rows.buckets():
            found += compare(self._before[bucket.name], describe(rows, bucket))
            changes += in_bucket(bucket.name, self._of_bucket(rows, bucket))
        return found + changes

    def warnings(self) -> list[str]:
        """Return the commands that start the webhooks and the mirrors again."""
        found = [
            f"the webhook {name} was not restored, so its events wait: "
            f"`sos webhook create {name} URL` resumes delivery"
            for name in sorted(self._webhooks_in_use)
        ]
        paused = "all mirrors are paused: continue with `sos mirror resume` or `sos mirror promote`"
        return [*found, paused] if self._mirrors else found

    def _of_cluster(self) -> Iterator[ProtectionDifference]:
        for life in self._dropped:
            if life.aspect:
                yield from in_bucket("", [(life.aspect, life.if_missing, life.restore.reason)])
        for mirror in self._mirrors:
            name = "" if mirror.bucket == ALL_BUCKETS else mirror.bucket
            if name and mirror.base is None:
                text = "The first copy was unfinished, so the source's objects are missing."
                yield from in_bucket(name, [("mirroring", Consequence.MORE_DELETABLE, text)])
            if not mirror.is_paused:
                text = "Paused until `sos mirror resume`."
                yield from in_bucket(name, [("mirroring", Consequence.OTHER, text)])

    def _of_bucket(self, rows: RowReader, bucket: BucketRecord) -> Iterator[AspectDifference]:
        if names := ", ".join(self._webhooks(bucket.name)):
            text = f"Events wait until `sos webhook create` adds {names} again."
            yield "notification", Consequence.OTHER, text
        if not self._was_paused and expires_history(rows, bucket):
            text = "Old states and scheduled snapshots are kept until `sos lifecycle resume`."
            yield "history", Consequence.STRICTER, text

    def _webhooks(self, bucket: str) -> list[str]:
        stored = self._before[bucket].documents.get(BucketSetting.NOTIFICATION, b"")
        return webhooks_of(unpack_notifications(stored))


def lacking_minio_settings(settings: Mapping[str, str]) -> Iterator[AspectDifference]:
    """Yield the variables for the part of ``Manifest.minio_settings`` that a restore lacks."""
    restored = restrictions_in(settings)
    variables = {
        name: f"MINIO_{name}={shlex.quote(text)}" if text else f"MINIO_{name}"
        for name, text in sorted(settings.items())
        if name not in restored
    }
    if variables:
        text = (
            "The original took settings from MinIO's stored configuration, which a backup lacks. "
            f"Start this store with these variables: {', '.join(variables.values())}."
        )
        yield "minio_settings", Consequence.OTHER, text


def _mistakes_of_identities(rows: RowReader) -> Iterator[AspectDifference]:
    """Yield the mistyped Denies of identities. Each bucket's comparison covers its own policy."""
    for policy in identity_policies(rows, "Deny"):
        for text in mistyped_denies(policy):
            yield "identities", Consequence.OTHER, f"As in the backup, {text}"
