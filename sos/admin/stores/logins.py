"""The catalog's side of console and administrator logins. The core imports this on first use."""

import asyncio
import hashlib
from functools import partial
from typing import Final
from urllib.parse import unquote

from sos.admin.console_messages import (
    CLUSTER_ACTION,
    CONSOLE_HEADERS,
    SESSION_S_MAX,
    Person,
    Profile,
    Questions,
)
from sos.admin.messages import ROOT_ACCOUNT, JsonObject, Request
from sos.admin.signing import ACCESS_KEY_HEADER, TOKEN_HEADER
from sos.admin.stores.bucket_denies import BucketDenies
from sos.admin.stores.bucket_usage import BucketFilter
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.rights import granted_buckets
from sos.base.errors import Conflict, NotFound, Refusal
from sos.base.limits import KEY_BYTES_MAX
from sos.base.names.admin_actions import Admin
from sos.base.names.kms_key import KmsKey
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId, BucketRecord
from sos.catalog.schema.security.identities import ProviderRecord, SignInSettings
from sos.catalog.schema.security.master_keys import plain_secret
from sos.catalog.schema.tables import ACCOUNTS
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.iam.directory import Catalog
from sos.iam.oidc.grants import granted_policies
from sos.iam.oidc.issuers import Issuer
from sos.iam.oidc.tokens import TokenRefused
from sos.iam.sessions import SessionIssuer
from sos.s3.access.administration import Login, admin_denials, may_see_other_accounts
from sos.s3.access.bucket_listing import BucketListing
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.decisions import decide
from sos.s3.access.policy.context import Sender, context_of_connection, context_of_stand_in
from sos.s3.access.principals.stored_principals import administrator_context
from sos.s3.access.reports.prediction import OPERATIONS, Predictor, Target
from sos.s3.access.reports.sign_on_groups import mapped_policies
from sos.s3.auth.caller import Caller
from sos.s3.auth.callers import Callers
from sos.s3.auth.session_endings import last_ended_ms
from sos.s3.auth.session_token import SessionClaims, SessionKind, TokenTooLarge, decode_token
from sos.s3.errors import S3Error
from sos.shared.signer import Credentials

_ROOT_ACCOUNT_ID: Final = AccountId("")
_LISTING_BARRIER_S: Final = 2.0


class _NotSignedIn(Refusal):
    status = 401


class _BadQuestion(Refusal):
    status = 400


