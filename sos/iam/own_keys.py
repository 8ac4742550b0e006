"""Lets users manage their own access keys.

A change needs an Allow of its IAM action, because a new key outlives the one that created it. In
MinIO mode it needs none, as with ``mc admin accesskey``. A Deny of either API's action applies.
A person from an issuer has no stored keys, and gets temporary credentials instead.
"""

from typing import Any, Final

from sos.iam.actions import ACTIONS
from sos.iam.actors import SignedCaller
from sos.iam.declaration import Action, Step
from sos.iam.scope import Scope
from sos.iam.sign_in_credentials import authorize_credentials, issue_credentials
from sos.s3.access.decisions import decide
from sos.s3.auth.session_token import SessionKind
from sos.s3.errors import AccessDenied
from sos.shared.iam_shapes import Page, Paging

_PERMISSIONS: Final = {
    "ListAccessKeys": ("iam:ListAccessKeys", "admin:ListServiceAccounts"),
    "IssueAccessKey": ("iam:CreateAccessKey", "admin:CreateServiceAccount"),
    "UpdateAccessKey": ("iam:UpdateAccessKey", "admin:UpdateServiceAccount"),
    "DeleteAccessKey": ("iam:DeleteAccessKey", "admin:RemoveServiceAccount"),
}


class _OwnAction(Action, frozen=True, kw_only=True):
    needs_allow: bool

    def authorize(self, scope: Scope, actor: SignedCaller, arguments: dict[str, Any]) -> None:
        caller = actor.caller
        if caller.user is None or caller.session is not None or arguments["name"]:
            raise AccessDenied(message="Only a user's access key can manage that user's own keys.")
        actor.require_unnarrowed()
        if self.is_write and caller.expires_ms:
            raise AccessDenied(
                message="A key that expires cannot change keys. Use a permanent key."
            )
        if arguments.get("access_key_id") == caller.user.name:  # as `mc admin user add` makes it
            raise AccessDenied(message="Only an administrator can change a user's password key.")
        for permission in _PERMISSIONS[self.name]:
            resource = caller.principal.arn if permission.startswith("iam:") else scope.arn("*")
            decision = decide(caller.principal, permission, resource, actor.context)
            if decision.is_explicit_deny:
                raise AccessDenied(message=f"You may not perform {permission}: {decision.reason}.")
            if self.needs_allow and permission.startswith("iam:") and not decision.is_allowed:
                account = f" --account {scope.account_number}" if scope.account else ""
                raise AccessDenied(
                    message=f"No policy allows you {permission}. An administrator can run "
                    f"`sos user attach {caller.user.name} SOSOwnKeysAccess{account}`."
                )


class _SignInAction(Action, frozen=True, kw_only=True):
    def authorize(self, scope: Scope, actor: SignedCaller, arguments: dict[str, Any]) -> None:
        if arguments["name"]:
            raise AccessDenied(message="A single sign-on is not a user. Omit UserName.")
        if self.name == "IssueAccessKey":
            authorize_credentials(scope, actor)
        elif self.is_write:
            raise AccessDenied(
                message="The credentials of a single sign-on are not stored. An administrator can "
                "end them with `sos session delete`."
            )


def own_step(step: Step, actor: SignedCaller, *, minio_compat: bool) -> Step:
    """Return ``step`` as an action on the caller's own keys. Raises: AccessDenied."""
    if step.action.name not in _PERMISSIONS:
        raise AccessDenied(message=f"{step.action.name} is not an action on your own keys.")
    return _own_action(step.action, actor, minio_compat).step(step.arguments)


def own_denials(scope: Scope, *, minio_compat: bool) -> dict[str, str]:
    """Return the actions that the caller may not run on its own keys, each with the reason."""
    assert isinstance(scope.actor, SignedCaller)
    denials = {}
    for name in _PERMISSIONS:
        action = _own_action(ACTIONS[name], scope.actor, minio_compat)
        try:
            action.authorize(scope, scope.actor, {"name": ""})
        except AccessDenied as error:
            denials[name] = error.message
    return denials


def _no_keys(_scope: Scope, *, paging: Paging, **_arguments: object) -> Page[str]:
    return paging.page("AccessKeyMetadata", [], str)


def _own_action(action: Action, actor: SignedCaller, minio_compat: bool) -> Action:
    declared = {name: getattr(action, name) for name in Action.__struct_fields__}
    session = actor.caller.session
    if session is not None and session.kind is SessionKind.SIGN_IN:
        declared["function"] = issue_credentials if action.name == "IssueAccessKey" else _no_keys
        return _SignInAction(**declared)
    return _OwnAction(**declared, needs_allow=action.is_write and not minio_compat)
