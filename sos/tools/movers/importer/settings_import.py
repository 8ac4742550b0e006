"""Stores the configuration of a source's bucket in the cluster.

A document other than the policy is stored whole or not at all: leaving out a part of a lifecycle
rule could expire more objects. A policy that loses a Deny also loses its Allows.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.acl import accounts_in, is_public
from sos.s3.access.bucket_settings import block_of
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.protection.carrying import without_allows
from sos.s3.protection.comparison import (
    compare,
    has_same_statements,
    lacks_a_deny,
    missing_statements,
)
from sos.service.ingest.messages import BucketInfo, Setting, Status
from sos.shared.differences import Consequence
from sos.tools.movers.importer.acls import translate_acl
from sos.tools.movers.importer.protection import SourceProtection
from sos.tools.movers.importer.report import SETTING_REMEDY, BucketReport, Kind
from sos.tools.movers.importer.settings import SELECTORS, SourceSettings
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.protection_writer import ProtectionWriter
from sos.tools.transfer.settings_order import SettingsOrder

# The configurations that can take away what a public ACL grants.
_RESTRICTS_ACLS: Final = frozenset(
    {BucketSetting.PUBLIC_ACCESS_BLOCK, BucketSetting.OWNERSHIP, BucketSetting.POLICY}
)
# The configurations that cannot expire objects or grant access to them.
_HARMLESS: Final = {
    setting
    for setting, aspect in SETTINGS.items()
    if aspect.if_added in (Consequence.STRICTER, Consequence.OTHER) and not aspect.controls_access
}
# The configurations that only protect a bucket, so SOS may have them where the source has none.
_GUARDS: Final = {
    setting for setting in SETTINGS if SETTINGS[setting].if_added is Consequence.STRICTER
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsImport:
    """Stores the configuration. ``before`` is the bucket as it was, or None if it is new."""

    ingest: IngestClient
    order: SettingsOrder
    writer: ProtectionWriter
    source: SourceSettings
    protection: SourceProtection
    before: BucketInfo | None
    present: BucketProtection  # The bucket in SOS, before this run stores any setting.
    report: BucketReport
    has_client_objects: bool
    keeps_encryption: bool
    allows_namesakes: bool

    async def run(self) -> bool:
        """Store the settings that precede the objects. Return whether ACLs may be public.

        ACLs stay private if the bucket lacks one of the source's ``_RESTRICTS_ACLS``.
        """
        carried = await self.ingest.carry(
            self.protection.description, self.present.bucket, allows_namesakes=self.allows_namesakes
        )
        may_be_public = all(
            SELECTORS[setting] not in self.source.unreadable for setting in _RESTRICTS_ACLS
        )
        for setting in self.order.before_objects():
            if setting is BucketSetting.ACL:
                await self._put_acl(carried, may_be_public=may_be_public)
            elif not self._takes_from_source(setting):
                await self._handle_absent(setting)
            else:
                is_stored = await self._put_document(setting, carried)
                if not is_stored and setting in _RESTRICTS_ACLS:
                    may_be_public = False
        return may_be_public

    def _takes_from_source(self, setting: BucketSetting) -> bool:
        """Whether the source has the setting, and the import is to copy it."""
        if setting is BucketSetting.ENCRYPTION and not self.keeps_encryption:
            return False
        # GetBucketPolicy omits the Denies that a mirror has from its own source.
        if setting is BucketSetting.POLICY and setting in self.protection.description.documents:
            return True
        return setting in self.source.documents

    async def _put_document(self, setting: BucketSetting, carried: BucketProtection) -> bool:
        """Store one of the source's settings. Return whether all of it was stored."""
        if setting is BucketSetting.POLICY:
            return await self._put_policy(carried)
        if setting in self.protection.description.documents and setting not in carried.documents:
            message = f"the node's release has no {SELECTORS[setting]} setting"
            self.report.problem(Kind.SETTING, message)
            return False
        return await self._put(setting, self.source.documents[setting], is_xml=True)

    async def _handle_absent(self, setting: BucketSetting) -> None:
        """Handle a setting that is not copied: report the one in SOS, or remove SOS's default."""
        selector = SELECTORS[setting]
        before = self.before
        # MinIO drops leading slashes without a setting.
        if selector in self.source.unreadable or setting is BucketSetting.LEADING_SLASH:
            return
        is_present = before is not None and dict(self.present.settings).get(setting.value)
        if is_present and setting in _GUARDS:
            self.report.note(
                f"SOS keeps its {selector} configuration, although the source has none"
            )
        elif is_present:
            self.report.problem(
                Kind.CONFLICT,
                f"the source has no {selector} configuration, and the one in SOS was kept:"
                " delete it in SOS if the source has removed it",
            )
        elif self.source.needs_removal_of(setting) and (before is None or before.is_empty):
            await self._put(setting, b"")

    async def _put_policy(self, carried: BucketProtection) -> bool:
        """Store the policy, or else its Denies. Return whether it was stored with its Allows."""
        setting = BucketSetting.POLICY
        original, lacks_deny = self.protection
        policy = carried.documents.get(setting)
        if lacks_a_deny(original, carried) or missing_statements(original, carried):
            lacks_deny = True
            self.report.lost_setting(
                "policy",
                "SOS cannot map a restriction of the policy by name, and omits every Allow:"
                " correct the policy at the source, or with PutBucketPolicy once SOS serves",
            )
        is_blocked = (
            not lacks_deny and self.writer.block is None and await self._is_blocked(carried)
        )
        if is_blocked:
            message = "the bucket blocks public policies, so only the policy's Denies were stored"
            self.report.lost_setting("policy", message)
        is_whole = not (lacks_deny or is_blocked)
        if policy and not is_whole:
            policy = without_allows(policy)
        # The bucket may have the same statements from an earlier run. That policy is replaced only
        # if one of its Denies names other ids, or if --allow-namesakes may activate its grants.
        is_same = has_same_statements(carried.with_documents({setting: policy}), self.present)
        is_weaker = is_same and lacks_a_deny(carried, self.present)
        if policy is None or (is_same and not is_weaker and not self.allows_namesakes):
            return is_whole
        return await self._put(setting, policy, replaces=is_same) and is_whole

    async def _is_blocked(self, carried: BucketProtection) -> bool:
        """Whether the block that the bucket has in SOS refuses the policy."""
        policy = carried.documents.get(BucketSetting.POLICY)
        if not policy or self.has_client_objects or has_same_statements(carried, self.present):
            return False
        now = await self.ingest.protection(carried.bucket)
        block = block_of(now.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
        return block.block_policy and parse_bucket_policy(policy, carried.bucket).is_public

    async def _put_acl(self, carried: BucketProtection, *, may_be_public: bool) -> None:
        if self.source.acl is None:
            return
        setting = BucketSetting.ACL
        document = self.source.acl.xml("AccessControlPolicy")
        canned, lost = translate_acl(document, self.source.owner_id, may_be_public=may_be_public)
        old = self.present.documents.get(setting, b"").decode()
        if lost and self._has_all_grants(self.present):
            return
        if lost and may_be_public and self.allows_namesakes and self._has_all_grants(carried):
            await self._put(setting, carried.documents[setting], replaces=old == canned)
            return
        if lost:
            self.report.problem(Kind.ACL, f"the bucket's grants were not stored: {lost}")
        if canned:
            await self._put(setting, canned.encode())
        elif may_be_public and is_public(old):
            self.report.problem(
                Kind.CONFLICT,
                "the source's bucket has no public ACL, and the one in SOS was kept:"
                " make it private in SOS if the source has removed it",
            )

    def _has_all_grants(self, copy: BucketProtection) -> bool:
        """Whether ``copy`` has the grants of the source's ACL, for accounts that it knows."""
        acl = copy.documents.get(BucketSetting.ACL)
        if not acl or not accounts_in(acl.decode()) <= dict(copy.accounts).keys():
            return False
        return all(
            difference.aspect != "acl" for difference in compare(self.protection.description, copy)
        )

    async def _put(
        self, setting: BucketSetting, data: bytes, *, is_xml: bool = False, replaces: bool = False
    ) -> bool:
        name = SETTINGS[setting].selector
        is_new = setting.value not in dict(self.present.settings)
        if self.has_client_objects and is_new and setting not in _HARMLESS:
            self.report.problem(
                Kind.CONFLICT,
                f"the {name} configuration was not stored, because it would also apply to objects"
                " that clients wrote to SOS: set it by hand if it should",
            )
            return False
        new = Setting(setting=setting, document=data, is_stored=not is_xml)
        outcome = await self.writer.put(new, replaces=replaces or self.before is None)
        if outcome.status is Status.CLIENT_WROTE:
            self.report.problem(
                Kind.CONFLICT,
                f"the {name} configuration in SOS differs from the source's, and was kept:"
                " delete it and import again to take the source's",
            )
        elif not outcome.is_ok:
            cause = outcome.reason.removesuffix(".")
            message = f"no part of the {name} configuration was stored: {cause}; {SETTING_REMEDY}"
            self.report.lost_setting(SETTINGS[setting].name, message)
        return outcome.is_ok
