"""Decides which settings an import writes, and which differences forbid the copy.

A run adds a setting that the bucket lacks. It changes an existing setting only if --replace names
that setting. A document other than the policy is stored whole or not at all: leaving out a part of
a lifecycle rule could expire more objects. A policy that loses a Deny also loses its Allows.
"""

from collections.abc import Callable
from copy import replace
from functools import partial
from typing import Final

from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.lifecycle import unpack_rules
from sos.catalog.schema.buckets.object_lock import pack_retention
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.buckets.website import with_own_pin
from sos.catalog.schema.model import BucketSetting
from sos.host.shell import join_words
from sos.s3.access.buckets.acl import accounts_in, grants_of
from sos.s3.access.buckets.bucket_settings import (
    Ownership,
    PublicAccessBlock,
    block_of,
    ownership_of,
    pack_block,
)
from sos.s3.access.policy.parser import parse_bucket_policy, split_bindings
from sos.s3.protection.carrying import without_allows
from sos.s3.protection.comparison import (
    compare,
    has_same_statements,
    lacks_a_deny,
    missing_statements,
)
from sos.s3.protection.merging import with_denies
from sos.service.ingest.messages import BucketInfo
from sos.shared.differences import Consequence, ProtectionDifference
from sos.tools.movers.importer.configuration.acls import translate_acl
from sos.tools.movers.importer.configuration.protection import SourceProtection, with_minio_block
from sos.tools.movers.importer.configuration.settings import SourceSettings
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.options import Options
from sos.tools.movers.importer.report import BucketReport, Kind

_ACL: Final = BucketSetting.ACL
_BLOCK: Final = BucketSetting.PUBLIC_ACCESS_BLOCK
_LIFECYCLE: Final = BucketSetting.LIFECYCLE
_OWNERSHIP: Final = BucketSetting.OWNERSHIP
_POLICY: Final = BucketSetting.POLICY
# The configurations that can take away what a public ACL grants.
RESTRICTS_ACLS: Final = frozenset({_BLOCK, _OWNERSHIP, _POLICY})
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
_VOIDS_PUBLIC_GRANTS: Final = b"0101"  # IgnorePublicAcls and RestrictPublicBuckets.


