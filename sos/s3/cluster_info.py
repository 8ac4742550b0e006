"""The constants of the cluster, and the account ids and version ids derived from them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import NOBODY, AccountId
from sos.s3.protocol.version_ids import parse_version_id, version_id, version_ids

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sos.catalog.schema.model import FormationRecord, VersionNumber
    from sos.catalog.store.views import View
    from sos.s3.routing.operations import CopySource
    from sos.service.catalog_client import CatalogAccess


# In all of S3 (UG: acl-overview).
_ANONYMOUS_ID: Final = AccountId("65a011a29cdf8ec533ec3d1ccaae921c")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConstants:
    """What never changes after formation."""

    owner_id: str
    token_secret: bytes
    region: str


class ClusterInfo:
    """The constants, read once from the catalog."""

    def __init__(self, catalog: CatalogAccess) -> None:
        self._catalog = catalog
        self._constants: ClusterConstants | None = None

    @property
    def constants(self) -> ClusterConstants:
        """Only once the cluster is formed. Raises: Unavailable when the catalog is damaged here."""
        if self._constants is None:
            formation = self._catalog.peek(_formation)
            self._constants = ClusterConstants(
                owner_id=formation.owner_id,
                token_secret=formation.token_secret,
                region=formation.region,
            )
        return self._constants

    def canonical_id(self, account: AccountId) -> AccountId:
        """What clients know an account by: 64 hex digits, but for the one of requests without a signature."""
        if account == NOBODY:
            return _ANONYMOUS_ID
        return account or AccountId(self.constants.owner_id)

    @property
    def builtin_ids(self) -> frozenset[str]:
        """The canonical ids that are no account's of their own: the root one's, and nobody's."""
        return frozenset({self.constants.owner_id, _ANONYMOUS_ID})

    def version_id(self, version: VersionNumber) -> str:
        """The id of a version as clients see it."""
        return version_id(self.constants.token_secret, version)

    def version_ids(self, versions: Sequence[VersionNumber]) -> list[str]:
        """As ``version_id`` of each."""
        return version_ids(self.constants.token_secret, versions)

    def version_header(self, version: VersionNumber) -> tuple[str, str]:
        """The ``x-amz-version-id`` header for ``version``."""
        return "x-amz-version-id", self.version_id(version)

    def written_version_headers(self, version: VersionNumber | None) -> list[tuple[str, str]]:
        """The header of a write's answer; the null version has none (S3 API: PutObject, "versioning suspended")."""
        return [self.version_header(version)] if version else []

    def parse_version_id(self, text: str, argument: str = "versionId") -> VersionNumber:
        """The version that an id names. Raises: InvalidArgument, for what we never issued."""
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
