"""Imports one bucket: lists both sides, stores the settings, copies, deletes and compares."""

import asyncio
from contextlib import closing
from copy import replace
from typing import Final, Protocol, assert_never

from msgspec import Struct

from sos.admin.operations.backups import PAUSE_LIFECYCLE, RESUME_LIFECYCLE, Pause, Resumption
from sos.admin.operations.buckets import DESCRIBE_BUCKET, SET_QUOTA, ExistingBucket, NewQuota
from sos.admin.operations.declaration import NoArguments, Operation
from sos.admin.operations.webhooks import LIST_WEBHOOKS
from sos.base import failpoints
from sos.base.errors import SosError
from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.s3.protection.comparison import compare
from sos.service.ingest.messages import BucketInfo, NewBucket, Outcome, Setting
from sos.shared.differences import Consequence
from sos.shared.leading_slash import DROP
from sos.tools.movers.importer.configuration.kms import KmsMapping
from sos.tools.movers.importer.configuration.protection import (
    SourceProtection,
    describe_protection,
    uses_tags,
    with_minio_block,
)
from sos.tools.movers.importer.configuration.public_grants import (
    find_refused_kms_objects,
    withhold_kms_readers,
    withhold_unserved,
)
from sos.tools.movers.importer.configuration.settings import SourceSettings, report_event_rules
from sos.tools.movers.importer.configuration.settings_import import store_settings
from sos.tools.movers.importer.minio.minio_events import carried_rules
from sos.tools.movers.importer.objects.comparison import Comparison
from sos.tools.movers.importer.objects.copier import VersionImport
from sos.tools.movers.importer.objects.deletions import apply_deletions, count_deletions
from sos.tools.movers.importer.objects.inventory import Inventory, State
from sos.tools.movers.importer.objects.scan import Scan
from sos.tools.movers.importer.objects.version_map import VersionMap
from sos.tools.movers.importer.options import OBJECT_ACLS, Options
from sos.tools.movers.importer.report import SETTING_REMEDY, BucketReport, Kind, Report
from sos.tools.movers.importer.review import Review
from sos.tools.movers.importer.sources.s3_bucket import S3Bucket
from sos.tools.movers.importer.sources.source import SourceBucket, SourceStore
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.protection_writer import ProtectionWriter
from sos.tools.transfer.settings_order import LateStep, SettingsOrder


class AdminRequest(Protocol):
    """Performs an admin operation with a signed request."""

    async def __call__[Body, Reply](
        self, operation: Operation[Body, Reply], body: Body
    ) -> Reply: ...


_STEPS_PER_YIELD: Final = 1000
_OBSTACLES: Final = {
    State.CONFLICT: (Kind.CONFLICT, "a client or a lifecycle rule has written this key in SOS"),
    State.TOO_OLD: (
        Kind.ORDER,
        "SOS lacks this version but has a newer one: to copy it, save any version that only SOS"
        " has, delete the key's versions in SOS and import again",
    ),
}


class Job(Struct, frozen=True, kw_only=True):
    """What the imports of all buckets share. ``owner`` is a canonical id, or "" for root."""

    source: SourceStore
    ingest: IngestClient
    admin: AdminRequest
    meter: Meter
    options: Options
    owner: str
    version_map: VersionMap | None
    kms_key: KmsKey  # The cluster's key.


