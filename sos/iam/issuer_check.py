"""Checks an issuer or a token step by step, with the code that sign-ins and STS use."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, Literal

from sos.base.timing.clock import Clock
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord, ProviderRecord
from sos.catalog.store.reading.views import View
from sos.iam.directory import Catalog
from sos.iam.oidc import issuers, tokens
from sos.iam.oidc.code_flow import requested_scopes
from sos.iam.oidc.grants import claim_values, granted_policies
from sos.iam.oidc.issuers import Discovery, Issuer, IssuerUnavailable
from sos.iam.oidc.session_tags import token_tags
from sos.iam.oidc.tokens import TokenRefused, UnverifiedToken, WebIdentity
from sos.iam.sts.messages import AssumeRoleWithWebIdentity
from sos.iam.sts.rules import SessionRules
from sos.iam.sts.service import registered_provider
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.reports.sign_on_groups import policy_names
from sos.s3.auth.session_endings import ENDING_CLAIMS
from sos.s3.errors import S3Error
from sos.shared.iam_results import IssuerFinding
from sos.shared.oidc import Jwk, issuer_url

_REFUSALS: Final = (TokenRefused, IssuerUnavailable, S3Error)
_Result = Literal["ok", "note", "granted", "denied", "failed"]


class IssuerCheck:
    """One run, which bypasses the key cache and issues no credentials."""

    def __init__(self, catalog: Catalog, account: AccountId, clock: Clock) -> None:
        self._catalog = catalog
        self._account = account
        self._clock = clock
        self._findings: list[IssuerFinding] = []
        self._step_name = ""

    async def run(self, url: str, text: str) -> list[IssuerFinding]:
        """Return the steps up to the first that fails. The URL or the token's text may be empty."""
        with suppress(*_REFUSALS):
            token = None
            if text:
                with self._step("token"):
                    token = tokens.parse_token(text)
                    self._report(f"subject {token.standard.sub}, from {token.issuer}")
                url = url or token.issuer
            with self._step("issuer"):
                find = partial(registered_provider, url=issuer_url(url))
                provider = await self._catalog.read(find)
                if token:
                    tokens.check_name(token, Issuer.of(provider))
                self._report(f"{provider.url} is registered")
            keys = await self._check_issuer(provider)
            if token:
                await self._check_token(provider, token, keys)
        return self._findings

    async def _check_issuer(self, provider: ProviderRecord) -> list[Jwk]:
        issuer = Issuer.of(provider)
        sign_in = provider.sign_in
        discovery = Discovery(issuer.url, jwks_uri="")
        if sign_in or not issuer.keys:
            with self._step("discovery"):
                discovery = await issuers.fetch_discovery(issuer)
                self._report(f"fetched from {issuer.internal_url or issuer.url}")
        with self._step("keys"):
            keys = await issuers.fetch_keys(issuer, discovery)
            if not keys:
                raise IssuerUnavailable(f"The issuer publishes no keys. {issuers.CHOOSE_A_KEY}")
            self._report(f"{len(keys)} from {'--keys-file' if issuer.keys else 'the issuer'}")
        if sign_in:
            with self._step("sign-in page"):
                self._report(issuers.sign_in_page(issuer, discovery))
                for scope in sign_in.scopes:
                    # This is no failure, because an issuer need not list all of its scopes.
                    if discovery.scopes_supported and scope not in discovery.scopes_supported:
                        self._report(f"the issuer does not list the scope {scope!r}", "note")
            with self._step("scopes"):
                claim = sign_in.policy_claim
                scopes = requested_scopes(
                    sign_in.scopes, claim, discovery, chooses=provider.has_level_20_defaults
                )
                self._report(" ".join(scopes))
                if claim not in scopes and claim in (discovery.scopes_supported or ()):
                    self._report(f"the claim may also need --scope {claim}", "note")
        return keys

    async def _check_token(
        self, provider: ProviderRecord, token: UnverifiedToken, keys: list[Jwk]
    ) -> None:
        with self._step("signature"):
            # The first call imports a library, which must not delay Raft's heartbeats.
            await asyncio.to_thread(tokens.check_signature, token, keys)
            self._report(token.header.alg)
        with self._step("lifetime"):
            tokens.check_lifetime(token, self._clock)
            self._report(f"{token.standard.exp - self._clock.wall_ms() / 1000:.0f} s remain")
        with self._step("names"):
            claims = [claim for claim in ("sub", *ENDING_CLAIMS) if token.claims.get(claim)]
            self._report(f"`sos session delete` can use the token's {', '.join(claims)}")
        # A token is useful if the console or one role accepts it.
        if provider.sign_in:
            with suppress(*_REFUSALS), self._step("console", "denied"):
                await self._catalog.read(partial(self._check_console, provider, token))
        with suppress(*_REFUSALS), self._step("audience", "denied"):
            identity = tokens.identity_for(token, Issuer.of(provider), provider.audiences)
            self._report(", ".join(identity.audiences))
            for role in await self._catalog.read(partial(self._trusting_roles, provider)):
                with suppress(*_REFUSALS), self._step(f"role {role.name}", "denied"):
                    await self._catalog.read(partial(self._check_role, provider, identity, role))
        if not any(finding.result == "granted" for finding in self._findings):
            detail = "Neither the console nor a role of this account accepts the token."
            self._findings.append(IssuerFinding("rights", "failed", detail))

    def _check_console(self, provider: ProviderRecord, token: UnverifiedToken, view: View) -> None:
        assert provider.sign_in is not None
        claim = provider.sign_in.policy_claim
        client_id = provider.sign_in.client_id
        tokens.check_client(token, client_id)
        identity = tokens.identity_for(token, Issuer.of(provider), [client_id])
        token_tags(identity.claims)  # Malformed tags end a sign-in.
        names = claim_values(identity, claim, reads_objects=provider.has_level_20_defaults)
        if identity.claim(claim) is None:
            self._report(f"no claim {claim!r}: a sign-in also looks for it in user info", "note")
        granted = granted_policies(IdentityReader(view), provider, names)
        if not granted:
            wanted = "policy or mapped group" if provider.matches_policy_names else "mapped group"
            raise TokenRefused(f"The claim {claim!r} names no {wanted}: {[*names]}.")
        self._report(", ".join(granted.values()), "granted")

    def _trusting_roles(self, provider: ProviderRecord, view: View) -> list[IdentityRecord]:
        roles = IdentityReader(view).identities(self._account, IdentityKind.ROLE)
        return [role for role in roles if provider.unique_id in role.trust_policy]

    def _check_role(
        self, provider: ProviderRecord, identity: WebIdentity, role: IdentityRecord, view: View
    ) -> None:
        number = principal_of(role.account, view.formation().owner_id).number
        arn = f"arn:aws:iam::{number}:role/{role.name}"
        now_ms = self._clock.wall_ms()
        request = AssumeRoleWithWebIdentity(role_arn=arn, web_identity_token="")
        SessionRules(view, context_of_time(now_ms), now_ms).web_session(provider, identity, request)
        names = list(policy_names(IdentityReader(view), role.attached_policies).values())
        names += [f"{name} (inline)" for name, _ in role.inline_policies]
        self._report(", ".join(names) or "no policies", "granted")

    @contextmanager
    def _step(self, name: str, if_refused: _Result = "failed") -> Iterator[None]:
        self._step_name = name
        try:
            yield
        except _REFUSALS as error:
            self._report(error.message if isinstance(error, S3Error) else str(error), if_refused)
            raise

    def _report(self, detail: str, result: _Result = "ok") -> None:
        self._findings.append(IssuerFinding(self._step_name, result, detail))