class ConsoleLogins:
    """Methods raise Refusal or Unavailable. Only ``client`` and ``sign_in`` need a majority."""

    def __init__(
        self,
        member: LocalMember,
        *,
        region: str,
        clock: Clock,
        ids: IdSource,
    ) -> None:
        self._member = member
        self._region = region
        self._clock = clock
        self._ids = ids
        self._master_keys = member.master_keys.wrapper
        self.bucket_denies = BucketDenies(member)
        self._callers = Callers(self._master_keys, clock)

    def named_by(self, request: Request) -> Login | None:
        """Return the valid key or session that an admin request names, whatever its signature."""
        access_key = unquote(request.headers[ACCESS_KEY_HEADER])
        token = unquote(request.headers.get(TOKEN_HEADER, ""))
        try:
            with self._member.store.view() as view:
                caller = self._caller(view, access_key, token)
            caller.check_expiry(self._clock.wall_ms())
        except _NotSignedIn, S3Error:
            return None
        context = self._context_of(request)
        # A signed request cannot be replayed, carries no object, and gets an encrypted reply. A
        # browser's cookie and replies have only the protection of its connection.
        secure = {} if request.is_from_browser else {"aws:securetransport": "true"}
        return Login(
            caller=caller,
            context=context,
            bucket_context=context | secure,
            denials=admin_denials(caller, context),
        )

    def _context_of(self, request: Request) -> dict[str, str]:
        """Return the condition keys of the signed S3 request that an admin request stands for."""
        return context_of_stand_in(
            Sender(request.client, request.scheme, request.tls_version),
            request.headers,
            payload_hash=hashlib.sha256(request.body).hexdigest(),
            region=self._region,
            now_ms=self._clock.wall_ms(),
        )

    def _console_context(self, address: str, scheme: str) -> dict[str, str]:
        """Return the condition keys of a request that the console sends for a browser."""
        request = Request(
            method="GET", path="", headers=CONSOLE_HEADERS, body=b"", client=address, scheme=scheme
        )
        return self._context_of(request)

    @staticmethod
    def may_see_totals(login: Login) -> bool:
        """Whether a login may see the usage of the whole store. A key of `sos key` always may."""
        caller = login.caller
        return (
            caller.is_plain
            or not all(login.denials.values())
            or decide(caller.principal, CLUSTER_ACTION, "*", login.context).is_allowed
        )

    def profile(self, access_key: str, session_token: str, address: str, scheme: str) -> Profile:
        """Describe credentials that a gateway has accepted, for a browser at ``address``."""
        with self._member.store.view() as view:
            reader = IdentityReader(view)
            key = None if session_token else reader.access_key(access_key)
            if key is not None and key.is_usable and not key.incarnation:
                return Profile(
                    is_plain_key=True,
                    may_see_cluster=may_see_other_accounts(key),
                    admin_actions=tuple(Admin) if key.root else (),
                    buckets=key.buckets,
                    prefixes=key.prefixes,
                    expires_ms=key.expires_ms,
                )
            caller = self._caller(view, access_key, session_token)
            name = caller.user.name if caller.user else ""
            issuer = ""
            if caller.session is not None:
                name = caller.session.name
                issuer = _display_name(*_provider(view, caller.session.provider_id))
            ended_ms = last_ended_ms(reader, caller.user.unique_id) if caller.user else None
            account = view.get(ACCOUNTS, caller.principal.number)
        context = self._console_context(address, scheme)
        denials = admin_denials(caller, context)
        login = Login(caller=caller, context=context, bucket_context=context, denials=denials)
        return Profile(
            is_plain_key=False,
            may_see_cluster=self.may_see_totals(login) and may_see_other_accounts(caller.key),
            admin_actions=tuple(name for name, why in denials.items() if not why),
            buckets=caller.key.buckets,
            prefixes=caller.key.prefixes,
            expires_ms=caller.expires_ms,
            name=name,
            issuer=issuer,
            sessions_ended_ms=ended_ms,
            account=account.name if account else ROOT_ACCOUNT,
        )

    async def granted_buckets(
        self, access_key: str, session_token: str, address: str, scheme: str
    ) -> JsonObject:
        """Say whether the login may list all buckets, and if not, which were granted by name."""
        with self._member.store.view() as view:
            caller = self._caller(view, access_key, session_token)
        context = self._console_context(address, scheme)
        listing = BucketListing(caller.principal, caller.key, context, RulesCache())
        if listing.decision.is_allowed:
            return {"may_list": True, "buckets": []}
        return {"may_list": False, "buckets": await granted_buckets(self._member.store, listing)}

    async def denials(
        self,
        asked: Questions,
        access_key: str,
        session_token: str,
        address: str,
        scheme: str,
        *,
        kms_key: KmsKey,
    ) -> list[str]:
        """Return why S3 would deny each question's operation, or "" if it might not."""
        context = context_of_connection(
            address, scheme, region=self._region, now_ms=self._clock.wall_ms()
        )
        rules = RulesCache()
        reasons = []
        for question in asked.questions:
            operation = question.operation
            if operation not in (("GetObject",) if asked.is_anonymous else OPERATIONS):
                raise _BadQuestion(f"The console cannot ask about the operation {operation!r}.")
            if len(question.key.encode()) > KEY_BYTES_MAX:
                raise _BadQuestion(f"A key has at most {KEY_BYTES_MAX} bytes.")
            target = Target(question.bucket, question.key, question.prefix)
            with self._member.store.view() as view:
                predictor = Predictor(view, rules, context)
                if asked.is_anonymous:
                    is_public = predictor.is_public(target, kms_key)
                    reasons.append("" if is_public else "The object is not public.")
                else:
                    caller = self._caller(view, access_key, session_token)
                    reasons.append(predictor.denial(caller, operation, target))
            await asyncio.sleep(0)  # Large policies must not delay Raft's heartbeats.
        return reasons

    def listing_filter(
        self, access_key: str, session_token: str, address: str, scheme: str
    ) -> BucketFilter:
        """Return a test that drops other accounts' buckets, and those that S3 would not list."""
        context = context_of_connection(
            address, scheme, region=self._region, now_ms=self._clock.wall_ms()
        )
        rules = RulesCache()
        with self._member.store.view() as view:
            caller = self._caller(view, access_key, session_token)

        async def may_be_listable(bucket: BucketRecord) -> bool:
            if bucket.owner != caller.account:
                return False
            await asyncio.sleep(0)  # Many policies must not delay Raft's heartbeats.
            with self._member.store.view() as view:
                predictor = Predictor(view, rules, context)
                return not predictor.denial(caller, "ListObjectsV2", Target(bucket.name))

        return may_be_listable

    async def providers(self) -> list[JsonObject]:
        """List the issuers through which people can sign in. The result is public."""
        # Without a majority, a stale list is good enough: a sign-in checks its issuer again.
        await self._member.passes_barrier(within_s=_LISTING_BARRIER_S)
        with self._member.store.view() as view:
            return [
                {"id": provider.unique_id, "name": _display_name(provider, provider.sign_in)}
                for provider in IdentityReader(view).providers()
                if provider.sign_in is not None
            ]

    async def client(self, provider_id: str) -> JsonObject:
        """Return the fields of ``code_flow.Client``, which include the client's secret."""
        with await OperatorCatalog(self._member).view() as view:
            provider, settings = _provider(view, provider_id)
        secret = settings.client_secret
        return {
            "provider_id": provider_id,
            "issuer": tuple(Issuer.of(provider)),
            "client_id": settings.client_id,
            "client_secret": plain_secret(secret, self._master_keys).decode() if secret else "",
            "scopes": settings.scopes,
            "policy_claim": settings.policy_claim,
            "has_level_20_defaults": provider.has_level_20_defaults,
        }

    async def sign_in(self, catalog: Catalog, person: Person) -> Credentials:
        """Issue credentials for a person whose token the console has verified."""
        sessions = SessionIssuer(catalog, self._master_keys, self._ids)
        try:
            _, credentials = await sessions.issue(partial(self._claims, person))
        except TokenRefused as error:
            raise _NotSignedIn(str(error)) from error
        except TokenTooLarge as error:
            raise _NotSignedIn("Your claims are too long for a session token.") from error
        return credentials

    def _claims(self, person: Person, view: View) -> SessionClaims:
        provider, settings = _provider(view, person.provider_id)
        if (settings.client_id, settings.policy_claim) != (person.client_id, person.policy_claim):
            raise Conflict("The issuer's settings have just changed. Sign in again.")
        reader = IdentityReader(view)
        policy_ids = tuple(granted_policies(reader, provider, person.policy_names))
        if not policy_ids:
            found = ", ".join(person.policy_names) or "missing or empty"
            hint = "" if provider.matches_policy_names else " Only mapped groups count here."
            if not person.policy_names:
                hint = " The claim may need another scope: see `sos issuer check`."
            raise _NotSignedIn(
                f"The issuer knows you as {person.name}, but your claim {person.policy_claim!r} "
                f"names no policy or mapped group ({found:.300}). Ask an administrator for access."
                + hint
            )
        mapped = mapped_policies(reader, provider, person.policy_names)
        context = person.context | administrator_context(reader, mapped)
        now_ms = self._clock.wall_ms()
        return SessionClaims(
            kind=SessionKind.SIGN_IN,
            account=_ROOT_ACCOUNT_ID,
            issued_ms=now_ms,
            expires_ms=now_ms + SESSION_S_MAX * 1000,
            name=person.name,
            provider_id=person.provider_id,
            subject=person.subject,
            granted_policy_ids=policy_ids,
            context=tuple(context.items()),
        )

    def _caller(self, view: View, access_key: str, session_token: str) -> Caller:
        try:
            if sealed := decode_token(session_token):
                return self._callers.find_session(view, access_key, sealed)
            return self._callers.find_key(view, access_key)
        except S3Error as error:
            raise _NotSignedIn(error.message) from error


def _provider(view: View, provider_id: str) -> tuple[ProviderRecord, SignInSettings]:
    provider = IdentityReader(view).provider(provider_id)
    if provider is None or provider.sign_in is None:
        raise NotFound("Sign-in through this issuer is not enabled.")
    return provider, provider.sign_in


def _display_name(provider: ProviderRecord, settings: SignInSettings) -> str:
    return settings.display_name or provider.name
