"""Registers the issuers of MinIO's variables. The core imports this on first use."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import FeatureNotEnabled, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import RateLimitedLog
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.results import Rejection
from sos.cluster.local_member import LocalMember
from sos.config.model import DeclaredIssuer
from sos.iam.actors import Operator
from sos.iam.declared_issuers import declare, withdraw_others
from sos.iam.oidc.issuers import Discovery, Issuer, IssuerUnavailable, request
from sos.iam.scope import Scope
from sos.s3.access.reports.sign_on_groups import EVERYONE
from sos.s3.errors import S3Error

_RETRY_S_MAX: Final = 30.0


class IssuerProvisioner:
    """Registers the issuers. Only ``complete`` contacts them, because S3 must not wait for one."""

    def __init__(self, member: LocalMember, clock: Clock, ids: IdSource) -> None:
        self._member = member
        self._clock = clock
        self._ids = ids
        self._pending: list[DeclaredIssuer] = []
        self._seldom = RateLimitedLog(clock)

    async def register(self, wanted: tuple[DeclaredIssuer, ...]) -> None:
        """Raises: Unavailable, OutcomeUnknown."""
        await self._change(partial(withdraw_others, wanted=wanted))
        for issuer in wanted:
            try:
                await self._change(partial(declare, wanted=issuer))
                self._pending.append(issuer)
            except (S3Error, FeatureNotEnabled) as error:
                self._warn(issuer, error)

    async def complete(self) -> None:
        """Retry until each issuer has reported its public URL, and its role policies exist."""
        delay_s = 0.0
        while self._pending:
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s + 1, _RETRY_S_MAX)
            self._pending = [issuer for issuer in self._pending if await self._needs_retry(issuer)]

    async def _needs_retry(self, wanted: DeclaredIssuer) -> bool:
        try:
            record = await self._change(partial(declare, wanted=wanted))
            url = wanted.config_url
            issuer = Issuer(url, record.ca_certificate, allows_http=record.allows_http)
            discovery = await request(issuer, url, Discovery)
            await self._change(partial(declare, wanted=wanted, public_url=discovery.issuer))
        except (IssuerUnavailable, Unavailable, OutcomeUnknown, S3Error) as error:
            self._warn(wanted, error)
            return not isinstance(error, S3Error)
        if wanted.role_policies and EVERYONE not in dict(record.grants):
            self._warn(wanted, f"sign-in needs the policies {', '.join(wanted.role_policies)}")
            return True
        return False

    def _warn(self, issuer: DeclaredIssuer, cause: object) -> None:
        text = f"MINIO_IDENTITY_OPENID_* of the client {issuer.client_id}: {cause}"
        self._seldom.warning("config.warning", text, text=text)

    async def _change[T](self, change: Callable[[Scope], T]) -> T:
        operator = Operator(AccountId(""))
        with await OperatorCatalog(self._member).view() as view:
            scope = Scope(
                actor=operator,
                view=view,
                draft=IdentityDraft(view),
                now_ms=self._clock.wall_ms(),
                ids=self._ids,
                master_keys=self._member.master_keys.wrapper,
            )
            result = change(scope)
            command = scope.draft.command(operator.signer)
        if scope.draft.has_changes and isinstance(await self._member.propose(command), Rejection):
            raise Unavailable("another change of the issuers came first")
        return result
