"""Declares admin calls, and derives their arguments and authorization. Pure.

A call is a function of a ``Scope`` that returns MinIO's JSON. Its keyword parameters are the query
parameters and the fields of the body, which are spelled in camel case.
"""

import inspect
from collections.abc import Callable
from copy import replace
from typing import Any, Final

from msgspec import NODEFAULT, Struct, defstruct, structs

from sos.iam.actors import Operator, SignedCaller
from sos.iam.declaration import Action, On
from sos.iam.scope import Scope
from sos.s3.access.decisions import decide
from sos.s3.errors import AccessDenied

# A further check of access, which runs after the permission is granted. It receives the caller's
# own scope and the arguments. Raises: AccessDenied.
Check = Callable[[Scope, dict[str, Any]], None]


class Reply(Struct, frozen=True):
    content: Any


class Route(Action, frozen=True, kw_only=True):
    """``permission`` is the ``admin:`` action. Without one, the function calls ``require``."""

    method: str
    permission: str
    is_encrypted: bool  # applies to the bodies in both directions
    status: int
    concerns_identities: bool
    check: Check | None

    @property
    def is_write(self) -> bool:
        return self.method != "GET"

    @property
    def secret_arguments(self) -> tuple[str, ...]:
        return ("secretKey", "newSecretKey")

    def run(self, scope: Scope, given: Struct) -> Struct | None:
        """Authorize the caller, and run the call's function. Raises: S3Error.

        A write also requires credentials that neither expire nor are narrowed by a policy.
        """
        if self.is_write:
            _require_unlimited(signed(scope))
        permitted = require(scope, self.permission) if self.permission else scope
        arguments = structs.asdict(given)
        if self.check is not None:
            self.check(scope, arguments)
        return self.function(permitted, **arguments)


ROUTES: Final[dict[tuple[str, str], Route]] = {}


def route[Function: Callable[..., object]](
    call: str,
    permission: str = "",
    *,
    encrypted: bool = False,
    status: int = 200,
    identities: bool = True,
    check: Check | None = None,
) -> Callable[[Function], Function]:
    """Declare a call, given as its method and its path below /minio/admin/v3/."""

    def declare(function: Function) -> Function:
        method, path = call.split()
        fields = [
            (
                parameter.name,
                parameter.annotation,
                NODEFAULT if parameter.default is parameter.empty else parameter.default,
            )
            for parameter in inspect.signature(function, eval_str=True).parameters.values()
            if parameter.kind is parameter.KEYWORD_ONLY
        ]
        ROUTES[method, path] = Route(
            name=f"minio:{path}",
            summary=call,
            on=On.ANYTHING,
            kind=None,
            arguments=defstruct(path, fields, kw_only=True, rename="camel", omit_defaults=True),
            function=lambda scope, **arguments: Reply(function(scope, **arguments)),
            method=method,
            permission=permission,
            is_encrypted=encrypted,
            status=status,
            concerns_identities=identities,
            check=check,
        )
        return function

    return declare


def signed(scope: Scope) -> SignedCaller:
    """Return the caller. The scope must be the caller's own, not one from ``require``."""
    assert isinstance(scope.actor, SignedCaller)
    return scope.actor


def _require_unlimited(actor: SignedCaller) -> None:
    """Refuse a caller whose credentials expire or are narrowed by a policy.

    Almost any administrative change could give that caller credentials without those limits.
    """
    if actor.caller.expires_ms:
        raise AccessDenied(
            message="Access Denied: credentials that expire cannot make administrative changes."
        )
    actor.require_unnarrowed()


def require(scope: Scope, permission: str, *, is_own: bool = False) -> Scope:
    """Check ``admin:PERMISSION``, and return a scope that may do anything in the account.

    A call about the caller's own user needs no Allow, unless a key's or session's policy narrows
    the caller. Raises: AccessDenied.
    """
    actor = signed(scope)
    principal = actor.caller.principal
    key = actor.caller.key
    if principal.policies is None and not (key.root or key.incarnation):
        raise AccessDenied(message="Access Denied: a key from `sos key` cannot make admin calls.")
    # With IAM's resource, a policy that allows "*" on every bucket makes nobody an administrator.
    decision = decide(principal, f"admin:{permission}", scope.arn("*"), actor.context)
    is_implied = is_own and not principal.narrowing and not decision.is_explicit_deny
    if not (decision.is_allowed or is_implied):
        raise AccessDenied(
            message=f"Access Denied: {principal.arn} may not perform admin:{permission}:"
            f" {decision.reason}."
        )
    return replace(scope, actor=Operator(scope.account, title=actor.title))


def own_name(scope: Scope) -> str | None:
    """Return the name of the caller's user. A role or a signed-in person has none."""
    caller = signed(scope).caller
    if caller.principal.policies is None:
        return root_name(scope)
    return caller.user.name if caller.user and not caller.role else None


def root_name(scope: Scope) -> str:
    """Return the user name that stands for the account itself."""
    return scope.arn("root") if scope.account else scope.view.root_key().access_key
