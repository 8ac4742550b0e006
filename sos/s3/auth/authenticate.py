"""Establishes who sent a request. Every S3 request passes through here before its handler.

Access keys are cached, with their secrets decrypted. A stale entry can only let a request proceed,
because the services check the key again in the view or log entry that decides the request. A key is
rejected only after a lookup behind a read barrier. A key's expiry time never changes, and this
node's clock decides it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.base.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.catalog.schema.master_keys import with_plain_secret
from sos.catalog.schema.model import ANONYMOUS, NOBODY, AccessKeyId, AccessKeyRecord
from sos.config.master_key import MasterKeys
from sos.s3.auth import sigv2
from sos.s3.auth.sigv4 import (
    EVERY_REGION,
    Anonymous,
    SigningKeys,
    as_anonymous,
    parse_authorization,
    verify,
)
from sos.s3.errors import AccessDenied, InvalidAccessKeyId, S3Error

if TYPE_CHECKING:
    from collections.abc import Container

    from sos.base.clock import Clock
    from sos.catalog.store.views import View
    from sos.s3.auth.sigv4 import Claim, Verified
    from sos.s3.http.head import RequestHead
    from sos.s3.routing.target import Target
    from sos.s3.settings import S3Settings
    from sos.service.catalog_client import CatalogClient

_RECORDS_MAX: Final = 4096
# Changed limits apply at once, but cost each request a retry or a barrier until the cache has them.
_CACHE_LIFETIME_S: Final = 1.0
# A client that does not know the region yet signs these requests for the global endpoint of AWS.
_GLOBAL_REGION: Final = ("us-east-1",)
ANONYMOUS_KEY: Final = AccessKeyRecord(
    access_key=ANONYMOUS,
    secret_key="",  # ``verify`` rejects an empty secret
    root=False,
    enabled=True,
    created_ms=0,
    account=NOBODY,
)


class Authenticator:
    """Verifies request signatures against the access keys in the catalog."""

    def __init__(
        self,
        catalog: CatalogClient,
        *,
        settings: S3Settings,
        clock: Clock,
        master_keys: KeyWrapper | None = None,
    ) -> None:
        self._catalog = catalog
        self._master_keys = master_keys or MasterKeys()
        self._settings = settings
        self._clock = clock
        self._keys = SigningKeys()
        self._records: dict[str, AccessKeyRecord] = {}
        self._cache_expiry_s = 0.0

    async def authenticate(
        self, head: RequestHead, target: Target, service: str = "s3"
    ) -> tuple[Verified, AccessKeyRecord]:
        """Verify the signature, and return the result with the record of the access key.

        The record may come from the cache. Authorization detects if its limits are out of date.
        Raises: S3Error, Unavailable.
        """
        claim = self._parse_claim(head, target, service)
        if isinstance(claim, Anonymous):
            await self.check_anonymous(target.bucket)
            return as_anonymous(head), ANONYMOUS_KEY
        if (now_s := self._clock.monotonic()) > self._cache_expiry_s:
            self._records.clear()
            self._cache_expiry_s = now_s + _CACHE_LIFETIME_S
        cached = self._records.get(claim.access_key)
        record = cached or self._peek(claim.access_key)
        if record is not None:
            try:
                verified = self._verify(claim, record.secret_key, head)
            except S3Error:
                self._records.pop(claim.access_key, None)
            else:
                if cached is None:
                    self._cache(record)
                return verified, self._unless_expired(record)
        return await self._authenticate_after_barrier(claim, head)

    async def check_anonymous(self, bucket: str) -> None:
        """Reject an anonymous request unless the bucket's access settings have ever been changed.

        An anonymous caller learns nothing about other buckets, not even whether they exist. Raises:
        AccessDenied, Unavailable.
        """

        def may_be_public(view: View) -> bool:
            record = view.bucket(bucket)
            return record is not None and record.access_epoch > 0

        if bucket and (
            self._catalog.peek(may_be_public) or await self._catalog.read(may_be_public)
        ):
            return
        raise AccessDenied

    async def find_key(self, access_key: str) -> AccessKeyRecord | None:
        """Look up an enabled access key for a signed form.

        Raises: InvalidAccessKeyId if the key has expired; Unavailable.
        """
        record = await self._read(access_key)
        return None if record is None else self._unless_expired(record)

    def _peek(self, access_key: str) -> AccessKeyRecord | None:
        record = self._catalog.peek(lambda view: _enabled(view, access_key))
        try:
            return None if record is None else with_plain_secret(record, self._master_keys)
        except MasterKeyUnavailable:  # A stale catalog may name a key that has been retired.
            return None

    async def _read(self, access_key: str) -> AccessKeyRecord | None:
        record = await self._catalog.read(lambda view: _enabled(view, access_key))
        return None if record is None else with_plain_secret(record, self._master_keys)

    def _unless_expired(self, record: AccessKeyRecord) -> AccessKeyRecord:
        if record.expires_ms and record.is_expired(self._clock.wall_ms()):
            raise InvalidAccessKeyId(record.access_key, message="The access key has expired.")
        return record

    def _parse_claim(
        self, head: RequestHead, target: Target, service: str
    ) -> Claim | sigv2.ClaimV2 | Anonymous:
        settings, now_ms = self._settings, self._clock.wall_ms()
        if service == "s3" and sigv2.is_used(head):
            return sigv2.parse_claim(head, target, settings, now_ms)
        others: Container[str] = EVERY_REGION
        if service == "s3" and not settings.any_region:
            others = _GLOBAL_REGION if target.discovers_region else ()
        return parse_authorization(
            head, region=settings.region, now_ms=now_ms, other_regions=others, service=service
        )

    def _verify(self, claim: Claim | sigv2.ClaimV2, secret_key: str, head: RequestHead) -> Verified:
        if isinstance(claim, sigv2.ClaimV2):
            return sigv2.verify(claim, secret_key)
        return verify(claim, secret_key, head, self._keys, minio_compat=self._settings.minio_compat)

    async def _authenticate_after_barrier(
        self, claim: Claim | sigv2.ClaimV2, head: RequestHead
    ) -> tuple[Verified, AccessKeyRecord]:
        record = await self._read(claim.access_key)
        if record is None:
            raise InvalidAccessKeyId(claim.access_key)
        return self._verify(claim, record.secret_key, head), self._unless_expired(record)

    def _cache(self, record: AccessKeyRecord) -> None:
        if len(self._records) >= _RECORDS_MAX:
            self._records.clear()
        self._records[record.access_key] = record


def _enabled(view: View, access_key: str) -> AccessKeyRecord | None:
    record = view.access_key(AccessKeyId(access_key))
    return record if record is not None and record.enabled else None
