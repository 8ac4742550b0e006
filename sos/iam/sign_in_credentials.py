"""Gives a person who has signed in through an issuer temporary credentials for programs.

The credentials are a copy of the sign-in's session, so whatever ends the sign-in ends them too.
"""

from copy import replace
from datetime import datetime
from typing import Final

from sos.catalog.schema.security.master_keys import plain_secret
from sos.iam.access_levels import Access, Names
from sos.iam.actions.keys import expiry_ms, narrowing_policy, require_deployer
from sos.iam.actors import SignedCaller
from sos.iam.errors import InvalidInput, LimitExceeded
from sos.iam.scope import Scope, policy_errors
from sos.s3.access.decisions import decide
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.auth.session_token import KEY_ENTROPY_BYTES, TokenTooLarge, seal_token
from sos.s3.errors import AccessDenied
from sos.shared.iam_results import AccessKey
from sos.shared.iam_shapes import Single, date_of, single

# Policies for one's own keys name `user/${aws:username}`. No real user can have this name.
_USER_NAME: Final = "(signed-in)"
_PERMISSION: Final = "iam:CreateAccessKey"


def authorize_credentials(scope: Scope, actor: SignedCaller) -> None:
    """Check that a signed-in person may get credentials for programs. Raises: AccessDenied."""
    principal = actor.caller.principal
    if principal.narrowing:
        raise AccessDenied(message="Narrowed credentials cannot get others. Sign in again.")
    own_arn = scope.arn(f"user/{_USER_NAME}")
    as_user = principal.with_context({"aws:username": _USER_NAME})
    own = decide(as_user, _PERMISSION, own_arn, actor.context)
    for decision in (
        own,
        decide(principal, _PERMISSION, own_arn, actor.context),
        decide(principal, "admin:CreateServiceAccount", scope.arn("*"), actor.context),
    ):
        if decision.is_explicit_deny:
            raise AccessDenied(message=f"You may not get credentials: {decision.reason}.")
    if not own.is_allowed:
        raise AccessDenied(
            message=f"No policy allows you {_PERMISSION}. An administrator can add "
            "SOSOwnKeysAccess to your group's policies with `sos issuer map`. Then sign in again."
        )


def issue_credentials(
    scope: Scope,
    *,
    expiration: datetime | None,
    policy_document: str,
    description: str,
    access: Access | None,
    buckets: Names,
    prefixes: Names,
    **of_stored_keys: object,
) -> Single[AccessKey]:
    """Run IssueAccessKey for a sign-in. Only the audit log keeps the description."""
    assert isinstance(scope.actor, SignedCaller)
    session = scope.actor.caller.session
    assert session is not None
    if any(of_stored_keys.values()):
        raise InvalidInput(message="You cannot choose the id or secret of temporary credentials.")
    if policy := narrowing_policy(policy_document, access, buckets, prefixes):
        with policy_errors():
            parse_policy(scope.checked_policy(policy), PolicyKind.SESSION)
    if access == "deploy":
        remedy = "map your group to a policy with that action"
        require_deployer(scope.actor.caller.principal, buckets, remedy)
    expires_ms = min(session.expires_ms, expiry_ms(scope, expiration) or session.expires_ms)
    claims = replace(session, policy=policy, expires_ms=expires_ms)
    seal = plain_secret(scope.draft.seals()[-1].secret, scope.master_keys)
    try:
        credentials = seal_token(claims, seal, scope.ids.random_bytes(KEY_ENTROPY_BYTES))
    except TokenTooLarge as error:
        raise LimitExceeded(message=f"No credentials were issued: {error}.") from error
    key = AccessKey(
        access_key_id=credentials.access_key,
        status="Active",
        create_date=date_of(scope.now_ms),
        secret_access_key=credentials.secret_key,
        session_token=credentials.session_token,
        expiration=date_of(expires_ms),
        policy_document=scope.shown(policy) or None,
        description=description or None,
    )
    return single("AccessKey", key)
