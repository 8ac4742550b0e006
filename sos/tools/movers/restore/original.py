"""The bucket that a bucket restore copies, and how the result differs from it."""

from collections.abc import Callable, Iterator, Mapping
from copy import replace

from sos.base.errors import StartRefused
from sos.base.names.kms_key import KmsKey
from sos.base.text.text_input import split_list
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import CANONICAL_ID, BucketRecord, BucketSetting, ObjectRecord
from sos.catalog.store.reading.row_reader import RowReader
from sos.config.minio_settings import CORS_VARIABLE
from sos.mirror.protection import NEVER_MIRRORED, plan_promotion, plan_removal
from sos.s3.access.kms import label_in
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.documents.cors import pack_cors, rule_for_minio_origins
from sos.s3.protection.comparison import compare, lacking_restriction
from sos.s3.protection.description import describe
from sos.s3.protection.kms import KMS_READERS_REFUSED, policy_differences, refuses_kms_readers
from sos.s3.protection.mirror_source import may_have_object_acls
from sos.s3.protection.mirrors import MirrorProtection
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.shared.differences import (
    AspectDifference,
    Consequence,
    ProtectionDifference,
    in_bucket,
)
from sos.tools.movers.restore.staging import visible_versions

_Versions = Callable[[], Iterator[ObjectRecord]]


class Original:
    """A bucket of a backup. A mirror has the ``protection`` that a promotion would give it."""

    def __init__(
        self,
        rows: RowReader,
        bucket: BucketRecord,
        *,
        is_snapshot: bool,
        allows_namesakes: bool,
        is_minio_mode: bool,
    ) -> None:
        self._rows = rows
        self._bucket = bucket
        self._is_snapshot = is_snapshot
        mirror = rows.get(MIRRORS, bucket.name)
        self._is_incomplete = mirror is not None and mirror.base is None
        self._mirrored: BucketProtection | None = None  # The mirror's source.
        self._unmirrored: list[ProtectionDifference] = []
        if mirror is None:
            self.protection = replace(describe(rows, bucket), is_minio_mode=is_minio_mode)
        elif self._is_incomplete:
            self.protection = plan_removal(rows, mirror).protection
        else:
            plan = plan_promotion(rows, mirror, allows_namesakes=allows_namesakes)
            self.protection = plan.protection
            self._unmirrored = plan.differences
            self._mirrored = MirrorProtection(rows, bucket, mirror).sources[-1]

    def keep_origins(self, minio_settings: Mapping[str, str]) -> None:
        """Turn the CORS origins of the backup's node into a rule, unless the bucket has rules."""
        documents = self.protection.documents
        if origins := split_list(minio_settings.get(CORS_VARIABLE, "")):
            rules = {BucketSetting.CORS: pack_cors([rule_for_minio_origins(origins)])}
            self.protection = self.protection.with_documents({**rules, **documents})

    def check_complete(self) -> None:
        """Raise StartRefused for a mirror that has no objects yet."""
        if self._is_snapshot or not self._is_incomplete:
            return
        if not any(visible_versions(self._rows, self._bucket, "")):
            raise StartRefused(
                f"in this backup, the mirror {self._bucket.name} has not finished its first copy, "
                "so it has no objects: choose a later --backup, or a backup of its source"
            )

    def differences(
        self, copy: BucketProtection, versions: _Versions, kms_key: KmsKey
    ) -> list[ProtectionDifference]:
        """Compare the restored bucket, which has received ``versions``, with this one.

        ``kms_key`` is the key of the copy's cluster.
        """
        found = [*self._of_objects(copy, versions), *policy_differences(copy, kms_key)]
        is_refused = self.protection.is_minio_mode and refuses_kms_readers(copy, kms_key)
        if is_refused and any(label_in(record.encryption) for record in versions()):
            found.append(KMS_READERS_REFUSED)
        return self._of_settings(copy) + in_bucket(copy.bucket, found)

    def _of_settings(self, copy: BucketProtection) -> list[ProtectionDifference]:
        found = compare(self.protection, copy)
        if (source := self._mirrored) is None:
            return found
        # The mirror's source decides what the policy grants, and the mirror can only have added
        # restrictions. So if the copy has all restrictions, its policy is compared with the
        # source's alone.
        if not lacking_restriction(self.protection, copy):
            found = [difference for difference in found if difference.aspect != "policy"]
        # The plan also names what no comparison shows, such as the source's older versions.
        compared = compare(source, self.protection)
        found += [
            replace(difference, bucket=copy.bucket)
            for difference in self._unmirrored
            if difference not in compared
            and difference.aspect in (*source.unknown, *NEVER_MIRRORED)
        ]
        return list(dict.fromkeys(compare(source, copy) + found))

    def _of_objects(
        self, copy: BucketProtection, versions: _Versions
    ) -> Iterator[AspectDifference]:
        if self._is_incomplete:
            text = "The mirror's first copy was unfinished, so these objects predate its adoption."
            yield "mirroring", Consequence.OTHER, text
        if self._is_snapshot:
            yield from self._of_snapshot()
        if count := self._bucket.upload_count:
            yield "uploads", Consequence.OTHER, f"Unfinished uploads ({count:,}) were not restored."
        lacking = lacking_restriction(self.protection, copy)
        if lacking and any(record.acl not in OWNER_ONLY_ACLS for record in versions()):
            text = f"Objects lose their ACLs, because {lacking}."
            yield "object_acls", Consequence.STRICTER, text
        elif copy.root_id != self.protection.root_id and any(map(_names_account, versions())):
            text = "The owners or ACLs of objects name another cluster's accounts, and no namesake."
            yield "object_acls", Consequence.STRICTER, text
        if BucketSetting.ENCRYPTION in copy.documents and any(map(_is_clear, versions())):
            text = "Objects that the backup holds in clear are encrypted when they are restored."
            yield "object_encryption", Consequence.STRICTER, text

    def _of_snapshot(self) -> Iterator[AspectDifference]:
        bucket = self._bucket
        policy = self.protection.documents.get(BucketSetting.POLICY)
        if bucket.version_count:
            yield "versions", Consequence.MORE_DELETABLE, "A snapshot has no older versions."
        if may_have_object_acls(self._rows, bucket, self.protection):
            yield "object_acls", Consequence.STRICTER, "The objects of a snapshot have no ACLs."
        if policy and parse_bucket_policy(policy, bucket.name).uses_object_tags:
            text = "Objects have the snapshot's tags, so a Deny on later tags does not apply."
            yield "policy", Consequence.MORE_OPEN, text


def _names_account(record: ObjectRecord) -> bool:
    return CANONICAL_ID.search(f"{record.owner} {record.acl}") is not None


def _is_clear(record: ObjectRecord) -> bool:
    return record.encryption is None and not record.is_marker
