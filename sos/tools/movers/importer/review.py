"""Decides, before the first write, what an import may do to a bucket. Changes nothing."""

from msgspec import Struct

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.host.shell import join_words
from sos.service.ingest.messages import BucketInfo
from sos.shared.differences import Consequence
from sos.tools.movers.importer.configuration.protection import SourceProtection
from sos.tools.movers.importer.configuration.settings_plan import SettingsPlan
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.objects.object_acls import ObjectAcls
from sos.tools.movers.importer.options import OBJECT_ACLS, Options
from sos.tools.movers.importer.report import BucketReport
from sos.tools.movers.importer.sources.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.protection_writer import ProtectionWriter


class Review(Struct, frozen=True):
    """Serves a real run, a dry run and a verification alike. The methods raise SosError.

    ``inventory`` has both listings. ``before`` is the bucket as the run found it, if it existed.
    """

    source: SourceBucket
    protection: SourceProtection
    inventory: Inventory
    ingest: IngestClient
    options: Options
    report: BucketReport

    @property
    def acls(self) -> ObjectAcls:
        return ObjectAcls(self.source, self.ingest, self.inventory, self.options.parallel)

    async def plan(self, present: BucketProtection, before: BucketInfo | None) -> SettingsPlan:
        """Plan the settings of the bucket that ``present`` describes."""
        carried = await self.ingest.carry(
            self.protection.description,
            present.bucket,
            allows_namesakes=self.options.allow_namesakes,
        )
        return self._plan(carried, present, before)

    async def predict(self, before: BucketInfo | None, owner: str) -> None:
        """Report the settings that a real run would leave out."""
        if before is not None:
            (await self.plan(await self._expected(before), before)).report_to(self.report)
        elif carried := await self.ingest.carry_for_new(
            self.protection.description,
            self.source.name,
            owner,
            allows_namesakes=self.options.allow_namesakes,
        ):
            self._plan(carried, carried.with_documents({}), None).report_to(self.report)

    async def find_obstacle(self, before: BucketInfo) -> str:
        """Return why nothing may be copied, with the command that corrects it, or ""."""
        options = self.options
        if options.allow_more_open:
            return ""
        present = await self._expected(before)
        if owner := self._unexpected_owner(present):
            command = f"{options.command_for(present.bucket)} {join_words(['--account', owner])}"
            return f"the account {owner} owns the bucket. If it may have the objects: {command}"
        plan = await self.plan(present, before)
        aspects = []
        for difference in plan.obstacles():
            self.report.differs(difference.aspect, difference.consequence, difference.message)
            aspects.append(difference.aspect)
        # A corrected block or ownership can give the ACLs an effect that they lack today.
        if (plan.obeys_public_acls or aspects) and await self._has_more_open_acls(plan):
            aspects.append(OBJECT_ACLS)
        if not aspects:
            return ""
        effect = ""
        if "lifecycle" in aspects:
            effect = f"--replace lifecycle {plan.describe_lifecycle_correction()}. "
        return (
            "the bucket in SOS is more open than its source, or expires more, by its"
            f" {', '.join(dict.fromkeys(aspects))}. --allow-more-open accepts that. {effect}"
            f"To correct it: {options.command_for(present.bucket, aspects)}"
        )

    def _unexpected_owner(self, present: BucketProtection) -> str:
        """Return the bucket's account, unless it is root or this or an earlier run chose it."""
        owner = present.owner_name or present.owner_id
        is_chosen = self.options.account is not None or self.options.has_into
        is_usual = present.owner_id == present.root_id or self.inventory.has_imported_objects
        is_same = owner == self.protection.description.owner_name
        return "" if is_chosen or is_usual or is_same else owner

    async def _has_more_open_acls(self, plan: SettingsPlan) -> bool:
        if self.options.has_into or OBJECT_ACLS in self.options.replace:
            return False
        if not await self.ingest.lists_acls(self.source.name):
            message = "The node's release does not show the ACLs of objects. Upgrade it."
            self.report.differs(OBJECT_ACLS, Consequence.OTHER, message)
        found = await self.acls.find_more_open(may_be_public=plan.allows_acls)
        if found.count:
            message = f"The ACL grants more than the original's for {found.describe('version')}."
            self.report.differs(OBJECT_ACLS, Consequence.MORE_OPEN, message)
        return bool(found.count)

    async def _expected(self, before: BucketInfo) -> BucketProtection:
        """Describe the bucket as it is once a run has undone an earlier run's temporary block."""
        original = self.protection.description
        present = await self.ingest.protection(self.source.name)
        writer = ProtectionWriter(self.ingest, original, present.bucket)
        if not (before.is_empty and present.is_lifecycle_paused and writer.is_interrupted(present)):
            return present
        block = BucketSetting.PUBLIC_ACCESS_BLOCK
        return present.with_documents(present.documents | {block: original.documents.get(block)})

    def _plan(
        self, carried: BucketProtection, present: BucketProtection, before: BucketInfo | None
    ) -> SettingsPlan:
        return SettingsPlan(
            self.source.settings,
            self.protection,
            carried,
            present,
            before=before,
            inventory=self.inventory,
            options=self.options,
        )
