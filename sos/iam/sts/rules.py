"""Decides who gets which session, and for how long.

A refusal is an ``S3Error``. Every ``Caller`` here must be current in the view.
"""

import re
from collections.abc import Mapping
from copy import replace
from typing import Final

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.condition_keys import DURATION
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord, ProviderRecord
from sos.catalog.store.reading.views import View
from sos.iam.errors import MalformedPolicyDocument, ValidationError, excerpt
from sos.iam.oidc.session_tags import token_tags
from sos.iam.oidc.tokens import TokenRefused, WebIdentity
from sos.iam.sts.messages import (
    AssumeRole,
    AssumeRoleWithWebIdentity,
    InvalidIdentityToken,
    PackedPolicyTooLarge,
    SessionRequest,
)
from sos.s3.access.decisions import Decision, decide, decide_trust, decide_web_identity
from sos.s3.access.policy.binding import find_account
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.context import (
    context_of_assume_role,
    context_of_claims,
    context_of_session_tags,
    context_of_web_session,
)
from sos.s3.access.policy.model import Policy, PolicyKind, merge_policies
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.text import in_minio_dialect
from sos.s3.access.policy.trust import TAG_SESSION, WEB_IDENTITY_ACTION
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.principals.stored_principals import as_role
from sos.s3.auth.caller import Caller
from sos.s3.auth.session_endings import last_ended_ms
from sos.s3.auth.session_token import SessionClaims, SessionKind
from sos.s3.errors import AccessDenied, MalformedPolicy, PolicyTooLarge

_DEFAULT_SESSION_S: Final = 3600
_ACCOUNT_NUMBER: Final = re.compile(r"[0-9]{12}")
_ARN: Final = re.compile(
    r"arn:aws:iam::(?P<account>[0-9]{12}|aws|):(?P<kind>role|policy)/(.*/)?(?P<name>[^/]+)"
)


