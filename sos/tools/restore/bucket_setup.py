"""Creates the bucket of a bucket restore, with its owner, settings and quota.

A bucket that the restore did not create keeps all of these. The restore gives its own bucket the
backup's time as the creation date, by which a repeated run recognizes the bucket.
"""

from __future__ import annotations

import asyncio
from typing import Final

from sos.admin.client import request_json
from sos.admin.messages import JsonObject
from sos.base.errors import SosError, StartRefused
from sos.base.failpoints import hit
from sos.catalog.schema.encryption_default import BucketEncryption
from sos.catalog.schema.feed.changes import FeedSetting
from sos.catalog.schema.model import BOUND_POLICY_START, BucketRecord, BucketSetting, Versioning
from sos.catalog.store.row_reader import RowReader
from sos.net.address import Address
from sos.s3.access.acl import OWNER_ONLY_ACLS
from sos.s3.access.bucket_settings import BLOCKED, Ownership, pack_block
from sos.s3.protocol.dates import format_iso_ms
from sos.service.ingest.messages import BucketInfo, NewBucket, Setting
from sos.tools.restore.access import lacking_restriction, renamed_policy
from sos.tools.restore.staging import Omission, OnOmission, decoding_rows
from sos.tools.transfer.ingest_client import IngestClient

# These come first, because they decide whether a public policy or an ACL is accepted.
# The values are what their absence means. A new bucket of this cluster may be more open than that.
_GUARDS: Final = {
    BucketSetting.PUBLIC_ACCESS_BLOCK: pack_block(BLOCKED),
    BucketSetting.OWNERSHIP: Ownership.ENFORCED.value.encode(),
}
# The ACL comes last, because it is stored only if the settings that restrict it were.
_ORDER: Final = sorted(
    BucketSetting, key=lambda one: (one not in _GUARDS, one is BucketSetting.ACL)
)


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
    ) -> None:
        self._ingest = ingest
        self._source = source
        self._name = name
        self._admin = admin
        self._root_secret = root_secret
        self._backup_ms = backup_ms
        self._has_lock = bool(source.configured >> BucketSetting.OBJECT_LOCK.value & 1)
        self._existing: BucketInfo | None = None
        self._is_own = True
        self._encryption = BucketEncryption(has_bucket_key=False, blocks_customer_keys=False)
        self._feed = FeedSetting()
        self.notes: list[str] = []

    async def check(self) -> None:
        """Look at the cluster without changing it. Raises: StartRefused, SosError."""
        self._existing = existing = (await self._ingest.find_bucket(self._name)).bucket
        if existing is None:
            return
        self._is_own = await self._has_backup_time()
        is_versioned = self._source.versioning is not Versioning.NEVER
        for feature, is_lacking in (
            ("versioning", is_versioned and existing.versioning is Versioning.NEVER),
            ("object lock", self._has_lock and not existing.has_lock),
        ):
            if is_lacking and not self._is_own:
                raise StartRefused(
                    f"the bucket {self._name} exists without {feature}, which {self._source.name} "
                    f"has in the backup: enable {feature} first, or give a new name to --into"
                )

    async def prepare(self, rows: RowReader, on_omission: OnOmission) -> None:
        """Create the bucket, pause its lifecycle rules, and then give it its settings."""
        with decoding_rows():
            if stored := rows.setting(self._source.bucket_id, BucketSetting.ENCRYPTION):
                self._encryption = BucketEncryption.unpack(stored)
            self._feed = FeedSetting.unpack(
                rows.setting(self._source.bucket_id, BucketSetting.CHANGES)
            )
        # The settings precede the first version, so a bucket with versions already has them.
        is_unfinished = self._is_own and (self._existing is None or self._existing.is_empty)
        if is_unfinished:
            await self._create()
            hit("restore.bucket.created")
        await self._request("POST", "/lifecycle/pause", {"bucket": self._name, "reason": "restore"})
        if is_unfinished:
            hit("restore.bucket.before_settings")
            await self._put_settings(rows, on_omission)
        if not self._is_own:
            self.notes.append(f"{self._name} existed, and keeps its owner, settings and quota.")
        if self._name != self._source.name:
            self.notes.append(
                "Policies of users, groups, roles and keys were not changed: a Deny that names "
                f"{self._source.name} does not protect {self._name}."
            )
        if self._source.keeps_history:
            self.notes.append(
                f"{self._name} gets no snapshots, schedule or history window from the backup. "
                "--snapshot NAME restores the objects of one snapshot."
            )
        if count := self._source.upload_count:
            self.notes.append(f"Unfinished multipart uploads ({count:,}) were not restored.")

    async def finish(self) -> None:
        """Block SSE-C, enable the change feed and set the quota.

        The backup may hold older objects that the block or the quota refuses.
        """
        if self._is_own and self._encryption.blocks_customer_keys:
            document = self._encryption.pack()
            setting = Setting(setting=BucketSetting.ENCRYPTION, document=document, is_stored=True)
            outcome = await self._ingest.put_setting(self._name, setting, replaces=True)
            if not outcome.is_ok:
                self.notes.append(f"{self._name} does not block SSE-C: {outcome.reason}")
        if self._is_own and self._feed.keep_s:
            await self._enable_feed()
        quota = self._source.quota
        if quota is None or not self._is_own:
            return
        if (await self._describe())["quota"] == {"bytes": None, "objects": None}:
            limits = {"bytes": quota.size_bytes, "objects": quota.object_count}
            await self._request("POST", "/buckets/quota", {"name": self._name, **limits})
            self.notes.append(f"{self._name} has the quota that {self._source.name} had.")

    async def _enable_feed(self) -> None:
        changes = (await self._describe()).get("changes")
        if changes is None:
            self.notes.append(f"{self._name} has no change feed: this cluster's release has none.")
        elif not changes["is_enabled"]:
            body = {"name": self._name, "keep_s": self._feed.keep_s}
            await self._request("POST", "/buckets/changes/enable", body)
            self.notes.append(f"{self._name} has a new change feed, without the old events.")

    async def _create(self) -> None:
        owner: str = self._source.owner
        account = await self._account_name(owner) if owner else "root"
        if account is None:
            owner = ""
            self.notes.append(
                f"The account {self._source.owner} does not exist in this cluster, so "
                f"{self._name} belongs to the root account."
            )
        else:
            self.notes.append(f"{self._name} belongs to the account {account}, as in the backup.")
        outcome = await self._ingest.create_bucket(
            NewBucket(
                name=self._name,
                account=owner if self._existing is None else self._existing.owner,
                versioning=self._source.versioning,
                has_lock=self._has_lock,
                created_ms=self._backup_ms,
            )
        )
        if not outcome.is_ok:
            raise SosError(f"the bucket {self._name} cannot be created: {outcome.reason}")
        if not await self._has_backup_time():
            raise SosError(f"a client has just created the bucket {self._name}: run this again")

    async def _account_name(self, canonical_id: str) -> str | None:
        after = ""
        while rows := (await self._request("GET", "/accounts", {"after": after}))["accounts"]:
            for row in rows:
                if row["canonical_id"] == canonical_id:
                    return str(row["name"])
            after = rows[-1]["number"]
        return None

    async def _put_settings(self, rows: RowReader, on_omission: OnOmission) -> None:
        source = self._source
        for setting in _ORDER:
            with decoding_rows():
                document = rows.setting(source.bucket_id, setting)
                if document and setting is BucketSetting.POLICY and source.name != self._name:
                    document = renamed_policy(document, self._name)
                    self.notes.append(
                        f"The policy now names {self._name}. Access keys that are limited to "
                        f"{source.name} were not changed."
                    )
            if document is None and (document := _GUARDS.get(setting)) is None:
                continue
            if setting is BucketSetting.POLICY and document.startswith(BOUND_POLICY_START):
                self.notes.append(
                    "The policy names users or roles of the backup. It neither allows nor denies "
                    "anything to others of the same name."
                )
            if setting is BucketSetting.CHANGES:  # ``finish`` enables the feed.
                continue
            if setting is BucketSetting.NOTIFICATION:  # Each restored version would be an event.
                self.notes.append("The notification configuration was not restored: set it again.")
                continue
            if setting is BucketSetting.ENCRYPTION:  # ``finish`` adds the block.
                document = self._encryption._replace(blocks_customer_keys=False).pack()
            if (
                setting is BucketSetting.ACL
                and document.decode() not in OWNER_ONLY_ACLS
                and (lacking := await lacking_restriction(self._ingest, rows, source, self._name))
            ):
                reason = f"the bucket's ACL was left private, because {lacking}"
                on_omission(Omission(bucket=source.name, reason=reason))
                continue
            stored = Setting(setting=setting, document=document, is_stored=True)
            outcome = await self._ingest.put_setting(self._name, stored, replaces=True)
            if not outcome.is_ok:
                reason = f"the setting {setting.name.lower()} was refused: {outcome.reason}"
                on_omission(Omission(bucket=source.name, reason=reason))

    async def _has_backup_time(self) -> bool:
        with decoding_rows():
            created = format_iso_ms(self._backup_ms)
        return bool((await self._describe())["created"] == created)

    async def _describe(self) -> JsonObject:
        return await self._request("GET", "/buckets/info", {"name": self._name})

    async def _request(self, method: str, path: str, body: JsonObject) -> JsonObject:
        return await asyncio.to_thread(
            request_json, self._admin, method, path, body=body, root_secret_key=self._root_secret
        )
