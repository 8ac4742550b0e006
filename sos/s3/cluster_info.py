"""The constants of the cluster, and the account ids and version ids derived from them."""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.schema.model import (
    NOBODY,
    AccountId,
    FormationRecord,
    KmsLabel,
    Stored,
    VersionNumber,
)
from sos.catalog.store.reading.views import View
from sos.s3.protocol.copy_source import CopySource
from sos.s3.protocol.encryption import encryption_headers
from sos.s3.protocol.version_ids import parse_version_id, version_id, version_ids
from sos.service.catalog_access.client import CatalogClient
from sos.service.encryption.key_requests import EncryptionRequest

# S3 uses this canonical id for anonymous requests (S3 User Guide, ACL overview).
_ANONYMOUS_ID: Final = AccountId("65a011a29cdf8ec533ec3d1ccaae921c")


class ClusterConstants(Struct, frozen=True, kw_only=True):
    """The values that are fixed when the cluster is formed."""

    owner_id: str
    token_secret: bytes
    region: str


class ClusterInfo:
    """Reads the cluster's constants from the catalog once, and converts ids with them."""

    def __init__(self, catalog: CatalogClient, kms_key: KmsKey) -> None:
        self._catalog = catalog
        self.kms_key = kms_key
        self._constants: ClusterConstants | None = None

    @property
    def constants(self) -> ClusterConstants:
        """The constants of the formed cluster.

        Raises: Unavailable if the local catalog is corrupt.
        """
        if self._constants is None:
            formation = self._catalog.peek(_formation)
            self._constants = ClusterConstants(
                owner_id=formation.owner_id,
                token_secret=formation.token_secret,
                region=formation.region,
            )
        return self._constants

    def kms_key_for(self, label: KmsLabel | None) -> KmsKey:
        """Return the key as it applies to an object with ``label``. Raises: Unavailable."""
        if label is None or not self.kms_key.minio_compat:
            return self.kms_key
        return self._catalog.peek(lambda view: kms_key_in(view, self.kms_key))

    def canonical_id(self, account: AccountId) -> AccountId:
        """Return an account's canonical id: 64 hex digits, or 32 for the anonymous account."""
        if account == NOBODY:
            return _ANONYMOUS_ID
        return account or AccountId(self.constants.owner_id)

    @property
    def builtin_ids(self) -> frozenset[str]:
        """The canonical ids that have no account record: root and anonymous."""
        return frozenset({self.constants.owner_id, _ANONYMOUS_ID})

    def version_id(self, version: VersionNumber) -> str:
        """Return the id that clients see for ``version``."""
        return version_id(self.constants.token_secret, version)

    def version_ids(self, versions: Sequence[VersionNumber]) -> list[str]:
        """Return the ``version_id`` of each version."""
        return version_ids(self.constants.token_secret, versions)

    def encryption_headers(
        self, result: Stored, request: EncryptionRequest | None
    ) -> list[tuple[str, str]]:
        """The headers that report how a write was encrypted."""
        label = result.kms_label
        return encryption_headers(result.encryption_mode, label, request, self.kms_key_for(label))

    def version_header(self, version: VersionNumber) -> tuple[str, str]:
        """The ``x-amz-version-id`` header for ``version``."""
        return "x-amz-version-id", self.version_id(version)

    def written_version_headers(self, version: VersionNumber | None) -> list[tuple[str, str]]:
        """Return the version header of a write. The null version has none (S3 API: PutObject)."""
        return [self.version_header(version)] if version else []

    def parse_version_id(self, text: str, argument: str = "versionId") -> VersionNumber:
        """Return the version that an id names. Raises: InvalidArgument if SOS never issued it."""
        return parse_version_id(self.constants.token_secret, text, argument)

    def parse_optional_version(self, text: str | None) -> VersionNumber | None:
        """The version that a ``versionId`` parameter names, if any. Raises: InvalidArgument."""
        return None if text is None else self.parse_version_id(text)

    def parse_source_version(self, source: CopySource) -> VersionNumber | None:
        """The version that a copy source names. Raises: InvalidArgument."""
        if source.version_id is None:
            return None
        return self.parse_version_id(source.version_id, "x-amz-copy-source")


def _formation(view: View) -> FormationRecord:
    return view.formation()
