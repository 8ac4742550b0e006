"""Maps the KMS keys of a source to the cluster's one key, and reports what that changes."""

from collections.abc import Mapping
from typing import Final

from sos.base.names.kms_key import KmsKey, is_minio_key_id
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import KmsLabel
from sos.s3.protection.kms import (
    KMS_READERS_REFUSED,
    kms_default,
    policy_differences,
    refuses_kms_readers,
)
from sos.s3.protocol.encryption import AES256, AWS_KMS, KEY_ID_HEADER, SSE_HEADER
from sos.tools.movers.importer.report import BucketReport, Kind

_NOTED_KEYS_MAX: Final = 10  # A source can have a key for each object.


class KmsMapping:
    """The mapping for one bucket. ``own`` is the cluster's key."""

    def __init__(self, own: KmsKey, report: BucketReport) -> None:
        self._own = own
        self._report = report
        self._noted_keys: set[str] = set()
        self._has_noted_context = False
        self._has_minio_objects = False  # The source lets public grants cover its aws:kms objects.

    def label(self, headers: Mapping[str, str]) -> KmsLabel | None:
        """Return the label for an object that the source serves with these headers."""
        algorithm = headers.get(SSE_HEADER, AES256)
        if algorithm == AES256:
            return None
        if algorithm != AWS_KMS:
            message = f"SOS has no {algorithm!r}, so objects that use it get {AWS_KMS}"
            self._report.problem_once(Kind.ATTRIBUTE, message)
        self.note_object(headers.get(KEY_ID_HEADER, ""))
        if f"{SSE_HEADER}-context" in headers and not self._has_noted_context:
            self._has_noted_context = True
            self._report.note("SOS has no encryption context, so the objects lose theirs")
        has_bucket_key = headers.get(f"{SSE_HEADER}-bucket-key-enabled", "").lower() == "true"
        return KmsLabel.WITH_BUCKET_KEY if has_bucket_key else KmsLabel.WITHOUT_BUCKET_KEY

    def note_object(self, key_id: str) -> None:
        """Record that the source has an ``aws:kms`` object with this key."""
        self._note_key(key_id)
        self._has_minio_objects |= is_minio_key_id(key_id)

    def report_settings(self, copy: BucketProtection) -> None:
        """Report the other stores' keys that the copy's settings name, and lost public access."""
        if default := kms_default(copy):
            self._note_key(default.kms_key_id)
        for difference in policy_differences(copy, self._own):
            self._report.differs(*difference)
        if self._has_minio_objects and refuses_kms_readers(copy, self._own):
            self._report.differs(*KMS_READERS_REFUSED)

    def _note_key(self, key_id: str) -> None:
        """Add a note if an object or the bucket's default names a key that SOS does not have."""
        own = self._own
        if not key_id or own.is_named_by(key_id):
            return
        name = key_id.removeprefix("arn:aws:kms:") if key_id.count(":") == 3 else key_id
        if name not in self._noted_keys and len(self._noted_keys) < _NOTED_KEYS_MAX:
            self._noted_keys.add(name)
            self._report.note(
                f"the KMS key {name!r} becomes SOS's key {own.name!r}: change the applications and"
                " policies that name it. Reading an object needs no right to the key"
            )
