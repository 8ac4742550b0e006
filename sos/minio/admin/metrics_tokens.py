"""Verifies the token of `mc admin prometheus generate`.

mc creates the token without a request. It is a JWT whose subject is an access key, signed with that
key's secret.
"""

import asyncio
import hmac
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Final

from sos.base.errors import Unavailable
from sos.base.timing.clock import Clock
from sos.catalog.store.reading.views import View
from sos.iam.actors import SignedCaller
from sos.iam.directory import Directory
from sos.iam.oidc.tokens import TokenRefused, UnverifiedToken, check_lifetime, parse_token
from sos.minio.admin.routes import require
from sos.minio.admin.storage import require_root_account
from sos.s3.auth.caller import Caller
from sos.s3.auth.callers import Callers
from sos.s3.errors import AccessDenied, InvalidAccessKeyId
from sos.s3.request_log import RequestRecord
from sos.service.catalog_access.client import CatalogClient

_ALGORITHM: Final = "HS512"
_ISSUER: Final = "prometheus"
_BARRIER_S_MAX: Final = 1.0  # Prometheus gives up after ten seconds.
# One message covers every cause, so that it does not reveal which access keys exist.
_INVALID: Final = (
    "Access Denied: this is not a token of `mc admin prometheus generate` for an enabled access"
    " key and its current secret. SOS_ADMIN_TOKEN works only on the admin port."
)


class MetricsTokens:
    """Decides whether a token may read the metrics."""

    def __init__(
        self, catalog: CatalogClient, directory: Directory, callers: Callers, clock: Clock
    ) -> None:
        self._catalog = catalog
        self._directory = directory
        self._callers = callers
        self._clock = clock

    async def authorize(self, text: str, context: Mapping[str, str], record: RequestRecord) -> None:
        """Check the token, its key and ``admin:Prometheus``. Raises: S3Error, Unavailable.

        Without a quorum, this node's catalog decides, because the metrics are needed most then.
        """
        try:
            token = parse_token(text, algorithms=(_ALGORITHM,))
        except TokenRefused as error:
            raise AccessDenied(message=_INVALID) from error

        def check(view: View) -> None:
            caller = self._authenticate(view, token)
            record.note_caller(caller)
            record.note_authenticated()
            scope = self._directory.scope(SignedCaller(caller, self._callers, context), view)
            require(scope, "Prometheus")
            require_root_account(scope)

        try:
            async with asyncio.timeout(_BARRIER_S_MAX):
                await self._catalog.read(check)
        except TimeoutError, Unavailable:
            await self._catalog.peek_or_repair(check)

    def _authenticate(self, view: View, token: UnverifiedToken) -> Caller:
        try:
            caller = self._callers.find_key(view, token.standard.sub)
        except InvalidAccessKeyId as error:
            raise AccessDenied(message=_INVALID) from error
        if token.issuer != _ISSUER or not _is_signed_with(token, caller.secret_key):
            raise AccessDenied(message=_INVALID)
        caller.check_expiry(self._clock.wall_ms())
        try:
            check_lifetime(token, self._clock)
        except TokenRefused as error:
            raise AccessDenied(message=f"Access Denied: {error}") from error
        return caller


def _is_signed_with(token: UnverifiedToken, secret_key: str) -> bool:
    signed, _, signature = token.text.encode().rpartition(b".")
    expected = urlsafe_b64encode(hmac.digest(secret_key.encode(), signed, "sha512"), padded=False)
    return hmac.compare_digest(signature, expected) and bool(secret_key)