class SessionRules:
    """The rules in one view, for one request, whose condition keys are ``context``."""

    def __init__(self, view: View, context: Mapping[str, str], now_ms: int) -> None:
        self._view = view
        self._reader = IdentityReader(view)
        self._context = dict(context)
        self._now_ms = now_ms

    def key_session(self, caller: Caller, duration_s: int) -> SessionClaims:
        """Return a session with the rights and the limits of the caller's key."""
        if caller.session is not None:
            raise AccessDenied(message="Temporary credentials cannot call GetSessionToken.")
        return SessionClaims(
            kind=SessionKind.KEY,
            account=caller.account,
            issued_ms=self._now_ms,
            expires_ms=self._expiry_ms(duration_s, caller.expires_ms),
            parent_key=caller.key.access_key,
            parent_incarnation=caller.key.incarnation,
        )

    def assume_role(
        self, caller: Caller, request: AssumeRole, *, minio_compat: bool
    ) -> SessionClaims:
        """Return a session of the role, or of the caller itself if the request names no role."""
        tags = [(tag.key, tag.value) for tag in request.tags]
        context = self._context | context_of_assume_role(
            request.role_session_name, request.external_id, tags
        )
        context[DURATION] = str(request.duration_seconds or _DEFAULT_SESSION_S)
        arn = request.role_arn
        if arn is None or (minio_compat and self._is_placeholder(arn)):
            claims = self._own_session(caller, request, context)
        else:
            claims = self._role_session(caller, arn, request, context)
        return self._narrowed(claims, request, minio_compat=minio_compat)

    def web_session(
        self, provider: ProviderRecord, identity: WebIdentity, request: AssumeRoleWithWebIdentity
    ) -> SessionClaims:
        """Return a session of the role for the subject of a verified token."""
        role = self._role(request.role_arn)
        trust = _trust_policy(role)
        context = self._context | context_of_assume_role(request.role_session_name)
        context[DURATION] = str(request.duration_seconds or _DEFAULT_SESSION_S)
        try:
            tags = token_tags(identity.claims)
        except TokenRefused as error:
            raise InvalidIdentityToken(message=str(error)) from error
        tag_keys = context_of_assume_role(request.role_session_name, tags=tags) if tags else {}
        outcomes = []
        for audience in identity.audiences:
            known = context_of_claims(provider.url, identity.claims, audience) | context
            outcomes.append((*_decide_token(trust, provider, known, tag_keys), audience))
        # A Deny for any of the token's audiences wins. Otherwise one Allow is enough.
        decision, can_grant, audience = max(
            outcomes,
            key=lambda outcome: (outcome[0].is_explicit_deny, outcome[0].is_allowed, outcome[1]),
        )
        if not decision.is_allowed:
            hint = " Without sts:TagSession, tags can only deny." if tags and not can_grant else ""
            raise AccessDenied(
                message=f"The subject {identity.subject!r} may not assume the role {role.name}:"
                f" {decision.reason}.{hint}"
            )
        kept = context_of_web_session(provider.url, identity.claims, audience)
        kept |= context_of_session_tags(tags, can_grant=can_grant)
        claims = SessionClaims(
            kind=SessionKind.WEB_IDENTITY,
            account=role.account,
            issued_ms=self._now_ms,
            expires_ms=self._expiry_ms(_role_duration_s(role, request)),
            name=request.role_session_name,
            role_id=role.unique_id,
            provider_id=provider.unique_id,
            subject=identity.subject,
            context=tuple(kept.items()),
        )
        self._check_not_ended(identity, claims)
        self._check_duration(role, claims, context)
        return self._narrowed(claims, request)

    def _check_not_ended(self, identity: WebIdentity, claims: SessionClaims) -> None:
        """Refuse a token that was issued before an administrator ended its subject's sessions.

        An SDK renews its session automatically, so the old token must stop working too.
        """
        ended_ms = last_ended_ms(self._reader, claims.provider_id, claims.subject, claims.context)
        if "iat" in identity.claims and identity.claims["iat"] < ended_ms // 1000:
            raise InvalidIdentityToken(
                message="An administrator ended the subject's sessions after this token was"
                " issued. Get a new token from the issuer."
            )

    def _check_duration(
        self, role: IdentityRecord, claims: SessionClaims, context: Mapping[str, str]
    ) -> None:
        """Apply the Denies on the session's duration in the role's own policies.

        MinIO has no trust policies, so configurations for MinIO put that limit there.
        """
        account = principal_of(role.account, self._view.formation().owner_id)
        session = as_role(account, self._reader, role, claims.name)
        session = session.with_context(dict(claims.context))
        statements = merge_policies(session.policies or ()).statements
        limits = tuple(
            statement for statement in statements if DURATION in statement.condition_keys
        )
        limited = account.with_context(session.context).narrowed(Policy(name="", statements=limits))
        decision = decide(limited, WEB_IDENTITY_ACTION, session.arn, context)
        if decision.is_explicit_deny:
            raise AccessDenied(message=f"This DurationSeconds is not allowed: {decision.reason}.")

    def _own_session(
        self, caller: Caller, request: AssumeRole, context: Mapping[str, str]
    ) -> SessionClaims:
        """Return a session of the caller itself, for an AssumeRole that names no role.

        The request's tags do not become principal tags, because those could add rights.
        """
        decision = decide(caller.principal, "sts:AssumeRole", "*", context)
        if decision.is_explicit_deny:
            raise AccessDenied(message=f"sts:AssumeRole is not allowed: {decision.reason}.")
        duration_s = request.duration_seconds or _DEFAULT_SESSION_S
        if caller.session is None:
            return replace(self.key_session(caller, duration_s), name=request.role_session_name)
        if caller.session.policy or caller.session.policy_ids:
            raise AccessDenied(message="A session with a session policy cannot begin another one.")
        # Policies can depend on the name and the time of issue, so those stay.
        return replace(caller.session, expires_ms=self._expiry_ms(duration_s, caller.expires_ms))

    def _role_session(
        self, caller: Caller, arn: str, request: AssumeRole, context: Mapping[str, str]
    ) -> SessionClaims:
        if caller.session is not None or (caller.user is None and not caller.is_root):
            who = "A session" if caller.session else "A key that belongs to no user"
            raise AccessDenied(
                message=f"{who} cannot assume a role. Omit RoleArn to narrow its own rights."
            )
        role = self._role(arn)
        trust = _trust_policy(role)
        # The request may spell the ARN in several ways, and a Deny must cover all of them.
        number = principal_of(role.account, self._view.formation().owner_id).number
        arn = f"arn:aws:iam::{number}:role{role.path}{role.name}"
        for action in ("sts:AssumeRole", "sts:TagSession") if request.tags else ("sts:AssumeRole",):
            decision = decide_trust(caller.principal, trust, action, arn, context)
            if not decision.is_allowed:
                raise AccessDenied(
                    message=f"{caller.principal.arn} is not authorized to perform {action} on"
                    f" {arn}: {decision.reason}."
                )
        tags = [(tag.key, tag.value) for tag in request.tags]
        return replace(
            self.key_session(caller, _role_duration_s(role, request)),
            kind=SessionKind.ROLE,
            account=role.account,
            name=request.role_session_name,
            role_id=role.unique_id,
            context=tuple(context_of_session_tags(tags, can_grant=True).items()),
        )

    def _expiry_ms(self, duration_s: int, limit_ms: int = 0) -> int:
        wanted_ms = (self._now_ms // 1000 + duration_s) * 1000  # Clients see whole seconds.
        return min(wanted_ms, limit_ms or wanted_ms)

    def _is_placeholder(self, arn: str) -> bool:
        """Whether a client made the ARN up, because its SDK requires one and MinIO ignores it.

        With the number of a real account, the ARN means a role, even a misspelt or deleted one.
        """
        numbers = _ACCOUNT_NUMBER.findall(arn)
        has_real_account = any(find_account(self._view, number) is not None for number in numbers)
        return not has_real_account and self._role_named(arn) is None

    def _role_named(self, arn: str) -> IdentityRecord | None:
        """Find a role by its account and its name, which is unique whatever its path."""
        parts = _ARN.fullmatch(arn)
        if parts is None or parts["kind"] != "role":
            return None
        account = find_account(self._view, parts["account"])
        if account is None:
            return None
        return self._reader.identity_named(account, IdentityKind.ROLE, parts["name"])

    def _role(self, arn: str) -> IdentityRecord:
        role = self._role_named(arn)
        if role is None or not role.enabled:
            raise AccessDenied(
                message=f"The role {excerpt(arn)} does not exist or is disabled."
                " `sos role show NAME` prints a role's ARN."
            )
        return role

    def _narrowed(
        self, claims: SessionClaims, request: SessionRequest, *, minio_compat: bool = False
    ) -> SessionClaims:
        policy = request.policy
        if policy is not None:
            try:
                if minio_compat:
                    policy = in_minio_dialect(policy)
                parse_policy(policy, PolicyKind.SESSION, "the session policy")
            except PolicyTooLarge as error:
                raise PackedPolicyTooLarge(message=error.message) from error
            except MalformedPolicy as error:
                raise MalformedPolicyDocument(message=error.message) from error
        ids = {self._policy_id(claims.account, policy.arn) for policy in request.policy_arns}
        return replace(claims, policy=policy or "", policy_ids=tuple(sorted(ids)))

    def _policy_id(self, account: AccountId, arn: str) -> str:
        parts = _ARN.fullmatch(arn)
        if parts is not None and parts["kind"] == "policy":
            if parts["account"] == "aws" and parts["name"] in BUILTIN_POLICIES:
                return parts["name"]
            record = self._reader.policy_named(account, parts["name"])
            if record is not None and find_account(self._view, parts["account"]) == account:
                return record.unique_id
        raise MalformedPolicyDocument(
            message=f"PolicyArns names {excerpt(arn)}, which is no policy of the session's account."
        )


def _decide_token(
    trust: Policy, provider: ProviderRecord, context: dict[str, str], tag_keys: dict[str, str]
) -> tuple[Decision, bool]:
    """Decide whether a token may assume a role, and whether its tags can grant rights."""
    tagging = decide_web_identity(trust, provider.unique_id, context | tag_keys, TAG_SESSION)
    if tag_keys and tagging.is_explicit_deny:
        return tagging, False
    if tag_keys and tagging.is_allowed:
        return decide_web_identity(trust, provider.unique_id, context | tag_keys), True
    return decide_web_identity(trust, provider.unique_id, context, restricting=tag_keys), False


def _trust_policy(role: IdentityRecord) -> Policy:
    return parse_policy(role.trust_policy, PolicyKind.TRUST, "the role's trust policy")


def _role_duration_s(role: IdentityRecord, request: SessionRequest) -> int:
    duration_s = request.duration_seconds or min(_DEFAULT_SESSION_S, role.max_session_s)
    if duration_s > role.max_session_s:
        raise ValidationError(
            message=f"DurationSeconds exceeds the role's maximum of {role.max_session_s} s."
        )
    return duration_s