class BucketImport:
    """One run for one bucket. The cluster holds all state that a later run needs."""

    def __init__(self, job: Job, name: str, created_ms: int | None, report: BucketReport) -> None:
        self._job = job
        self._name = name
        self._created_ms = created_ms
        self._report = report
        self.is_held_back = False  # The bucket in SOS is more open, so the run has not changed it.

    async def run(self) -> None:
        """Raises: SosError or sqlite3.Error if the import of the bucket cannot continue."""
        job = self._job
        options = self._job.options
        if options.verify:
            await self._verify()
            return
        before = (await job.ingest.find_bucket(self._name)).bucket
        if before is not None and options.account is not None and before.owner != job.owner:
            raise SosError(f"the bucket exists in SOS, and {options.account} does not own it")
        source, protection = await self._open_source(self._report)
        event_rules = await self._event_rules(source.settings)
        order = SettingsOrder.for_import(
            adds_leading_slash=options.drops_leading_slash, has_event_rules=bool(event_rules)
        )
        with closing(Inventory()) as inventory:
            scan = await self._list(source, inventory, has_target=before is not None)
            if isinstance(source, S3Bucket) and not options.allow_more_open:
                present = await job.ingest.protection(self._name) if before else None
                original = protection.description
                description = await withhold_kms_readers(
                    source, original, present, inventory, job.kms_key, options, self._report
                )
                protection = replace(protection, description=description)
            if isinstance(source, S3Bucket) and before:
                await find_refused_kms_objects(
                    source, protection.description, inventory, job.kms_key, options
                )
            review = self._review(source, protection, inventory)
            if before and (obstacle := await review.find_obstacle(before)):
                verb = "would be" if options.dry_run else "was"
                self._report.problem(Kind.BUCKET, f"nothing {verb} copied, because {obstacle}")
                self.is_held_back = True
                return
            compares_tags = await self._compares_tags(protection.description, exists=bool(before))
            revises = compares_tags or source.settings.has_lock
            count, size_bytes = await self._plan(inventory, revises=revises)
            if options.dry_run:
                await review.predict(before, job.owner)
            else:
                await self._prepare(order, review, before, scan)
            copier = VersionImport(
                source,
                job.ingest,
                inventory,
                self._report,
                job.meter,
                parallel=options.parallel,
                compares_tags=compares_tags,
                dry_run=options.dry_run,
                skips_unreadable=options.skip_unreadable,
            )
            job.meter.begin(
                f"copying {self._name}", total_bytes=size_bytes, total_count=count, unit="versions"
            )
            await copier.run()
            await self._delete(source, scan)
            if options.dry_run:
                return
            # Lifecycle rules are still paused, so they cannot remove what is compared.
            is_confirmed = await self._compare(source, protection, scan)
            # A run that stops during the comparison is repeated, and may then have more to copy.
            # A quota from this run could refuse that copy, because no later run changes it.
            await self._finish_settings(order, protection.description, event_rules, inventory)
        has_rules = BucketSetting.LIFECYCLE in source.settings.documents
        if has_rules and not (copier.is_complete and scan.is_complete and is_confirmed):
            self._report.note(
                "its lifecycle rules stay paused until an import completes, or until"
                f" `sos lifecycle resume {self._name}`"
            )
        else:
            failpoints.hit("import.before_resume")
            await self._job.admin(RESUME_LIFECYCLE, Resumption(self._name, "import"))
        await self._compare_protection(source, protection.description)

    async def _verify(self) -> None:
        # A verification stores no setting, so it keeps only the differences from this report, and
        # drops the problems that storing the settings would have.
        with closing(Report()) as settings:
            source, protection = await self._open_source(BucketReport(settings, self._name))
        for difference in settings.differences:
            self._report.differs(difference.aspect, difference.consequence, difference.message)
        await self._compare(source, protection, None)
        if (await self._job.ingest.find_bucket(self._name)).bucket is not None:
            await self._compare_protection(source, protection.description)

    async def _open_source(self, report: BucketReport) -> tuple[SourceBucket, SourceProtection]:
        store = self._job.source
        keeps_encryption = not self._job.options.decrypt
        self._job.meter.begin(f"reading the settings of {self._name}")
        settings, described = await store.configuration(self._name, report)
        if not self._job.options.event_rules:
            report_event_rules(settings, report)
        source = store.bucket(self._name, settings, self._report, keeps_encryption=keeps_encryption)
        source.kms = KmsMapping(self._job.kms_key, self._report)
        options = self._job.options
        adding_command = options.command_for(self._name, ["policy"], allows_more_open=True)
        protection = describe_protection(
            self._name,
            settings,
            described,
            report,
            minio_policies=options.minio_policies,
            adding_command="" if options.allow_more_open else adding_command,
        )
        if isinstance(source, S3Bucket) and not options.allow_more_open:
            description = await withhold_unserved(source, protection.description, options, report)
            protection = replace(protection, description=description)
        return source, protection

    async def _compares_tags(self, original: BucketProtection, *, exists: bool) -> bool:
        """Whether the run compares the tags of the versions that were copied before."""
        job = self._job
        if not exists:
            return False
        return (
            job.options.recheck
            or job.options.deep
            or uses_tags(original)
            or uses_tags(await job.ingest.protection(self._name))
            or await job.ingest.has_tag_conditions()
        )

    def _review(
        self, source: SourceBucket, protection: SourceProtection, inventory: Inventory
    ) -> Review:
        job = self._job
        return Review(source, protection, inventory, job.ingest, job.options, self._report)

    async def _finish_settings(
        self,
        order: SettingsOrder,
        original: BucketProtection,
        event_rules: tuple[NotificationRule, ...],
        inventory: Inventory,
    ) -> None:
        """Write the settings that follow the objects."""
        for step in order.after_objects(original):
            match step:
                case LateStep.DROP_LEADING_SLASH:
                    await self._drop_leading_slash()
                case LateStep.SET_QUOTA:
                    # The source's quota does not allow for objects that clients wrote to SOS.
                    if not inventory.has_client_objects:
                        await self._set_quota(original)
                case LateStep.STORE_EVENT_RULES:
                    await self._store_event_rules(event_rules)
                case LateStep.BLOCK_CUSTOMER_KEYS | LateStep.ENABLE_FEED:
                    raise AssertionError(f"an import has no step {step.name}")
                case _:
                    assert_never(step)

    async def _event_rules(self, settings: SourceSettings) -> tuple[NotificationRule, ...]:
        """Return the rules to store after the copy, which must cause no events."""
        if not self._job.options.event_rules or settings.event_rules is None:
            return ()
        webhooks = (await self._job.admin(LIST_WEBHOOKS, NoArguments())).webhooks
        names = [row.name for row in webhooks]
        return carried_rules(settings.event_rules, names, self._job.options.level, self._report)

    async def _store_event_rules(self, rules: tuple[NotificationRule, ...]) -> None:
        outcome = await self._put_event_rules(rules)
        if not outcome.is_ok:
            message = f"its event rules were not stored ({outcome.reason}): {SETTING_REMEDY}"
            self._report.problem(Kind.SETTING, message)

    async def _put_event_rules(self, rules: tuple[NotificationRule, ...]) -> Outcome:
        document = pack_notifications(rules)
        setting = Setting(setting=BucketSetting.NOTIFICATION, document=document, is_stored=True)
        return await self._job.ingest.put_setting(self._name, setting, replaces=True)

    async def _drop_leading_slash(self) -> None:
        setting = Setting(setting=BucketSetting.LEADING_SLASH, document=DROP, is_stored=True)
        outcome = await self._job.ingest.put_setting(self._name, setting)
        if not outcome.is_ok:
            self._report.note(
                f"unlike in MinIO, /a and a are different keys, because {outcome.reason}; then run"
                f" `sos bucket drop-leading-slash enable {self._name}`"
            )

    async def _set_quota(self, original: BucketProtection) -> None:
        """Set the original's quota, unless the bucket already has a quota."""
        quota = original.quota
        assert quota is not None
        info = await self._job.admin(DESCRIBE_BUCKET, ExistingBucket(self._name))
        if info.quota.bytes is None and info.quota.objects is None:
            body = NewQuota(self._name, quota.size_bytes, objects=quota.object_count)
            await self._job.admin(SET_QUOTA, body)

    async def _compare_protection(self, source: SourceBucket, original: BucketProtection) -> None:
        copy = await self._job.ingest.protection(self._name)
        differs = self._report.differs
        source.kms.report_settings(copy)
        if self._job.options.drops_leading_slash or source.settings.is_minio:
            original = replace(original, unknown=(*original.unknown, "leading_slash"))
        for difference in compare(with_minio_block(original, copy, source.settings), copy):
            differs(difference.aspect, difference.consequence, difference.message)
        is_running = BucketSetting.LIFECYCLE in copy.documents and not copy.is_lifecycle_paused
        if is_running and source.settings.is_sos and "lifecycle_pause" in original.unknown:
            message = "The source does not show whether it has paused the rules, which run here."
            differs("lifecycle_pause", Consequence.MORE_DELETABLE, message)
        encrypts = BucketSetting.ENCRYPTION in copy.documents
        if encrypts and source.has_clear_objects:
            differs("object_encryption", Consequence.STRICTER, "Clear objects were encrypted.")
        elif not encrypts and source.has_decrypted_objects:
            differs("object_encryption", Consequence.MORE_OPEN, "Objects were decrypted.")

    async def _list(
        self,
        source: SourceBucket,
        inventory: Inventory,
        *,
        has_target: bool,
        earlier: Scan | None = None,
    ) -> Scan:
        """Fill both sides of an inventory."""
        job = self._job
        parallel = self._job.options.parallel
        job.meter.begin(f"listing {self._name}{' again' if earlier else ''}", unit="entries")
        scan = Scan(source, inventory, self._report, job.meter, parallel=parallel, earlier=earlier)
        await scan.run()
        if has_target:
            with_acls = earlier is None and await job.ingest.lists_acls(self._name)
            async for listed in job.ingest.list_versions(self._name, with_acls=with_acls):
                inventory.add_target(listed)
                job.meter.advance(count=1)
        return scan

    async def _compare(
        self, source: SourceBucket, protection: SourceProtection, earlier: Scan | None
    ) -> bool:
        """List and compare both sides. Return False if that adds a problem to the report."""
        job = self._job
        options = self._job.options
        target = (await job.ingest.find_bucket(self._name)).bucket
        has_target = target is not None
        if not has_target:
            self._report.problem(Kind.MISSING, "SOS lacks the bucket")
        comparison = Comparison(
            source,
            job.ingest,
            self._report,
            job.meter,
            imported=None if earlier is None else earlier.inventory,
            compares_bytes=options.deep,
            compares_tags=options.verify
            and await self._compares_tags(protection.description, exists=has_target),
        )
        with closing(Inventory()) as inventory:
            scan = await self._list(source, inventory, has_target=has_target, earlier=earlier)
            review = self._review(source, protection, inventory)
            if options.verify and target and (cause := await review.find_obstacle(target)):
                self._report.note(f"an import would copy nothing, because {cause}")
            pairs = inventory.pairs()
            await comparison.run(scan, pairs, options.parallel)
            if job.version_map is not None:
                await job.version_map.add(self._name, pairs)
        return has_target and scan.is_complete and not comparison.has_new_problems

    async def _plan(self, inventory: Inventory, *, revises: bool) -> tuple[int, int]:
        """Mark the keys that need work, and return the number of versions and bytes to do."""
        options = self._job.options
        counts = self._report.counts
        count = size_bytes = steps = 0
        for key in inventory.source_keys():
            count_before = count
            for version, state, listed in inventory.history(key):
                if state is State.PRESENT:
                    counts.unchanged += 1
                    count += revises and listed is not None and not version.is_marker
                elif state is not State.MISSING:
                    self._report.problem(*_OBSTACLES[state], key, version.version_id)
                    inventory.mark_reported(key, version.version_id)
                elif options.dry_run:
                    counts.copied += 1
                    counts.copied_bytes += version.size_bytes
                    counts.delete_markers += version.is_marker
                    count += version.is_archived
                else:
                    count += 1
                    size_bytes += version.size_bytes
                steps += 1
                if steps % _STEPS_PER_YIELD == 0:
                    await asyncio.sleep(0)  # Lets Ctrl-C through.
            if count > count_before or key in inventory.withheld:
                inventory.add_pending(key)
        return count, size_bytes

    async def _prepare(
        self,
        order: SettingsOrder,
        review: Review,
        before: BucketInfo | None,
        scan: Scan,
    ) -> None:
        """Create and configure the bucket."""
        job = self._job
        source = review.source
        protection = review.protection
        settings = source.settings
        versioning = settings.versioning or Versioning.NEVER
        if versioning is Versioning.NEVER and scan.is_versioned:
            versioning = Versioning.ENABLED
        outcome = await job.ingest.create_bucket(
            NewBucket(
                name=self._name,
                account=job.owner if before is None else before.owner,
                versioning=versioning,
                has_lock=settings.has_lock,
                created_ms=self._created_ms,
            )
        )
        if not outcome.is_ok:
            raise SosError(f"cannot create the bucket: {outcome.reason}")
        failpoints.hit("import.bucket_created")
        if before is not None:
            now = (await job.ingest.find_bucket(self._name)).bucket
            if now is not None and versioning not in (now.versioning, Versioning.NEVER):
                self._report.problem(
                    Kind.CONFLICT,
                    f"versioning is {versioning.name.lower()} at the source, and stays"
                    f" {now.versioning.name.lower()} in SOS",
                )
            # Remove the event rules of an earlier run, which would report each copied version.
            if job.options.event_rules and not (outcome := await self._put_event_rules(())).is_ok:
                raise SosError(f"cannot suspend the event rules: {outcome.reason}")
        pause = await self._job.admin(PAUSE_LIFECYCLE, Pause(self._name, "import"))
        writer = ProtectionWriter(job.ingest, protection.description, self._name)
        if not pause.changed and before is not None and before.is_empty:
            await writer.resume()  # An earlier run has stopped before its first object.
        has_rules = BucketSetting.LIFECYCLE in settings.documents
        if has_rules and protection.description.is_lifecycle_paused:
            # The import lifts only its own pause, so this pause remains afterwards.
            await self._job.admin(PAUSE_LIFECYCLE, Pause(self._name, "operator"))
            self._report.note(
                "its lifecycle rules are paused as at the source, until"
                f" `sos lifecycle resume {self._name}`"
            )
        plan = await review.plan(await job.ingest.protection(self._name), before)
        if plan.obstacles() and not job.options.allow_more_open:
            raise SosError("its settings in SOS are more open than the source's: import again")
        plan.report_to(self._report)
        replaces_acls = OBJECT_ACLS in job.options.replace
        if replaces_acls:  # This comes first, because the settings may give the ACLs an effect.
            await review.acls.find_more_open(may_be_public=plan.allows_acls, replaces=True)
        source.may_be_public = await store_settings(
            job.ingest, self._name, plan, order, self._report
        )
        if replaces_acls and job.options.allow_more_open and source.may_be_public:
            await review.acls.add_withheld()

    async def _delete(self, source: SourceBucket, scan: Scan) -> None:
        """Count the versions that the source has deleted, and delete their copies on request."""
        job = self._job
        counts = self._report.counts
        inventory = scan.inventory
        # An incomplete listing does not prove that the source has deleted anything.
        count = await count_deletions(inventory) if scan.is_complete else 0
        if not job.options.delete:
            counts.deletions_not_applied = count
        elif job.options.dry_run:
            counts.deleted = count
        elif count:
            job.meter.begin(f"deleting in {self._name}", total_count=count, unit="versions")
            await apply_deletions(
                source, job.ingest, inventory, self._report, job.meter, job.options.parallel
            )
