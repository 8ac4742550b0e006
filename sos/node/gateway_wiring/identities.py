"""Builds a gateway's IAM and STS services. They are imported on first use, to save idle memory."""

from functools import cached_property, partial
from typing import TYPE_CHECKING

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import Clock, IdSource
from sos.iam.query.api import Call, Handler
from sos.link.client import CoreLink
from sos.s3.auth.callers import Callers
from sos.service.catalog_access.client import CatalogClient

if TYPE_CHECKING:
    from sos.iam.declaration import Action
    from sos.iam.directory import Directory
    from sos.iam.sts.service import TokenService
    from sos.minio.admin.service import AdminService


class IdentityServices:
    """IAM and STS over a gateway's catalog client."""

    def __init__(
        self,
        catalog: CatalogClient,
        master_keys: KeyWrapper,
        *,
        clock: Clock,
        ids: IdSource,
        metrics: Metrics,
        minio_compat: bool,
    ) -> None:
        self.callers = Callers(master_keys, clock)
        self._catalog = catalog
        self._master_keys = master_keys
        self._clock = clock
        self._started_s = clock.monotonic()
        self._ids = ids
        self._metrics = metrics
        self._minio_compat = minio_compat

    @cached_property
    def directory(self) -> Directory:
        from sos.iam.directory import Directory

        return Directory(self._catalog, self._master_keys, clock=self._clock, ids=self._ids)

    @cached_property
    def tokens(self) -> TokenService:
        from sos.iam.oidc.issuers import Issuers
        from sos.iam.sessions import SessionIssuer
        from sos.iam.sts.service import TokenService

        return TokenService(
            self._catalog,
            callers=self.callers,
            sessions=SessionIssuer(self._catalog, self._master_keys, self._ids),
            issuers=Issuers(self._clock, self._metrics),
            clock=self._clock,
            minio_compat=self._minio_compat,
        )

    def minio_admin(self, link: CoreLink) -> AdminService:
        from sos.minio.admin.service import AdminService

        return AdminService(
            self.directory,
            self._catalog,
            self.callers,
            link,
            lambda: self._clock.monotonic() - self._started_s,
        )

    def handlers(self, service: str) -> dict[str, Handler]:
        """Return the handlers of ``sts`` or ``iam``, by action."""
        if service == "sts":
            return self.tokens.handlers()
        from sos.iam.actions import ACTIONS

        return {
            name: Handler(action.arguments, partial(self._run, action))
            for name, action in ACTIONS.items()
            if not action.is_operator_only
        }

    async def _run(self, action: Action, call: Call, arguments: Struct) -> Struct | None:
        from sos.iam.actors import SignedCaller

        actor = SignedCaller(call.caller, self.callers, call.context)
        return await self.directory.run(actor, action.step(arguments), call.address)
