"""Creates the bucket of a bucket restore, with its owner, settings and quota.

A bucket that the restore did not create keeps all of these. The restore gives its own bucket the
backup's time as the creation date, by which a repeated run recognizes the bucket.
"""

import asyncio
from collections.abc import Iterator
from copy import replace
from typing import Any, Final, assert_never

from sos.admin.client import perform
from sos.admin.messages import JsonObject
from sos.admin.operations.backups import PAUSE_LIFECYCLE, Pause
from sos.admin.operations.buckets import (
    DESCRIBE_BUCKET,
    ENABLE_FEED,
    SET_QUOTA,
    ExistingBucket,
    NewFeed,
    NewQuota,
)
from sos.admin.operations.declaration import Operation, Page
from sos.admin.operations.keys import LIST_ACCOUNTS
from sos.base.errors import SosError, StartRefused
from sos.base.failpoints import hit
from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.buckets.bucket_aspects import RESTORED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.feed.changes import FeedSetting
from sos.catalog.schema.model import BucketRecord, BucketSetting, ObjectRecord, Versioning
from sos.net.address import Address
from sos.s3.access.kms import label_in
from sos.s3.protection.kms import KMS_READERS_WITHHELD, without_kms_readers
from sos.service.ingest.messages import BucketInfo, NewBucket, Setting
from sos.shared.dates import format_iso_ms
from sos.shared.differences import ProtectionDifference, in_bucket
from sos.tools.movers.restore.staging import Omission, OnOmission, decoding_rows
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.protection_writer import ProtectionWriter
from sos.tools.transfer.settings_order import LateStep, SettingsOrder

_ORDER: Final = SettingsOrder.for_restore()


