"""Establishes who sent a request. Every S3 request passes through here before its handler.

Callers are cached, with their secrets decrypted. A stale entry can only let a request proceed,
because the caller is checked again in the view or log entry that decides the request. Well-formed
credentials are rejected only after a lookup behind a read barrier. The later of this node's clock
and the trusted time decides their expiry.
"""

from collections.abc import Callable, Container
from functools import partial
from typing import Final

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.base.timing.clock import Clock
from sos.catalog.schema.trusted_time import TOLERANCE_MS
from sos.catalog.store.reading.views import View
from sos.s3.auth import sigv2
from sos.s3.auth.caller import ANONYMOUS_CALLER, Caller
from sos.s3.auth.callers import Callers
from sos.s3.auth.post_policy import FormClaim, verify_form
from sos.s3.auth.session_token import decode_token
from sos.s3.auth.sigv4 import (
    EVERY_REGION,
    Anonymous,
    Claim,
    Verified,
    as_anonymous,
    parse_authorization,
    verify,
)
from sos.s3.errors import AccessDenied, InvalidAccessKeyId, InvalidToken, S3Error
from sos.s3.http.head import RequestHead
from sos.s3.routing.target import Target
from sos.s3.settings import S3Settings
from sos.service.catalog_access.client import CatalogClient
from sos.shared.signing_keys import SigningKeys

_CALLERS_MAX: Final = 2048
# Bounds how long revoked credentials count as authenticated in requests that read no catalog.
_RECHECK_S: Final = 1.0
# A client that does not know the region yet signs these requests for the global endpoint of AWS.
_GLOBAL_REGION: Final = ("us-east-1",)
_AnyClaim = Claim | sigv2.ClaimV2 | FormClaim


class Authenticator:
    """Verifies request signatures of access keys and of temporary credentials."""

    def __init__(
        self,
        catalog: CatalogClient,
        *,
        settings: S3Settings,
        clock: Clock,
        master_keys: KeyWrapper | None = None,
        expiry_clock: Clock | None = None,
    ) -> None:
        """``clock`` checks the time of a signature, and ``expiry_clock`` the end of credentials."""
        self._catalog = catalog
        self._expiry_clock = expiry_clock or clock
        self.callers = Callers(master_keys, self._expiry_clock)
        self._settings = settings
        self._clock = clock
        self._keys = SigningKeys()
        # By access key and session token, with the time at which to check the caller again.
        self._cache: dict[tuple[str, str], tuple[Caller, float]] = {}

    async def authenticate(
        self, head: RequestHead, target: Target, service: str = "s3", *, any_region: bool = False
    ) -> tuple[Verified, Caller]:
        """Verify the signature, and return the result with the caller.

        The caller may be out of date. Use ``callers.refresh`` in the view that decides.
        Raises: S3Error, Unavailable.
        """
        claim = self._parse_claim(head, target, service, any_region)
        if isinstance(claim, Anonymous):
            await self.check_anonymous(target.bucket)
            return as_anonymous(head), ANONYMOUS_CALLER
        try:
            caller = self._find_locally(claim)
            return self._verify(claim, caller, head), caller
        except S3Error, MasterKeyUnavailable:  # A stale catalog may name a retired master key.
            self._cache.pop((claim.access_key, claim.token), None)
        caller = await self._catalog.read(self._lookup(claim))
        return self._verify(claim, caller, head), caller

    async def authenticate_form(self, claim: FormClaim) -> Caller:
        """Verify the signature of a form. Raises: S3Error, Unavailable."""
        caller = await self._catalog.read(self._lookup(claim))
        if not caller.secret_key:
            raise InvalidAccessKeyId(claim.access_key)
        self._check_expiry(caller)
        verify_form(claim, caller.secret_key, self._keys)
        return caller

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

    def _find_locally(self, claim: _AnyClaim) -> Caller:
        """Return the caller from the cache, or from the local catalog without a read barrier."""
        credentials = (claim.access_key, claim.token)
        now_s = self._clock.monotonic()
        caller, recheck_s = self._cache.get(credentials, (None, 0.0))
        if caller is None:
            caller = self._catalog.peek(self._lookup(claim))
            if len(self._cache) >= _CALLERS_MAX:
                del self._cache[next(iter(self._cache))]
        elif now_s < recheck_s and not caller.is_outdated:
            return caller
        else:
            caller = self._catalog.peek(partial(self.callers.refresh, caller=caller))
        self._cache[credentials] = caller, now_s + _RECHECK_S
        return caller

    def _lookup(self, claim: _AnyClaim) -> Callable[[View], Caller]:
        """Return the query that finds the caller. Raises: InvalidToken for a malformed token."""
        if not claim.token:
            return lambda view: self.callers.find_key(view, claim.access_key)
        sealed = decode_token(claim.token)
        if sealed is None:
            raise InvalidToken
        return lambda view: self.callers.find_session(view, claim.access_key, sealed)

    def _parse_claim(
        self, head: RequestHead, target: Target, service: str, any_region: bool
    ) -> Claim | sigv2.ClaimV2 | Anonymous:
        settings = self._settings
        now_ms = self._clock.wall_ms()
        if service == "s3" and sigv2.is_used(head):
            return sigv2.parse_claim(head, target, settings, now_ms)
        others: Container[str] = EVERY_REGION
        if service == "s3" and not (any_region or settings.any_region):
            others = _GLOBAL_REGION if target.discovers_region else ()
        return parse_authorization(
            head, region=settings.region, now_ms=now_ms, other_regions=others, service=service
        )

    def _verify(self, claim: Claim | sigv2.ClaimV2, caller: Caller, head: RequestHead) -> Verified:
        """Check the signature, and then the expiry of the credentials."""
        if isinstance(claim, sigv2.ClaimV2):
            verified = sigv2.verify(claim, caller.secret_key)
        else:
            verified = verify(
                claim, caller.secret_key, head, self._keys, minio_compat=self._settings.minio_compat
            )
        if caller.expires_ms:
            self._check_expiry(caller)
        return verified

    def _check_expiry(self, caller: Caller) -> None:
        try:
            caller.check_expiry(self._expiry_clock.wall_ms())
        except S3Error as error:
            if self._clock.wall_ms() + TOLERANCE_MS < caller.expires_ms:
                error.message += " The clock is behind the store's trusted time, which decides."
            raise