class SettingsPlan:
    """The plan for one bucket. ``before`` is the bucket as it was, or None if it is new.

    ``present`` describes the bucket in SOS, and ``carried`` is the source's description in the ids
    of SOS.
    """

    def __init__(
        self,
        source: SourceSettings,
        protection: SourceProtection,
        carried: BucketProtection,
        present: BucketProtection,
        *,
        before: BucketInfo | None,
        inventory: Inventory,
        options: Options,
    ) -> None:
        self._source = source
        self._carried = carried
        self._present = present
        self._before = before
        self._has_client_objects = inventory.has_client_objects
        self._options = options
        self._findings: list[Callable[[BucketReport], None]] = []
        self._unfinished: set[BucketSetting] = set()  # They will still differ from the source's.
        self.original = with_minio_block(protection.description, present, source)
        # The settings that the bucket stores. ``documents`` adds the cluster's encryption.
        self.stored = replace(present, has_cluster_encryption=False).documents
        self.writes: dict[BucketSetting, bytes | None] = {}  # None deletes the setting.
        # The source has these settings, or may have them, but the import does not know them.
        self._unknown = {
            setting
            for setting in IMPORTED_SETTINGS
            if SETTINGS[setting].selector in source.unreadable
            or (setting in source.documents and SETTINGS[setting].name in self.original.unknown)
        }
        self._withholds_grants = self._decide_grants(lacks_deny=protection.lacks_deny)
        # Whether the bucket may have the source's public ACLs, on itself and on its objects.
        self.allows_acls = not (self._withholds_grants or self._unknown & RESTRICTS_ACLS)
        self._limit = self._find_limit()
        self._wanted_policy: bytes | None = None
        self._expires_more = self._has_rule_that_expires(inventory)
        self._more_open = {
            difference
            for difference in compare(self._limit, present)
            if self._exposes_or_expires(difference)
        }
        for setting in IMPORTED_SETTINGS:
            self._plan(setting)

    @property
    def adds_acls(self) -> bool:
        """Whether the run may add public ACLs, because the bucket gets all that restricts them."""
        return self.allows_acls and not self._unfinished & RESTRICTS_ACLS

    @property
    def obeys_public_acls(self) -> bool:
        """Whether a public ACL has an effect once the settings are written."""
        has_acls = ownership_of(self.planned(_OWNERSHIP)) is not Ownership.ENFORCED
        return has_acls and not block_of(self.planned(_BLOCK)).ignore_acls

    def planned(self, setting: BucketSetting) -> bytes | None:
        """Return the document that the bucket will have."""
        return self.writes.get(setting, self.stored.get(setting))

    def obstacles(self) -> list[ProtectionDifference]:
        """Return the differences that open or expire more, and that only --replace corrects.

        This leaves out what every copy lacks, such as the source's owner and its users' Denies.
        """
        best = self._carried.with_documents({_POLICY: self._wanted_policy})
        unavoidable = {found for found in compare(self._limit, best) if found.aspect == "policy"}
        kept = {SETTINGS[setting].name for setting in self._unfinished - self.writes.keys()}
        found = (found for found in self._more_open - unavoidable if found.aspect in kept)
        return sorted(found, key=lambda difference: (difference.aspect, difference.message))

    def corrects(self, setting: BucketSetting) -> bool:
        """Whether the bucket has a document that opens or expires more than the source's."""
        name = SETTINGS[setting].name
        return setting in self.stored and any(found.aspect == name for found in self._more_open)

    def describe_lifecycle_correction(self) -> str:
        """Say what --replace lifecycle does, because it also affects the harmless rules."""
        if self._has_client_objects or not self._limit.documents.get(_LIFECYCLE):
            return "deletes all lifecycle rules of the bucket"
        return "replaces all lifecycle rules of the bucket with the source's"

    def report_to(self, report: BucketReport) -> None:
        """Report what the plan leaves out."""
        for finding in self._findings:
            finding(report)

    # --- what the source permits ------------------------------------------------------------------
    def _decide_grants(self, *, lacks_deny: bool) -> bool:
        """Return whether the source's Allows and ACLs would open more here than they do there."""
        original = self.original
        carried = self._carried
        if lacks_a_deny(original, carried) or missing_statements(original, carried):
            self._lose(
                "policy",
                "SOS cannot map a restriction of the policy by name, and omits every Allow:"
                " correct the policy at the source, or with PutBucketPolicy once SOS serves",
            )
            return True
        opens_more = lacks_deny or any(
            found.aspect == "policy" and found.consequence is Consequence.MORE_OPEN
            for found in compare(original, carried)
        )
        if not opens_more or self._options.allow_more_open:
            return False
        policy = carried.documents.get(_POLICY)
        if policy and without_allows(policy) != policy:
            message = (
                "the policy's Allows were withheld, because they could open more here than at the"
                f" source. To add them: {self._command_that_adds(policy)}"
            )
            if lacks_deny:  # The report already counts the Deny as a loss.
                self._findings.append(lambda report: report.note(message))
            else:
                self._lose("policy", message)
        return True

    def _command_that_adds(self, policy: bytes) -> str:
        bucket = self._present.bucket
        if self._options.command:
            return self._options.command_for(bucket, ["policy"], allows_more_open=True)
        words = ["aws", "s3api", "put-bucket-policy", "--endpoint-url", "URL", "--bucket", bucket]
        return join_words([*words, "--policy", split_bindings(policy)[1].decode()])

    def _find_limit(self) -> BucketProtection:
        """Return the original, with the most cautious value for each unknown setting."""
        documents: dict[BucketSetting, bytes | None] = {**self.original.documents}
        assumed = self._unknown & {_POLICY, _ACL, _LIFECYCLE, _BLOCK}
        documents |= dict.fromkeys(assumed)
        if _BLOCK in assumed:
            documents[_BLOCK] = _VOIDS_PUBLIC_GRANTS
        if self._withholds_grants and (policy := documents.get(_POLICY)):
            documents[_POLICY] = without_allows(policy)
        if not self.allows_acls:
            documents[_ACL] = None
        unknown = set(self.original.unknown) - {SETTINGS[setting].name for setting in assumed}
        if self._source.is_minio or self._options.has_into:  # Neither restricts origins.
            unknown.add("cors")
        return replace(self.original.with_documents(documents), unknown=tuple(unknown))

    def _has_rule_that_expires(self, inventory: Inventory) -> bool:
        """Whether a rule that the source lacks can expire a version of one of the source's keys."""
        permitted = unpack_rules(self._limit.documents.get(_LIFECYCLE) or b"")
        return any(
            rule.is_enabled
            and rule not in permitted
            and (rule.days, rule.date_ms, rule.noncurrent_days) != (None, None, None)
            and inventory.has_source_key_under(rule.prefix or "")
            for rule in unpack_rules(self.stored.get(_LIFECYCLE) or b"")
        )

    def _exposes_or_expires(self, difference: ProtectionDifference) -> bool:
        if difference.aspect == "lifecycle":
            return self._expires_more and difference.consequence is Consequence.MORE_DELETABLE
        return difference.consequence is Consequence.MORE_OPEN

    # --- what the bucket should have --------------------------------------------------------------
    def _wanted(self, setting: BucketSetting, old: bytes | None) -> bytes | None:
        """Return the document of a faithful copy, or ``old`` if the source gives none."""
        if self._options.has_into:
            is_obstacle = self._expires_more or "lifecycle" in self._options.replace
            return None if setting is _LIFECYCLE and is_obstacle else old
        if setting is _POLICY:
            self._wanted_policy = self._policy(old)
            return self._wanted_policy
        if setting is _ACL:
            return self._acl(old)
        if setting is _BLOCK and setting in self._unknown:
            return _stricter_block(old, _VOIDS_PUBLIC_GRANTS)
        if setting in self._unknown:
            return None if setting is _LIFECYCLE else old
        is_decrypted = setting is BucketSetting.ENCRYPTION and self._options.decrypt
        if setting in self._source.documents and not is_decrypted:
            return self._source_document(setting, old)
        if setting in (_BLOCK, _OWNERSHIP):
            return self.original.documents.get(setting, old)
        if setting in _GUARDS and old:
            self._note_guard(setting)
        # MinIO drops leading slashes without a setting.
        return old if setting in (*_GUARDS, BucketSetting.LEADING_SLASH) else None

    def _source_document(self, setting: BucketSetting, old: bytes | None) -> bytes | None:
        new = self.original.documents[setting]
        return with_own_pin(new, old) if setting is BucketSetting.WEBSITE and old else new

    def _policy(self, old: bytes | None) -> bytes | None:
        """Return the source's policy, or only its Denies."""
        carried = self._carried
        if _POLICY in self._unknown and _POLICY not in carried.documents:
            return old and without_allows(old)
        policy = carried.documents.get(_POLICY)
        if policy and (self._withholds_grants or self._is_blocked(policy)):
            policy = without_allows(policy)
        # The bucket may have the same statements from an earlier run. That policy is replaced only
        # if it selects other callers, or if --allow-namesakes may activate its grants.
        is_weaker = lacks_a_deny(carried, self._present) or self.corrects(_POLICY)
        is_outdated = is_weaker or self._options.allow_namesakes
        return old if self._has_statements(policy) and not is_outdated else policy

    def _has_statements(self, policy: bytes | None) -> bool:
        return has_same_statements(self._carried.with_documents({_POLICY: policy}), self._present)

    def _is_blocked(self, policy: bytes) -> bool:
        """Whether a block that is not the source's refuses the policy. Reports that loss."""
        block = block_of(self.planned(_BLOCK))
        is_sources = _BLOCK in self._source.documents and _BLOCK not in self._unfinished
        if is_sources or self._has_client_objects or self._has_statements(policy):
            return False
        if not (block.block_policy and parse_bucket_policy(policy, self._present.bucket).is_public):
            return False
        self._unfinished.add(_BLOCK)
        self._lose(
            "policy", "the bucket blocks public policies, so only the policy's Denies were stored"
        )
        return True

    def _acl(self, old: bytes | None) -> bytes | None:
        private = None if old and grants_of(old.decode()) else old
        if self._source.acl is None:
            return private
        document = self._source.acl.xml("AccessControlPolicy")
        canned, lost = translate_acl(document, self._source.owner_id, may_be_public=self.adds_acls)
        if lost and self._has_all_grants(self._present):
            return old
        may_add = self.adds_acls and self._options.allow_namesakes
        if lost and may_add and self._has_all_grants(self._carried):
            return self._carried.documents[_ACL]
        if lost:
            message = f"the bucket's grants were not stored: {lost}"
            self._findings.append(lambda report: report.problem(Kind.ACL, message))
        return canned.encode() or private

    def _has_all_grants(self, copy: BucketProtection) -> bool:
        """Whether ``copy`` has the grants of the source's ACL, for accounts that it knows."""
        acl = copy.documents.get(_ACL)
        if not acl or not accounts_in(acl.decode()) <= dict(copy.accounts).keys():
            return False
        return all(difference.aspect != "acl" for difference in compare(self._limit, copy))

    # --- what the run writes ----------------------------------------------------------------------
    def _plan(self, setting: BucketSetting) -> None:
        old = self.stored.get(setting)
        new = self._wanted(setting, old)
        if new == old:
            return
        is_named = SETTINGS[setting].name in self._options.replace
        may_harm = self._has_client_objects and setting not in _HARMLESS
        document = old
        if is_named:
            document = self._restrictions_of(setting, old, new) if may_harm else new
        elif self._is_addition(setting, old, new) and not (may_harm and old is None):
            document = new
        if document != old:
            self.writes[setting] = document
        if document != new:
            self._unfinished.add(setting)
            self._findings.append(partial(self._report_kept, setting, may_harm=may_harm))

    def _is_addition(self, setting: BucketSetting, old: bytes | None, new: bytes | None) -> bool:
        """Whether ``new`` overrules nothing that an operator has chosen in SOS."""
        if self._before is None:
            return True
        if setting in (_BLOCK, _OWNERSHIP) and setting not in self._source.documents:
            return not old and self._before.is_empty  # This replaces a default of SOS.
        if old is None:
            return True
        if setting is _POLICY:
            return self._has_statements(new)
        if setting is _ACL and self._options.allow_namesakes and not self._has_client_objects:
            return set(grants_of(old.decode())) < set(grants_of((new or b"").decode()))
        return setting is BucketSetting.OBJECT_LOCK and old == pack_retention(None)

    def _restrictions_of(
        self, setting: BucketSetting, old: bytes | None, new: bytes | None
    ) -> bytes | None:
        """Return a document that is no more open than either, for the objects of clients."""
        if setting is _BLOCK:
            return _stricter_block(old, new)
        if setting is _OWNERSHIP:
            return old if ownership_of(old) is Ownership.ENFORCED else new
        if setting is not _POLICY:
            return None if self.corrects(setting) else old
        wanted = self._carried.with_documents({_POLICY: new})
        has_other_allow = any(
            row["Effect"] == "Allow" for row in missing_statements(self._present, wanted)
        )
        if old and has_other_allow:
            old = without_allows(old)
        merged = with_denies(self._present.with_documents({_POLICY: old}), wanted)
        return merged.documents.get(_POLICY)

    def _report_kept(self, setting: BucketSetting, report: BucketReport, *, may_harm: bool) -> None:
        aspect = SETTINGS[setting]
        is_accepted = any(found.aspect == aspect.name for found in self.obstacles())
        if is_accepted or setting in self._unknown:
            return  # The report has the difference.
        if setting in _GUARDS and setting not in self._source.documents:
            if self.stored.get(setting):
                report.note(_guard_note(setting))
        elif may_harm and setting not in self.stored:
            report.problem(
                Kind.CONFLICT,
                f"the {aspect.selector} configuration was not stored, because it would also apply"
                " to objects that clients wrote to SOS: set it by hand if it should",
            )
        else:
            command = self._options.command_for(self._present.bucket, [aspect.name])
            remedy = "Change it by hand" if may_harm else f"To take the source's: {command}"
            report.problem(
                Kind.CONFLICT,
                f"the {aspect.title} in SOS differs from the source's, and was kept. {remedy}",
            )

    def _note_guard(self, setting: BucketSetting) -> None:
        if self._before is not None:
            self._findings.append(lambda report: report.note(_guard_note(setting)))

    def _lose(self, aspect: str, message: str) -> None:
        self._findings.append(lambda report: report.lost_setting(aspect, message))


def _guard_note(setting: BucketSetting) -> str:
    return f"SOS keeps its {SETTINGS[setting].selector} configuration, although the source has none"


def _stricter_block(old: bytes | None, new: bytes | None) -> bytes | None:
    """Return the block with the flags of both, which is ``old`` itself if it has them all."""
    both = PublicAccessBlock(*map(any, zip(block_of(old), block_of(new), strict=True)))
    return old if both == block_of(old) else pack_block(both)
