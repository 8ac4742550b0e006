"""Applies the default encryption of a bucket or of the cluster to writes that name none.

Apply rejects a write in clear that missed a default, but by then its bytes are on disk. A gateway
therefore writes in clear only if a view at most ``DEFAULT_LEASE_S`` old shows no default.

A call that changes a default waits for longer than that, so every later write sees the change.
"""

import asyncio
from functools import partial

from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.encryption_default import (
    has_cluster_default,
)
from sos.catalog.schema.security.encryption_default import DEFAULT_LEASE_S, DEFAULT_WAIT_S
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.implied_keys import default_key
from sos.service.encryption.key_requests import SSE_S3, EncryptionRequest, ServerKey, kms_label_of
from sos.service.encryption.keys import DataKeys


class EncryptionDefaults:
    """Reads the defaults. Each gateway has one. Methods raise Unavailable."""

    def __init__(self, keys: DataKeys, clock: Clock) -> None:
        self._keys = keys
        self._clock = clock
        self._lease_until = 0.0
        self._has_master_key = False

    def may_exist(self) -> bool:
        """Return False while the cluster is known to have no master key, and so no default."""
        return self._has_master_key or self._clock.monotonic() >= self._lease_until

    async def for_write(
        self,
        session: CatalogSession,
        bucket: str,
        requested: EncryptionRequest | None,
        *,
        has_bucket_key: bool | None,
    ) -> EncryptionRequest | None:
        """Return a new object's encryption. The bucket decides what the request leaves open."""
        chosen = requested or await self._of_bucket(session, bucket)
        if kms_label_of(chosen) is None:
            return chosen
        if has_bucket_key is None:
            default = chosen if requested is None else await self._of_bucket(session, bucket)
            has_bucket_key = default is ServerKey.SSE_KMS_BUCKET_KEY
        return ServerKey.kms(has_bucket_key=has_bucket_key)

    async def _of_bucket(self, session: CatalogSession, bucket: str) -> ServerKey | None:
        """Return the encryption of a write that names none.

        A cluster without a master key has no default, so its writes pass no barrier.
        """
        if not self.may_exist():
            return None
        now = self._clock.monotonic()
        if not self._has_master_key:
            if session.peek(lambda view: view.get(MASTER_KEYS, None)) is None:
                self._lease_until = now + DEFAULT_LEASE_S
                return None
            self._has_master_key = True
        query = partial(_default_by_name, session, bucket)
        if now < self._lease_until:
            return session.peek(query)
        default = await session.read_unauthorized(query)
        self._lease_until = max(self._lease_until, now + DEFAULT_LEASE_S)
        return default

    async def applies_to(self, session: CatalogSession, bucket: str) -> bool:
        """Return whether ``bucket`` has default encryption.

        True is confirmed after a read barrier, so the caller may refuse a request because of it.
        """
        if await self._of_bucket(session, bucket) is None:
            return False
        return await session.read(partial(_default_by_name, session, bucket)) is not None

    async def is_cluster_wide(self, session: CatalogSession) -> bool:
        """Return whether the cluster-wide default is on. Raises: NotAllowed."""
        return await session.read(has_cluster_default)

    async def check_master_key(self) -> None:
        """Check that the cluster can honour a default. Raises: NoMasterKey."""
        await self._keys.master_key_id()

    async def wait_for_gateways(self) -> None:
        """Wait until no gateway trusts a view from before a change that has just committed."""
        await asyncio.sleep(DEFAULT_WAIT_S)


def _default_by_name(session: CatalogSession, bucket: str, view: View) -> ServerKey | None:
    """Return the bucket's default. A bucket not in ``view`` has the cluster's."""
    record = session.lookups.bucket(view, bucket)
    if record is None:
        return SSE_S3 if has_cluster_default(view) else None
    return default_key(view, record)
