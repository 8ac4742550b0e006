"""Runs the four actions of STS. Each decides behind a read barrier."""

from collections.abc import Callable
from datetime import UTC, datetime

from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import ProviderRecord
from sos.catalog.store.reading.views import View
from sos.iam.oidc.issuers import Issuer, Issuers, IssuerUnavailable
from sos.iam.oidc.tokens import TokenExpired, TokenRefused, WebIdentity, parse_token, verify
from sos.iam.query.api import Call, Handler
from sos.iam.sessions import SessionIssuer
from sos.iam.sts import messages
from sos.iam.sts.rules import SessionRules
from sos.s3.access.principals.principal import principal_of
from sos.s3.auth.callers import Callers
from sos.s3.auth.session_token import SessionClaims, TokenTooLarge
from sos.service.catalog_access.client import CatalogClient


class TokenService:
    """Answers the STS actions. Each raises S3Error or Unavailable."""

    def __init__(
        self,
        catalog: CatalogClient,
        *,
        callers: Callers,
        sessions: SessionIssuer,
        issuers: Issuers,
        clock: Clock,
        minio_compat: bool,
    ) -> None:
        self._catalog = catalog
        self._callers = callers
        self._sessions = sessions
        self._issuers = issuers
        self._clock = clock
        self._minio_compat = minio_compat

    def handlers(self) -> dict[str, Handler]:
        def respell(parameters: dict[str, str]) -> dict[str, str]:
            """In MinIO mode, convert MinIO's parameters to AWS's, and log the ignored ones."""
            if not self._minio_compat:
                return parameters
            if ignored := [name for name in messages.IGNORED_BY_MINIO if parameters.get(name)]:
                log.warning("sts.parameters.ignored", parameters=" ".join(ignored))
            return messages.from_minio(parameters)

        handlers = (
            Handler(messages.AssumeRole, self.assume_role, respell=respell),
            Handler(
                messages.AssumeRoleWithWebIdentity,
                self.exchange_token,
                is_signed=False,
                respell=respell,
            ),
            Handler(messages.GetCallerIdentity, self.get_caller_identity),
            Handler(messages.GetSessionToken, self.get_session_token),
        )
        return {handler.arguments.__name__: handler for handler in handlers}

    async def get_caller_identity(
        self, call: Call, _: messages.GetCallerIdentity
    ) -> messages.CallerIdentity:
        caller = await self._catalog.read(lambda view: self._callers.refresh(view, call.caller))
        principal = caller.principal
        arn = principal.arn
        if caller.role is not None and caller.session is not None:
            arn = _session_arn(principal.number, caller.role.name, caller.session.name)
        return messages.CallerIdentity(arn, principal.context["aws:userid"], principal.number)

    async def get_session_token(
        self, call: Call, request: messages.GetSessionToken
    ) -> messages.Session:
        def decide(view: View) -> SessionClaims:
            caller = self._callers.refresh(view, call.caller)
            return self._session_rules(view, call).key_session(caller, request.duration_seconds)

        _, credentials, _ = await self._issue(call, decide)
        return messages.Session(credentials)

    async def assume_role(self, call: Call, request: messages.AssumeRole) -> messages.Session:
        def decide(view: View) -> SessionClaims:
            caller = self._callers.refresh(view, call.caller)
            rules = self._session_rules(view, call)
            return rules.assume_role(caller, request, minio_compat=self._minio_compat)

        _, credentials, user = await self._issue(call, decide, request.tags)
        return messages.Session(credentials, user)

    async def exchange_token(
        self, call: Call, request: messages.AssumeRoleWithWebIdentity
    ) -> messages.Session:
        provider, identity = await self._verify(request.web_identity_token)

        def decide(view: View) -> SessionClaims:
            # The issuer's keys may have taken seconds to fetch.
            if IdentityReader(view).provider(provider.unique_id) != provider:
                raise messages.IDPCommunicationError(
                    message="The issuer's registration has just changed. Try again."
                )
            return self._session_rules(view, call).web_session(provider, identity, request)

        claims, credentials, user = await self._issue(call, decide)
        audience = dict(claims.context)["jwt:aud"]
        return messages.Session(credentials, user, identity.subject, provider.url, audience)

    async def _verify(self, text: str) -> tuple[ProviderRecord, WebIdentity]:
        try:
            token = parse_token(text)
            provider = await self._catalog.read(
                lambda view: registered_provider(view, token.issuer)
            )
            issuer = Issuer.of(provider)
            identity = await verify(token, issuer, provider.audiences, self._issuers, self._clock)
        except TokenExpired as error:
            raise messages.ExpiredTokenException(message=str(error)) from error
        except TokenRefused as error:
            raise messages.InvalidIdentityToken(message=str(error)) from error
        except IssuerUnavailable as error:
            raise messages.IDPCommunicationError(message=str(error)) from error
        return provider, identity

    def _session_rules(self, view: View, call: Call) -> SessionRules:
        return SessionRules(view, call.context, self._clock.wall_ms())

    async def _issue(
        self,
        call: Call,
        decide: Callable[[View], SessionClaims],
        tags: tuple[messages.Tag, ...] = (),
    ) -> tuple[SessionClaims, messages.TemporaryCredentials, messages.AssumedRoleUser]:
        """Issue and log a session with the claims from ``decide``. ``tags`` are only logged."""
        try:
            claims, keys = await self._sessions.issue(decide)
        except TokenTooLarge as error:
            raise messages.PackedPolicyTooLarge(message=f"No token was issued: {error}.") from error
        user = self._catalog.peek(lambda view: _session_user(view, call, claims))
        expiration = datetime.fromtimestamp(claims.expires_ms // 1000, UTC)
        log.info(
            "sts.session.issued",
            access_key=keys.access_key,
            principal=user.arn,
            session=claims.name,
            parent_access_key=claims.parent_key,
            subject=claims.subject,
            tags=" ".join(f"{tag.key}={tag.value}" for tag in tags),
            expires=expiration.isoformat(),
            client=call.address,
        )
        credentials = messages.TemporaryCredentials(
            keys.access_key, keys.secret_key, keys.session_token, expiration
        )
        return claims, credentials, user


def registered_provider(view: View, url: str) -> ProviderRecord:
    """Return the provider for a token's issuer, with or without a final slash.

    Raises: TokenRefused.
    """
    reader = IdentityReader(view)
    bare = url.removesuffix("/")
    provider = reader.provider_named(bare) or reader.provider_named(f"{bare}/")
    if provider is None:
        raise TokenRefused(f"The issuer {url!r} is not registered. See `sos issuer create`.")
    return provider


def _session_user(view: View, call: Call, claims: SessionClaims) -> messages.AssumedRoleUser:
    """Describe a new session as GetCallerIdentity will."""
    if not claims.role_id:
        principal = call.caller.principal
        return messages.AssumedRoleUser(principal.arn, principal.context["aws:userid"])
    role = IdentityReader(view).identity(claims.role_id)  # None if it was deleted just now
    number = principal_of(claims.account, view.formation().owner_id).number
    arn = _session_arn(number, role.name if role else claims.role_id, claims.name)
    return messages.AssumedRoleUser(arn, f"{claims.role_id}:{claims.name}")


def _session_arn(account_number: str, role_name: str, session_name: str) -> str:
    return f"arn:aws:sts::{account_number}:assumed-role/{role_name}/{session_name}"