class BucketSetup:
    """Prepares the bucket ``name``. ``notes`` describes each decision for the operator."""

    def __init__(
        self,
        ingest: IngestClient,
        source: BucketRecord,
        name: str,
        *,
        admin: Address,
        root_secret: str,
        backup_ms: int,
        allows_namesakes: bool,
    ) -> None:
        self._ingest = ingest
        self._source = source
        self._name = name
        self._admin = admin
        self._root_secret = root_secret
        self._backup_ms = backup_ms
        self._allows_namesakes = allows_namesakes
        self._existing: BucketInfo | None = None
        self.is_own = True
        self.root_id = ""  # The canonical id of the cluster's root account.
        self.owner = ""  # The canonical id of the bucket's owner, or "" for the root account.
        self.notes: list[str] = []
        self.differences: list[ProtectionDifference] = []

    async def check(self) -> None:
        """Look at the cluster without changing it. Raises: StartRefused, SosError."""
        found = await self._ingest.find_bucket(self._name)
        self.root_id = found.root_id
        self._existing = existing = found.bucket
        if existing is None:
            return
        self.is_own = await self._was_created(self._backup_ms)
        is_versioned = self._source.versioning is not Versioning.NEVER
        for feature, is_lacking in (
            ("versioning", is_versioned and existing.versioning is Versioning.NEVER),
            ("object lock", has_lock(self._source) and not existing.has_lock),
        ):
            if is_lacking and not self.is_own:
                raise StartRefused(
                    f"the bucket {self._name} exists without {feature}, which {self._source.name} "
                    f"has in the backup: enable {feature} first, or give a new name to --into"
                )

    @property
    def writes_settings(self) -> bool:
        """The settings precede the first version, so a bucket with versions already has them."""
        return self.is_own and (self._existing is None or self._existing.is_empty)

    async def choose_owner(self, original: BucketProtection) -> None:
        """Set ``owner``, without changing the cluster."""
        self.owner = self._existing.owner if self._existing else await self._owner(original)

    async def present_original(self, backed_up: BucketProtection) -> BucketProtection | None:
        """Describe the original as it is now, if this cluster still has it.

        A bucket that took the original's name counts too, unless it is the restore's target.
        """
        if self.root_id != backed_up.root_id:
            return None
        if (await self._ingest.find_bucket(backed_up.bucket)).bucket is None:
            return None
        if self._name == backed_up.bucket and not await self._was_created(self._source.created_ms):
            return None
        return await self._ingest.protection(backed_up.bucket)

    async def withhold_kms_readers(
        self, original: BucketProtection, kms_key: KmsKey, versions: Iterator[ObjectRecord]
    ) -> BucketProtection:
        """Return the protection under which no ``aws:kms`` version opens to anonymous clients.

        Raises: StartRefused if one would open, because the bucket keeps its own settings.
        """
        planned = original
        if not self.writes_settings:
            existing = await self._ingest.protection(self._name)
            planned = replace(existing, is_minio_mode=original.is_minio_mode)
        closed = without_kms_readers(planned, kms_key)
        if closed == planned or not any(label_in(record.encryption) for record in versions):
            return original
        if not self.writes_settings:
            raise StartRefused(
                f"in MinIO mode, anonymous clients could read the aws:kms objects in {self._name}, "
                "so nothing was restored. Block its public access, choose another --into, or "
                "accept this with --allow-denied-readers"
            )
        self.differences += in_bucket(self._name, [KMS_READERS_WITHHELD])
        return closed

    async def prepare(self, original: BucketProtection, on_omission: OnOmission) -> None:
        """Create the bucket, pause its lifecycle rules, and then give it its settings."""
        if self.writes_settings:
            await self._create(original)
            hit("restore.bucket.created")
        await self._request(PAUSE_LIFECYCLE, Pause(bucket=self._name, reason="restore"))
        if self.writes_settings:
            hit("restore.bucket.before_settings")
            await self._put_settings(original, on_omission)
        elif self._allows_namesakes:
            self.notes.append(
                f"--allow-namesakes did not change the settings that {self._name} already had: "
                f"`sos bucket allow-namesakes {self._name}` does."
            )
        if not self.is_own:
            self.notes.append(f"{self._name} existed, and keeps its owner, settings and quota.")
        if self._source.keeps_history:
            self.notes.append(
                f"{self._name} gets no snapshots, schedule or history window from the backup. "
                "--snapshot NAME restores the objects of one snapshot."
            )

    async def finish(self, original: BucketProtection) -> None:
        """Write the settings that follow the objects, if the restore created the bucket."""
        if not self.is_own:
            return
        for step in _ORDER.after_objects(original):
            match step:
                case LateStep.BLOCK_CUSTOMER_KEYS:
                    await self._block_customer_keys(original)
                case LateStep.ENABLE_FEED:
                    await self._enable_feed(original)
                case LateStep.SET_QUOTA:
                    await self._set_quota(original)
                case LateStep.DROP_LEADING_SLASH | LateStep.STORE_EVENT_RULES:
                    raise AssertionError(f"a restore has no step {step.name}")
                case _:
                    assert_never(step)

    async def _block_customer_keys(self, original: BucketProtection) -> None:
        document = original.documents[BucketSetting.ENCRYPTION]
        stored = Setting(setting=BucketSetting.ENCRYPTION, document=document, is_stored=True)
        outcome = await ProtectionWriter(self._ingest, original, self._name).put(stored)
        if not outcome.is_ok:
            self.notes.append(f"{self._name} does not block SSE-C: {outcome.reason}")

    async def _set_quota(self, original: BucketProtection) -> None:
        """Set the original's quota, unless the bucket already has a quota."""
        quota = original.quota
        assert quota is not None
        if (await self._describe())["quota"] == {"bytes": None, "objects": None}:
            limits = NewQuota(self._name, bytes=quota.size_bytes, objects=quota.object_count)
            await self._request(SET_QUOTA, limits)
            self.notes.append(f"{self._name} has the quota that {original.bucket} had.")

    async def _enable_feed(self, original: BucketProtection) -> None:
        if not (await self._describe())["changes"]["is_enabled"]:
            feed = FeedSetting.unpack(original.documents[BucketSetting.CHANGES])
            body = NewFeed(self._name, feed.keep_s)
            await self._request(ENABLE_FEED, body)
            self.notes.append(f"{self._name} has a new change feed, without the old events.")

    async def _create(self, original: BucketProtection) -> None:
        outcome = await self._ingest.create_bucket(
            NewBucket(
                name=self._name,
                account=self.owner,
                versioning=original.versioning,
                has_lock=BucketSetting.OBJECT_LOCK in original.documents,
                created_ms=self._backup_ms,
            )
        )
        if not outcome.is_ok:
            raise SosError(f"the bucket {self._name} cannot be created: {outcome.reason}")
        if not await self._was_created(self._backup_ms):
            raise SosError(f"a client has just created the bucket {self._name}: run this again")

    async def _owner(self, original: BucketProtection) -> str:
        """Return the canonical id of the new bucket's owner, or "" for the root account."""
        name = original.owner_name
        owner = await self._find_account(original) if self._source.owner else ""
        if owner is None:
            self.notes.append(
                f"The backup's account {name} does not exist in this cluster, so {self._name} "
                "belongs to the root account. An account of that name needs --allow-namesakes."
            )
        else:
            self.notes.append(f"{self._name} belongs to the account {name}, as in the backup.")
        return owner or ""

    async def _find_account(self, original: BucketProtection) -> str | None:
        after = ""
        while rows := (await self._request(LIST_ACCOUNTS, Page(after)))["accounts"]:
            for row in rows:
                is_namesake = self._allows_namesakes and row["name"] == original.owner_name
                if is_namesake or row["canonical_id"] == original.owner_id:
                    return str(row["canonical_id"])
            after = rows[-1]["number"]
        return None

    async def _put_settings(self, original: BucketProtection, on_omission: OnOmission) -> None:
        carried = await self._ingest.carry(
            original, self._name, allows_namesakes=self._allows_namesakes
        )
        with decoding_rows():
            steps = _first_settings(original, carried)
        writer = ProtectionWriter(self._ingest, original, self._name)
        for setting, document in steps:
            outcome = await writer.put(Setting(setting=setting, document=document, is_stored=True))
            # A cluster's default that cannot be carried is only a difference.
            if not outcome.is_ok and not _is_inherited(original, setting):
                reason = f"the setting {setting.name.lower()} was refused: {outcome.reason}"
                on_omission(Omission(bucket=original.bucket, reason=reason))
        for setting in original.documents:
            if setting not in RESTORED_SETTINGS:
                self.notes.append(f"The {SETTINGS[setting].title} was not restored: set it again.")

    async def _was_created(self, time_ms: int) -> bool:
        with decoding_rows():
            created = format_iso_ms(time_ms)
        return bool((await self._describe())["created"] == created)

    async def _describe(self) -> JsonObject:
        return await self._request(DESCRIBE_BUCKET, ExistingBucket(self._name))

    async def _request[Body](self, operation: Operation[Body, Any], body: Body) -> JsonObject:
        answer = await asyncio.to_thread(perform, self._admin, self._root_secret, operation, body)
        return answer.document


def _is_inherited(original: BucketProtection, setting: BucketSetting) -> bool:
    """Whether the setting is the encryption, and the original has none of its own."""
    return setting is BucketSetting.ENCRYPTION and setting.value not in dict(original.settings)


def _first_settings(
    original: BucketProtection, carried: BucketProtection
) -> list[tuple[BucketSetting, bytes]]:
    """Return the documents to store before the first version, in order."""
    steps: list[tuple[BucketSetting, bytes]] = []
    for setting in _ORDER.before_objects():
        # An absent setting is stored too, because a new bucket of this cluster may be more open.
        document = carried.documents.get(setting, SETTINGS[setting].default)
        is_in_effect = carried.has_cluster_encryption and _is_inherited(original, setting)
        if document is not None and not is_in_effect:
            steps.append((setting, _ORDER.early_document(setting, document)))
    return steps
