"""Describes the protection of a source's bucket, from S3's documents and from what SOS adds."""

from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.errors import SosError
from sos.base.packing import PackingError
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.lifecycle import unpack_rules
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import CANONICAL_ID, BucketSetting, Versioning
from sos.catalog.schema.security.condition_keys import EXISTING_TAG_PREFIX
from sos.s3.access.buckets.bucket_settings import Ownership, block_of, ownership_of, pack_block
from sos.s3.errors import S3Error
from sos.s3.handlers.bucket_config import stored_setting
from sos.s3.protection.named_policy import NamedPolicy
from sos.shared.differences import Consequence
from sos.tools.movers.importer.configuration.acls import stored_acl
from sos.tools.movers.importer.configuration.policy import readable_policy
from sos.tools.movers.importer.configuration.settings import SourceSettings
from sos.tools.movers.importer.minio.minio_policy import translate_policy
from sos.tools.movers.importer.report import SETTING_REMEDY, BucketReport
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import S3Refused

_IN_MIRROR: Final = "Not copied: the source is a mirror, which shows this only after a promotion."


class SourceProtection(Struct, frozen=True):
    description: BucketProtection
    lacks_deny: bool  # Whether the source's policy may have a Deny that the description lacks.


def describe_protection(
    bucket: str,
    source: SourceSettings,
    described: BucketProtection | None,
    report: BucketReport,
    *,
    minio_policies: bool,
    adding_command: str,
) -> SourceProtection:
    """Describe the source's bucket, and report what the description omits. Raises: SosError.

    ``described`` is the source's own description, if the source is SOS. ``adding_command``
    adds what a policy from MinIO would allow only in SOS. If it is empty, this run does that.
    """
    if minio_policies and source.is_sos:
        raise SosError("the source is SOS and not MinIO: leave out --minio-policies")
    owner_id = source.owner_id if CANONICAL_ID.fullmatch(source.owner_id) else ""
    base = described or BucketProtection.of_settings(
        bucket, source.versioning or Versioning.NEVER, {}, owner_id
    )
    documents: dict[BucketSetting, bytes | None] = {
        setting: stored for setting, stored in base.documents.items() if stored
    }
    unknown = {"notification", *base.unknown, *source.unreadable}
    for setting in IMPORTED_SETTINGS:
        aspect = SETTINGS[setting]
        if aspect.selector in source.unreadable:
            unknown.add(aspect.name)
            report.differs(aspect.name, aspect.if_missing, "The source's keys may not read it.")
        elif setting in source.documents and setting is not BucketSetting.POLICY:
            try:
                data = source.documents[setting]
                documents[setting] = stored_setting(setting, data, bucket, is_stored=False)
            except (S3Error, ValueError) as error:
                report.refused_setting(
                    aspect, error.message if isinstance(error, S3Error) else str(error)
                )
                unknown.add(aspect.name)
                report.differs(aspect.name, aspect.if_missing, "SOS refuses the source's document.")
        elif source.needs_removal_of(setting):
            documents[setting] = b""
        elif aspect.default is not None:  # The source grants nothing that this could restrict.
            unknown.add(aspect.name)
        elif setting in base.documents and not aspect.controls_access:
            report.differs(aspect.name, aspect.if_missing, _IN_MIRROR)
            if setting is BucketSetting.OBJECT_LOCK:
                report.differs("object_locks", aspect.if_missing, _IN_MIRROR)
    if source.acl is not None:
        documents[BucketSetting.ACL] = stored_acl(source.acl.xml("AccessControlPolicy"))
    lacks_deny = False
    policy = source.documents.get(BucketSetting.POLICY)
    if policy and (source.is_minio or minio_policies):
        policy, notes, differences = translate_policy(
            policy, bucket, is_anonymous_only=minio_policies, adding_command=adding_command
        )
        for note in notes:
            report.note(note)
        for difference in differences:
            report.differs("policy", *difference)
    if described is None and policy:
        documents[BucketSetting.POLICY], omissions, lacks_deny = readable_policy(policy, bucket)
        for omission in omissions:
            message = f"SOS cannot evaluate a part of the policy, and omits {omission}"
            loss = f"{message.removesuffix('.')}; {SETTING_REMEDY}"
            report.lost_setting("policy", loss, part=message)
            consequence = Consequence.MORE_OPEN if lacks_deny else Consequence.STRICTER
            report.differs("policy", consequence, message)
    description = replace(base.with_documents(documents), unknown=tuple(sorted(unknown)))
    newer = set(base.settings) - set(base.with_documents(base.documents).settings)
    settings = (*description.settings, *sorted(newer))
    return SourceProtection(replace(description, settings=settings), lacks_deny)


def with_minio_block(
    original: BucketProtection, copy: BucketProtection, source: SourceSettings
) -> BucketProtection:
    """Give a bucket of MinIO the block with which ``copy`` would behave like it.

    MinIO has no such setting. It ignores every ACL, and applies every policy.
    """
    setting = BucketSetting.PUBLIC_ACCESS_BLOCK
    if not source.is_minio or setting in source.documents:
        return original
    stored = copy.documents.get(setting)
    block = block_of(stored)
    if ownership_of(copy.documents.get(BucketSetting.OWNERSHIP)) is not Ownership.ENFORCED:
        block = block._replace(ignore_acls=True)
    if BucketSetting.POLICY in source.documents:
        block = block._replace(block_policy=False, restrict=False)
    document = stored if block == block_of(stored) else pack_block(block)
    unknown = tuple(name for name in original.unknown if name != SETTINGS[setting].name)
    return replace(
        original.with_documents(original.documents | {setting: document}), unknown=unknown
    )


def uses_tags(protection: BucketProtection) -> bool:
    """Whether a lifecycle rule or the policy of the bucket depends on the tags of objects."""
    documents = protection.documents
    rules = documents.get(BucketSetting.LIFECYCLE)
    if rules and any(rule.tags for rule in unpack_rules(rules)):
        return True
    return EXISTING_TAG_PREFIX in str(NamedPolicy(protection).rows).lower()


async def ask_sos(client: S3Client, bucket: str, report: BucketReport) -> BucketProtection | None:
    """Ask a source that is SOS for its own description of the bucket. Raises: SosError.

    Return None if the source's keys may not read it.
    """
    too_old = "the source runs a release of SOS older than 0.9.0: upgrade it first"
    try:
        reply = await client.request("GET", bucket, query=[("policy", ""), ("x-protection", "1")])
        return BucketProtection.unpack(reply.body)
    except PackingError as error:
        raise SosError(too_old) from error
    except S3Refused as error:
        if error.code == "NoSuchBucketPolicy":
            raise SosError(too_old) from error
        if error.status != 403:
            raise
    report.note(
        "the source does not show its lifecycle pause, quota, history or the policies of its users:"
        " that needs keys with s3:GetBucketPolicy"
    )
    return None
