"""Applies the default encryption of a bucket or of the cluster to writes that name none."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.rules.encryption_default import has_cluster_default, requires_encryption
from sos.catalog.schema.tables import MASTER_KEYS
from sos.service.encryption.keys import SSE_S3

if TYPE_CHECKING:
    from sos.base.clock import Clock
    from sos.catalog.store.views import View
    from sos.service.encryption.keys import DataKeys, EncryptionRequest
    from sos.service.session import CatalogSession

# A cluster without a master key has no default, so its writes skip the lookup for this long.
_KEYLESS_CACHE_S: Final = 0.1


class EncryptionDefaults:
    """Reads the defaults. Each gateway has one."""

    def __init__(self, keys: DataKeys, clock: Clock) -> None:
        self._keys = keys
        self._clock = clock
        self._keyless_until = 0.0

    def of_bucket(self, session: CatalogSession, bucket: str) -> EncryptionRequest | None:
        """Return the default in the local view. If that view is stale, apply rejects the write."""
        now = self._clock.monotonic()
        if now < self._keyless_until:
            return None

        def query(view: View) -> EncryptionRequest | None:
            if _has_default(session, view, bucket):
                return SSE_S3
            if view.get(MASTER_KEYS, None) is None:
                self._keyless_until = now + _KEYLESS_CACHE_S
            return None

        return session.peek(query)

    async def applies_to(self, session: CatalogSession, bucket: str) -> bool:
        """Like ``of_bucket``, but confirm a default after a read barrier, to refuse a request."""
        if self.of_bucket(session, bucket) is None:
            return False
        return await session.read(lambda view: _has_default(session, view, bucket))

    async def is_cluster_wide(self, session: CatalogSession) -> bool:
        """Return whether the cluster-wide default is on. Raises: Unavailable, NotAllowed."""
        return await session.read(has_cluster_default)

    async def check_master_key(self) -> None:
        """Check that the cluster can honour a default. Raises: NoMasterKey, Unavailable."""
        await self._keys.master_key_id()


def _has_default(session: CatalogSession, view: View, bucket: str) -> bool:
    """A bucket that is too new for ``view`` still has the cluster's default."""
    record = session.lookups.bucket(view, bucket)
    return has_cluster_default(view) if record is None else requires_encryption(view, record)
