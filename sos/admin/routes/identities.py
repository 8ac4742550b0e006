"""The routes that run IAM actions for the operator, and explain access decisions."""

from sos.admin.messages import Response, error_response
from sos.admin.operations import identities as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.policy.ineffective import ineffective_denies
from sos.s3.access.policy.model import PolicyKind


@ROUTES.serves(ops.RUN_ACTIONS)
async def run_actions(call: Call, body: ops.Actions) -> Response:
    """Run [IAM actions](policies.md) as one atomic change, and return their `results` in order.

    Arguments and results are JSON objects with IAM's field names. Only one action may be a read,
    and a listing returns at most 100 rows. A refused action's `error` starts with IAM's error code.
    The route also works when the IAM API is off.
    """
    identities = await call.stores.identities()
    steps = [
        identities.step(
            requested.action, requested.arguments, requested.sealed_arguments, call.caller.secret
        )
        for requested in body.actions
    ]
    response = await identities.run(
        body.account, steps, call.caller, client=call.client, notices=call.notices
    )
    if response.status != 200:
        return response
    for requested in body.actions:
        if isinstance(policy := requested.arguments.get("PolicyDocument"), str):
            call.notices.extend(ineffective_denies(policy, PolicyKind.IDENTITY))
    return response


@ROUTES.serves(ops.MANAGE_OWN_KEYS)
async def manage_own_keys(call: Call, body: ops.OwnAction) -> Response:
    """Run ListAccessKeys, IssueAccessKey, UpdateAccessKey or DeleteAccessKey for the signer's user.

    The reply is that of `POST /iam`, with the `rights` of the listed keys. `denials` has the
    reason for each of these actions that the signer may not run. For a single sign-on,
    IssueAccessKey returns temporary credentials with a `SessionToken`.
    """
    if call.caller.login is None:
        return error_response(403, "the root key belongs to no user: name a user")
    if not call.stores.serves_iam_api:
        return error_response(403, "with --s3-iam-api false, only an administrator manages keys")
    identities = await call.stores.identities()
    [requested] = body.actions
    step = identities.step(
        requested.action, requested.arguments, requested.sealed_arguments, call.caller.secret
    )
    return await identities.run_own(
        call.caller.login,
        step,
        client=call.client,
        minio_compat=call.stores.minio_compat,
        notices=call.notices,
    )


@ROUTES.serves(ops.SHOW_RIGHTS)
async def show_rights(call: Call, body: ops.Subjects) -> ops.RightsByName:
    """Return `rights` by name, each with `lines`, `can_destroy_history` and `policies`.

    The lines omit what everyone may read. `note` says what everyone may do, and where.
    `denied_first` has the names whose first line grants nothing, as for a suspended user.
    """
    identities = await call.stores.identities()
    return await identities.rights(body.account, body.kind, body.names)


@ROUTES.serves(ops.EXPLAIN_ACCESS)
async def explain_access(call: Call, question: ops.Question) -> ops.AccessDecision:
    """Evaluate an action, and return `is_allowed`, `reason`, the `statement` and `notes`."""
    identities = await call.stores.identities()
    explanation = await identities.explain(
        question.account,
        IdentityKind.ROLE if question.is_role else IdentityKind.USER,
        question.name,
        action=question.action,
        resource=question.resource,
        context=_parse_context(question.context),
        kms_key=call.stores.buckets.kms_key,
        minio_compat=call.stores.minio_compat,
    )
    return ops.AccessDecision(*explanation)


def _parse_context(pairs: tuple[str, ...]) -> dict[str, str]:
    context = {}
    for pair in pairs:
        key, separator, value = pair.partition("=")
        key = key.strip()
        if not separator or key in context:
            raise ValueError(f"{pair!r}: give each condition key once, as KEY=VALUE")
        context[key] = value
    return context


@ROUTES.serves(ops.CHECK_ISSUER)
async def check_issuer(call: Call, question: ops.IssuerQuestion) -> ops.IssuerSteps:
    """Check a registered issuer or a token. Each of the `steps` has `step`, `result`, `detail`."""
    identities = await call.stores.identities()
    findings = await identities.check_issuer(question.account, question.url, question.token)
    return ops.IssuerSteps(
        steps=[ops.IssuerStep(row.step, row.result, row.detail) for row in findings]
    )
