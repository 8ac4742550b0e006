"""The routes that run IAM actions for the operator, and explain access decisions."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, to_builtins

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy
from sos.admin.console_messages import RIGHTS_NAMES_MAX
from sos.admin.messages import JsonObject, Response, error_response, json_response
from sos.admin.replies import AccessDecision
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.signing import unseal_secret
from sos.admin.stores.keys import ROOT_ACCOUNT
from sos.base.admin_actions import Admin
from sos.catalog.schema.identities import IdentityKind

# The actions of a request run without a pause, in the event loop that Raft shares.
_ACTIONS_MAX: Final = 100

_Account = Annotated[str, Meta(description="The account's name, number or canonical id.")]


class NamedAction(Struct, frozen=True, forbid_unknown_fields=True):
    action: Annotated[str, Meta(max_length=64)]
    arguments: JsonObject = {}
    sealed_arguments: dict[str, str] = {}


class Actions(Struct, frozen=True, forbid_unknown_fields=True):
    actions: Annotated[
        tuple[NamedAction, ...],
        Meta(
            description="Up to 100, each with `action` and `arguments`. Secrets go in "
            "`sealed_arguments`, encrypted like `sealed_secret_key`."
        ),
    ]
    account: _Account = ROOT_ACCOUNT

    def __post_init__(self) -> None:
        if not 0 < len(self.actions) <= _ACTIONS_MAX:
            raise ValueError(f"one request makes 1 to {_ACTIONS_MAX} changes")


@ROUTES.route(
    "POST",
    "/iam",
    body=Actions,
    needs=Admin.IDENTITIES,
    audit=Audit("iam.run", arguments=("account",)),
)
async def run_actions(call: Call, body: Actions) -> Response:
    """Run [IAM actions](policies.md) as one atomic change, and return their `results` in order.

    Arguments and results are JSON objects with IAM's field names. Only one action may be a read,
    and a listing returns at most 100 rows. A refused action's `error` starts with IAM's error code.
    The route also works when the IAM API is off.
    """
    identities = await call.stores.identities()
    steps = [
        identities.step(one.action, one.arguments, one.sealed_arguments, call.caller.secret)
        for one in body.actions
    ]
    return await identities.run(
        body.account, steps, client=call.client, log_fields=call.caller.log_fields
    )


class OwnAction(Struct, frozen=True, forbid_unknown_fields=True):
    actions: Annotated[
        tuple[NamedAction, ...],
        Meta(min_length=1, max_length=1, description="One action, without `UserName`."),
    ]


@ROUTES.route(
    "POST",
    "/iam/own",
    body=OwnAction,
    auth=AuthPolicy(accepts_any_key=True),
    audit=Audit("iam.own"),
)
async def manage_own_keys(call: Call, body: OwnAction) -> Response:
    """Run ListAccessKeys, IssueAccessKey, UpdateAccessKey or DeleteAccessKey for the signer's user.

    The reply is that of `POST /iam`, with the `rights` of the listed keys. `denials` has the
    reason for each of these actions that the signer may not run.
    """
    if call.caller.login is None:
        return error_response(403, "the root key belongs to no user: name a user")
    if not call.stores.serves_iam_api:
        return error_response(403, "with --s3-iam-api false, only an administrator manages keys")
    identities, [one] = await call.stores.identities(), body.actions
    step = identities.step(one.action, one.arguments, one.sealed_arguments, call.caller.secret)
    return await identities.run_own(
        call.caller.login, step, client=call.client, minio_compat=call.stores.minio_compat
    )


class Subjects(Struct, frozen=True, forbid_unknown_fields=True):
    kind: Annotated[Literal["user", "group", "role", "key"], Meta(description="What is named.")]
    names: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=128)], ...],
        Meta(max_length=RIGHTS_NAMES_MAX, description="Up to 20 names, or ids of keys."),
    ]
    account: _Account = ROOT_ACCOUNT


@ROUTES.route(
    "POST", "/iam/rights", body=Subjects, needs=Admin.IDENTITIES, audit=Audit("iam.rights")
)
async def show_rights(call: Call, body: Subjects) -> Response:
    """Return `rights` by name, each with `lines`, `can_destroy_history` and `policies`."""
    identities = await call.stores.identities()
    rights = await identities.rights(body.account, body.kind, body.names)
    return json_response({"rights": to_builtins(rights)})


class Question(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(max_length=128, description="The name of a user.")]
    action: Annotated[str, Meta(max_length=128, description="Such as `s3:GetObject`.")]
    resource: Annotated[
        str, Meta(max_length=2048, description="`BUCKET`, `BUCKET/KEY` or an ARN.")
    ] = ""
    is_role: Annotated[bool, Meta(description="Whether `name` is that of a role.")] = False
    context: Annotated[
        tuple[Annotated[str, Meta(max_length=2048)], ...],
        Meta(max_length=50, description="Condition keys, each as `KEY=VALUE`."),
    ] = ()
    account: _Account = ROOT_ACCOUNT


@ROUTES.route(
    "POST",
    "/iam/explain",
    body=Question,
    needs=Admin.IDENTITIES,
    audit=Audit("policy.explain", arguments=("account", "name", "action")),
)
async def explain_access(call: Call, question: Question) -> Response:
    """Evaluate an action, and return `is_allowed`, `reason`, the `statement` and `notes`."""
    identities = await call.stores.identities()
    explanation = await identities.explain(
        question.account,
        IdentityKind.ROLE if question.is_role else IdentityKind.USER,
        question.name,
        action=question.action,
        resource=question.resource,
        context=_parse_context(question.context),
    )
    return json_response(to_builtins(AccessDecision(*explanation)))


def _parse_context(pairs: tuple[str, ...]) -> dict[str, str]:
    context = {}
    for pair in pairs:
        key, separator, value = pair.partition("=")
        key = key.strip()
        if not separator or key in context:
            raise ValueError(f"{pair!r}: give each condition key once, as KEY=VALUE")
        context[key] = value
    return context


class IssuerQuestion(Struct, frozen=True, forbid_unknown_fields=True):
    url: Annotated[str, Meta(max_length=300, description="By default, the token's issuer.")] = ""
    sealed_token: Annotated[str, Meta(description="Encrypted like `sealed_secret_key`.")] = ""
    account: _Account = ROOT_ACCOUNT


@ROUTES.route(
    "POST",
    "/iam/check-issuer",
    body=IssuerQuestion,
    audit=Audit("issuer.check", arguments=("account", "url")),
    needs=Admin.IDENTITIES,
)
async def check_issuer(call: Call, question: IssuerQuestion) -> Response:
    """Check a registered issuer or a token. Each of the `steps` has `step`, `result`, `detail`."""
    token = question.sealed_token and unseal_secret(call.caller.secret, question.sealed_token)
    if token is None:
        raise ValueError("sealed_token was not sealed with the caller's secret key")
    identities = await call.stores.identities()
    findings = await identities.check_issuer(question.account, question.url, token)
    return json_response({"steps": to_builtins(findings)})
